//! The index of one tenant's subscriptions on one shard.
//!
//! Filters without wildcards are stored whole in a hash table, and the others in a trie of levels. Measured
//! with `benches/benches/topic_index.rs` (19-byte filters, one 16-byte subscriber each): 105 B of heap per
//! filter at 10^6 filters. A match takes 0.15 µs at 10^4 filters and, limited by cache misses, 1.2 µs at
//! 10^6.

use super::filter::has_wildcard;
use super::hash::KeyedHash;
use super::list::{SubList, Subscriber};
use super::slab::Slab;
use super::text_table::TextTable;
use super::trie::{NONE, Trie};
use crate::field::{Field, Sink, Source};
use alloc::vec::Vec;
use smallvec::SmallVec;

/// The subscribers of one filter. Valid while [`TopicIndex::generation`] is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ListId(u32);

crate::field::newtypes!(ListId);

const WILD: u32 = 1;

impl ListId {
    fn exact(at: u32) -> ListId {
        ListId(at << 1)
    }

    fn wild(at: u32) -> ListId {
        ListId(at << 1 | WILD)
    }
}

/// A filter without wildcards. Up to 24 bytes are inline, which avoids a pointer dereference for most
/// filters.
#[derive(Clone, Debug)]
struct Exact<S> {
    text: SmallVec<u8, 24>,
    subs: SubList<S>,
}

impl<S> Default for Exact<S> {
    fn default() -> Self {
        Exact { text: SmallVec::new(), subs: SubList::default() }
    }
}

/// Filters and their subscribers. Filters must have passed [`check_filter`](super::check_filter); other
/// strings are safe but match unpredictably.
#[derive(Clone, Debug)]
pub struct TopicIndex<S> {
    hash: KeyedHash,
    exact: Slab<Exact<S>>,
    by_text: TextTable,
    wild: Slab<SubList<S>>,
    trie: Trie,
    subscribers: usize,
    generation: u64,
}

impl<S: Subscriber + Field> Field for Exact<S> {
    fn put(&self, out: &mut Sink) {
        let Exact { text, subs } = self;
        text.put(out);
        subs.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<Exact<S>> {
        Some(Exact { text: Field::take(from)?, subs: Field::take(from)? })
    }
}

/// List IDs are preserved, because caches refer to them.
impl<S: Subscriber + Field> Field for TopicIndex<S> {
    fn put(&self, out: &mut Sink) {
        let TopicIndex { hash, exact, by_text, wild, trie, subscribers, generation } = self;
        hash.put(out);
        exact.put(out);
        by_text.put(out);
        wild.put(out);
        trie.put(out);
        subscribers.put(out);
        generation.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<TopicIndex<S>> {
        let hash = Field::take(from)?;
        let (exact, by_text, wild) = Field::take(from)?;
        let trie = Trie::take(&hash, from)?;
        let (subscribers, generation) = Field::take(from)?;
        Some(TopicIndex { hash, exact, by_text, wild, trie, subscribers, generation })
    }
}

impl<S: Subscriber> TopicIndex<S> {
    /// An empty index. `seed` keys its hashes and should be unknown to clients.
    #[must_use]
    pub fn new(seed: u64) -> TopicIndex<S> {
        TopicIndex {
            hash: KeyedHash::new(seed),
            exact: Slab::new(),
            by_text: TextTable::new(),
            wild: Slab::new(),
            trie: Trie::new(),
            subscribers: 0,
            generation: 0,
        }
    }

    /// Adds `sub` to the subscribers of `filter`, and returns the one with the same key that it replaces.
    /// Costs O(levels) plus the list insert: O(log n) and a move of up to n records for at most 1024
    /// subscribers, amortised O(1) beyond.
    pub fn insert(&mut self, filter: &str, sub: S) -> Option<S> {
        let id = if has_wildcard(filter) {
            let list_number = self.trie.list_number_mut(&self.hash, filter);
            if *list_number == NONE {
                *list_number = self.wild.add(SubList::One(sub));
                return self.count_new_filter();
            }
            ListId::wild(*list_number)
        } else {
            let hash = self.hash.bytes(filter.as_bytes());
            let Some(at) = self.find_exact(hash, filter) else {
                let text = SmallVec::from(filter.as_bytes());
                let at = self.exact.add(Exact { text, subs: SubList::One(sub) });
                self.by_text.insert(hash, at);
                return self.count_new_filter();
            };
            ListId::exact(at)
        };
        let replaced = self.list_mut(id).insert(sub);
        self.subscribers += usize::from(replaced.is_none());
        replaced
    }

    fn count_new_filter(&mut self) -> Option<S> {
        self.subscribers += 1;
        self.generation += 1;
        None
    }

    fn find_exact(&self, hash: u64, filter: &str) -> Option<u32> {
        self.by_text.find(hash, |at| self.exact.get(at).text.as_slice() == filter.as_bytes())
    }

    fn find(&self, filter: &str) -> Option<ListId> {
        if has_wildcard(filter) {
            self.trie.find(&self.hash, filter).map(ListId::wild)
        } else {
            self.find_exact(self.hash.bytes(filter.as_bytes()), filter).map(ListId::exact)
        }
    }

    fn list_ref(&self, id: ListId) -> &SubList<S> {
        let at = id.0 >> 1;
        if id.0 & WILD == 0 { &self.exact.get(at).subs } else { self.wild.get(at) }
    }

    fn list_mut(&mut self, id: ListId) -> &mut SubList<S> {
        let at = id.0 >> 1;
        if id.0 & WILD == 0 { &mut self.exact.get_mut(at).subs } else { self.wild.get_mut(at) }
    }

    /// Removes and returns the subscriber of `filter` with `key`. Costs the same as [`insert`](Self::insert).
    pub fn remove(&mut self, filter: &str, key: S::Key) -> Option<S> {
        let id = self.find(filter)?;
        let list = self.list_mut(id);
        let removed = list.remove(key)?;
        self.subscribers -= 1;
        if self.list_ref(id).as_slice().is_empty() {
            self.generation += 1;
            self.drop_filter(filter, id);
        }
        Some(removed)
    }

    fn drop_filter(&mut self, filter: &str, id: ListId) {
        let at = id.0 >> 1;
        if id.0 & WILD != 0 {
            self.trie.remove(&self.hash, filter);
            self.wild.take(at);
            return;
        }
        self.by_text.remove(self.hash.bytes(filter.as_bytes()), at);
        self.exact.take(at);
    }

    /// Appends the list of each filter that matches `topic`, once, in an order that depends only on the index
    /// and the topic. Returns the number of trie nodes visited. It does not recurse, and allocates only to
    /// grow `out` or if a level has more than 32 partial matches.
    pub fn matches(&self, topic: &str, out: &mut Vec<ListId>) -> u32 {
        self.matches_within(topic, u32::MAX, out)
    }

    /// Like [`matches`](Self::matches), but stops after visiting more than `budget` trie nodes. A result
    /// above `budget` means that `out` is incomplete. The bound is needed because crafted filters can double
    /// the matching paths at every level.
    pub fn matches_within(&self, topic: &str, budget: u32, out: &mut Vec<ListId>) -> u32 {
        if !self.by_text.is_empty()
            && let Some(at) = self.find_exact(self.hash.bytes(topic.as_bytes()), topic)
        {
            out.push(ListId::exact(at));
        }
        self.trie.matches(&self.hash, topic, budget, |at| out.push(ListId::wild(at)))
    }

    /// The subscribers of a list that [`matches`](Self::matches) found; never empty. Lists of up to 512 are
    /// in key order. Longer ones may be in another order, which is deterministic. Removals move entries, so a
    /// caller that processes a list in several steps must copy it first.
    #[must_use]
    pub fn list(&self, id: ListId) -> &[S] {
        self.list_ref(id).as_slice()
    }

    /// The subscriber of a list with this key.
    #[must_use]
    pub fn get_in(&self, id: ListId, key: S::Key) -> Option<&S> {
        self.list_ref(id).get(key)
    }

    /// Changes whenever a filter is added or removed, and therefore whenever the result of
    /// [`matches`](Self::matches) could change. Other changes to a filter's subscribers do not affect it.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The subscriber of exactly this filter with `key`.
    #[must_use]
    pub fn get(&self, filter: &str, key: S::Key) -> Option<&S> {
        self.list_ref(self.find(filter)?).get(key)
    }

    /// The list of exactly this filter.
    #[must_use]
    pub fn list_of(&self, filter: &str) -> Option<ListId> {
        self.find(filter)
    }

    /// Whether the index has no filters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.subscribers == 0
    }

    /// Number of distinct filters.
    #[must_use]
    pub fn filter_count(&self) -> usize {
        self.exact.len() + self.wild.len()
    }

    /// Number of subscribers over all filters.
    #[must_use]
    pub fn subscriber_count(&self) -> usize {
        self.subscribers
    }

    /// The numbers of level names and trie nodes. Both are 0 without wildcard filters.
    #[must_use]
    pub fn tree_size(&self) -> (usize, usize) {
        (self.trie.level_count(), self.trie.node_count())
    }

    /// Estimated heap bytes, excluding allocator overhead. Visits every filter.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        let exact = |e: &Exact<S>| e.subs.heap_bytes() + if e.text.spilled() { e.text.capacity() } else { 0 };
        self.exact.heap_bytes()
            + self.exact.slots().iter().map(exact).sum::<usize>()
            + self.by_text.heap_bytes()
            + self.wild.heap_bytes()
            + self.wild.slots().iter().map(SubList::heap_bytes).sum::<usize>()
            + self.trie.heap_bytes()
    }
}
