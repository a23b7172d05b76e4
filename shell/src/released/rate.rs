//! The released paths under `mast::rate`.

pub use mast_base::rate::KeyedRate;
