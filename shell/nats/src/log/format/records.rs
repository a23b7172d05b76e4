//! The JSON records through which edges coordinate.

use super::names::Names;
use crate::api::{Api, ApiError};
use crate::wire::Stored;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::position::{Partition, Position, Seq};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The value of a key, unless it is deleted or malformed.
pub(in crate::log) fn parse<T: serde::de::DeserializeOwned>(stored: &Stored) -> Option<T> {
    serde_json::from_slice(&stored.body).ok()
}

/// A position as it is stored: one sequence per partition.
pub(in crate::log) fn numbers(position: &Position) -> Vec<u64> {
    position.iter().map(|(_, seq)| seq.0).collect()
}

/// The inverse of [`numbers`].
pub(in crate::log) fn position(numbers: &[u64]) -> Position {
    numbers.iter().copied().map(Seq).collect()
}

/// The partitions that are written at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::log) struct Generation {
    /// The number of the first partition. The others follow consecutively.
    pub first: u16,
    pub count: u16,
    /// How many topic levels select the partition, if not [`DEFAULT_KEY_LEVELS`]. Requires format level 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub levels: Option<u8>,
}

pub(in crate::log) const DEFAULT_KEY_LEVELS: u8 = 2;

impl Generation {
    pub fn key_levels(self) -> u8 {
        self.levels.unwrap_or(DEFAULT_KEY_LEVELS)
    }

    /// The first levels of a topic, which select its partition.
    fn partition_key(self, topic: &str) -> &str {
        let last = usize::from(self.key_levels().saturating_sub(1));
        topic.match_indices('/').nth(last).map_or(topic, |(end, _)| &topic[..end])
    }

    pub fn partitions(self) -> impl Iterator<Item = Partition> + Clone {
        (self.first..self.first + self.count).map(Partition)
    }

    pub fn partition_of(self, token: &str, topic: &str) -> Partition {
        if self.count <= 1 {
            return Partition(self.first);
        }
        let mut hash = crc32fast::Hasher::new();
        hash.update(token.as_bytes());
        hash.update(self.partition_key(topic).as_bytes());
        // CRC-32 is linear, so its low bits spread similar names badly. Multiply by 2^32 divided by the golden ratio,
        // and scale the top 16 bits to the partition count.
        let mixed = hash.finalize().wrapping_mul(0x9E37_79B1) >> 16;
        Partition(self.first + ((mixed * u32::from(self.count)) >> 16) as u16)
    }

    /// Whether a partition can hold topics of a filter.
    pub fn may_hold(self, partition: Partition, token: &str, filter: &str) -> bool {
        filter == ALL_TOPICS
            || self.partition_key(filter).contains(['+', '#'])
            || self.partition_of(token, filter) == partition
    }

    /// Whether `position` has reached the end of every partition of the generation.
    pub fn is_closed_at(self, position: &Position) -> bool {
        self.partitions().all(|partition| position.covers(partition, partition.end()))
    }
}

/// All generations, oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::log) struct Layout {
    pub generations: Vec<Generation>,
}

impl Layout {
    pub fn newest(&self) -> Generation {
        self.generations.last().copied().unwrap_or_default()
    }

    /// Partition 0, which holds migrated messages, is a generation of its own.
    pub fn generation_of(&self, partition: Partition) -> Generation {
        self.generations
            .iter()
            .copied()
            .rfind(|generation| generation.first <= partition.0)
            .unwrap_or(Generation { first: 0, count: 1, levels: None })
    }

    pub fn partitions(&self) -> impl Iterator<Item = Partition> + use<> {
        (1..self.newest().first + self.newest().count).map(Partition)
    }
}

/// A partition's settings, stored as a message in that partition. Each rewrite starts a new epoch.
///
/// The record is directly followed by one empty *guard* message per writer, in the order of `writers`. A writer's
/// batches are conditional on its guard, so they fail once the epoch changes. They cannot all be conditional on the
/// record itself, because nats-server locks a condition's subject until the batch is replicated.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::log) struct Epoch {
    /// The stream sequence of this record, which identifies the epoch.
    #[serde(skip)]
    pub seq: u64,
    /// No more messages follow.
    pub closed: bool,
    /// By tenant token: every filter that has ever been packed here. A trim removes the tokens of deleted tenants.
    pub packed: BTreeMap<String, BTreeSet<String>>,
    /// The edges that may write.
    pub writers: BTreeSet<String>,
}

/// Whether two filters can match the same topic.
fn overlap(a: &str, b: &str) -> bool {
    let mut a = a.split('/');
    let mut b = b.split('/');
    loop {
        match (a.next(), b.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(a), Some(b)) if a == b || a == "+" || b == "+" => {}
            _ => return false,
        }
    }
}

impl Epoch {
    /// The sequence of a writer's guard, if it is listed.
    pub fn guard_of(&self, node: &str) -> Option<u64> {
        self.writers.iter().position(|writer| writer == node).map(|at| self.seq + 1 + at as u64)
    }

    pub fn read(stored: Option<&Stored>) -> Result<Epoch, ApiError> {
        let epoch = stored.and_then(|stored| Some(Epoch { seq: stored.seq, ..parse(stored)? }));
        epoch.ok_or_else(|| ApiError::Refused {
            code: 0,
            text: "a partition has no valid epoch record".to_owned(),
        })
    }

    /// The subjects that hold a filter's messages, single or packed.
    pub fn subjects(&self, names: &Names, partition: Partition, token: &str, filter: &str) -> Vec<String> {
        let packed = self
            .packed
            .get(token)
            .into_iter()
            .flatten()
            .filter(|packed| filter == ALL_TOPICS || overlap(packed, filter));
        packed
            .map(|packed| names.packs(partition, token, packed))
            .chain(names.messages(partition, None, token, filter))
            .collect()
    }
}

/// Identifies an epoch among those of all partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) struct EpochId {
    pub partition: Partition,
    pub seq: u64,
}

/// A number of messages and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::log) struct Amount {
    pub bytes: u64,
    pub count: u64,
}

impl Amount {
    pub const fn add(&mut self, other: Amount) {
        self.bytes += other.bytes;
        self.count += other.count;
    }
}

/// The amounts of the largest tenants, as many as fit into a record: one per 512 bytes of the maximum payload, and at
/// most 2048.
pub(in crate::log) fn largest(amounts: &BTreeMap<String, Amount>, api: &Api) -> BTreeMap<String, Amount> {
    let mut all = Vec::from_iter(amounts);
    all.sort_by_key(|(_, amount)| std::cmp::Reverse(amount.bytes));
    all.into_iter()
        .take((api.connection().max_payload() / 512).min(2048))
        .map(|(token, amount)| (token.clone(), *amount))
        .collect()
}

/// The state of trimming. Every edge acknowledges each revision in its [`Report`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::log) struct Trim {
    #[serde(skip)]
    pub revision: u64,
    /// Messages up to this position are read from the offline queues.
    pub trimmed: Vec<u64>,
    /// The revision from which the queue bucket holds every undelivered message up to `trimmed`.
    pub queues_revision: u64,
    /// The revision that began the last completed trim, and the share of the log that it removed.
    pub completed: (u64, f64),
    /// The size of the offline queues, by tenant token.
    pub queued: BTreeMap<String, Amount>,
    /// How often a size limit has deleted a tenant's messages.
    pub enforced: BTreeMap<String, u64>,
    /// The position that an edge must have announced before it acknowledges this revision. Older janitors omit it, and
    /// the edge then reads to the log's end.
    #[serde(default)]
    pub target: Option<Vec<u64>>,
    /// The last trim has found streams, so the queue bucket may hold history.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_history: bool,
}

/// An edge's requests to the janitor. Each is a counter that the edge increases to repeat the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::log) struct Hints {
    /// The edge has written retained updates, which should be copied to their bucket.
    pub retained: u64,
    /// The log has become large, so the janitor should measure it.
    pub large: u64,
    /// Publishers wait for a trim, or are refused.
    pub waiting: u64,
}

/// An edge's registration as a reader of the log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::log) struct Report {
    /// Identifies the process.
    pub run: String,
    pub stopped: bool,
    /// The highest format level that it supports. Edges of level 2 omit it.
    #[serde(default)]
    pub level: u64,
    /// The [`Trim`] revision that the edge has applied, after reading everything written before it.
    pub acknowledged: u64,
    /// How far the edge's feed had read the state bucket. Older edges omit it.
    #[serde(default)]
    pub announced: u64,
    /// A time at which the cluster was up, in milliseconds since 1970. Older edges omit it.
    #[serde(default)]
    pub time: u64,
    /// The low-water marks of lagging readers, by tenant token. For a shared group, a space and its filter follow the
    /// token.
    pub floors: BTreeMap<String, Vec<u64>>,
    /// The amount that this edge has written to the untrimmed log, by tenant token.
    pub written: BTreeMap<String, Amount>,
    /// The quality of the edge's link, where 0 is best. Older edges omit it.
    #[serde(default)]
    pub link_class: Option<u8>,
    #[serde(default)]
    pub hints: Hints,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_device_maps_to_one_partition_and_many_devices_spread_evenly() {
        let generation = Generation { first: 2, count: 8, levels: None };
        let holding = |filter| {
            generation
                .partitions()
                .filter(|partition| generation.may_hold(*partition, "t", filter))
                .collect::<Vec<_>>()
        };
        assert_eq!(holding("dev/7/#"), [generation.partition_of("t", "dev/7")]);
        assert_eq!(holding("dev/+/cmd").len(), 8);
        for partition in generation.partitions() {
            let share = (0..8000)
                .filter(|n| generation.partition_of("t", &format!("dev/{n}/cmd")) == partition)
                .count();
            assert!((850..1150).contains(&share), "{share}");
        }
    }

    #[test]
    fn filters_overlap_only_if_a_topic_matches_both() {
        assert!(overlap("dev/+/telemetry", "dev/1/#") && overlap("a", "a/#") && overlap("+/b", "a/+"));
        assert!(!overlap("dev/+/telemetry", "dev/+/cmd") && !overlap("a", "a/+"));
    }
}
