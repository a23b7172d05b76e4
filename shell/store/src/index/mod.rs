//! The log's index: logged messages by tenant and topic, their locations, and the segments that still hold live
//! messages.
//!
//! It has two parts. `tenants` lists the sequences of each topic's messages, and `blocks` maps a sequence to its `Place`:
//! the segment, offset and size of its record. A tenant is identified by its *slot*, an index into the tenant table. A
//! spilled message is listed under its sessions instead of its topic.

pub mod blocks;
mod chunked;
pub(crate) mod cuts;
pub(crate) mod evicted;
pub(crate) mod holds;
mod loading;
mod pages;
pub mod ring;
pub mod select;
mod seqs;
pub(super) mod streams;
pub mod tenants;
pub mod trim;

use super::files::{File, Files};
use blocks::{Blocks, Place};
use mast_core::ids::SessionUid;
use mast_core::message::Message;
use mast_core::time::Wall;
use ring::TailRing;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tenants::Tenants;

/// Approximate bytes that a message takes in a segment beyond its body. Used only to count a segment's live bytes.
pub const DISK_OVERHEAD: u64 = 96;

/// A segment file in use.
pub struct Segment {
    /// The open file.
    pub file: Arc<dyn File>,
    /// The random number that identifies this segment's commit groups.
    pub salt: u64,
    /// The segment's first sequence.
    pub base: u64,
    /// The sequence after the segment's last record. Valid once it is sealed.
    pub next: u64,
    /// The offset at which the last group ends. Valid once the segment is sealed.
    pub end: u64,
    /// The wall time of the last group. Valid once the segment is sealed.
    pub wall: Wall,
    /// No more groups are written to it.
    pub sealed: bool,
    /// Whether the segment's index file has been written.
    pub indexed: bool,
    /// Bytes of messages that are still needed.
    pub live_bytes: u64,
    /// Number of messages that are still needed.
    pub live_count: u64,
}

/// A message to add to the index.
pub struct NewMessage<'a> {
    /// Its sequence.
    pub seq: u64,
    /// Slot of its tenant.
    pub tenant: u32,
    /// Its topic.
    pub topic: &'a str,
    /// The sessions it was spilled for.
    pub spill: Option<&'a [SessionUid]>,
    /// Segment that holds it.
    pub segment: u64,
    /// The record's offset in the segment.
    pub offset: u32,
    /// Bytes of topic, properties and payload.
    pub size: u32,
    /// When it expires.
    pub expires: Option<Wall>,
}

/// The index of all logged messages.
pub struct Index {
    /// Tenants and topics.
    pub tenants: Tenants,
    /// Message locations by sequence.
    pub blocks: Blocks,
    /// Segments by number.
    pub segments: BTreeMap<u64, Segment>,
    /// The newest messages.
    pub ring: TailRing,
    /// Ascending samples of (wall time, last sequence at that time), used to trim by age.
    pub ages: VecDeque<(Wall, u64)>,
    /// The most recent such pair, even if it was not sampled.
    latest: (Wall, u64),
    /// A tenant has been deleted, or the streams have changed, since the last sweep.
    pub(super) needs_sweep: bool,
    /// Size limits apply only at the end of a round; see `release.rs`.
    pub(super) expects_needs: bool,
}

impl Index {
    /// Creates an empty index for `shards` shards. `seed` keys its hash tables, and `ring` bytes of recent messages are
    /// cached.
    #[must_use]
    pub fn new(seed: u64, shards: usize, ring: usize) -> Index {
        Index {
            tenants: Tenants::new(seed, shards),
            blocks: Blocks::default(),
            segments: BTreeMap::new(),
            ring: TailRing::new(ring),
            ages: VecDeque::new(),
            latest: (Wall(0), 0),
            needs_sweep: false,
            expects_needs: false,
        }
    }

    /// Keeps about `bytes` of the entries in memory, and the rest in scratch files. Every version removes files with these
    /// names when it opens the store.
    pub(crate) fn limit_memory(&mut self, files: &Arc<dyn Files>, bytes: usize) {
        self.blocks.pages.limit(Arc::clone(files), "spare-index-places", bytes / 4 * 3);
        self.tenants.pages.limit(Arc::clone(files), "spare-index-topics", bytes / 4);
    }

    /// Whether some entries are only on disk.
    pub(crate) fn has_spilled(&self) -> bool {
        self.blocks.pages.has_spilled()
    }

    /// Whether entries were lost with a scratch file. Nothing may be read from the log or removed from it until a restart.
    pub(crate) fn has_failed(&self) -> bool {
        self.blocks.pages.has_failed() || self.tenants.pages.has_failed()
    }

    /// Adds a message that has just been written.
    pub fn insert(&mut self, new: &NewMessage<'_>) {
        let mut place = Place {
            segment: new.segment,
            offset: new.offset,
            size: new.size,
            topic: u32::MAX,
            spilled: new.spill.is_some(),
            expires: new.expires,
        };
        match new.spill {
            Some(uids) => self.tenants.spill(new.tenant, new.seq, uids),
            None => place.topic = self.tenants.push(new.tenant, new.topic, new.seq),
        }
        self.blocks.push(new.seq, &place);
        self.tenants.account_topic(place.topic, new.seq, i64::from(new.size), 1);
        self.tenants.account(new.tenant, i64::from(new.size), 1);
        self.tenants.get_mut(new.tenant).add_recent(new.size);
        self.account(new.segment, i64::from(new.size), 1);
    }

    /// Caches a message for readers near the head of the log.
    pub fn remember(&mut self, seq: u64, message: Arc<Message>) {
        self.ring.push(seq, message);
    }

    /// Records that the log reached `seq` at `wall`. Keeps at most one sample per second.
    pub fn note_age(&mut self, wall: Wall, seq: u64) {
        self.latest = (self.latest.0.max(wall), seq);
        match self.ages.back() {
            Some((last, _)) if wall.millis_since(*last) < 1000 => {}
            // The clock stepped back. Skipping the sample keeps the list ascending, and trims late rather than early.
            Some((last, _)) if *last > wall => {}
            Some(_) | None => self.ages.push_back((wall, seq)),
        }
        // One sample per second would be 600,000 in a week, so drop every other sample in the older half.
        if self.ages.len() > 8192 {
            let mut i = 0;
            let len = self.ages.len();
            self.ages.retain(|_| {
                i += 1;
                i > len / 2 || i % 2 == 0
            });
        }
    }

    /// The last sequence that is known to have been written by `wall`.
    #[must_use]
    pub fn seq_at(&self, wall: Wall) -> u64 {
        if self.latest.0 <= wall {
            return self.latest.1;
        }
        let i = self.ages.partition_point(|a| a.0 <= wall);
        i.checked_sub(1).map_or(0, |i| self.ages[i].1)
    }

    /// Adjusts a segment's live totals by `count` messages with `size` bytes.
    fn account(&mut self, segment: u64, size: i64, count: i64) {
        if let Some(segment) = self.segments.get_mut(&segment) {
            let bytes = size + if count == 0 { 0 } else { count.signum() * DISK_OVERHEAD as i64 };
            segment.live_bytes = segment.live_bytes.saturating_add_signed(bytes);
            segment.live_count = segment.live_count.saturating_add_signed(count);
        }
    }

    /// Removes a message that is no longer needed. The caller has already removed it from its topic's list.
    pub(crate) fn forget(&mut self, tenant: u32, seq: u64) {
        if let Some(place) = self.blocks.remove(seq) {
            self.tenants.account_topic(place.topic, seq, -i64::from(place.size), -1);
            self.tenants.account(tenant, -i64::from(place.size), -1);
            self.account(place.segment, -i64::from(place.size), -1);
        }
    }

    /// Whether the locations of moved messages, which stay in memory, fit into `max_bytes` with those of a segment.
    pub(crate) fn may_move(&self, segment: u64, max_bytes: usize) -> bool {
        self.segments
            .get(&segment)
            .is_some_and(|segment| self.blocks.moved_memory(segment.live_count as usize) <= max_bytes)
    }

    /// Points a message at its copy in a newer segment. Returns false if it is no longer live in segment `from`.
    pub fn relocate(&mut self, seq: u64, from: u64, segment: u64, offset: u32) -> bool {
        let Some(old) = self.blocks.get(seq).filter(|p| p.segment == from) else { return false };
        self.blocks.relocate(seq, Place { segment, offset, ..old });
        self.account(from, -i64::from(old.size), -1);
        self.account(segment, i64::from(old.size), 1);
        true
    }

    /// Recomputes the live totals of two segments, after recovery from a failed sync copied messages from `from` to
    /// `to`.
    pub fn recount(&mut self, from: u64, to: u64) {
        let mut counts = [(from, 0u64, 0u64), (to, 0, 0)];
        for (segment, bytes, count) in &mut counts {
            for seq in self.blocks.live_in(*segment) {
                if let Some(place) = self.blocks.get(seq) {
                    *bytes += u64::from(place.size) + DISK_OVERHEAD;
                    *count += 1;
                }
            }
        }
        for (id, bytes, count) in counts {
            if let Some(segment) = self.segments.get_mut(&id) {
                segment.live_bytes = bytes;
                segment.live_count = count;
            }
        }
    }
}
