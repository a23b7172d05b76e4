//! Maps the sequence of each logged message to its location. Each segment has a dense table, stored in pages.
//!
//! A `Block` is one segment's table, indexed by the sequence minus the segment's first sequence. Its pages may be
//! evicted to a scratch file. A `Place` is a decoded entry: where a message's record is, and what a read needs to
//! select it. Messages that compaction has moved no longer fit this numbering, and are kept in a separate map.

use super::pages::{PageId, Pages};
use bytes::{Buf, BufMut};
use mast_core::time::Wall;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Set in [`Entry::size`]: the entry is a message that is still needed.
pub const LIVE: u32 = 1 << 31;
/// Set in [`Entry::size`]: the message was spilled, and only the sessions it was spilled for may read it.
pub const SPILLED: u32 = 1 << 30;
/// Set in [`Entry::size`]: the message has an expiry time.
const EXPIRES: u32 = 1 << 29;
const SIZE: u32 = EXPIRES - 1;

/// The table entry for one sequence. It is not live if the sequence was a key write, or if the message is no longer
/// needed.
#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    offset: u32,
    size: u32,
    topic: u32,
    expires: u64,
    is_history_only: bool,
}

const ENTRY_BYTES: usize = 21;
const PER_PAGE: usize = 128;

pub(super) type EntryPages = Pages<{ ENTRY_BYTES * PER_PAGE }>;

impl Entry {
    fn read(mut bytes: &[u8]) -> Entry {
        Entry {
            offset: bytes.get_u32_le(),
            size: bytes.get_u32_le(),
            topic: bytes.get_u32_le(),
            expires: bytes.get_u64_le(),
            is_history_only: bytes.get_u8() != 0,
        }
    }

    fn write(&self, mut bytes: &mut [u8]) {
        [self.offset, self.size, self.topic].into_iter().for_each(|field| bytes.put_u32_le(field));
        bytes.put_u64_le(self.expires);
        bytes.put_u8(self.is_history_only.into());
    }

    fn of(place: &Place) -> Entry {
        let flags = LIVE | if place.spilled { SPILLED } else { 0 } | place.expires.map_or(0, |_| EXPIRES);
        let expires = place.expires.unwrap_or_default().0;
        Entry {
            offset: place.offset,
            size: place.size & SIZE | flags,
            topic: place.topic,
            expires,
            is_history_only: false,
        }
    }
}

/// The location and metadata of a live message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Segment that holds it.
    pub segment: u64,
    /// The record's offset in the segment.
    pub offset: u32,
    /// Bytes of topic, properties and payload.
    pub size: u32,
    /// The topic's number. Meaningless if the message was spilled.
    pub topic: u32,
    /// Whether the message was spilled.
    pub spilled: bool,
    /// When it expires.
    pub expires: Option<Wall>,
}

/// One segment's table. `base` is the sequence of its first entry.
#[derive(Debug)]
struct Block {
    base: u64,
    segment: u64,
    /// The number of entries.
    len: usize,
    /// A page without a message is not allocated.
    pages: Vec<Option<PageId>>,
}

impl Block {
    fn end(&self) -> u64 {
        self.base + self.len as u64
    }

    /// Entry `ix`, if it is a live message.
    fn entry(&self, pages: &EntryPages, ix: usize) -> Option<Entry> {
        let page = (*self.pages.get(ix / PER_PAGE)?)?;
        let entry = pages.read(page, |bytes| Entry::read(&bytes[ix % PER_PAGE * ENTRY_BYTES..]))?;
        (entry.size & LIVE != 0).then_some(entry)
    }

    fn place(&self, pages: &EntryPages, ix: usize) -> Option<Place> {
        self.entry(pages, ix).map(|entry| Place {
            segment: self.segment,
            offset: entry.offset,
            size: entry.size & SIZE,
            topic: entry.topic,
            spilled: entry.size & SPILLED != 0,
            expires: (entry.size & EXPIRES != 0).then_some(Wall(entry.expires)),
        })
    }

    fn set(&mut self, pages: &mut EntryPages, ix: usize, entry: &Entry) {
        self.len = self.len.max(ix + 1);
        self.pages.resize(self.len.div_ceil(PER_PAGE).max(self.pages.len()), None);
        let page = *self.pages[ix / PER_PAGE].get_or_insert_with(|| pages.allocate());
        pages.write(page, |bytes| entry.write(&mut bytes[ix % PER_PAGE * ENTRY_BYTES..]));
    }

    fn take(&mut self, pages: &mut EntryPages, ix: usize) -> Option<Place> {
        self.place(pages, ix).inspect(|_| self.set(pages, ix, &Entry::default()))
    }
}

/// All live messages by sequence.
#[derive(Debug, Default)]
pub struct Blocks {
    /// Ascending and without overlap.
    blocks: VecDeque<Block>,
    /// Messages that compaction moved to a newer segment. There are few, because only sparse segments are compacted.
    moved: BTreeMap<u64, Place>,
    /// Those of them that only a history holds.
    moved_history: BTreeSet<u64>,
    pub(super) pages: EntryPages,
}

impl Blocks {
    /// Starts the table of `segment`, whose first sequence is `base`. If the previous table has entries from `base` on,
    /// recovery copied their records into this segment, so they move here with `shift` added to their offsets.
    pub fn begin(&mut self, segment: u64, base: u64, shift: i64) {
        let mut block = Block { base, segment, len: 0, pages: Vec::new() };
        if let Some(last) = self.blocks.back_mut()
            && last.end() > base
        {
            let keep = base.saturating_sub(last.base) as usize;
            for ix in keep..last.len {
                if let Some(entry) = last.entry(&self.pages, ix) {
                    last.take(&mut self.pages, ix);
                    let offset = (i64::from(entry.offset) + shift) as u32;
                    block.set(&mut self.pages, ix - keep, &Entry { offset, ..entry });
                }
            }
            last.len = keep;
        }
        self.blocks.push_back(block);
    }

    /// Releases the newest table's spare capacity, once its segment is sealed.
    pub fn seal(&mut self) {
        if let Some(block) = self.blocks.back_mut() {
            block.pages.shrink_to_fit();
        }
    }

    /// Adds a message in the newest segment. Its sequence must be the highest so far.
    pub fn push(&mut self, seq: u64, place: &Place) {
        if let Some(block) = self.blocks.back_mut() {
            block.set(&mut self.pages, seq.saturating_sub(block.base) as usize, &Entry::of(place));
        }
    }

    /// Records a moved message's new location, and returns the previous one.
    pub fn relocate(&mut self, seq: u64, place: Place) -> Option<Place> {
        let is_history_only = self.is_history_only(seq);
        let old = self.remove(seq);
        self.moved.insert(seq, place);
        if is_history_only {
            self.moved_history.insert(seq);
        }
        old
    }

    /// Records that only a history holds a message, if it is live.
    pub(crate) fn mark_history_only(&mut self, seq: u64) {
        if self.moved.contains_key(&seq) {
            self.moved_history.insert(seq);
        } else if let Some(i) = self.block_of(seq) {
            let block = &mut self.blocks[i];
            let ix = (seq - block.base) as usize;
            if let Some(entry) = block.entry(&self.pages, ix) {
                block.set(&mut self.pages, ix, &Entry { is_history_only: true, ..entry });
            }
        }
    }

    pub(crate) fn is_history_only(&self, seq: u64) -> bool {
        let block = self.block_of(seq).map(|i| &self.blocks[i]);
        match block.and_then(|block| block.entry(&self.pages, (seq - block.base) as usize)) {
            Some(entry) => entry.is_history_only,
            None => self.moved_history.contains(&seq),
        }
    }

    fn block_of(&self, seq: u64) -> Option<usize> {
        let i = self.blocks.partition_point(|b| b.base <= seq).checked_sub(1)?;
        (seq < self.blocks[i].end()).then_some(i)
    }

    /// The live message with this sequence.
    #[must_use]
    pub fn get(&self, seq: u64) -> Option<Place> {
        if let Some(i) = self.block_of(seq) {
            let block = &self.blocks[i];
            if let Some(place) = block.place(&self.pages, (seq - block.base) as usize) {
                return Some(place);
            }
        }
        if self.moved.is_empty() { None } else { self.moved.get(&seq).copied() }
    }

    /// Removes a message and returns its location.
    pub fn remove(&mut self, seq: u64) -> Option<Place> {
        if let Some(i) = self.block_of(seq) {
            let block = &mut self.blocks[i];
            if let Some(place) = block.take(&mut self.pages, (seq - block.base) as usize) {
                return Some(place);
            }
        }
        self.moved_history.remove(&seq);
        self.moved.remove(&seq)
    }

    /// Drops a removed segment's table. Its live messages must have been moved.
    pub fn drop_segment(&mut self, segment: u64) {
        let blocks = self.blocks.iter().filter(|b| b.segment == segment);
        blocks.flat_map(|block| block.pages.iter().flatten()).for_each(|page| self.pages.free(*page));
        self.blocks.retain(|b| b.segment != segment);
    }

    /// The sequences of the live messages in `segment`, ascending.
    #[must_use]
    pub fn live_in(&self, segment: u64) -> Vec<u64> {
        let mut seqs: Vec<u64> =
            self.moved.iter().filter(|(_, p)| p.segment == segment).map(|(&s, _)| s).collect();
        for block in self.blocks.iter().filter(|b| b.segment == segment) {
            let live = (0..block.len).filter(|ix| block.place(&self.pages, *ix).is_some());
            seqs.extend(live.map(|ix| block.base + ix as u64));
        }
        seqs.sort_unstable();
        seqs
    }

    /// Finds the first live message in `after + 1..=upto`, examining at most `budget` entries.
    ///
    /// # Errors
    /// The last sequence examined, if the budget runs out.
    pub fn next(&self, after: u64, upto: u64, budget: &mut u32) -> Result<Option<(u64, Place)>, u64> {
        let moved = self.moved.range(after.saturating_add(1)..).next().filter(|m| *m.0 <= upto);
        let limit = moved.map_or(upto, |m| *m.0);
        let mut i = self.blocks.partition_point(|b| b.end() <= after.saturating_add(1));
        while let Some(block) = self.blocks.get(i) {
            let mut seq = block.base.max(after.saturating_add(1));
            while seq < block.end() && seq <= limit {
                if *budget == 0 {
                    return Err(seq - 1);
                }
                *budget -= 1;
                if let Some(place) = block.place(&self.pages, (seq - block.base) as usize) {
                    return Ok(Some((seq, place)));
                }
                seq += 1;
            }
            if block.end() > limit {
                break;
            }
            i += 1;
        }
        Ok(moved.map(|(seq, place)| (*seq, *place)))
    }

    /// Approximate memory use in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        let tables: usize =
            self.blocks.iter().map(|b| b.pages.capacity() * size_of::<Option<PageId>>()).sum();
        tables + self.pages.memory() + self.moved_memory(0)
    }

    /// The memory of the moved messages, with `more` of them.
    pub(super) fn moved_memory(&self, more: usize) -> usize {
        // Ascending insertions leave the nodes of a B-tree half full.
        (self.moved.len() + more) * 2 * size_of::<(u64, Place)>() + self.moved_history.len() * 16
    }
}
