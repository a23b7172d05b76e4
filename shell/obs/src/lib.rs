//! Observability: logs, metrics, health, their HTTP endpoint, the service manager and signals.
//!
//! This crate touches the process: standard error, signals, resource limits and the sockets of the HTTP server. It
//! never reaches a shard or a store.

pub mod activity;
pub mod allocator;
pub mod certificates;
pub mod health;
pub mod http_server;
pub mod http_slots;
pub mod input_quota;
pub mod log;
pub mod log_output;
pub mod memory;
pub mod metrics;
pub mod notify;
pub mod output_quota;
pub mod process;
pub mod reclaim;
pub mod signals;
pub mod tenant_memory;

pub use health::Health;
pub use metrics::{Metrics, Samples};
