//! Finds the topic filters of a rule list that can match a topic, without visiting the others.
//!
//! A filter's *shape* is the set of its levels that are literal text. A lookup hashes the topic's levels once per shape,
//! and yields the filters of that shape with the same hash. The caller must still compare each with the topic.

use super::ordered::{Effect, OrderedRule};
use super::template::Template;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// Only this many leading levels are indexed.
const LEVELS: usize = u16::BITS as usize;
/// The cost of visiting a filter or a shape, beyond its text. A unit is about the time to compare one byte.
const VISIT_COST: u64 = 16;
/// The cost of filling in a placeholder.
const PLACEHOLDER_COST: u64 = 64;

/// A topic of a rule. The order of positions is the order of evaluation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub rule: u32,
    /// 0 if the rule has no topics.
    pub topic: u32,
}

/// All uses of one filter with the same effect and action, which therefore match the same requests. Ascending, and
/// never empty.
pub(super) type Uses = Vec<Position>;

#[derive(Debug, Default)]
pub(super) struct Index {
    /// By shape, then by hash. Each list is ordered by first use.
    shapes: BTreeMap<u16, BTreeMap<u64, Vec<Uses>>>,
    lookup_cost: u64,
    scan_cost: u64,
}

/// The hashes of the leading levels of a topic or filter.
struct Levels {
    hashes: [u64; LEVELS],
    /// A bit for each level that is literal text.
    literal: u16,
    /// A bit for each level that a wildcard can stand for.
    wild: u16,
}

impl Levels {
    fn of(filter: &str) -> Levels {
        let mut levels = Levels { hashes: [0; LEVELS], literal: 0, wild: 0 };
        for (at, level) in filter.split('/').take(LEVELS).enumerate() {
            match level {
                "#" => levels.wild |= u16::MAX << at,
                "+" => levels.wild |= 1 << at,
                text => {
                    levels.literal |= 1 << at;
                    levels.hashes[at] = text.bytes().map(u64::from).fold(0xcbf2_9ce4_8422_2325, mix);
                }
            }
        }
        levels
    }

    fn hash(&self, mut shape: u16) -> u64 {
        let mut hash = 0;
        while shape != 0 {
            hash = mix(hash, self.hashes[shape.trailing_zeros() as usize]);
            shape &= shape - 1;
        }
        hash
    }
}

/// A step of FNV-1a. It needs no secret key, because [`Index::lookup_cost`] includes collisions.
const fn mix(hash: u64, value: u64) -> u64 {
    (hash ^ value).wrapping_mul(0x0100_0000_01b3)
}

/// The cost of comparing a filter with a topic. `None` is a rule without topics.
pub(super) fn cost_of(filter: Option<&Template>) -> u64 {
    let (bytes, placeholders) = filter.map_or((0, 0), Template::size);
    VISIT_COST + bytes as u64 + PLACEHOLDER_COST * placeholders as u64
}

impl Index {
    /// Indexes the topics for which `include` returns true.
    pub fn new(rules: &[OrderedRule], include: impl Fn(&OrderedRule, Option<&Template>) -> bool) -> Index {
        let mut filters: BTreeMap<(Option<&Template>, bool, u8), Uses> = BTreeMap::new();
        for (number, rule) in (0..).zip(rules) {
            for (topic, filter) in (0..).zip(rule.filters()).filter(|(_, filter)| include(rule, *filter)) {
                let key = (filter, rule.effect == Effect::Allow, rule.action as u8);
                filters.entry(key).or_default().push(Position { rule: number, topic });
            }
        }
        let mut filters: Vec<_> = filters.into_iter().map(|((filter, ..), uses)| (uses, filter)).collect();
        filters.sort_unstable_by_key(|(uses, _)| uses[0]);
        let (mut index, mut costs) = (Index::default(), BTreeMap::<u16, BTreeMap<u64, u64>>::new());
        for (uses, filter) in filters {
            let levels = Levels::of(&filter.map_or_else(|| "#".into(), Template::widest));
            let (shape, hash) = (levels.literal, levels.hash(levels.literal));
            let cost = cost_of(filter) + uses.len() as u64;
            *costs.entry(shape).or_default().entry(hash).or_default() += cost;
            index.scan_cost += cost;
            let bucket = index.shapes.entry(shape).or_default().entry(hash);
            bucket.or_insert_with(|| Vec::with_capacity(1)).push(uses);
        }
        let dearest = |buckets: &BTreeMap<u64, u64>| buckets.values().max().copied().unwrap_or(0);
        index.lookup_cost = costs.values().map(|buckets| VISIT_COST + dearest(buckets)).sum();
        index
    }

    /// An upper bound of the cost of checking a topic name.
    pub const fn lookup_cost(&self) -> u64 {
        self.lookup_cost
    }

    /// The cost of visiting every filter, which a subscription with wildcards may require.
    pub const fn scan_cost(&self) -> u64 {
        self.scan_cost
    }

    pub fn shapes(&self) -> usize {
        self.shapes.len()
    }

    /// The filters that may cover `topic`, which is a name or a filter.
    pub fn covering(&self, topic: &str) -> impl Iterator<Item = &Uses> + use<'_> {
        let levels = Levels::of(topic);
        let shapes = self.shapes.iter();
        let buckets = shapes.filter_map(move |(shape, buckets)| {
            (shape & !levels.literal == 0).then(|| buckets.get(&levels.hash(*shape)))?
        });
        buckets.flatten()
    }

    /// The filters that may overlap `topic` although [`Index::covering`] omits them. A name has none.
    pub fn narrower(&self, topic: &str) -> impl Iterator<Item = &Uses> + use<'_> {
        let wild = Levels::of(topic).wild;
        let shapes = self.shapes.iter().filter(move |(shape, _)| *shape & wild != 0);
        shapes.flat_map(|(_, buckets)| buckets.values().flatten())
    }
}
