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
//! See [`embed`]. The other modules are the broker's internals; the feature `document-internals` shows them. Those of
//! earlier releases keep working. Hidden items that were added since, and the crates that make up the shell, are not stable.

pub mod embed;

pub use embed::{Broker, Builder, Error};

#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod banner;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod cli;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod doctor;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod engine;
mod identity;
mod ownership;
mod released;
#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub mod serve;

#[cfg_attr(not(feature = "document-internals"), doc(hidden))]
pub use released::{
    accept, admin, auth, bench, client, clock, cluster, config, driver, import, listen, mailbox, nats, obs,
    platform, rate, recording, store, store_handle,
};
