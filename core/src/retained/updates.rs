//! Retained updates that race with a page of retained messages. A page comes from the tenant's home shard, while
//! updates come from the store, so a page can contain a value older than one already delivered live.

use crate::ids::TenantId;
use crate::message::Message;
use crate::store::port::Committed;
use crate::store::position::Seq;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The retained updates announced since the oldest outstanding page request.
#[derive(Debug, Default)]
pub(crate) struct RacingUpdates {
    /// The number of updates before each request, by token.
    requests: BTreeMap<u64, usize>,
    /// The same requests, oldest first.
    by_position: BTreeSet<(usize, u64)>,
    updates: VecDeque<(Seq, Arc<Message>)>,
    /// The number of updates that have left `updates`.
    removed: usize,
}

crate::field::fields! { RacingUpdates { requests, by_position, updates, removed } }

impl RacingUpdates {
    /// Registers a request for a page that reflects all updates announced so far.
    pub fn begin(&mut self, token: u64) {
        let head = self.removed + self.updates.len();
        self.requests.insert(token, head);
        self.by_position.insert((head, token));
    }

    pub fn announced(&mut self, batch: &Committed) {
        if !self.requests.is_empty() {
            let retained = batch.entries.iter().filter(|entry| entry.append.retain);
            self.updates.extend(retained.map(|entry| (entry.seq, Arc::clone(&entry.append.message))));
        }
    }

    /// Removes the entries of a page that have been replaced or deleted.
    pub fn remove_stale(&self, page: &mut Vec<(Seq, Arc<Message>)>) {
        if page.is_empty() || self.updates.is_empty() {
            return;
        }
        // Only the page is indexed, because it is small and there can be many updates.
        let mut latest: BTreeMap<(TenantId, &str), Seq> =
            page.iter().map(|(seq, message)| ((message.tenant, message.topic()), *seq)).collect();
        for (seq, update) in &self.updates {
            latest.entry((update.tenant, update.topic())).and_modify(|latest| *latest = *seq);
        }
        let is_current = |(seq, message): &(Seq, Arc<Message>)| {
            latest.get(&(message.tenant, message.topic())).is_none_or(|latest| latest <= seq)
        };
        let mut keep = Vec::from_iter(page.iter().map(is_current)).into_iter();
        page.retain(|_| keep.next().unwrap_or(true));
    }

    /// Ends a request that was answered or cancelled.
    pub fn end(&mut self, token: u64) {
        let Some(head) = self.requests.remove(&token) else { return };
        self.by_position.remove(&(head, token));
        let oldest = self.by_position.first().map_or(self.removed + self.updates.len(), |(head, _)| *head);
        self.updates.drain(..oldest - self.removed);
        self.removed = oldest;
    }
}
