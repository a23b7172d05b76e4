//! A listener that is ready to accept connections.

use super::bind::Bound;
use super::tls::TlsListener;
use crate::config::Listener;
use std::sync::Arc;

/// A listener whose sockets are bound, to be served.
pub struct OpenListener {
    pub settings: Listener,
    pub sockets: Bound,
    /// Reloaded in place: ask it at every handshake.
    pub tls: Option<Arc<TlsListener>>,
}
