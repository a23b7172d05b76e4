//! The self-test's released crate, which only re-exports.

pub use inner::Point as Position;
#[cfg_attr(not(test), doc(hidden))]
pub use inner::Shape as Figure;
pub use inner::twice;

pub mod all {
    pub use inner::*;
}

pub mod shapes {
    #[doc(hidden)]
    pub use inner::Shape::*;
}
