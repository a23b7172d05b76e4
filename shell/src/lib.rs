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

#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod accept;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod admin;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod auth;
pub(crate) mod backup;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod banner;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod bench;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod cli;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod client;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod clock;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod cluster;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod config;
pub(crate) mod connector;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod doctor;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod driver;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod engine;
pub(crate) mod entropy;
pub(crate) mod expression;
pub(crate) mod fair;
#[doc(hidden)]
pub mod import;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod listen;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod mailbox;
pub(crate) mod model;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod nats;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod obs;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod platform;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod rate;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod recording;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod serve;
pub(crate) mod shares;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod store;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod store_handle;
pub(crate) mod timestamp;
pub(crate) mod user_file;
