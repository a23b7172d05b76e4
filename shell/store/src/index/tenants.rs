//! Tenants and topics of the index: for each topic the sequences of its logged messages.
//!
//! Tenants and topics are stored in vectors and identified by position: a tenant by its slot, a topic by its *number*
//! (`ix`). A topic's number is reused once it has no messages. Spilled messages, which are stored only for specific
//! sessions, are listed by session instead of by topic.

mod retirement;

use super::chunked::Chunked;
use super::seqs::{Older, PER_PAGE, SeqPages, Seqs};
use super::streams::Stream;
use foldhash::fast::FixedState;
use hashbrown::{HashMap, HashTable};
use mast_core::ids::{SessionUid, TenantId};
use mast_core::tenant::limits::{Limit, Limits, Row};
use mast_core::tenant::registry::Registry;
use std::collections::{BTreeMap, VecDeque};
use std::hash::BuildHasher;
use std::ops::Bound;
use std::sync::Arc;

/// A list of sequences grows by at least this many.
const MIN_GROWTH: usize = 4;

/// How far the online restore of a tenant has come. Until it is over, no report of the shards and no limit trims the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loading {
    Writing,
    /// The shards have the sessions, but the store may still hold reports from before.
    HandedOver,
}

/// A shard's low-water mark: which part of a tenant's log the shard still needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Floor {
    /// The shard has not reported since the store was opened, so the whole log counts as needed.
    Unknown,
    /// Nothing is needed.
    Nothing,
    /// Messages after this sequence are needed.
    Above(u64),
}

/// A topic with at least one message.
#[derive(Debug)]
pub struct Topic {
    /// Slot of its tenant.
    pub tenant: u32,
    /// Its name.
    pub name: Arc<str>,
    /// Increases each time the topic's slot is reused.
    pub generation: u32,
    /// Sequences of its newest messages, ascending. Not empty while it has any.
    pub seqs: VecDeque<u64>,
    /// The sequences before `seqs`, in pages that can be evicted to disk.
    older: Option<Box<Older>>,
    /// Sequences were loaded out of order at startup, and must be sorted.
    unsorted: bool,
    /// The number of its stream among its tenant's.
    stream: Option<u16>,
    /// The size and number of its messages.
    amount: (u64, u64),
}

/// A tenant.
#[derive(Debug)]
pub struct Tenant {
    /// Its name.
    pub name: Box<str>,
    /// The tenant's ID in this process; `None` if it has data on disk but is not in the registry.
    pub id: Option<TenantId>,
    /// The numbers of its topics, by the hashes of their names.
    by_name: HashTable<u32>,
    /// The same topics sorted by name, for looking up a filter's literal prefix.
    in_order: BTreeMap<Arc<str>, u32>,
    /// Spilled messages of each session.
    pub spills: BTreeMap<SessionUid, VecDeque<u64>>,
    /// All spilled messages.
    pub spilled: VecDeque<u64>,
    /// Each shard's low-water mark.
    pub floors: Vec<Floor>,
    /// The tenant's messages up to this sequence have been trimmed.
    pub trimmed: u64,
    /// The tenant was deleted, so its whole log can be trimmed.
    pub ended: bool,
    /// No shard has loaded its sessions, so the shards' reports do not say which of its messages are needed.
    pub(crate) is_unloaded: bool,
    pub(crate) loading: Option<Loading>,
    /// Bytes of its messages.
    pub bytes: u64,
    /// Number of its messages.
    pub count: u64,
    /// The tenant's own log size limit, if it has one.
    pub limit: Option<Limit>,
    /// How often the limit was exceeded, as (enforced, only observed).
    pub hits: (u64, u64),
    /// Whether the tenant was over its limit at the last trim.
    pub over: bool,
    /// The estimated memory of its topics.
    topic_memory: u64,
    pub(crate) streams: Vec<Stream>,
    pub(crate) evicted: super::evicted::Evicted,
    pub(crate) cuts: super::cuts::Cuts,
    /// Set during a round if the tenant is over its limit: the bytes of its messages that the round says nothing about.
    pub(crate) recent_bytes: Option<u64>,
    /// For each spilled message with several readers, how many there are beyond the first.
    pub(super) further_readers: BTreeMap<u64, u32>,
}

impl Topic {
    pub(crate) const fn bytes(&self) -> u64 {
        self.amount.0
    }
}

impl Tenant {
    /// The ID under which the shards report on the tenant, if they do.
    pub(crate) const fn loaded_id(&self) -> Option<TenantId> {
        if self.is_unloaded || self.loading.is_some() { None } else { self.id }
    }

    /// Frees the spare capacity of a deleted tenant.
    fn shrink(&mut self) {
        if self.by_name.is_empty() {
            self.by_name = HashTable::new();
        }
        self.spilled.shrink_to_fit();
        self.streams.shrink_to_fit();
        free_if_empty(&mut self.in_order);
        free_if_empty(&mut self.spills);
        free_if_empty(&mut self.further_readers);
    }

    /// Notes that one reader is done with a spilled message. Returns true if it was the last.
    pub(crate) fn drop_reader_of(&mut self, seq: u64) -> bool {
        let Some(further) = self.further_readers.remove(&seq) else { return true };
        if further > 1 {
            self.further_readers.insert(seq, further - 1);
        }
        false
    }

    pub const fn topic_memory(&self) -> u64 {
        self.topic_memory + self.evicted.memory()
    }
}

/// A map whose entries were removed one by one keeps its root node.
fn free_if_empty<K, V>(map: &mut BTreeMap<K, V>) {
    if map.is_empty() {
        *map = BTreeMap::new();
    }
}

fn hash_of(seed: u64, name: &str) -> u64 {
    FixedState::with_seed(seed).hash_one(name)
}

/// The estimated memory of a topic in the index.
const fn memory_of_topic(name: &str) -> u64 {
    (name.len() + size_of::<Topic>() + 128) as u64
}

/// All tenants and topics.
#[derive(Debug)]
pub struct Tenants {
    seed: u64,
    shards: usize,
    tenants: Vec<Tenant>,
    slots: HashMap<Box<str>, u32, FixedState>,
    retired: retirement::Retired,
    by_id: HashMap<TenantId, u32, FixedState>,
    /// The registry that `by_id` reflects.
    registry: Registry,
    /// The limits that the tenants' `limit` fields reflect, and their registry.
    limits: (Limits, Registry),
    topics: Chunked<Topic>,
    free: Vec<u32>,
    /// The total capacity of all topics' sequence lists.
    capacity: usize,
    pub(super) pages: SeqPages,
}

impl Tenants {
    /// Creates an empty table.
    #[must_use]
    pub fn new(seed: u64, shards: usize) -> Tenants {
        Tenants {
            seed,
            shards,
            tenants: Vec::new(),
            slots: HashMap::with_hasher(FixedState::with_seed(seed)),
            retired: Default::default(),
            by_id: HashMap::with_hasher(FixedState::with_seed(seed)),
            registry: Registry::default(),
            limits: Default::default(),
            topics: Chunked::new(),
            free: Vec::new(),
            capacity: 0,
            pages: SeqPages::default(),
        }
    }

    /// Replaces the set of registered tenants. Tenants missing from `registry` keep their data but lose their ID.
    pub fn register(&mut self, registry: &Registry) {
        let former = std::mem::replace(&mut self.registry, registry.clone());
        let changed = registry.changed_since(&former);
        for &id in changed.iter().filter(|id| registry.name(**id) != former.name(**id)) {
            if let Some(slot) = self.slot_of(id) {
                self.tenants[slot as usize].id = None;
                self.tenants[slot as usize].shrink();
                self.by_id.remove(&id);
            }
        }
        for id in changed {
            let Some(name) = registry.name(id) else { continue };
            let slot = self.slot(name);
            let tenant = &mut self.tenants[slot as usize];
            if tenant.id.replace(id) != Some(id) {
                tenant.floors.fill(Floor::Unknown);
                tenant.ended = false;
            }
            self.by_id.insert(id, slot);
        }
    }

    /// Whether an online restore is writing the tenant's messages.
    pub(crate) fn is_loading(&self, tenant: TenantId) -> bool {
        self.slot_of(tenant).is_some_and(|slot| self.get(slot).loading == Some(Loading::Writing))
    }

    /// Ends the restores that have handed their sessions over. If there are any, the shards' waiting reports are outdated.
    pub(crate) fn finish_loading(&mut self) -> bool {
        let mut has_finished = false;
        for tenant in self.tenants.iter_mut().filter(|tenant| tenant.loading == Some(Loading::HandedOver)) {
            tenant.loading = None;
            tenant.floors.fill(Floor::Unknown);
            has_finished = true;
        }
        has_finished
    }

    /// Applies the log size limits of the tenants in `registry`.
    pub fn set_limits(&mut self, registry: &Registry, limits: &Limits) {
        let former = std::mem::replace(&mut self.limits, (limits.clone(), registry.clone()));
        for id in limits.changed_since(registry, (&former.0, &former.1)) {
            if let Some(slot) = registry.name(id).and(self.slot_of(id)) {
                self.get_mut(slot).limit = limits.of(id).get(Row::LogBytes);
            }
        }
    }

    /// Returns the slot of the tenant called `name`, creating it if necessary.
    pub fn slot(&mut self, name: &str) -> u32 {
        if let Some(&slot) = self.slots.get(name) {
            return slot;
        }
        let slot = self.occupy(Tenant {
            name: name.into(),
            id: None,
            by_name: HashTable::new(),
            in_order: BTreeMap::new(),
            spills: BTreeMap::new(),
            spilled: VecDeque::new(),
            floors: vec![Floor::Unknown; self.shards],
            trimmed: 0,
            ended: false,
            is_unloaded: false,
            loading: None,
            bytes: 0,
            count: 0,
            limit: None,
            hits: (0, 0),
            over: false,
            topic_memory: 0,
            streams: Vec::new(),
            recent_bytes: None,
            further_readers: BTreeMap::new(),
            evicted: Default::default(),
            cuts: Default::default(),
        });
        self.slots.insert(name.into(), slot);
        slot
    }

    #[must_use]
    pub fn has_slot(&self, name: &str) -> bool {
        self.slots.contains_key(name)
    }

    /// The slot of a registered tenant.
    #[must_use]
    pub fn slot_of(&self, id: TenantId) -> Option<u32> {
        self.by_id.get(&id).copied()
    }

    /// A tenant by slot. A slot can be freed once its tenant has left the registry.
    #[must_use]
    pub fn get(&self, slot: u32) -> &Tenant {
        &self.tenants[slot as usize]
    }

    /// Like [`Tenants::get`], but mutable.
    pub fn get_mut(&mut self, slot: u32) -> &mut Tenant {
        &mut self.tenants[slot as usize]
    }

    /// All tenants.
    pub fn iter(&self) -> impl Iterator<Item = &Tenant> {
        self.occupied()
    }

    /// Number of slots, including free ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.tenants.len()
    }

    /// True if there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tenants.is_empty()
    }

    /// The sequence up to which a tenant's log has been trimmed.
    #[must_use]
    pub fn trimmed(&self, slot: u32) -> u64 {
        self.tenants[slot as usize].trimmed
    }

    /// Changes a tenant's totals.
    pub fn account(&mut self, slot: u32, bytes: i64, count: i64) {
        let tenant = &mut self.tenants[slot as usize];
        tenant.bytes = tenant.bytes.saturating_add_signed(bytes);
        tenant.count = tenant.count.saturating_add_signed(count);
    }

    /// Changes the totals of a topic and its stream. A spilled message has neither.
    pub(super) fn account_topic(&mut self, ix: u32, seq: u64, bytes: i64, count: i64) {
        let Some(Topic { tenant, stream, amount, .. }) = self.topics.get_mut(ix as usize) else { return };
        *amount = (amount.0.saturating_add_signed(bytes), amount.1.saturating_add_signed(count));
        if let Some(stream) =
            stream.and_then(|at| self.tenants[*tenant as usize].streams.get_mut(usize::from(at)))
        {
            stream.bytes = stream.bytes.saturating_add_signed(bytes);
            stream.count = stream.count.saturating_add_signed(count);
            if seq <= stream.mark {
                stream.backlog = (
                    stream.backlog.0.saturating_add_signed(bytes),
                    stream.backlog.1.saturating_add_signed(count),
                );
            }
        }
    }

    /// Finds the stream of each of a tenant's topics, and totals the streams.
    pub(super) fn assign_streams(&mut self, slot: u32) {
        let tenant = &mut self.tenants[slot as usize];
        let mut totals = vec![(0, 0); tenant.streams.len()];
        for (name, ix) in &tenant.in_order {
            let topic = &mut self.topics[*ix as usize];
            let stream = tenant.stream_of(name);
            topic.stream = stream.map(|at| at as u16);
            stream
                .into_iter()
                .for_each(|at| totals[at] = (totals[at].0 + topic.amount.0, totals[at].1 + topic.amount.1));
        }
        tenant
            .streams
            .iter_mut()
            .zip(totals)
            .for_each(|(stream, total)| (stream.bytes, stream.count) = total);
    }

    pub(crate) fn stream_of(&self, topic: &Topic) -> Option<&Stream> {
        let tenant = self.get(topic.tenant);
        if tenant.ended { None } else { tenant.streams.get(usize::from(topic.stream?)) }
    }

    /// The sequence up to which a topic's messages count as deleted, even if a reader needs them.
    pub(crate) fn mark_of(&self, topic: &Topic) -> u64 {
        self.stream_of(topic).map_or(u64::MAX, |stream| stream.mark).min(self.trimmed(topic.tenant))
    }

    /// Returns a topic's number, creating the topic if necessary.
    pub fn topic(&mut self, slot: u32, name: &str) -> u32 {
        if let Some(topic) = self.find(slot, name) {
            return topic;
        }
        let tenant = &mut self.tenants[slot as usize];
        let stream = tenant.stream_of(name).map(|at| at as u16);
        let name: Arc<str> = name.into();
        let ix = match self.free.pop() {
            Some(ix) => {
                let topic = &mut self.topics[ix as usize];
                topic.tenant = slot;
                topic.name = name.clone();
                topic.stream = stream;
                ix
            }
            None => {
                let topic = Topic {
                    tenant: slot,
                    name: name.clone(),
                    generation: 0,
                    seqs: VecDeque::new(),
                    older: None,
                    unsorted: false,
                    stream,
                    amount: (0, 0),
                };
                self.topics.push(topic);
                (self.topics.len() - 1) as u32
            }
        };
        tenant.topic_memory += memory_of_topic(&name);
        let hash_at = |ix: &u32| hash_of(self.seed, &self.topics[*ix as usize].name);
        tenant.by_name.insert_unique(hash_at(&ix), ix, hash_at);
        tenant.in_order.insert(name, ix);
        ix
    }

    /// Adds a message whose sequence is the highest so far, and returns its topic's number.
    pub fn push(&mut self, slot: u32, name: &str, seq: u64) -> u32 {
        let ix = self.topic(slot, name);
        debug_assert!(self.topics[ix as usize].seqs.back() < Some(&seq), "a topic's sequences ascend");
        self.push_to(ix, seq);
        ix
    }

    fn push_to(&mut self, ix: u32, seq: u64) {
        let topic = &mut self.topics[ix as usize];
        if topic.seqs.len() >= PER_PAGE {
            topic.older.get_or_insert_default().take_page(&mut self.pages, &mut topic.seqs);
        }
        self.capacity += push_with_small_growth(&mut topic.seqs, seq);
    }

    /// All sequences of a topic.
    pub(super) fn seqs<'a>(&'a self, topic: &'a Topic) -> Seqs<'a> {
        Seqs { older: topic.older.as_deref().map(|older| (older, &self.pages)), newer: &topic.seqs }
    }

    /// Adds a message at startup, in any order.
    pub fn load(&mut self, ix: u32, seq: u64) {
        let topic = &mut self.topics[ix as usize];
        topic.unsorted |= topic.seqs.back().is_some_and(|&last| last > seq);
        self.push_to(ix, seq);
    }

    /// Finishes loading: sorts the lists and frees the topics without messages.
    pub fn settle(&mut self) {
        for ix in 0..self.topics.len() as u32 {
            if std::mem::take(&mut self.topics[ix as usize].unsorted) {
                let mut seqs = Vec::from_iter(std::iter::from_fn(|| self.pop(ix, u64::MAX)));
                seqs.sort_unstable();
                seqs.into_iter().for_each(|seq| self.push_to(ix, seq));
            }
        }
        for tenant in &mut self.tenants {
            for list in tenant.spills.values_mut().chain([&mut tenant.spilled]) {
                list.make_contiguous().sort_unstable();
            }
        }
        for ix in 0..self.topics.len() as u32 {
            self.release_if_empty(ix);
        }
    }

    /// Adds a spilled message.
    pub fn spill(&mut self, slot: u32, seq: u64, uids: &[SessionUid]) {
        let tenant = &mut self.tenants[slot as usize];
        tenant.spilled.push_back(seq);
        let mut readers = 0;
        for &uid in uids {
            let list = tenant.spills.entry(uid).or_default();
            if list.back() != Some(&seq) {
                push_with_small_growth(list, seq);
                readers += 1;
            }
        }
        if readers > 1 {
            tenant.further_readers.insert(seq, readers - 1);
        }
    }

    /// A topic by number.
    #[must_use]
    pub fn topic_at(&self, ix: u32) -> Option<&Topic> {
        self.topics.get(ix as usize)
    }

    /// The number of a topic that has messages.
    #[must_use]
    pub fn find(&self, slot: u32, name: &str) -> Option<u32> {
        let has_name = |ix: &u32| *self.topics[*ix as usize].name == *name;
        self.tenants[slot as usize].by_name.find(hash_of(self.seed, name), has_name).copied()
    }

    /// Topics of a tenant whose names begin with `prefix`, in order.
    pub fn with_prefix<'a>(&'a self, slot: u32, prefix: &'a str) -> impl Iterator<Item = (&'a str, u32)> {
        let tenant = &self.tenants[slot as usize];
        let range = tenant.in_order.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        range.map(|(name, &ix)| (&**name, ix)).take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// The numbers of a tenant's topics whose names follow `name`, in order.
    pub(super) fn numbers_after(&self, slot: u32, name: &str) -> impl Iterator<Item = u32> {
        let in_order = &self.tenants[slot as usize].in_order;
        in_order.range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).map(|(_, ix)| *ix)
    }

    /// Whether more than `count` topics of a tenant begin with `prefix`. Such names are adjacent, so only a few are compared.
    pub(super) fn has_more_with_prefix(&self, slot: u32, prefix: &str, count: usize) -> bool {
        const STRIDE: usize = 32;
        let in_order = &self.tenants[slot as usize].in_order;
        if in_order.len() <= count {
            return false;
        }
        let range = in_order.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let samples = range.skip(count % STRIDE).step_by(STRIDE);
        samples.take_while(|(name, _)| name.starts_with(prefix)).nth(count / STRIDE).is_some()
    }

    /// Number of topic slots.
    #[must_use]
    pub fn topic_slots(&self) -> u32 {
        self.topics.len() as u32
    }

    /// Takes the oldest message of a topic if it is not above `floor`.
    pub fn pop(&mut self, ix: u32, floor: u64) -> Option<u64> {
        let Topic { seqs, older, .. } = &mut self.topics[ix as usize];
        if let Some(list) = older {
            let popped = list.pop(&mut self.pages, floor);
            older.take_if(|list| list.is_empty());
            return popped;
        }
        if seqs.front().is_some_and(|&s| s <= floor) { seqs.pop_front() } else { None }
    }

    /// Notes that a limit has deleted a topic's message, which a reader may still need.
    pub(super) fn note_evicted(&mut self, ix: u32, seq: u64, is_history_only: bool) {
        let topic = &self.topics[ix as usize];
        self.tenants[topic.tenant as usize].evicted.insert(&topic.name, seq, is_history_only);
    }

    /// Frees a topic that has no messages, or releases the spare capacity of one that has shrunk.
    pub fn release_if_empty(&mut self, ix: u32) {
        let topic = &mut self.topics[ix as usize];
        if !topic.seqs.is_empty() {
            let capacity = topic.seqs.capacity();
            if capacity >= topic.seqs.len() + 2 * MIN_GROWTH {
                topic.seqs.shrink_to(topic.seqs.len().next_multiple_of(MIN_GROWTH));
                self.capacity -= capacity - topic.seqs.capacity();
            }
            return;
        }
        let tenant = &mut self.tenants[topic.tenant as usize];
        let hash = hash_of(self.seed, &topic.name);
        let Ok(listed) = tenant.by_name.find_entry(hash, |listed| *listed == ix) else { return };
        listed.remove();
        tenant.topic_memory -= memory_of_topic(&topic.name);
        tenant.in_order.remove(&*topic.name);
        if tenant.ended && tenant.by_name.is_empty() {
            tenant.shrink();
        }
        topic.tenant = 0;
        topic.stream = None;
        topic.generation = topic.generation.wrapping_add(1);
        self.capacity -= topic.seqs.capacity();
        topic.seqs = VecDeque::new();
        topic.name = Arc::default();
        self.free.push(ix);
    }

    /// Bytes of memory that the lists of sequences take.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.capacity * size_of::<u64>() + self.pages.memory()
    }
}

/// Pushes a sequence, growing the list by about an eighth instead of doubling it, which keeps the memory per message low.
/// Returns the increase in capacity.
fn push_with_small_growth(list: &mut VecDeque<u64>, seq: u64) -> usize {
    let capacity = list.capacity();
    if list.len() == capacity {
        list.reserve_exact(MIN_GROWTH * (1 + list.len() / PER_PAGE));
    }
    list.push_back(seq);
    list.capacity() - capacity
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_drains_returns_its_memory() {
        let mut tenants = Tenants::new(1, 1);
        let slot = tenants.slot("acme");
        for seq in 1..=20 {
            tenants.push(slot, "t", seq);
        }
        assert_eq!(tenants.memory(), 20 * size_of::<u64>());
        let topic = tenants.find(slot, "t").unwrap();
        while tenants.pop(topic, 16).is_some() {}
        tenants.release_if_empty(topic);
        assert_eq!(tenants.memory(), 4 * size_of::<u64>());
    }

    #[test]
    fn sampling_the_topics_with_a_prefix_agrees_with_counting_them() {
        let mut tenants = Tenants::new(1, 1);
        let slot = tenants.slot("acme");
        for number in 0..193 {
            tenants.topic(slot, &format!("{}/{number}", number % 3));
        }
        for prefix in ["", "0/", "1/", "1/1", "1/x", "2/", "3/"] {
            let actual = tenants.with_prefix(slot, prefix).count();
            for count in 0..200 {
                let has_more = tenants.has_more_with_prefix(slot, prefix, count);
                assert_eq!(has_more, actual > count, "{prefix} {count}");
            }
        }
    }

    #[test]
    fn a_deleted_tenant_keeps_no_room_for_its_topics() {
        let mut tenants = Tenants::new(1, 1);
        let slot = tenants.slot("acme");
        let topics = Vec::from_iter((0..100).map(|number| tenants.topic(slot, &format!("t/{number}"))));
        tenants.get_mut(slot).ended = true;
        for topic in topics {
            tenants.release_if_empty(topic);
        }
        assert_eq!(tenants.get(slot).by_name.capacity(), 0);
    }
}
