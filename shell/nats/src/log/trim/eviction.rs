//! Accounts for the chunks in a tenant's offline queues, and chooses those that a limit deletes. A chunk that several
//! queues share is charged once, and is deleted from all of them together.

use crate::log::format::pack;
use crate::log::format::records::Amount;
use crate::log::read::chunk::{INDEX_KEY_BYTES, IndexEntry};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The bytes that a chunk's data key and first index key need in addition to its messages.
const CHUNK_OVERHEAD: u64 = 600;

/// A chunk that holds messages.
pub(in crate::log) struct LiveChunk {
    /// Its index keys, at least one, each with whether an APPLICATION client subscribes to that queue.
    pub keys: Vec<(IndexEntry, bool)>,
    /// Until it is written: its messages' numbers in the window that is being copied.
    pub unwritten: Option<Vec<u32>>,
}

impl LiveChunk {
    pub fn first_key(&self) -> &IndexEntry {
        &self.keys[0].0
    }

    /// What counts towards the tenant's `log_bytes`.
    pub fn charged_bytes(&self) -> u64 {
        self.first_key().whole().bytes + (self.keys.len() as u64 - 1) * INDEX_KEY_BYTES
    }

    /// What it needs in the bucket.
    pub fn stored_bytes(&self) -> u64 {
        self.charged_bytes() + self.first_key().whole().count * pack::OVERHEAD as u64 + CHUNK_OVERHEAD
    }
}

/// What remains in memory of a tenant whose slice of the trim is finished.
pub(in crate::log) struct Summary {
    pub amount: Amount,
    pub stored_bytes: u64,
    /// When its oldest chunk was written, in milliseconds since 1970.
    pub oldest: u64,
    /// The queues of APPLICATION clients.
    pub applications: BTreeSet<String>,
}

/// One tenant's chunks.
#[derive(Default)]
pub(in crate::log) struct TenantQueues {
    /// Oldest first.
    chunks: Vec<LiveChunk>,
    amount: Amount,
    stored_bytes: u64,
}

impl TenantQueues {
    pub fn new(mut chunks: Vec<LiveChunk>) -> TenantQueues {
        chunks.sort_by_key(|chunk| (chunk.first_key().time, chunk.first_key().last));
        let mut tenant = TenantQueues::default();
        chunks.into_iter().for_each(|chunk| tenant.push(chunk));
        tenant
    }

    /// The number of stored messages, and the bytes that count towards `log_bytes`.
    pub const fn amount(&self) -> Amount {
        self.amount
    }

    pub const fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    pub fn summary(&self) -> Summary {
        let keys = self.chunks.iter().flat_map(|chunk| &chunk.keys);
        Summary {
            amount: self.amount,
            stored_bytes: self.stored_bytes,
            oldest: keys.clone().map(|(entry, _)| entry.time).min().unwrap_or(u64::MAX),
            applications: keys
                .filter(|(_, application)| *application)
                .map(|(entry, _)| entry.queue.clone())
                .collect(),
        }
    }

    pub fn push(&mut self, chunk: LiveChunk) {
        self.amount.add(Amount { bytes: chunk.charged_bytes(), count: chunk.first_key().whole().count });
        self.stored_bytes += chunk.stored_bytes();
        self.chunks.push(chunk);
    }

    /// The chunks that still have to be written. They are the newest.
    pub fn unwritten(&mut self) -> &mut [LiveChunk] {
        let written = self.chunks.partition_point(|chunk| chunk.unwritten.is_none());
        &mut self.chunks[written..]
    }

    fn remove_if(&mut self, is_removed: impl Fn(usize, &LiveChunk) -> bool) -> Vec<LiveChunk> {
        let mut removed = Vec::new();
        for (at, chunk) in std::mem::take(self).chunks.into_iter().enumerate() {
            if is_removed(at, &chunk) { removed.push(chunk) } else { self.push(chunk) }
        }
        removed
    }

    /// Removes the chunks that were written before `time`, in milliseconds since 1970.
    pub fn expire(&mut self, time: u64) -> Vec<LiveChunk> {
        self.remove_if(|_, chunk| chunk.first_key().time < time)
    }

    /// Removes chunks until their charged bytes are within `budget`. Admission bounds the `delay_queues`, so they lose their
    /// oldest chunks only if they exceed it by themselves.
    pub fn shrink(&mut self, budget: u64, delay_queues: &BTreeSet<String>) -> Vec<LiveChunk> {
        let (delayed, others): (Vec<_>, Vec<_>) =
            self.chunks.iter().enumerate().partition(|(_, chunk)| {
                chunk.keys.iter().any(|(entry, _)| delay_queues.contains(&entry.queue))
            });
        let mut delayed_bytes: u64 = delayed.iter().map(|(_, chunk)| chunk.charged_bytes()).sum();
        let mut removed = BTreeSet::new();
        for (at, chunk) in delayed {
            if delayed_bytes <= budget {
                break;
            }
            delayed_bytes -= chunk.charged_bytes();
            removed.insert(at);
        }
        removed.extend(excess_of(&others, budget - delayed_bytes));
        self.remove_if(|at, _| removed.contains(&at))
    }
}

/// The numbers of the `chunks` without which the others are within `budget`.
///
/// A shared chunk counts for the queue that is least at risk: one that fits into its share of the budget, or else the
/// smallest one of the client type that needs less. So a large queue does not take the messages of a small one with it.
fn excess_of(chunks: &[(usize, &LiveChunk)], budget: u64) -> Vec<usize> {
    let size = LiveChunk::charged_bytes;
    let mut of_type = [0_u64; 2];
    let mut of_queue: [BTreeMap<&str, u64>; 2] = [BTreeMap::new(), BTreeMap::new()];
    for (_, chunk) in chunks {
        let mut needed = [0; 2];
        for (entry, application) in &chunk.keys {
            needed[usize::from(*application)] = size(chunk);
            *of_queue[usize::from(*application)].entry(&entry.queue).or_default() += size(chunk);
        }
        of_type = [of_type[0] + needed[0], of_type[1] + needed[1]];
    }
    let allowed = fair_cap(of_type.into_iter(), budget);
    let shares = of_queue.each_ref().map(|queues| fair_cap(queues.values().copied(), allowed));
    let risk = |(entry, application): &&(IndexEntry, bool)| {
        let class = usize::from(*application);
        let bytes = of_queue[class][&*entry.queue];
        (bytes > shares[class], of_type[class], *application, bytes)
    };
    let mut classes = [Class::new(), Class::new()];
    for (at, chunk) in chunks.iter().copied() {
        if let Some((entry, application)) = chunk.keys.iter().min_by_key(risk) {
            let queue = classes[usize::from(*application)].entry(entry.queue.clone()).or_default();
            queue.push_back((at, size(chunk)));
        }
    }
    let removed = shrink(&mut classes, budget, |(_, size)| *size);
    removed.into_iter().map(|(at, _)| at).collect()
}

/// The highest cap on individual `sizes` that keeps their sum within `budget`; `u64::MAX` if they already fit.
pub(in crate::log) fn fair_cap(sizes: impl Iterator<Item = u64>, mut budget: u64) -> u64 {
    let mut sizes = Vec::from_iter(sizes);
    sizes.sort_unstable();
    // Smallest first: a size within an equal share of the remaining budget is kept whole. The first larger one, and all
    // after it, get that share.
    for (left, size) in (1..=sizes.len() as u64).rev().zip(sizes) {
        if size > budget / left {
            return budget / left;
        }
        budget -= size;
    }
    u64::MAX
}

/// The queues of one tenant's DEVICE or APPLICATION clients, each with its oldest chunk first.
type Class<T> = BTreeMap<String, VecDeque<T>>;

fn size_of_class<T>(class: &Class<T>, size: fn(&T) -> u64) -> u64 {
    class.values().flatten().map(size).sum()
}

/// Removes chunks until a tenant is within `budget`. Each client type keeps at least half of it, and within a type the largest
/// queue loses its oldest chunk.
fn shrink<T>(classes: &mut [Class<T>; 2], budget: u64, size: fn(&T) -> u64) -> Vec<T> {
    let allowed = fair_cap(classes.iter().map(|class| size_of_class(class, size)), budget);
    let mut removed = Vec::new();
    if allowed == u64::MAX {
        return removed;
    }
    for class in classes {
        let mut total = size_of_class(class, size);
        let mut queues = Vec::from_iter(class.values_mut());
        let mut largest: std::collections::BinaryHeap<(u64, usize)> =
            queues.iter().map(|queue| queue.iter().map(size).sum()).zip(0..).collect();
        while total > allowed
            && let Some((bytes, at)) = largest.pop()
            && let Some(chunk) = queues[at].pop_front()
        {
            total -= size(&chunk);
            largest.push((bytes - size(&chunk), at));
            removed.push(chunk);
        }
    }
    removed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(queues: &[u64]) -> Class<IndexEntry> {
        (0..)
            .zip(queues)
            .map(|(n, chunks)| {
                (
                    format!("{n}"),
                    (0..*chunks)
                        .map(|last| IndexEntry { last, bytes: 10, ..IndexEntry::default() })
                        .collect(),
                )
            })
            .collect()
    }

    #[test]
    fn device_or_application_queues_within_half_of_the_space_limit_lose_no_messages() {
        for (devices, applications, left) in [
            (&[1; 100][..], &[4][..], [6, 4]),
            (&[4], &[3; 100], [4, 6]),
            (&[50], &[9], [5, 5]),
            (&[9], &[1], [9, 1]),
        ] {
            let mut classes = [class(devices), class(applications)];
            shrink(&mut classes, 100, |chunk| chunk.bytes);
            assert_eq!(classes.map(|class| size_of_class(&class, |_| 1)), left);
        }
    }

    #[test]
    fn over_the_space_limit_the_largest_offline_queue_loses_its_oldest_messages() {
        let mut classes = [class(&[2, 10]), Class::new()];
        assert_eq!(
            Vec::from_iter(shrink(&mut classes, 100, |chunk| chunk.bytes).iter().map(|chunk| chunk.last)),
            [0, 1]
        );
        assert_eq!(classes[0]["0"].len(), 2);
    }

    #[test]
    fn a_small_queue_keeps_a_chunk_that_it_shares_with_a_large_queue_of_the_smaller_client_type() {
        let key = |queue: &str, application: bool| {
            (IndexEntry { queue: queue.to_owned(), bytes: 10_000, ..IndexEntry::default() }, application)
        };
        let mut tenant = TenantQueues::default();
        tenant.push(LiveChunk { keys: vec![key("commands", false), key("all", true)], unwritten: None });
        tenant.push(LiveChunk { keys: vec![key("other", false)], unwritten: None });
        for _ in 0..100 {
            tenant.push(LiveChunk { keys: vec![key("flood", false), key("all", true)], unwritten: None });
        }
        let evicted = tenant.shrink(100_000, &BTreeSet::new());
        assert!(evicted.iter().all(|chunk| chunk.first_key().queue == "flood"));
        assert!(tenant.amount().bytes <= 100_000);
    }

    #[test]
    fn delayed_publishes_go_last_even_if_their_queue_is_the_largest() {
        let mut tenant = TenantQueues::default();
        for queue in ["delayed", "delayed", "delayed", "a", "a", "b", "b"] {
            let entry = IndexEntry { queue: queue.to_owned(), bytes: 10, ..IndexEntry::default() };
            tenant.push(LiveChunk { keys: vec![(entry, true)], unwritten: None });
        }
        let delay_queues = BTreeSet::from(["delayed".to_owned()]);
        for (budget, expected) in [(50, &["a", "b"][..]), (20, &["delayed", "a", "b"][..])] {
            let evicted = tenant.shrink(budget, &delay_queues);
            assert_eq!(
                Vec::from_iter(evicted.iter().map(|chunk| chunk.first_key().queue.as_str())),
                expected
            );
        }
    }

    #[test]
    fn a_flood_for_devices_does_not_evict_the_chunks_that_they_share_with_an_application() {
        let key = |queue: String, application| {
            (IndexEntry { queue, bytes: 10_000, ..IndexEntry::default() }, application)
        };
        let mut tenant = TenantQueues::default();
        for n in 0..100 {
            let mut keys = vec![key(format!("device{n}"), false)];
            keys.extend((n >= 96).then(|| key("application".to_owned(), true)));
            tenant.push(LiveChunk { keys, unwritten: None });
        }
        let evicted = tenant.shrink(100_000, &BTreeSet::new());
        assert!(evicted.iter().all(|chunk| chunk.keys.len() == 1));
        assert_eq!(tenant.amount().bytes, 4 * (10_000 + INDEX_KEY_BYTES) + 5 * 10_000);
    }
}
