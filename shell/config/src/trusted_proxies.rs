//! The key `auth.trusted_proxies`: HTTP proxies in front of WebSocket listeners.

use crate::{Auth, Layers, invalid};
use mast_core::authz::Network;
use std::net::IpAddr;

impl Auth {
    pub fn trusts_proxy(&self, peer: IpAddr) -> bool {
        self.trusted_proxies
            .iter()
            .any(|text| Network::parse(text).is_ok_and(|network| network.contains(peer)))
    }
}

/// Adds the key's errors to `layers`.
pub(crate) fn check(layers: &mut Layers, auth: &Auth) {
    for text in &auth.trusted_proxies {
        if let Err(error) = Network::parse(text) {
            invalid(layers, &["auth", "trusted_proxies"], format!("\"{text}\": {error}"));
        }
    }
}
