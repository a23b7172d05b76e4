//! The latest messages of the log in memory, for readers that are a little behind.

use mast_core::ids::SessionUid;
use mast_core::ids::TenantId;
use mast_core::message::Message;
use mast_core::store::port::{Append, LogEntry, LogRead};
use mast_core::store::position::Seq;
use mast_core::topic::filter::matches;
use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

/// What an entry costs beside its message, about.
const OVERHEAD: usize = 128;
/// Messages that one read examines while the ring is locked.
const PAGE: usize = 512;
/// A read whose filters' literal prefixes span more topics than this scans the ring instead of using the index.
const INDEXED_TOPICS: usize = 64;

/// A message of the log.
#[derive(Clone, Debug)]
pub struct Held {
    /// Its sequence.
    pub seq: u64,
    /// The message.
    pub message: Arc<Message>,
    /// The sessions it was spilled for.
    pub spill: Option<Arc<[SessionUid]>>,
}

impl Held {
    /// The entry of an append; `None` if it is not in the log.
    #[must_use]
    pub fn new(seq: u64, append: &Append) -> Option<Held> {
        let kept = append.log || append.spill.is_some();
        kept.then(|| Held { seq, message: append.message.clone(), spill: append.spill.clone() })
    }

    fn index_key(&self) -> &str {
        if self.spill.is_some() { "" } else { self.message.topic() }
    }

    /// As an entry of a page, if `read` wants it.
    #[must_use]
    pub fn wanted(&self, read: &LogRead) -> Option<LogEntry> {
        let message = &self.message;
        if message.tenant != read.tenant || self.seq <= read.after.0 || message.is_expired(read.now) {
            return None;
        }
        let seq = Seq(self.seq);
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

/// The latest messages, without a gap.
#[derive(Debug, Default)]
pub struct Ring {
    held: VecDeque<Held>,
    bytes: usize,
    max: usize,
    /// Every message of the log above this is here.
    from: u64,
    /// The sequences of each topic. Spilled messages are listed under the empty topic.
    topics: BTreeMap<TenantId, BTreeMap<Box<str>, VecDeque<u64>>>,
}

impl Ring {
    /// Empty, for what comes above `from`.
    #[must_use]
    pub fn new(max: usize, from: u64) -> Ring {
        Ring { max, from, ..Ring::default() }
    }

    /// Adds the latest message.
    pub fn push(&mut self, held: Held) {
        self.bytes += held.message.size() + OVERHEAD;
        let topics = self.topics.entry(held.message.tenant).or_default();
        if let Some(seqs) = topics.get_mut(held.index_key()) {
            seqs.push_back(held.seq);
        } else {
            topics.insert(held.index_key().into(), [held.seq].into());
        }
        self.held.push_back(held);
        while self.bytes > self.max {
            let Some(gone) = self.held.pop_front() else { break };
            self.bytes -= gone.message.size() + OVERHEAD;
            self.from = gone.seq;
            let topics = self.topics.entry(gone.message.tenant).or_default();
            let Some(seqs) = topics.get_mut(gone.index_key()) else { continue };
            seqs.pop_front();
            if seqs.is_empty() {
                topics.remove(gone.index_key());
            } else if seqs.len() < seqs.capacity() / 4 {
                seqs.shrink_to_fit();
            }
        }
    }

    /// True if all messages above `after` are here.
    #[must_use]
    pub fn reaches(&self, after: u64) -> bool {
        after >= self.from
    }

    /// The first `count` messages after `after` that `read` may want, or `None` if a scan is cheaper.
    pub(super) fn select(&self, read: &LogRead, after: u64, count: usize) -> Option<Vec<&Held>> {
        let Some(topics) = self.topics.get(&read.tenant) else { return Some(Vec::new()) };
        let (mut lists, mut visits) = (Vec::from_iter(topics.get("")), 0);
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
            if seqs.len() > 16 * count {
                return None;
            }
        }
        seqs.sort_unstable();
        seqs.dedup();
        Some(seqs.into_iter().take(count).filter_map(|seq| self.get(seq)).collect())
    }

    /// Some of what `read` wants between `after` and `upto`, and how far that reaches. `None` if the ring starts later.
    pub(super) fn page(&self, read: &LogRead, after: u64, upto: u64) -> Option<(Vec<LogEntry>, u64)> {
        let scan = self.slice(after, PAGE)?;
        let mut candidates = self.select(read, after, PAGE).unwrap_or_else(|| scan.collect());
        candidates.retain(|held| held.seq <= upto);
        Some((
            candidates.iter().filter_map(|held| held.wanted(read)).collect(),
            candidates.get(PAGE - 1).map_or(upto, |last| last.seq),
        ))
    }

    /// The message of a sequence.
    #[must_use]
    pub fn get(&self, seq: u64) -> Option<&Held> {
        let at = self.held.partition_point(|h| h.seq < seq);
        self.held.get(at).filter(|h| h.seq == seq)
    }

    /// At most `count` messages above `after`, whoever's they are; `None` if some of them are gone.
    #[must_use]
    pub fn slice(&self, after: u64, count: usize) -> Option<impl Iterator<Item = &Held>> {
        let at = self.held.partition_point(|h| h.seq <= after);
        self.reaches(after).then(|| self.held.range(at..).take(count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::ids::TenantId;
    use mast_core::message::{MessageParts, QoS};

    fn held(seq: u64) -> Held {
        let message = Message::new(&MessageParts {
            tenant: TenantId(0),
            qos: QoS::AtLeastOnce,
            retain: false,
            expires: None,
            publisher: SessionUid(1),
            topic: "t",
            props: &[],
            payload: &[0; 99],
        });
        Held { seq, message, spill: None }
    }

    #[test]
    fn it_knows_from_where_on_it_is_whole() {
        let mut ring = Ring::new(3 * (100 + OVERHEAD), 10);
        assert!(ring.reaches(10) && !ring.reaches(9));
        (11..=13).for_each(|seq| ring.push(held(2 * seq)));
        assert!(ring.reaches(10) && ring.get(24).is_some() && ring.get(23).is_none());
        ring.push(held(30));
        assert!(ring.reaches(22) && !ring.reaches(21));
        let seqs = |after| ring.slice(after, 2).map(|s| s.map(|h| h.seq).collect::<Vec<_>>());
        assert_eq!((seqs(21), seqs(22), seqs(24)), (None, Some(vec![24, 26]), Some(vec![26, 30])));
    }
}
