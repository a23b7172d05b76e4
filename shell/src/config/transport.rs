//! Listener settings for TLS and the PROXY protocol.

use mast_core::authz::Network;
use std::fmt;

/// The most plaintext that TLS allows in a record.
pub(crate) const MAX_RECORD_SIZE: u32 = 16_384;
pub(crate) const MIN_RECORD_SIZE: u32 = 512;

/// A certificate chain and its private key, in PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct PemPair {
    pub cert: String,
    pub key: String,
}

impl fmt::Debug for PemPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PemPair")
    }
}

/// The PROXY headers that a listener accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyPolicy {
    /// The networks of the proxies.
    pub trusted: Vec<Network>,
    /// The maximum length of a version 2 body, in bytes.
    pub max_body: usize,
}
