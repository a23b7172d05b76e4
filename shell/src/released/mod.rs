//! Every released path whose item now has another name or is in another crate. `tests/api` checks them.
//!
//! Items are re-exported by name, so whatever the shell's crates add stays out of this crate's API. Add a line only when
//! a released item moves or is renamed, and never import from here.

pub mod accept;
pub mod admin;
pub mod auth;
pub mod bench;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod config;
pub mod driver;
pub mod import;
pub mod listen;
pub mod mailbox;
pub mod nats;
pub mod obs;
pub mod platform;
pub mod rate;
pub mod recording;
pub mod store;
pub mod store_handle;

pub mod banner {
    pub use crate::banner::{ListenerAddress as Door, listener_addresses as doors, log_start as starts};
}

pub mod serve {
    pub use crate::serve::LivenessCheck as Pulse;
}
