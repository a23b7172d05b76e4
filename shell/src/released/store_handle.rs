//! The released paths under `mast::store_handle`.

pub use mast_runtime::store_handle::StoreHandle;
