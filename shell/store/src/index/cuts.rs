//! The *cuts* of a tenant's queues: trim marks that apply only to the readers of one queue. See `largest_queues/mod.rs`.
//!
//! A reader skips and counts a queue's messages up to its cut, even those that stay in the log for other readers. It still
//! receives the earlier messages of its other queues, so a page can have both messages and a loss (`gaps.rs`).

use super::Index;
use super::evicted::name_of_reader;
use super::tenants::Tenant;
use mast_core::ids::SessionUid;
use mast_core::store::position::Partition;
use mast_core::store::read::LogRead;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Bounds a tenant's cuts, because each takes a row in the checkpoint.
const MAX_BYTES: usize = 128 << 10;
/// The estimated size of a cut, apart from its name.
const CUT_BYTES: usize = 64;
const ROW_PREFIX: &str = "cut ";

/// The cuts that a reader has yet to pass, by filter or by [`name_of_reader`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Cuts {
    by_queue: BTreeMap<Box<str>, u64>,
}

impl Cuts {
    pub const fn bytes_of(queue: &str) -> usize {
        queue.len() + CUT_BYTES
    }

    /// The bytes that further cuts may take.
    pub fn room(&self) -> usize {
        MAX_BYTES.saturating_sub(self.by_queue.keys().map(|queue| Cuts::bytes_of(queue)).sum())
    }

    pub fn is_empty(&self) -> bool {
        self.by_queue.is_empty()
    }

    /// 0 if the queue has no cut.
    pub fn of(&self, queue: &str) -> u64 {
        self.by_queue.get(queue).copied().unwrap_or(0)
    }

    /// The cut of the messages that were stored for one reader; 0 if they have none.
    pub fn of_reader(&self, reader: SessionUid) -> u64 {
        if self.is_empty() { 0 } else { self.of(&name_of_reader(reader)) }
    }

    pub fn set(&mut self, queue: &str, cut: u64) {
        debug_assert!(cut >= self.of(queue), "a cut only rises");
        self.by_queue.insert(queue.into(), cut);
    }

    pub fn retain(&mut self, is_needed: impl Fn(&str, u64) -> bool) {
        self.by_queue.retain(|queue, cut| is_needed(queue, *cut));
    }

    /// The rows for a checkpoint.
    pub(super) fn rows(&self) -> impl Iterator<Item = (String, u64)> {
        self.by_queue.iter().map(|(queue, cut)| (format!("{ROW_PREFIX}{queue}"), *cut))
    }

    /// Restores one of [`Cuts::rows`], and ignores any other.
    pub(super) fn restore_row(&mut self, name: &str, value: u64) {
        if let Some(queue) = name.strip_prefix(ROW_PREFIX) {
            self.set(queue, value);
        }
    }
}

impl Tenant {
    /// The sequence after which a reader has lost no message.
    pub(crate) fn mark_for(&self, read: &LogRead) -> u64 {
        if self.cuts.is_empty() {
            return self.trimmed;
        }
        self.cuts_for(read).fold(self.trimmed, u64::max)
    }

    /// The cuts and the trim mark that apply to a read. They change whenever a limit takes messages from it.
    pub(crate) fn marks_for(&self, read: &LogRead) -> Vec<u64> {
        let floor = self.trimmed.max(read.after_seq().0);
        self.cuts_for(read).filter(|cut| *cut > floor).chain([floor]).collect()
    }

    fn cuts_for(&self, read: &LogRead) -> impl Iterator<Item = u64> {
        // A subscription that starts after the cut has lost nothing.
        let of_filters = read.filters.iter().filter_map(move |own| {
            let cut = self.cuts.of(&own.filter);
            (cut > own.start.get(Partition(0)).0).then_some(cut)
        });
        of_filters.chain(read.spill_of.map(|reader| self.cuts.of_reader(reader)))
    }
}

/// A topic and the extent of its messages.
pub(crate) struct TopicExtent {
    pub number: u32,
    pub name: Arc<str>,
    pub bytes: u64,
    /// The sequence of its oldest message.
    pub first: u64,
    /// A stream keeps its messages after this sequence.
    pub history_after: u64,
}

/// A spilled message in the list of one of its readers.
#[derive(Clone, Copy)]
pub(crate) struct Spill {
    pub reader: SessionUid,
    pub seq: u64,
    pub size: u32,
}

impl Index {
    /// The first `count` topics of a tenant whose names follow `name`.
    pub(crate) fn topics_after(&self, slot: u32, name: &str, count: usize) -> Vec<TopicExtent> {
        let extent_of = |number: u32| {
            let topic = self.tenants.topic_at(number)?;
            let seqs = self.tenants.seqs(topic);
            Some(TopicExtent {
                number,
                name: Arc::clone(&topic.name),
                bytes: topic.bytes(),
                first: seqs.get(seqs.first_above(0)).unwrap_or(0),
                history_after: self.tenants.stream_of(topic).map_or(u64::MAX, |stream| stream.mark),
            })
        };
        self.tenants.numbers_after(slot, name).filter_map(extent_of).take(count).collect()
    }

    /// The first `count` spills of a tenant that follow `last`, ordered by reader and sequence.
    pub(crate) fn spills_after(&self, slot: u32, last: Option<Spill>, count: usize) -> Vec<Spill> {
        let mut found = Vec::new();
        let first_reader = last.map_or(SessionUid(0), |last| last.reader);
        for (reader, list) in self.tenants.get(slot).spills.range(first_reader..) {
            let after = last.filter(|last| last.reader == *reader).map_or(0, |last| last.seq);
            for seq in list.range(list.partition_point(|seq| *seq <= after)..) {
                if found.len() == count {
                    return found;
                }
                let size = self.blocks.get(*seq).map_or(0, |place| place.size);
                found.push(Spill { reader: *reader, seq: *seq, size });
            }
        }
        found
    }

    /// Takes the oldest spilled message from a reader, unless it follows `cut`. The reader has lost it.
    pub(crate) fn evict_spill(&mut self, slot: u32, reader: SessionUid, cut: u64) -> Option<u64> {
        let tenant = self.tenants.get_mut(slot);
        let list = tenant.spills.get_mut(&reader)?;
        let seq = list.pop_front_if(|seq| *seq <= cut)?;
        if list.is_empty() {
            tenant.spills.remove(&reader);
        }
        tenant.evicted.insert(&name_of_reader(reader), seq, self.blocks.is_history_only(seq));
        Some(seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::read_of;
    use mast_core::ids::TenantId;
    use mast_core::store::position::{Position, Seq};
    use mast_core::store::read::LogFilter;

    #[test]
    fn a_cut_survives_a_checkpoint_and_applies_only_to_the_readers_of_its_queue() {
        let mut index = Index::new(1, 1, 0);
        let slot = index.tenants.slot("acme");
        let tenant = index.tenants.get_mut(slot);
        tenant.trimmed = 5;
        tenant.cuts.set("#", 40);
        tenant.cuts.set(&name_of_reader(SessionUid(7)), 30);

        let mut opened = Index::new(1, 1, 0);
        opened.restore_marks(&index.marks());
        let slot = opened.tenants.slot("acme");
        let tenant = opened.tenants.get(slot);
        let read = |filter: &str| read_of(TenantId(0), filter, 0);
        assert_eq!(tenant.mark_for(&read("#")), 40);
        assert_eq!(tenant.mark_for(&read("cmd")), 5);
        assert_eq!(tenant.mark_for(&LogRead { spill_of: Some(SessionUid(7)), ..read("cmd") }), 30);
        let later = LogFilter { filter: "#".into(), start: Position::at(Partition(0), Seq(40)) };
        assert_eq!(tenant.mark_for(&LogRead { filters: [later].into(), ..read("#") }), 5);
    }
}
