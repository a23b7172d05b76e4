//! Listener settings for TLS and the PROXY protocol.

use mast_core::authz::Network;
use std::fmt;
use std::net::IpAddr;

/// The most plaintext that TLS allows in a record.
pub const MAX_RECORD_SIZE: u32 = 16_384;
pub const MIN_RECORD_SIZE: u32 = 512;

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

/// The longest line of PROXY version 1, CR LF included.
pub const V1_MAX: usize = 107;
/// The bytes before the body of PROXY version 2.
pub const V2_FIXED: usize = 16;

impl ProxyPolicy {
    /// Whether a header from this peer is trusted.
    pub fn trusts(&self, peer: IpAddr) -> bool {
        self.trusted.iter().any(|c| c.contains(peer))
    }

    /// The maximum size of a header, in bytes.
    pub fn max_header(&self) -> usize {
        V1_MAX.max(V2_FIXED + self.max_body)
    }
}
