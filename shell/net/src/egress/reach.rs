//! The destination policy: which addresses an outgoing connection may have.

use mast_config::destinations::Destination;
use std::io;
use std::net::SocketAddr;

/// The destinations that a client may reach.
#[derive(Clone, Debug, PartialEq)]
pub enum Reach {
    /// No restriction, because the global operator chose the destination.
    Anywhere,
    /// Only these destinations, because a tenant chose it.
    Only(Vec<Destination>),
}

/// Why a host has no address that may be reached.
#[derive(Debug, thiserror::Error)]
pub enum ReachError {
    #[error(transparent)]
    Lookup(io::Error),
    /// An unknown name gives this error too, so that a tenant cannot probe internal DNS.
    #[error("the destination is unknown or not in connectors.allow")]
    NotAllowed,
}

impl Reach {
    /// The permitted addresses of a host. Callers connect to these, so a second lookup cannot return others.
    pub async fn resolve(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, ReachError> {
        let lookup = tokio::net::lookup_host((host, port));
        let Reach::Only(allowed) = self else {
            return lookup.await.map(Vec::from_iter).map_err(ReachError::Lookup);
        };
        let resolved = if allowed.is_empty() { None } else { lookup.await.ok() };
        let is_allowed = |address: &SocketAddr| allowed.iter().any(|entry| entry.allows(host, *address));
        let permitted = Vec::from_iter(resolved.into_iter().flatten().filter(is_allowed));
        if permitted.is_empty() { Err(ReachError::NotAllowed) } else { Ok(permitted) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    fn only(entry: &str) -> Reach {
        Reach::Only(vec![Destination::parse(entry).expect("a valid entry")])
    }

    #[tokio::test]
    async fn a_restricted_client_reaches_loopback_only_through_an_entry_that_names_it() {
        for reach in [Reach::Anywhere, only("127.0.0.1:8080")] {
            let addresses = reach.resolve("127.0.0.1", 8080).await.expect("an allowed destination");
            assert_eq!(addresses, [SocketAddr::from(([127, 0, 0, 1], 8080))]);
        }
        for reach in [Reach::Only(Vec::new()), only("*"), only("127.0.0.1:8081")] {
            assert_matches!(reach.resolve("127.0.0.1", 8080).await, Err(ReachError::NotAllowed));
        }
    }
}
