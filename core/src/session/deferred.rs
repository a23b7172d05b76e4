//! Live QoS 0 messages that wait until their session has read an earlier backlog from the log. They cannot wait in its queue,
//! because the pages that are still unread would follow them there.
//!
//! They are released in batches, so that they do not wait forever for a session that never catches up.

use super::feed::{Queued, bit_of};
use super::qos0_backlog::Qos0Backlog;
use crate::erasure::{Erasure, erase};
use crate::store::position::Position;
use alloc::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct Deferred {
    messages: VecDeque<Queued>,
    totals: Qos0Backlog,
    /// Each message's topic sets one of the 64 bits, chosen by hash.
    topics: u64,
    /// The number of messages at the front that had arrived when the log ended at `batch_end`.
    batch_len: usize,
    batch_end: Position,
}

crate::field::fields! { Deferred { messages, totals, topics, batch_len, batch_end } }

impl Deferred {
    pub const fn messages(&self) -> &VecDeque<Queued> {
        &self.messages
    }

    pub const fn totals(&self) -> Qos0Backlog {
        self.totals
    }

    /// Hash collisions and released messages cause occasional false positives.
    pub fn may_have_topic(&self, topic: &str) -> bool {
        self.topics & bit_of(topic) != 0
    }

    pub fn push(&mut self, queued: Queued) {
        debug_assert!(Qos0Backlog::includes(&queued));
        self.totals.add(&queued);
        self.topics |= bit_of(queued.message.topic());
        self.messages.push_back(queued);
    }

    /// Keeps only the messages that `keep` selects. Returns the number removed.
    pub fn retain(&mut self, keep: impl FnMut(&Queued) -> bool) -> usize {
        let before = self.messages.len();
        self.messages.retain(keep);
        let removed = before - self.messages.len();
        // Removed messages may have been outside the batch. The messages that leave it then wait for the next one.
        self.batch_len = self.batch_len.saturating_sub(removed);
        self.recount();
        removed
    }

    pub fn erase(&mut self, erasures: &[Erasure]) {
        for queued in &mut self.messages {
            erase(erasures, &mut queued.message);
        }
        self.recount();
    }

    fn recount(&mut self) {
        self.totals = Qos0Backlog::NONE;
        for queued in &self.messages {
            self.totals.add(queued);
        }
    }

    /// Passes the batch to `take` if the session has read the log up to its end. The remaining messages then form the next batch.
    pub fn release_batch(&mut self, read_pos: &Position, head: &Position, mut take: impl FnMut(Queued)) {
        if !read_pos.covers_all(&self.batch_end) {
            return;
        }
        for queued in self.messages.drain(..self.batch_len) {
            self.totals.remove(&queued);
            take(queued);
        }
        self.batch_len = self.messages.len();
        self.batch_end = head.clone();
    }

    pub fn release_all(&mut self, take: impl FnMut(Queued)) {
        core::mem::take(self).messages.into_iter().for_each(take);
    }
}
