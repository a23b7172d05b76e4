//! Finds a tenant's sessions by client ID.

use crate::field::{Field, Sink, Source};
use crate::ids::SessionId;
use crate::split_table::SplitTable;
use alloc::boxed::Box;
use core::hash::BuildHasher;
use foldhash::fast::FixedState;

#[derive(Debug)]
pub(crate) struct ClientTable {
    hasher: FixedState,
    table: SplitTable<(Box<str>, SessionId)>,
}

impl ClientTable {
    pub const fn new(seed: u64) -> ClientTable {
        ClientTable { hasher: FixedState::with_seed(seed), table: SplitTable::new() }
    }

    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn get(&self, client_id: &str) -> Option<&SessionId> {
        self.table.find(self.hasher.hash_one(client_id), |(own, _)| **own == *client_id).map(|(_, id)| id)
    }

    pub fn insert(&mut self, client_id: Box<str>, id: SessionId) {
        let hash = self.hasher.hash_one(&*client_id);
        match self.table.find_mut(hash, |(own, _)| *own == client_id) {
            Some((_, former)) => *former = id,
            None => self.table.insert(hash, (client_id, id), |(own, _)| self.hasher.hash_one(&**own)),
        }
    }

    pub fn remove(&mut self, client_id: &str) {
        let hash = self.hasher.hash_one(client_id);
        self.table.remove(hash, |(own, _)| **own == *client_id, |(own, _)| self.hasher.hash_one(&**own));
    }

    /// The client IDs, in no particular order.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.table.iter().map(|(client_id, _)| &**client_id)
    }
}

/// The table is restored with another seed. Nothing depends on its order, and a replay needs no collision resistance.
impl Field for ClientTable {
    fn put(&self, out: &mut Sink) {
        self.len().put(out);
        self.table.iter().for_each(|entry| entry.put(out));
    }
    fn take(from: &mut Source<'_>) -> Option<ClientTable> {
        let mut table = ClientTable::new(0);
        for _ in 0..from.number()? {
            let (client_id, id) = Field::take(from)?;
            table.insert(client_id, id);
        }
        Some(table)
    }
}
