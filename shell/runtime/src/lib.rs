//! Runs shards, and connects them to clients and a store.
//!
//! This crate owns the shard threads, and is the only crate that calls a running shard. It knows nothing of the admin
//! layer.

pub mod accept;
pub mod backup;
pub mod driver;
pub mod platform;
pub mod store_handle;
