//! Caches of per-topic results. A connection caches the validation, authorization and matching of the last
//! topic that it published to, because devices publish to few topics. A shard caches the matching subscriber
//! lists for messages from other shards and from the log.

use crate::authz::Verdict;
use crate::field::{Field, Sink, Source, put_skipped, take_default};
use crate::ids::{ShardIx, TenantId};
use crate::topic::ListId;
use alloc::string::String;
use alloc::vec::Vec;
use core::hash::BuildHasher;
use foldhash::fast::FixedState;
use smallvec::SmallVec;

/// Number of topics that a shard caches. A power of two.
const ROUTES: usize = 1024;
/// Maximum length of a cached topic in bytes, which bounds the table's size.
const NAME_MAX: usize = 256;

/// Compares two topics. A publish does that several times, and for a short topic a call of `memcmp` costs more than the
/// comparison.
#[inline(always)]
pub(crate) fn is_same(a: &str, b: &str) -> bool {
    is_same_bytes(a.as_bytes(), b.as_bytes())
}

/// Like [`is_same`], for a topic that has not been validated.
#[inline(always)]
pub(crate) fn is_same_bytes(a: &[u8], b: &[u8]) -> bool {
    fn ends_match<const N: usize>(a: &[u8], b: &[u8]) -> bool {
        a.first_chunk::<N>() == b.first_chunk() && a.last_chunk::<N>() == b.last_chunk()
    }
    a.len() == b.len()
        && match a.len() {
            4..8 => ends_match::<4>(a, b),
            8..16 => ends_match::<8>(a, b),
            16..=32 => ends_match::<16>(a, b),
            _ => a == b,
        }
}

/// A connection's cache, which holds one topic.
#[derive(Debug, Default)]
pub(crate) struct RouteCache {
    topic: String,
    /// The version of the settings and rules behind the verdict; 0 if the cache is empty.
    rules: u64,
    /// The [serial number](crate::origin::Origin::serial) of the latest message. 0 before the first.
    serial: u64,
    /// The denial, if the client may not publish to the topic.
    pub denied: Option<Verdict>,
    /// The verdict depends on QoS or RETAIN, so it is valid for one publish only.
    pub per_publish: bool,
    /// The matching lists of the live index, with the index generation that they are valid for.
    live: Option<(u64, SmallVec<ListId, 4>)>,
    /// Whether the durable index matches, with the index generation that this is valid for.
    durable: Option<(u64, bool)>,
    /// The other shards that may have subscribers, as of a version of their interest.
    peers: Option<(u64, Peers)>,
}

crate::field::fields! { RouteCache { topic, rules, serial, denied, per_publish, live, durable; peers(put_skipped, take_default) } }

pub(crate) type Peers = SmallVec<ShardIx, 8>;

impl RouteCache {
    #[inline]
    pub fn next_serial(&mut self, start: impl FnOnce() -> u64) -> u64 {
        self.serial = if self.serial == 0 { start() } else { self.serial.wrapping_add(1) };
        self.serial
    }

    /// Whether `topic` is cached under this rules version, which implies that it is well-formed.
    #[inline]
    pub fn has_topic(&self, topic: &str, rules: u64) -> bool {
        self.rules == rules && is_same(&self.topic, topic)
    }

    /// Resets the cache for a topic that has been validated.
    pub fn reset_for(&mut self, topic: &str, rules: u64, denied: Option<Verdict>, per_publish: bool) {
        self.topic.clear();
        self.topic.push_str(topic);
        self.rules = rules;
        self.denied = denied;
        self.per_publish = per_publish;
        self.live = None;
        self.durable = None;
        self.peers = None;
    }

    #[inline]
    pub fn peers(&self, topic: &str, version: u64) -> Option<&[ShardIx]> {
        let (_, peers) =
            self.peers.as_ref().filter(|(known, _)| *known == version && is_same(&self.topic, topic))?;
        Some(peers)
    }

    pub fn set_peers(&mut self, topic: &str, version: u64, peers: &[ShardIx]) {
        if self.rules != 0 && is_same(&self.topic, topic) {
            self.peers = Some((version, Peers::from(peers)));
        }
    }

    /// The matching lists, if they are cached for this index generation.
    #[inline]
    pub fn lists(&self, topic: &str, generation: u64) -> Option<&[ListId]> {
        match &self.live {
            Some((known, lists)) if *known == generation && is_same(&self.topic, topic) => Some(lists),
            Some(_) | None => None,
        }
    }

    /// Whether the matching lists are cached for this index generation.
    #[inline]
    pub fn has_lists(&self, generation: u64) -> bool {
        matches!(&self.live, Some((known, _)) if *known == generation)
    }

    /// Whether the durable match is cached for this index generation.
    #[inline]
    pub fn has_durable(&self, generation: u64) -> bool {
        matches!(self.durable, Some((known, _)) if known == generation)
    }

    /// Caches the matching lists if `topic` is the cached topic.
    pub fn set_lists(&mut self, topic: &str, generation: u64, lists: &[ListId]) {
        if self.rules != 0 && is_same(&self.topic, topic) {
            self.live = Some((generation, SmallVec::from(lists)));
        }
    }

    /// Whether a durable subscription matches, if that is cached for this index generation.
    #[inline]
    pub fn durable(&self, topic: &str, generation: u64) -> Option<bool> {
        self.durable.filter(|(known, _)| *known == generation && is_same(&self.topic, topic)).map(|(_, d)| d)
    }

    /// Caches the durable match if `topic` is the cached topic.
    pub fn set_durable(&mut self, topic: &str, generation: u64, durable: bool) {
        if self.rules != 0 && is_same(&self.topic, topic) {
            self.durable = Some((generation, durable));
        }
    }
}

/// The matching lists for a topic whose publisher is not at hand.
#[derive(Debug, Default)]
struct Route {
    tenant: u32,
    topic: String,
    generation: u64,
    lists: SmallVec<ListId, 4>,
}

crate::field::fields! { Route { tenant, topic, generation, lists } }

/// The shard's direct-mapped cache. A topic evicts the previous one in its slot.
#[derive(Debug)]
pub(crate) struct RouteTable {
    seed: u64,
    hasher: FixedState,
    /// Allocated on first use.
    routes: Vec<Route>,
}

/// The cached routes are serialized too, because matching again could change the over-budget counter.
impl Field for RouteTable {
    fn put(&self, out: &mut Sink) {
        let RouteTable { seed, hasher: _, routes } = self;
        seed.put(out);
        routes.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<RouteTable> {
        let table = RouteTable::new(from.number()?);
        Some(RouteTable { routes: Field::take(from)?, ..table })
    }
}

impl RouteTable {
    /// Creates an empty table. `seed` keys the hash that selects a topic's slot.
    pub fn new(seed: u64) -> RouteTable {
        RouteTable { seed, hasher: FixedState::with_seed(seed), routes: Vec::new() }
    }

    fn place(&self, topic: &str) -> usize {
        self.hasher.hash_one(topic) as usize % ROUTES
    }

    /// The matching lists, if they are cached for this generation of the tenant's index.
    #[inline]
    pub fn lists(&self, tenant: TenantId, topic: &str, generation: u64) -> Option<&[ListId]> {
        let route = self.routes.get(self.place(topic))?;
        let known =
            route.generation == generation && route.tenant == tenant.0 && is_same(&route.topic, topic);
        known.then_some(&*route.lists)
    }

    /// Caches a topic's matching lists.
    pub fn set(&mut self, tenant: TenantId, topic: &str, generation: u64, lists: &[ListId]) {
        if topic.len() > NAME_MAX {
            return;
        }
        if self.routes.is_empty() {
            self.routes.resize_with(ROUTES, Route::default);
        }
        let place = self.place(topic);
        if let Some(route) = self.routes.get_mut(place) {
            route.tenant = tenant.0;
            route.topic.clear();
            route.topic.push_str(topic);
            route.generation = generation;
            route.lists = SmallVec::from(lists);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_differ_at_every_offset_and_length() {
        for len in 0..40 {
            let topic = "a".repeat(len);
            assert!(is_same(&topic, &topic.clone()) && !is_same(&topic, &"a".repeat(len + 1)));
            for at in 0..len {
                assert!(!is_same(&topic, &[&topic[..at], "b", &topic[at + 1..]].concat()), "{at} of {len}");
            }
        }
    }
}
