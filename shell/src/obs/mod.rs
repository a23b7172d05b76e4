//! Observability: logs, metrics, health, their HTTP endpoint, the service manager and signals.

pub(crate) mod activity;
pub(crate) mod budget;
pub mod health;
pub mod http_server;
pub(crate) mod http_slots;
pub(crate) mod input_quota;
pub mod log;
pub mod memory;
pub mod metrics;
pub mod notify;
pub(crate) mod output_quota;
pub mod process;
pub(crate) mod reclaim;
pub mod signals;
pub(crate) mod tenant_memory;

// Released path.
pub use crate::driver::metrics as broker;
// Released path.
pub use crate::serve::http;

pub use health::Health;
pub use metrics::{Metrics, Samples};

// Released path.
pub use http_server as http_door;
