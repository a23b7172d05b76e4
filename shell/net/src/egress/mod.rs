//! Outgoing connections. Connectors, authenticators and the command line share this code.
//!
//! A client takes three steps: [`reach`] decides which addresses it may contact, [`dial`] opens the socket and starts TLS,
//! and [`http`] speaks HTTP/1.1 over it. Deadlines, retries and the reuse of connections are left to the client.

pub mod dial;
pub mod http;
#[cfg(feature = "postgres")]
pub mod postgres;
pub mod reach;
