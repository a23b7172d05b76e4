//! A listener that is ready to accept connections.

use super::bind::Bound;
use super::tls::TlsListener;
use mast_config::Listener;
use std::sync::Arc;

/// A listener whose sockets are bound, but not yet served.
pub struct OpenListener {
    pub settings: Listener,
    pub sockets: Bound,
    /// A reload changes it in place, so each handshake uses the current certificates.
    pub tls: Option<Arc<TlsListener>>,
}
