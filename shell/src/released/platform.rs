//! The released paths under `mast::platform`.

pub use mast_runtime::platform::{Machine, Platform, RunningStore, ShardMain as Life, ShardMain, on_thread};
