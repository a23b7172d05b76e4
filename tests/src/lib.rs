//! The harness for black-box tests: broker processes, an MQTT client on a raw socket, and the registry of specification
//! statements. None of these depends on the broker's internals.
//!
//! The crate also holds test code that needs several crates: the store contract suite, the means to run each store
//! under it, and the shell's fuzz targets.

pub mod api;
pub mod broker;
pub mod certs;
pub mod chaos;
pub mod client;
pub mod cluster;
pub mod cluster_kill;
pub mod connect;
pub mod contract;
pub mod crowd;
pub mod edge_link;
pub mod fault_proxy;
pub mod fuzz;
pub mod http;
pub mod influx;
pub mod jetstream;
pub mod kafka;
pub mod kafka_mock;
pub mod kill;
pub mod line_process;
pub mod mosquitto;
pub mod nats;
pub mod nats_client;
pub mod net;
pub mod older_edge;
pub mod ordered_group;
pub mod packet;
pub mod paths;
pub mod postgres;
pub mod pressure;
pub mod raw;
pub mod recorded;
pub mod registry;
pub mod s3;
pub mod shaper;
pub mod slow_consumer;
mod stop;
pub mod store;
pub mod transcript;
pub mod two_edges;
pub mod two_tenants;
pub mod usage;
pub mod ws;

pub use api::Api;
pub use broker::Broker;
pub use client::Client;
pub use connect::Connect;
pub use mast_core::codec::{Property, Reason, SubOptions, Version};
pub use packet::{ReceivedPacket, ReceivedPublish};

/// Declares the specification statements that a test covers: `covers!["MQTT-3.1.0-1", "v311:MQTT-3.1.0-1"]`. It expands
/// to nothing; [`registry`] reads it from the source text.
#[macro_export]
macro_rules! covers {
    ($($id:literal),+ $(,)?) => {};
}
