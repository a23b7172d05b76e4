//! mast-core: all MQTT logic of the broker as a deterministic, sans-IO state machine.
//!
//! The crate uses no clock, socket, thread, file or random source. Time and entropy arrive as inputs, and
//! work leaves as effects. `no_std` enforces this.
//!
//! Entry points: [`conn::handshake`] admits a connection, [`shard::Shard`] runs it.
#![no_std]
#![forbid(unsafe_code)]
#![warn(missing_docs)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod activity;
pub mod admin_request;
pub mod authz;
pub mod cluster;
pub mod codec;
pub mod config;
pub mod conn;
pub mod connector;
pub mod declared;
pub mod effect;
pub mod erasure;
pub mod history;
pub mod identity;
pub mod ids;
pub mod message;
pub mod origin;
pub mod peer;
pub mod planted;
pub mod policy;
pub mod quota;
pub mod recording;
pub mod rng;
pub mod settings;
pub mod shard;
pub mod store;
pub mod sys;
pub mod tenant;
pub mod time;
pub mod timeline;
pub mod timer;
pub mod topic;

mod admin;
mod chunked;
mod clients;
mod context;
mod dead_letter;
mod delivery;
mod field;
mod group;
mod invariant;
mod pending;
mod persistence;
mod rate;
mod raw;
mod receipt;
mod recent_events;
mod redaction;
mod report;
mod retained;
mod route_cache;
mod session;
mod slab;
mod sparkplug;
mod sparse;
mod split_table;
mod tenant_state;

pub use session::{import, retained_summary, transfer};

pub use session::erased_will;
pub use session::growth::SessionGrowth;
pub use session::record::rewritten;
