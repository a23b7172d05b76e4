//! Divides the messages that a trim copies into chunks, and decides which queues share each chunk.
//!
//! Messages that the same filters need form a *group*, which is stored once. That alone would scatter the queue of a *wide*
//! filter, one that is in many groups: `dev/#` next to thousands of `dev/N/#` would have thousands of tiny chunks, each
//! with an index key, and its reader would have to load them all to restore their order. So wide filters get a further
//! copy of small messages, in order. Wide filters that need the same messages form a *class*, which shares that copy.
//!
//! No message is stored more than [`MAX_COPIES`] times. Where that is too few for its classes, the rest share *mixed*
//! chunks, from which each reader picks its own messages.

use crate::log::format::pack;
use crate::log::format::records::Amount;
use crate::log::read::chunk::{INDEX_KEY_BYTES, IndexEntry};
use crate::log::write::admission::MAX_COPIES;
use mast_core::store::port::CommittedEntry;
use std::collections::BTreeMap;
use std::ops::Range;

/// The size at which a window is full.
const WINDOW_BYTES: usize = 16 << 20;
/// A filter in more of a window's groups than this is wide. It bounds how many of a queue's chunks overlap.
const MAX_GROUPS: usize = 8;
/// A message of this size gets a chunk of its own instead of further copies.
const LARGE_MESSAGE_BYTES: u64 = 64 << 10;
/// A class that needs less than one in this many messages is kept out of mixed chunks if possible.
const SELECTIVE: usize = 8;

/// The number of a filter in the tenant's list.
pub(in crate::log) type FilterNumber = u32;

struct Buffered {
    seq: u64,
    size: u64,
    /// Its place in [`Window::pack`].
    encoded: Range<usize>,
    /// The filters that need it, ascending.
    filters: Vec<FilterNumber>,
}

/// A chunk that is not written yet.
#[derive(Default)]
pub(in crate::log) struct Planned {
    /// Its messages' numbers in the window, ascending.
    pub messages: Vec<u32>,
    pub whole: Amount,
    /// Each filter's range, count and size.
    pub entries: BTreeMap<FilterNumber, IndexEntry>,
}

/// Wide filters that need the same messages.
struct Class<'a> {
    filters: Vec<FilterNumber>,
    groups: &'a [u32],
    /// The number of messages in those groups.
    needed: usize,
    /// The messages of which it gets its own copy.
    copied: Vec<u32>,
}

/// Consecutive messages of one tenant and partition, which are divided into chunks together.
#[derive(Default)]
pub(in crate::log) struct Window {
    /// All messages, as one pack.
    pack: Vec<u8>,
    messages: Vec<Buffered>,
    /// The total length of the messages' filter lists.
    matches: usize,
}

impl Window {
    pub fn push(&mut self, entry: &CommittedEntry, mut filters: Vec<FilterNumber>) {
        filters.sort_unstable();
        // A pack starts with its format byte.
        let start = self.pack.len().max(1);
        pack::push(&mut self.pack, Some(entry.seq), &entry.append);
        self.matches += filters.len();
        let seq = entry.seq.0;
        let size = entry.append.message.size() as u64;
        self.messages.push(Buffered { seq, size, encoded: start..self.pack.len(), filters });
    }

    pub const fn is_full(&self) -> bool {
        self.pack.len() + self.matches * size_of::<FilterNumber>() > WINDOW_BYTES
    }

    /// The pack of a planned chunk's messages.
    pub fn body(&self, messages: &[u32]) -> Vec<u8> {
        let parts = messages.iter().map(|at| &self.pack[self.messages[*at as usize].encoded.clone()]);
        Vec::from_iter(std::iter::once(&self.pack[..1]).chain(parts)).concat()
    }

    /// Cuts a run of messages, each with the filters that get it from this run, into chunks of at most `max_bytes`.
    fn cut<'a>(
        &self,
        run: impl IntoIterator<Item = (u32, &'a [FilterNumber])>,
        max_bytes: usize,
    ) -> Vec<Planned> {
        let mut chunks = Vec::new();
        let mut open = Planned::default();
        let mut bytes = 0;
        for (at, filters) in run {
            let Buffered { seq, size, encoded, .. } = &self.messages[at as usize];
            if bytes > 0 && bytes + encoded.len() >= max_bytes {
                chunks.push(std::mem::take(&mut open));
                bytes = 0;
            }
            bytes += encoded.len();
            open.messages.push(at);
            open.whole.add(Amount { bytes: *size, count: 1 });
            for filter in filters {
                let new = || IndexEntry { first: *seq, ..IndexEntry::default() };
                let entry = open.entries.entry(*filter).or_insert_with(new);
                entry.last = *seq;
                entry.count += 1;
                entry.bytes += size;
            }
        }
        chunks.extend((bytes > 0).then_some(open));
        chunks
    }

    fn cut_for(&self, messages: &[u32], filters: &[FilterNumber], max_bytes: usize) -> Vec<Planned> {
        self.cut(messages.iter().map(|at| (*at, filters)), max_bytes)
    }

    /// Chunks of at most `max_bytes`, oldest first.
    pub fn plan(&self, max_bytes: usize) -> Vec<Planned> {
        let mut groups = BTreeMap::<&[FilterNumber], Vec<u32>>::new();
        for (at, message) in (0..).zip(&self.messages) {
            if !message.filters.is_empty() {
                groups.entry(&message.filters).or_default().push(at);
            }
        }
        let mut chunks = self.plan_groups(&Vec::from_iter(groups), max_bytes);
        chunks.sort_by_key(|chunk| chunk.messages.last().copied());
        chunks
    }

    fn plan_groups(&self, groups: &[(&[FilterNumber], Vec<u32>)], max_bytes: usize) -> Vec<Planned> {
        let mut wide = BTreeMap::<FilterNumber, Vec<u32>>::new();
        for (group, (filters, _)) in (0..).zip(groups) {
            filters.iter().for_each(|filter| wide.entry(*filter).or_default().push(group));
        }
        wide.retain(|_, groups| groups.len() > MAX_GROUPS);
        let mut classes = classes(&wide, |group| groups[group as usize].1.len());
        let mut classes_of = vec![Vec::new(); groups.len()];
        for (at, class) in (0_u32..).zip(&classes) {
            class.groups.iter().for_each(|group| classes_of[*group as usize].push(at));
        }

        let mut chunks = Vec::new();
        let mut mixed = Vec::new();
        for ((filters, messages), its_classes) in groups.iter().zip(classes_of) {
            let narrow = Vec::from_iter(filters.iter().copied().filter(|filter| !wide.contains_key(filter)));
            let copies = usize::from(!narrow.is_empty());
            // A chunk of its own must also be worth its index keys.
            let threshold = LARGE_MESSAGE_BYTES.max(2 * INDEX_KEY_BYTES * filters.len() as u64);
            let (large, small): (Vec<u32>, Vec<u32>) = messages.iter().partition(|at| {
                copies + its_classes.len() > 1 && self.messages[**at as usize].size >= threshold
            });
            chunks.extend(self.cut_for(&large, filters, 0));
            if !narrow.is_empty() {
                chunks.extend(self.cut_for(&small, &narrow, max_bytes));
            }
            let own = if copies + its_classes.len() <= MAX_COPIES {
                its_classes.len()
            } else {
                let is_selective =
                    |at: &&u32| classes[**at as usize].needed * SELECTIVE < self.messages.len();
                its_classes.iter().take(MAX_COPIES - 1 - copies).take_while(is_selective).count()
            };
            let (own, rest) = its_classes.split_at(own);
            own.iter().for_each(|at| classes[*at as usize].copied.extend(&small));
            if !rest.is_empty() {
                let filters = rest.iter().flat_map(|at| &classes[*at as usize].filters).copied();
                mixed.push((small, Vec::from_iter(filters)));
            }
        }
        for mut class in classes {
            class.copied.sort_unstable();
            chunks.extend(self.cut_for(&class.copied, &class.filters, max_bytes));
        }
        let mut run = Vec::from_iter(
            mixed.iter().flat_map(|(messages, filters)| messages.iter().map(|at| (*at, &filters[..]))),
        );
        run.sort_unstable_by_key(|(at, _)| *at);
        chunks.extend(self.cut(run, max_bytes));
        chunks
    }
}

/// The classes of the wide filters, which are given with their groups. Those that need the fewest messages come first.
fn classes(wide: &BTreeMap<FilterNumber, Vec<u32>>, size_of_group: impl Fn(u32) -> usize) -> Vec<Class<'_>> {
    let mut alike = BTreeMap::<&[u32], Vec<FilterNumber>>::new();
    for (filter, groups) in wide {
        alike.entry(groups).or_default().push(*filter);
    }
    let mut classes = Vec::from_iter(alike.into_iter().map(|(groups, filters)| Class {
        filters,
        groups,
        needed: groups.iter().copied().map(&size_of_group).sum(),
        copied: Vec::new(),
    }));
    classes.sort_by_key(|class| class.needed);
    classes
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: usize = 256 << 10;

    /// Plans messages of `size` bytes, and checks that each filter gets each of its messages exactly once.
    fn plan(count: u32, size: usize, filters_of: impl Fn(u32) -> Vec<FilterNumber>) -> Vec<Planned> {
        let messages = (0..count).map(|n| Buffered {
            seq: n.into(),
            size: size as u64,
            encoded: 0..size,
            filters: filters_of(n),
        });
        let window = Window { messages: messages.collect(), ..Window::default() };
        let (chunks, mut missing) = (window.plan(CHUNK_BYTES), BTreeMap::<_, (u64, u64)>::new());
        for filter in window.messages.iter().flat_map(|message| &message.filters) {
            missing.entry(*filter).or_default().0 += 1;
        }
        for (filter, entry) in chunks.iter().flat_map(|chunk| &chunk.entries) {
            missing.entry(*filter).or_default().1 += entry.count;
        }
        assert!(missing.values().all(|(needed, planned)| needed == planned));
        assert!(chunks.iter().all(|chunk| chunk.messages.is_sorted()));
        chunks
    }

    /// The number of stored messages and of index keys.
    fn cost(chunks: &[Planned]) -> (usize, usize) {
        (
            chunks.iter().map(|chunk| chunk.messages.len()).sum(),
            chunks.iter().map(|chunk| chunk.entries.len()).sum(),
        )
    }

    /// The number of chunks and of messages that a filter's reader loads.
    fn loaded(chunks: &[Planned], filter: FilterNumber) -> (usize, usize) {
        let own = Vec::from_iter(chunks.iter().filter(|chunk| chunk.entries.contains_key(&filter)));
        (own.len(), own.iter().map(|chunk| chunk.messages.len()).sum())
    }

    #[test]
    fn overlapping_filters_share_one_copy() {
        assert_eq!(cost(&plan(1000, 1000, |_| (0..64).collect())), (1000, 4 * 64));
        assert_eq!(cost(&plan(1000, 100, |n| vec![0, 1 + n % 4])), (1000, 8));
    }

    #[test]
    fn devices_and_the_applications_that_follow_them_all_load_only_their_own_messages_in_full_chunks() {
        let chunks = plan(20_000, 100, |n| vec![0, 1, 2, 10 + n % 5000]);
        assert_eq!((loaded(&chunks, 0), loaded(&chunks, 10)), ((8, 20_000), (1, 4)));
        assert_eq!(cost(&chunks), (40_000, 5000 + 3 * 8));
    }

    #[test]
    fn filters_by_device_and_by_sensor_load_only_their_own_messages() {
        let chunks = plan(2000, 100, |n| vec![0, 1, 10 + n % 20, 100 + n / 20]);
        assert_eq!([0, 10, 100].map(|filter| loaded(&chunks, filter)), [(1, 2000), (1, 100), (1, 20)]);
    }

    #[test]
    fn a_large_message_is_stored_once_even_for_a_wide_filter() {
        assert_eq!(cost(&plan(100, 100_000, |n| vec![0, 1 + n])), (100, 200));
    }

    #[test]
    fn messages_that_all_have_different_filters_need_few_copies_and_index_keys() {
        let bits = |n: u32| u64::from(n + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let chunks = plan(2000, 1000, |n| (0..64).filter(|bit| bits(n) >> bit & 1 == 1).collect());
        assert_eq!(cost(&chunks), (2000, 8 * 64));
    }
}
