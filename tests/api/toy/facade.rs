//! The self-test's released crate, which only re-exports.

pub use inner::Point as Position;
pub use inner::twice;

pub mod all {
    pub use inner::*;
}
