//! The released paths under `mast::bench`.

pub use mast_tools::bench::{BenchArgs, Pattern, Report, run};
