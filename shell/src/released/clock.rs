//! The released paths under `mast::clock`.

pub use mast_base::clock::Clock;
