//! Selects the messages for a read by merging, in sequence order, the lists of the topics that its filters match.
//!
//! This runs under the index lock, so each call has a work budget and returns how far it got.
//!
//! A `Wanted` is one read's selection. `resolve` first turns its filters into topics. `slice` then merges those topics'
//! lists with the messages that were spilled (stored separately) for the reading session. If a wildcard filter has too
//! many candidate topics, `slice` scans the whole log instead and matches each message's topic.

use super::Index;
use super::blocks::Place;
use super::seqs::Seqs;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use mast_core::ids::SessionUid;
use mast_core::message::Message;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::position::Partition;
use mast_core::store::read::LogRead;
use mast_core::time::Wall;
use mast_core::topic::matches;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

/// A wildcard filter is resolved to a list of topics if at most this many topics share its literal prefix. Otherwise
/// the log is scanned. Matching one topic costs about as much as scanning ten log entries.
const RESOLVE_LIMIT: usize = 4096;

/// A read's filters, resolved against the topics that have messages.
#[derive(Debug)]
pub struct Wanted {
    /// The tenant's index in the tenant table.
    slot: u32,
    /// The matching topics, as (topic number, slot generation, sequence after which to read). The generation detects
    /// that a topic's number was reused between calls.
    topics: Vec<(u32, u32, u64)>,
    /// Filters that match too many topics to list, each with the sequence after which to read.
    broad_filters: Vec<(Box<str>, u64)>,
    /// The session whose spilled messages are included.
    spill_of: Option<SessionUid>,
    /// Its spilled messages up to this sequence are skipped.
    spill_cut: u64,
    /// Whether to include the spilled messages of all sessions.
    all_spills: bool,
    /// Replaces the tenant's trim mark and the cuts of its queues, for a read that includes history.
    floor: Option<u64>,
    /// Caches each topic's generation and start sequence during a log scan. The start is `None` if no filter matches.
    start_cache: HashMap<u32, (u32, Option<u64>), FixedState>,
}

/// A message selected for a read.
#[derive(Clone, Debug)]
pub struct Pick {
    /// Its sequence.
    pub seq: u64,
    /// Its location on disk.
    pub place: Place,
    /// The message, if it is in memory.
    pub message: Option<Arc<Message>>,
}

/// Why a call to [`Wanted::slice`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slice {
    /// There are no more messages up to the bound.
    Exhausted,
    /// The callback asked to stop after taking this sequence.
    Enough(u64),
    /// The budget ran out. Everything up to this sequence was examined.
    Budget(u64),
}

fn has_wildcard(filter: &str) -> bool {
    filter.bytes().any(|b| b == b'+' || b == b'#')
}

/// The part of a filter before its first wildcard.
fn literal_prefix(filter: &str) -> &str {
    let end = filter.find(['+', '#']).unwrap_or(filter.len());
    &filter[..end]
}

impl Wanted {
    /// Creates an empty selection for the tenant in `slot`. Call [`Wanted::resolve`] next.
    #[must_use]
    pub fn new(slot: u32, read: &LogRead) -> Wanted {
        Wanted {
            slot,
            topics: Vec::new(),
            broad_filters: Vec::new(),
            spill_of: read.spill_of,
            spill_cut: 0,
            all_spills: false,
            floor: None,
            start_cache: HashMap::with_hasher(FixedState::default()),
        }
    }

    /// Selects the messages after `floor` instead of those after the tenant's trim mark and the cuts of its queues.
    pub(crate) fn above(self, floor: Option<u64>) -> Wanted {
        Wanted { floor, ..self }
    }

    /// All messages of the tenant in `slot`.
    pub(crate) fn everything(index: &Index, slot: u32) -> Wanted {
        let start_cache = HashMap::with_hasher(FixedState::default());
        let mut wanted = Wanted {
            slot,
            topics: Vec::new(),
            broad_filters: Vec::new(),
            spill_of: None,
            spill_cut: 0,
            all_spills: true,
            // A replay's backlog can be in the history of a stream.
            floor: (!index.tenants.get(slot).streams.is_empty()).then_some(0),
            start_cache,
        };
        index.tenants.with_prefix(slot, "").take(RESOLVE_LIMIT).for_each(|(_, ix)| wanted.add(index, ix, 0));
        if wanted.topics.len() == RESOLVE_LIMIT {
            wanted.topics.clear();
            wanted.broad_filters.push((ALL_TOPICS.into(), 0));
        }
        wanted
    }

    /// Resolves the filters from index `from` on, for about `budget` steps. Returns the index to resume at, or `None`
    /// when done.
    pub fn resolve(&mut self, index: &Index, read: &LogRead, from: usize, budget: usize) -> Option<usize> {
        let cuts = self.floor.is_none().then_some(&index.tenants.get(self.slot).cuts);
        self.spill_cut = cuts.zip(self.spill_of).map_or(0, |(cuts, reader)| cuts.of_reader(reader));
        let mut left = budget;
        for (i, filter) in read.filters.iter().enumerate().skip(from) {
            let cut = cuts.map_or(0, |cuts| cuts.of(&filter.filter));
            let start = filter.start.get(Partition(0)).0.max(cut);
            if has_wildcard(&filter.filter) {
                left = left.saturating_sub(self.resolve_wildcard(index, &filter.filter, start));
            } else if let Some(ix) = index.tenants.find(self.slot, &filter.filter) {
                self.add(index, ix, start);
            }
            left = left.saturating_sub(1);
            if left == 0 {
                return Some(i + 1);
            }
        }
        self.dedup();
        None
    }

    fn add(&mut self, index: &Index, ix: u32, start: u64) {
        if let Some(topic) = index.tenants.topic_at(ix) {
            self.topics.push((ix, topic.generation, start));
        }
    }

    /// Adds the topics that match a wildcard filter, or records the filter as too broad to list. Returns the steps to
    /// charge to the budget.
    fn resolve_wildcard(&mut self, index: &Index, filter: &str, start: u64) -> usize {
        let prefix = literal_prefix(filter);
        if index.tenants.has_more_with_prefix(self.slot, prefix, RESOLVE_LIMIT) {
            self.broad_filters.push((filter.into(), start));
            return RESOLVE_LIMIT;
        }
        let mark = self.topics.len();
        // `a/#` matches its parent `a` as well (MQTT 5, 4.7.1.2), which the prefix `a/` does not.
        if let Some(parent) = filter.strip_suffix("/#")
            && !has_wildcard(parent)
            && let Some(ix) = index.tenants.find(self.slot, parent)
        {
            self.add(index, ix, start);
        }
        for (name, ix) in index.tenants.with_prefix(self.slot, prefix) {
            if matches(filter, name) {
                self.add(index, ix, start);
            }
        }
        self.topics.len() - mark
    }

    /// Keeps one entry per topic, with the lowest start, so that overlapping filters yield one copy.
    fn dedup(&mut self) {
        self.topics.sort_unstable();
        self.topics.dedup_by_key(|n| n.0);
    }

    /// During a log scan, returns the sequence after which a topic is read, or `None` if no filter matches it.
    fn start_of(&mut self, index: &Index, ix: u32) -> Option<u64> {
        let topic = index.tenants.topic_at(ix)?;
        if topic.tenant != self.slot {
            return None;
        }
        if let Some((generation, start)) = self.start_cache.get(&ix)
            && *generation == topic.generation
        {
            return *start;
        }
        let mut start = match self.topics.binary_search_by_key(&ix, |n| n.0) {
            Ok(i) if self.topics[i].1 == topic.generation => Some(self.topics[i].2),
            Ok(_) | Err(_) => None,
        };
        for (filter, from) in &self.broad_filters {
            if start.is_none_or(|s| *from < s) && (**filter == *ALL_TOPICS || matches(filter, &topic.name)) {
                start = Some(*from);
            }
        }
        self.start_cache.insert(ix, (topic.generation, start));
        start
    }

    /// Passes the selected messages in `after + 1..=upto` to `take` in ascending order, until it returns false. Skips
    /// messages that have expired at `now`.
    pub fn slice(
        &mut self,
        index: &Index,
        after: u64,
        upto: u64,
        now: Wall,
        budget: u32,
        take: &mut dyn FnMut(u64, &Place) -> bool,
    ) -> Slice {
        let after = after.max(self.floor.unwrap_or_else(|| index.tenants.trimmed(self.slot)));
        if after >= upto {
            return Slice::Exhausted;
        }
        if self.broad_filters.is_empty() {
            self.merge_topic_lists(index, after, upto, now, budget, take)
        } else {
            self.scan_log(index, after, upto, now, budget, take)
        }
    }

    fn spills<'a>(&self, index: &'a Index) -> Option<&'a VecDeque<u64>> {
        let tenant = index.tenants.get(self.slot);
        if self.all_spills { Some(&tenant.spilled) } else { tenant.spills.get(&self.spill_of?) }
    }

    fn merge_topic_lists(
        &self,
        index: &Index,
        after: u64,
        upto: u64,
        now: Wall,
        budget: u32,
        take: &mut dyn FnMut(u64, &Place) -> bool,
    ) -> Slice {
        let lists = self.topics.iter().filter_map(|&(ix, generation, start)| {
            let topic = index.tenants.topic_at(ix).filter(|t| t.generation == generation)?;
            Some((index.tenants.seqs(topic), start.max(after)))
        });
        let spills = self.spills(index).map(|newer| (Seqs { older: None, newer }, self.spill_cut.max(after)));
        let lists: Vec<(Seqs<'_>, u64)> = lists.chain(spills).collect();
        let mut heap = BinaryHeap::with_capacity(lists.len());
        for (i, (list, above)) in lists.iter().enumerate() {
            let at = list.first_above(*above);
            if let Some(seq) = list.get(at).filter(|s| *s <= upto) {
                heap.push(Reverse((seq, i, at)));
            }
        }
        let mut left = budget;
        while let Some(Reverse((seq, i, at))) = heap.pop() {
            if left == 0 {
                return Slice::Budget(seq - 1);
            }
            left -= 1;
            if let Some(next) = lists[i].0.get(at + 1).filter(|s| *s <= upto) {
                heap.push(Reverse((next, i, at + 1)));
            }
            let Some(place) = index.blocks.get(seq) else { continue };
            if place.expires.is_some_and(|e| e <= now) {
                continue;
            }
            if !take(seq, &place) {
                return Slice::Enough(seq);
            }
        }
        Slice::Exhausted
    }

    fn scan_log(
        &mut self,
        index: &Index,
        after: u64,
        upto: u64,
        now: Wall,
        budget: u32,
        take: &mut dyn FnMut(u64, &Place) -> bool,
    ) -> Slice {
        let mut left = budget;
        let mut at = after;
        loop {
            let (seq, place) = match index.blocks.next(at, upto, &mut left) {
                Ok(Some(found)) => found,
                Ok(None) => return Slice::Exhausted,
                Err(reached) => return Slice::Budget(reached),
            };
            at = seq;
            let wanted = if place.spilled {
                seq > self.spill_cut
                    && self.spills(index).is_some_and(|list| list.binary_search(&seq).is_ok())
            } else {
                self.start_of(index, place.topic).is_some_and(|start| seq > start)
            };
            if wanted && place.expires.is_none_or(|e| e > now) && !take(seq, &place) {
                return Slice::Enough(seq);
            }
        }
    }
}
