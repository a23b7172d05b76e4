//! The shard's state for one client connection, which lives as long as the socket.

pub(crate) mod flow_control;
pub mod handshake;
pub mod outbuf;
pub mod owner;
pub mod service;

pub(crate) mod acks;
pub(crate) mod alias;
pub mod applicant;
pub(crate) mod decisions;
pub(crate) mod disconnected;
pub(crate) mod message_id;
pub(crate) mod origin;
pub(crate) mod pipeline;
pub(crate) mod quota;

mod extras;
mod frame;
mod publishes;
mod state;
pub(crate) mod timeouts;

pub use crate::identity;
pub(crate) use state::{Conn, Terms};

use crate::codec::{Reason, Violation};

pub(crate) const fn protocol_error(why: &'static str, statement: &'static str) -> Violation {
    Violation { reason: Reason::PROTOCOL_ERROR, why, statement }
}
