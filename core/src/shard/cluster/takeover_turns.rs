//! Admits the takeovers of connecting clients as fast as earlier ones finish. When a whole fleet arrives at once, its clients
//! therefore wait without a store operation that could time out, and the store's queues stay short for connected clients.

use crate::ids::TenantId;
use crate::pending::turns::TenantTurns;
use crate::session::ClientKey;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;

/// The takeovers that a node runs at a time, which its shards share. That fills the store's batches.
const MAX_RUNNING: usize = 512;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TakeoverTurns {
    running: BTreeSet<ClientKey>,
    waiting: BTreeSet<ClientKey>,
    /// The order of `waiting`. It may also list takeovers that have ended.
    order: TenantTurns<ClientKey>,
}

crate::field::fields! { TakeoverTurns { running, waiting, order } }

impl TakeoverTurns {
    fn has_room(&self, shards: u16) -> bool {
        self.running.len() < MAX_RUNNING.div_ceil(usize::from(shards))
    }

    /// Runs or queues a new takeover. Every tenant may run one, however slow those of the others are.
    pub fn request(&mut self, client: &ClientKey, shards: u16) {
        let first = self.running.range((client.0, Box::from(""))..).next();
        let is_tenant_idle = first.is_none_or(|other| other.0 != client.0) && !self.order.has(client.0);
        if is_tenant_idle || self.has_room(shards) && self.order.is_empty() {
            self.running.insert(client.clone());
        } else {
            self.waiting.insert(client.clone());
            self.order.push(client.0, client.clone());
        }
    }

    pub fn is_waiting(&self, client: &ClientKey) -> bool {
        self.waiting.contains(client)
    }

    pub fn end(&mut self, client: &ClientKey) {
        self.running.remove(client);
        self.waiting.remove(client);
    }

    pub fn forget_tenant(&mut self, tenant: TenantId) {
        self.running.retain(|client| client.0 != tenant);
        self.waiting.retain(|client| client.0 != tenant);
        self.order.take(tenant);
    }

    /// The next takeover to run, if there is room for it.
    pub fn start_next(&mut self, shards: u16) -> Option<ClientKey> {
        while self.has_room(shards) {
            let client = self.order.pop()?;
            if self.waiting.remove(&client) {
                self.running.insert(client.clone());
                return Some(client);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    fn client(tenant: u32, number: usize) -> ClientKey {
        (TenantId(tenant), number.to_string().into())
    }

    #[test]
    fn a_tenant_does_not_wait_for_the_fleet_of_another() {
        let mut turns = TakeoverTurns::default();
        (0..10_000).for_each(|number| turns.request(&client(0, number), 8));
        (0..2).for_each(|number| turns.request(&client(1, number), 8));
        assert!(!turns.is_waiting(&client(1, 0)));
        assert!(turns.is_waiting(&client(0, 64)));
        assert_eq!(turns.start_next(8), None);
        for number in [0, 1, 2, 64] {
            turns.end(&client(0, number));
        }
        let started = [(); 3].map(|()| turns.start_next(8));
        assert_eq!(started, [Some(client(1, 1)), Some(client(0, 65)), None]);
    }
}
