//! A message-level model of NATS with JetStream, on which mast's real cluster store runs.
//!
//! [`Server`] does no I/O and reads no clock. [`Model`] runs it as a task on a tokio clock, which may be paused, and connects
//! stores to it in memory. The store's contract suite runs against both this model and nats-server, which keeps them alike.

mod api;
mod consumer;
mod core_node;
mod in_memory;
mod keep_alive;
mod link;
mod message;
mod server;
mod stream;

pub use core_node::CoreNode;
pub use in_memory::Model;
pub use keep_alive::PingSettings;
pub use link::{LinkId, LinkState, LinkStats};
pub use message::{Message, matches};
pub use server::{Change, ClientId, Faults, Inbox, MAX_PAYLOAD, Server};
pub use stream::Stream;
