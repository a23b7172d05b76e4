//! Harness of the black-box tests: a broker process, an MQTT client on a raw socket, and the registry of the
//! specification's statements; none of these know how the broker works inside. Besides, tests that need more than
//! one crate: the contract suite of the store port, the means to run stores under it, and fuzz targets for the shell.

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
pub mod edges;
pub mod fuzz;
pub mod http;
pub mod jetstream;
pub mod kafka;
pub mod kill;
pub mod line;
pub mod many;
pub mod mosquitto;
pub mod nats;
pub mod nats_client;
pub mod net;
pub mod noise;
pub mod packet;
pub mod raw;
pub mod raw_nats;
pub mod recorded;
pub mod registry;
pub mod slow;
pub mod store;
pub mod transcript;
pub mod twin;
pub mod usage;
pub mod ws;

pub use api::Api;
pub use broker::Broker;
pub use client::Client;
pub use connect::Connect;
pub use mast_core::codec::{Property, Reason, SubOptions, Version};
pub use packet::{Got, Pub};

/// Names the statements of the specification that a test shows: `covers!["MQTT-3.1.0-1", "v311:MQTT-3.1.0-1"]`.
/// It does nothing; [`registry`] reads it from the source text.
#[macro_export]
macro_rules! covers {
    ($($id:literal),+ $(,)?) => {};
}
