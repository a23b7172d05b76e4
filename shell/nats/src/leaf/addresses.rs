//! The addresses at which an edge can dial core nodes, in the order to try them. This file performs no I/O.

use mast_core::rng::Rng;
use std::collections::BTreeSet;

/// The most addresses that are taken from a server's announcement.
const MAX_ANNOUNCED: usize = 64;

#[derive(Debug)]
struct Entry {
    address: String,
    is_configured: bool,
    /// The server that last answered there.
    server: Option<String>,
}

#[derive(Debug)]
pub(super) struct Addresses {
    entries: Vec<Entry>,
    rng: Rng,
}

impl Addresses {
    pub fn new(configured: &[String], seed: u64) -> Addresses {
        let mut addresses = Addresses { entries: Vec::new(), rng: Rng::new(seed) };
        addresses.append(configured, true);
        addresses
    }

    /// Appends in random order, which spreads the edges over the core nodes.
    fn append(&mut self, addresses: &[String], is_configured: bool) {
        let start = self.entries.len();
        for address in addresses {
            if !self.entries.iter().any(|entry| entry.address == *address) {
                let choices = (self.entries.len() - start + 1) as u64;
                let place = start + (self.rng.next_u64() % choices) as usize;
                self.entries.insert(place, Entry { address: address.clone(), is_configured, server: None });
            }
        }
    }

    /// Replaces the addresses that the cluster announces.
    pub fn set_announced(&mut self, announced: &[String]) {
        let announced = &announced[..announced.len().min(MAX_ANNOUNCED)];
        self.entries.retain(|entry| entry.is_configured || announced.contains(&entry.address));
        self.append(announced, false);
    }

    pub fn answered(&mut self, address: &str, server: &str) {
        if let Some(entry) = self.entries.iter_mut().find(|entry| entry.address == address) {
            entry.server = Some(server.to_owned());
        }
    }

    pub fn try_last(&mut self, address: &str) {
        self.entries.sort_by_key(|entry| entry.address == address);
    }

    pub fn all(&self) -> Vec<String> {
        self.entries.iter().map(|entry| entry.address.clone()).collect()
    }

    /// The addresses at which one of `servers` has answered, then those at which none has yet.
    pub fn likely_for(&self, servers: &BTreeSet<String>) -> Vec<String> {
        let known = self
            .entries
            .iter()
            .filter(|entry| entry.server.as_ref().is_some_and(|name| servers.contains(name)));
        let unknown = self.entries.iter().filter(|entry| entry.server.is_none());
        known.chain(unknown).map(|entry| entry.address.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_addresses_come_first_in_any_order_and_announced_ones_are_replaced() {
        let list = |text: &str| Vec::from_iter(text.split(' ').map(str::to_owned));
        let firsts =
            BTreeSet::from_iter((0..20).map(|seed| Addresses::new(&list("a b c"), seed).all().remove(0)));
        assert_eq!(firsts.len(), 3);

        let mut addresses = Addresses::new(&list("a"), 1);
        addresses.set_announced(&list("a b c"));
        addresses.set_announced(&list("c"));
        addresses.set_announced(&list("c d"));
        assert_eq!(addresses.all(), list("a c d"));
        addresses.try_last("a");
        addresses.answered("d", "other");
        addresses.answered("a", "wanted");
        assert_eq!(addresses.likely_for(&BTreeSet::from(["wanted".to_owned()])), list("a c"));
    }
}
