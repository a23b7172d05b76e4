//! The protocol logic of connectors, which move messages between a tenant and another system.
//!
//! A connector is an MQTT 5 client of its own broker, with a persistent session. [`Session`] is that client: it
//! acknowledges a message only after the target has, so the session's cursor is the connector's progress. [`Bridge`]
//! is the client of a remote MQTT broker. For every type of target, the session's [`dispatch::Dispatcher`] decides what
//! to send. A [`relay::Relay`] connects a service to its tenants. None of them performs I/O.

mod bridge;
pub mod dispatch;
pub mod relay;
mod route;
mod session;

pub use bridge::{Bridge, BridgeError, BridgeOptions};
pub use route::{Direction, Route, RouteError, Routes};
pub use session::{
    Counts, DeadLetter, Delivery, Inbound, Incoming, Prepared, Room, Session, SessionError, SessionOptions,
    WaitingSince,
};

pub use crate::identity::CONNECTOR_PREFIX;
pub use crate::identity::EVENT_TOPIC;
pub use crate::report::client_events::ClientEvent;

/// The packet ID that follows `id`.
const fn next_id(id: u16) -> u16 {
    if id == u16::MAX { 1 } else { id + 1 }
}
