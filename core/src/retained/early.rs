//! Sends retained messages while their filter is still being loaded from a partitioned store.
//!
//! A scan runs in topic order, but the store returns messages in write order, so the ordered scan can start only once the
//! whole filter is cached. Until then the home shard serves *early pages*: the topics of the store's
//! [current pages](crate::store::read::Continuation::is_current), in order of arrival. The subscriber's shard remembers what
//! it has sent and leaves that out of all later pages. Nothing is therefore lost or repeated if a load starts again.

use crate::store::position::Seq;
use crate::topic::{EarlyPages, RetainedCursor};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::ControlFlow;

/// The topics of a load whose cached value no later page will replace, in order of arrival. A topic may repeat.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CurrentTopics(Vec<Box<str>>);

/// A set of message sequences. Each word covers 64 consecutive stream messages, because retained updates are not packed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SentMessages(BTreeMap<u64, u64>);

crate::field::newtypes!(CurrentTopics, SentMessages);

impl CurrentTopics {
    /// Adds a page's topics, unless the list already has `max` of them. The ordered scan finds those that are left out.
    pub fn extend<'a>(&mut self, topics: impl Iterator<Item = &'a str>, max: usize) {
        if self.0.len() < max {
            self.0.extend(topics.map(Box::from));
        }
    }

    /// Visits up to `budget` topics that `cursor` has not seen in the load with the token `load`, and advances it. Returns
    /// false if there are none, or if the scan declines early pages.
    pub fn visit(
        &self,
        load: u64,
        cursor: &mut RetainedCursor,
        budget: u32,
        mut visit: impl FnMut(&str) -> ControlFlow<()>,
    ) -> bool {
        let first = match cursor.early() {
            EarlyPages::Declined => return false,
            EarlyPages::Reading { load: of, next } if of == load => next,
            EarlyPages::Reading { .. } | EarlyPages::Accepted => 0,
        };
        let mut next = first;
        for topic in self.0.iter().skip(first).take(budget as usize) {
            next += 1;
            if cursor.is_ahead(topic) && visit(topic).is_break() {
                break;
            }
        }
        if next > first {
            cursor.set_early(EarlyPages::Reading { load, next });
        }
        next > first
    }
}

impl SentMessages {
    /// The key of a sequence's word, and its bit.
    const fn locate(seq: Seq) -> (u64, u64) {
        let (stream_seq, index) = (seq.0 / Seq::PACK as u64, seq.0 % Seq::PACK as u64);
        (stream_seq / 64 * Seq::PACK as u64 + index, 1 << (stream_seq % 64))
    }

    /// Returns true if `seq` was not in the set.
    pub fn insert(&mut self, seq: Seq) -> bool {
        let (key, bit) = SentMessages::locate(seq);
        let word = self.0.entry(key).or_default();
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }

    pub fn contains(&self, seq: Seq) -> bool {
        let (key, bit) = SentMessages::locate(seq);
        self.0.get(&key).is_some_and(|word| word & bit != 0)
    }

    /// The size of the set. A word takes about 32 bytes.
    pub fn words(&self) -> usize {
        self.0.len()
    }
}
