//! A multi-tenant MQTT 5 broker. This crate is the `mast` binary, and a library that runs the same broker inside another
//! program or a test:
//!
//! ```
//! use std::io::{Read, Write};
//!
//! let broker = mast::Broker::builder().config_toml("mqtt.max_packet_size = \"64KiB\"").start()?;
//!
//! // Any MQTT client can connect now. These bytes are an MQTT 3.1.1 CONNECT and its CONNACK.
//! let mut client = std::net::TcpStream::connect(broker.addr())?;
//! client.write_all(b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x00\x00\x01a")?;
//! let mut connack = [0; 4];
//! client.read_exact(&mut connack)?;
//! assert_eq!(connack, [0x20, 2, 0, 0]);
//!
//! drop(client);
//! broker.stop()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! See [`embed`]. The other modules are the broker's I/O around `mast-core`; the feature `document-internals` shows them.

pub mod embed;

pub use embed::{Broker, Builder, Error};

pub mod accept;
pub mod admin;
pub mod auth;
pub(crate) mod backup;
pub mod banner;
pub mod bench;
pub mod cli;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod config;
pub(crate) mod connector;
pub mod doctor;
pub mod driver;
pub mod engine;
pub(crate) mod entropy;
#[doc(hidden)]
pub mod import;
pub mod listen;
pub mod mailbox;
pub(crate) mod model;
pub mod nats;
pub mod obs;
pub mod platform;
pub mod rate;
pub mod recording;
pub mod serve;
pub mod store;
pub mod store_handle;
pub(crate) mod timestamp;
pub(crate) mod user_file;
