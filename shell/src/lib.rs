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
//! [`Broker::start`] starts a single node with the defaults, and [`Broker::builder`] configures one. It runs on its own
//! threads, so the caller needs no async runtime and may be inside any.
//!
//! The broker leaves the process alone. It installs no logger, signal handler, panic hook or allocator, prints nothing,
//! ignores `MAST_*` variables and changes no resource limit. It emits [`tracing`] events, which the program may subscribe to.

mod embed;

pub use embed::{Broker, Builder, Error};
