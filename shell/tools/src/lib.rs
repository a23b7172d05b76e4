//! The MQTT clients behind `mast pub`, `mast sub` and `mast bench`.
//!
//! They reach a broker only through its listeners.

pub mod bench;
pub mod client;
