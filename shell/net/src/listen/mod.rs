//! Building blocks of listeners: sockets, TLS, WebSocket, PROXY protocol.

pub mod admission;
pub mod bind;
mod client_hello;
pub mod forwarded;
pub mod holder;
pub mod member_tls;
pub mod memory;
pub(crate) mod mount_point;
mod open;
pub mod outbound;
pub mod presented;
pub mod proxy;
pub mod revocation;
mod rotation;
mod server_verifier;
pub mod socket;
pub(crate) mod tenant_tls;
pub mod tls;
#[cfg(test)]
mod tls_tests;
pub mod transport;
pub mod ws;
pub mod ws_codec;
#[cfg(test)]
mod ws_tests;
mod x509_v1;

pub use open::OpenListener;
