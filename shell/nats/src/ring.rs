//! The *ring*: an in-memory cache of the newest log messages, for readers that lag only slightly.

use mast_core::ids::{SessionUid, TenantId};
use mast_core::message::Message;
use mast_core::store::port::Append;
use mast_core::store::position::Seq;
use mast_core::store::read::{LogEntry, LogRead};
use mast_core::topic::filter::matches;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

/// The approximate bytes that an entry needs in addition to its message.
const OVERHEAD: usize = 128;
/// Messages that one read examines while the ring is locked.
const PAGE: usize = 512;
/// A read whose filters' literal prefixes span more topics than this scans the ring instead of using the index.
const INDEXED_TOPICS: usize = 64;

/// A cached log message.
#[derive(Clone, Debug)]
pub struct CachedMessage {
    /// The log sequence.
    pub seq: u64,
    /// The message.
    pub message: Arc<Message>,
    /// The sessions it was spilled for.
    pub spill: Option<Arc<[SessionUid]>>,
}

impl CachedMessage {
    /// The cache entry for an append; `None` if the message is neither logged nor spilled.
    #[must_use]
    pub fn new(seq: u64, append: &Append) -> Option<CachedMessage> {
        let is_logged = append.log || append.spill.is_some();
        is_logged.then(|| CachedMessage { seq, message: append.message.clone(), spill: append.spill.clone() })
    }

    fn index_key(&self) -> &str {
        if self.spill.is_some() { "" } else { self.message.topic() }
    }

    /// Converts it to a page entry, if it matches `read`.
    #[must_use]
    pub fn wanted(&self, read: &LogRead) -> Option<LogEntry> {
        let message = &self.message;
        let seq = Seq(self.seq);
        if message.tenant != read.tenant
            || read.after.covers(seq.partition(), seq)
            || message.is_expired(read.now)
        {
            return None;
        }
        let spilled = self.spill.is_some();
        let hit = match &self.spill {
            Some(uids) => read.spill_of.is_some_and(|uid| uids.contains(&uid)),
            None => read
                .filters
                .iter()
                .any(|f| !f.start.covers(seq.partition(), seq) && matches(&f.filter, message.topic())),
        };
        hit.then(|| LogEntry { seq, message: message.clone(), spilled })
    }
}

/// A size-limited, gapless run of the newest messages, indexed by topic.
#[derive(Debug, Default)]
pub struct Ring {
    messages: VecDeque<CachedMessage>,
    bytes: usize,
    max_bytes: usize,
    /// The ring holds every log message after this sequence.
    from: u64,
    /// The sequences of each topic. Spilled messages are listed under the empty topic.
    topics: BTreeMap<TenantId, BTreeMap<Box<str>, VecDeque<u64>>>,
}

impl Ring {
    /// An empty ring of at most `max_bytes`, for the messages after the sequence `from`.
    #[must_use]
    pub fn new(max_bytes: usize, from: u64) -> Ring {
        Ring { max_bytes, from, ..Ring::default() }
    }

    /// Adds the newest message, and evicts the oldest ones above the size limit.
    pub fn push(&mut self, cached: CachedMessage) {
        self.bytes += cached.message.stored_size() + OVERHEAD;
        let topics = self.topics.entry(cached.message.tenant).or_default();
        if let Some(seqs) = topics.get_mut(cached.index_key()) {
            seqs.push_back(cached.seq);
        } else {
            topics.insert(cached.index_key().into(), [cached.seq].into());
        }
        self.messages.push_back(cached);
        while self.bytes > self.max_bytes {
            let Some(evicted) = self.messages.pop_front() else { break };
            self.bytes -= evicted.message.stored_size() + OVERHEAD;
            self.from = evicted.seq;
            let topics = self.topics.entry(evicted.message.tenant).or_default();
            let Some(seqs) = topics.get_mut(evicted.index_key()) else { continue };
            seqs.pop_front();
            if seqs.is_empty() {
                topics.remove(evicted.index_key());
                if topics.is_empty() {
                    self.topics.remove(&evicted.message.tenant);
                }
            } else if seqs.len() < seqs.capacity() / 4 {
                seqs.shrink_to_fit();
            }
        }
    }

    /// Whether the ring holds all messages after `after`.
    #[must_use]
    pub fn reaches(&self, after: u64) -> bool {
        after >= self.from
    }

    /// The first `count` messages after `after` that `read` may want, or `None` if a scan is cheaper.
    pub(super) fn select(&self, read: &LogRead, after: u64, count: usize) -> Option<Vec<&CachedMessage>> {
        let Some(topics) = self.topics.get(&read.tenant) else { return Some(Vec::new()) };
        // Collect the sequence lists of the spilled messages and of each matching topic. `a/#` also matches `a` itself,
        // which is looked up directly, like a filter without wildcards.
        let mut lists = Vec::from_iter(topics.get(""));
        let mut visits = 0;
        for filter in read.filters.iter().map(|filter| &*filter.filter) {
            let prefix = filter.find(['+', '#']).map(|at| &filter[..at]);
            lists.extend(topics.get(filter.strip_suffix("/#").unwrap_or(filter)));
            let Some(prefix) = prefix else { continue };
            for (topic, seqs) in topics
                .range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
                .take_while(|(topic, _)| topic.starts_with(prefix))
            {
                visits += 1;
                if visits > INDEXED_TOPICS {
                    return None;
                }
                if matches(filter, topic) {
                    lists.push(seqs);
                }
            }
        }
        let mut seqs: Vec<u64> = Vec::new();
        for list in &lists {
            seqs.extend(list.range(list.partition_point(|seq| *seq <= after)..).take(count));
            // Sorting this many candidates would cost more than a scan.
            if seqs.len() > 16 * count {
                return None;
            }
        }
        seqs.sort_unstable();
        seqs.dedup();
        Some(seqs.into_iter().take(count).filter_map(|seq| self.get(seq)).collect())
    }

    /// One page of the messages between `after` and `upto` that match `read`, and the last sequence examined. `None` if the
    /// ring starts later.
    pub(super) fn page(&self, read: &LogRead, after: u64, upto: u64) -> Option<(Vec<LogEntry>, u64)> {
        let scan = self.slice(after, PAGE)?;
        let mut candidates = self.select(read, after, PAGE).unwrap_or_else(|| scan.collect());
        candidates.retain(|cached| cached.seq <= upto);
        Some((
            candidates.iter().filter_map(|cached| cached.wanted(read)).collect(),
            candidates.get(PAGE - 1).map_or(upto, |last| last.seq),
        ))
    }

    /// The message with this sequence.
    #[must_use]
    pub fn get(&self, seq: u64) -> Option<&CachedMessage> {
        let at = self.messages.partition_point(|h| h.seq < seq);
        self.messages.get(at).filter(|h| h.seq == seq)
    }

    /// Up to `count` messages of any tenant after `after`; `None` if some have been evicted.
    #[must_use]
    pub fn slice(&self, after: u64, count: usize) -> Option<impl Iterator<Item = &CachedMessage>> {
        let at = self.messages.partition_point(|h| h.seq <= after);
        self.reaches(after).then(|| self.messages.range(at..).take(count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::ids::TenantId;
    use mast_core::message::{MessageParts, QoS};

    fn cached(seq: u64) -> CachedMessage {
        cached_of(TenantId(0), seq)
    }

    fn cached_of(tenant: TenantId, seq: u64) -> CachedMessage {
        let message = Message::new(&MessageParts {
            tenant,
            qos: QoS::AtLeastOnce,
            retain: false,
            expires: None,
            publisher: SessionUid(1),
            topic: "t",
            props: &[],
            payload: &[0; 99],
        });
        CachedMessage { seq, message, spill: None }
    }

    #[test]
    fn a_tenant_leaves_the_recent_message_cache_with_its_last_message() {
        let mut ring = Ring::new(2 * (100 + OVERHEAD), 0);
        (1..=100).for_each(|id| ring.push(cached_of(TenantId(id), id.into())));
        assert_eq!(Vec::from_iter(ring.topics.into_keys()), [TenantId(99), TenantId(100)]);
    }

    #[test]
    fn the_recent_message_cache_serves_only_ranges_without_evicted_messages() {
        let mut ring = Ring::new(3 * (100 + OVERHEAD), 10);
        assert!(ring.reaches(10) && !ring.reaches(9));
        (11..=13).for_each(|seq| ring.push(cached(2 * seq)));
        assert!(ring.reaches(10) && ring.get(24).is_some() && ring.get(23).is_none());
        ring.push(cached(30));
        assert!(ring.reaches(22) && !ring.reaches(21));
        let seqs = |after| ring.slice(after, 2).map(|s| s.map(|h| h.seq).collect::<Vec<_>>());
        assert_eq!((seqs(21), seqs(22), seqs(24)), (None, Some(vec![24, 26]), Some(vec![26, 30])));
    }
}
