//! What a shard keeps in memory of one queue: the rank and place of each waiting message, and the work that is owed.
//!
//! Only the shard that has created a queue appends to it, so it can rank each new message after the released ones. A queue that is
//! loaded from the store is *closed*, and ends when it is empty.

use super::record::Change;
use super::review::Review;
use crate::ids::SessionId;
use crate::store::position::{Position, Seq};
use crate::time::{Mono, Wall};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// Covers the rounding of the times.
pub(super) const MARGIN_MS: u64 = 2;

/// A message's unique place in the order of its queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// When it is due, in the steady time of the queue's creator.
    pub due: Wall,
    pub serial: u32,
}

/// A waiting message. It has no [`Rank`] field, whose padding would make it a third larger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    due: Wall,
    serial: u32,
    pub size: u32,
    pub seq: Seq,
}

impl Entry {
    pub fn new(rank: Rank, seq: Seq, size: usize) -> Entry {
        Entry { due: rank.due, serial: rank.serial, size: size.try_into().unwrap_or(u32::MAX), seq }
    }

    pub const fn rank(&self) -> Rank {
        Rank { due: self.due, serial: self.serial }
    }
}

/// The waiting messages by rank.
#[derive(Debug, Default)]
pub(super) struct Index {
    entries: BTreeSet<Entry>,
    bytes: u64,
}

impl Index {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    pub fn get(&self, rank: Rank) -> Option<Entry> {
        self.entries.range(Entry::new(rank, Seq(0), 0)..).next().copied().filter(|entry| entry.rank() == rank)
    }

    /// Adds a message, in place of an earlier copy.
    pub fn insert(&mut self, entry: Entry) {
        self.remove(entry.rank());
        self.bytes += u64::from(entry.size);
        self.entries.insert(entry);
    }

    pub fn remove(&mut self, rank: Rank) -> Option<Entry> {
        let entry = self.get(rank)?;
        self.entries.remove(&entry);
        self.bytes -= u64::from(entry.size);
        Some(entry)
    }

    /// Removes the messages at the selected places, and returns their number.
    pub fn remove_at(&mut self, is_selected: impl Fn(Seq) -> bool) -> u64 {
        let mut count = 0;
        for entry in self.entries.extract_if(.., |entry| is_selected(entry.seq)) {
            self.bytes -= u64::from(entry.size);
            count += 1;
        }
        count
    }
}

#[derive(Debug)]
pub(super) struct Queue {
    pub session: SessionId,
    pub is_open: bool,
    /// Nothing of it has been sent to the store.
    pub is_new: bool,
    pub index: Index,
    /// The messages up to this rank have been published or dropped.
    pub released: Rank,
    /// The highest due time whose release has begun.
    latest_due: Wall,
    last_serial: u32,
    /// This node's steady time minus that of the queue's creator, once a message of a closed queue has shown it.
    skew_ms: Option<i64>,
    /// The index has all messages up to here.
    pub scanned: Position,
    /// Set while the index may lack messages: when it is completed at the latest.
    pub scan_at: Option<Mono>,
    /// The size of the new messages that the index lacks.
    pub unscanned_bytes: u64,
    /// The write of the record that has to precede other work.
    pub change: Option<Change>,
    pub review: Option<Review>,
    /// The messages that have left the index, and whose cancellation is not stored yet.
    pub cancelled: Vec<Rank>,
    /// The admin requests that wait for the review and its cancellations.
    pub tokens: Vec<u64>,
    pub sweep_at: Mono,
    /// When a sweep next looks for messages that the cursor has skipped.
    pub prune_at: Mono,
    /// About how many bytes after the cursor are no longer needed.
    pub garbage: u64,
    /// The sweep moves the waiting messages up to here to the end.
    pub compact_upto: Position,
}

crate::field::fields! {
    Rank { due, serial }
    Entry { due, serial, size, seq }
    Index { entries, bytes }
    Queue {
        session, is_open, is_new, index, released, latest_due, last_serial, skew_ms, scanned, scan_at, unscanned_bytes, change,
        review, cancelled, tokens, sweep_at, prune_at, garbage, compact_upto
    }
}

impl Queue {
    pub fn loaded(session: SessionId, released: Rank, now: Mono) -> Queue {
        Queue {
            session,
            is_open: false,
            is_new: false,
            index: Index::default(),
            released,
            latest_due: released.due,
            last_serial: 0,
            skew_ms: None,
            scanned: Position::start(),
            scan_at: Some(now),
            unscanned_bytes: 0,
            change: None,
            review: None,
            cancelled: Vec::new(),
            tokens: Vec::new(),
            sweep_at: now,
            prune_at: now,
            garbage: 0,
            compact_upto: Position::start(),
        }
    }

    /// An empty queue whose record has yet to be written.
    pub fn created(session: SessionId, sweep_at: Mono) -> Queue {
        let change = Some(Change::default());
        let empty = Queue::loaded(session, Rank::default(), sweep_at);
        Queue { is_open: true, is_new: true, scan_at: None, change, ..empty }
    }

    pub const fn waiting_bytes(&self) -> u64 {
        self.index.bytes() + self.unscanned_bytes
    }

    /// The rank of a new message. It follows those that have been released, even if the clock was set back.
    pub fn next_rank(&mut self, due: Wall) -> Rank {
        self.last_serial = self.last_serial.wrapping_add(1);
        Rank { due: due.max(Wall(self.latest_due.0 + 1)), serial: self.last_serial }
    }

    /// Notes that the index lacks a message, and is completed by `deadline`.
    pub fn expect_message(&mut self, size: u64, deadline: Mono) {
        self.unscanned_bytes += size;
        self.scan_at = Some(self.scan_at.map_or(deadline, |at| at.min(deadline)));
    }

    /// Notes that a message of a closed queue is due at `local` by this node's steady time.
    pub fn note_due(&mut self, rank: Rank, local: Wall) {
        let skew_ms = local.0.checked_signed_diff(rank.due.0);
        self.skew_ms = self.skew_ms.max(skew_ms);
    }

    /// When a message is due, by this node's steady time.
    pub fn due_of(&self, entry: &Entry) -> Wall {
        Wall(entry.due.0.saturating_add_signed(self.skew_ms.unwrap_or(0)))
    }

    pub fn next_due(&self) -> Option<Wall> {
        self.index.iter().next().map(|entry| self.due_of(entry))
    }

    pub fn begin_release(&mut self, upto: Rank) {
        self.latest_due = self.latest_due.max(upto.due);
    }

    /// Removes a message that stays in the log until the cursor has passed it.
    pub fn discard(&mut self, rank: Rank) {
        self.garbage += self.index.remove(rank).map_or(0, |entry| u64::from(entry.size));
    }

    pub fn end_release(&mut self, upto: Rank) {
        self.released = self.released.max(upto);
        while let Some(first) = self.index.entries.first().map(Entry::rank).filter(|rank| *rank <= upto) {
            self.discard(first);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_message_is_never_ranked_among_the_released_ones() {
        let mut queue = Queue::created(SessionId { idx: 0, generation: 0 }, Mono(0));
        let ranks = [50, 50, 70].map(|due| queue.next_rank(Wall(due)));
        for (seq, rank) in (1..).zip(ranks) {
            queue.index.insert(Entry::new(rank, Seq(seq), 10));
        }
        queue.begin_release(ranks[1]);
        assert!(queue.next_rank(Wall(20)) > ranks[1]);
        queue.end_release(ranks[1]);
        assert_eq!((queue.next_due(), queue.waiting_bytes(), queue.garbage), (Some(Wall(70)), 10, 20));
    }

    #[test]
    fn a_later_copy_replaces_its_original() {
        let mut index = Index::default();
        let rank = Rank { due: Wall(5), serial: 1 };
        index.insert(Entry::new(rank, Seq(1), 10));
        index.insert(Entry::new(rank, Seq(9), 10));
        assert_eq!((index.get(rank).map(|entry| entry.seq), index.bytes()), (Some(Seq(9)), 10));
        assert_eq!((index.remove_at(|seq| seq == Seq(9)), index.bytes()), (1, 0));
    }
}
