//! A stream's storage: atomic batches, conditions, rollups and message TTLs. Times are in µs.

use super::message::{Message, matches, wildcard_prefix};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

const EXPECTED: &str = "Nats-Expected-Last-Subject-Sequence";
const EXPECTED_SUBJECT: &str = "Nats-Expected-Last-Subject-Sequence-Subject";
/// nats-server's default for `jetstream.limits.batch.max_msgs`.
const MAX_BATCH: usize = 1000;
/// No replica lags by more than this.
pub(super) const MAX_LAG: u64 = 500_000;

struct Entry {
    message: Message,
    /// The sequence of the message that replaced it. A lagging replica still has it until then.
    replaced_at: u64,
}

/// A JetStream stream.
#[derive(Default)]
pub struct Stream {
    config: Value,
    filters: Vec<String>,
    entries: BTreeMap<u64, Entry>,
    /// The sequences in `entries`, ascending.
    subjects: BTreeMap<String, Vec<u64>>,
    head: u64,
    bytes: u64,
    purged_before: u64,
    /// The time of each recent commit, and the head before it.
    recent: VecDeque<(u64, u64)>,
    /// When each expiring or replaced message goes.
    removals: BTreeSet<(u64, u64)>,
    /// Uncommitted batches. As in nats-server, the ID alone identifies a batch.
    staged: BTreeMap<String, Vec<Message>>,
}

impl Stream {
    pub(super) fn configure(&mut self, config: Value) {
        self.head = self.head.max(config["first_seq"].as_u64().unwrap_or(1).saturating_sub(1));
        self.filters = serde_json::from_value(config["subjects"].clone()).unwrap_or_default();
        self.config = config;
    }

    pub(super) const fn config(&self) -> &Value {
        &self.config
    }

    pub(super) fn takes(&self, subject: &str) -> bool {
        self.filters.iter().any(|filter| matches(filter, subject))
    }

    /// The last sequence that was assigned.
    #[must_use]
    pub const fn head(&self) -> u64 {
        self.head
    }

    /// The size of its messages.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// All messages below this sequence have been purged.
    #[must_use]
    pub const fn purged_before(&self) -> u64 {
        self.purged_before
    }

    /// The head as it was at a recent time.
    pub(super) fn head_at(&self, time: u64) -> u64 {
        self.recent.iter().find(|(at, _)| *at > time).map_or(self.head, |(_, before)| *before)
    }

    /// The leader's messages from sequence `first` on.
    pub fn messages(&self, first: u64) -> impl Iterator<Item = (u64, &Message)> {
        let current = self.entries.range(first..).filter(|(_, entry)| entry.replaced_at == u64::MAX);
        current.map(|(seq, entry)| (*seq, &entry.message))
    }

    /// For each matching subject, its messages on a replica that has applied everything up to `applied`.
    pub(super) fn by_subject<'a>(
        &'a self,
        filter: &'a str,
        applied: u64,
    ) -> impl Iterator<Item = impl DoubleEndedIterator<Item = (u64, &'a Message)>> {
        let wildcard = wildcard_prefix(filter);
        let start = wildcard.unwrap_or(filter);
        let candidates = self.subjects.range::<str, _>((Bound::Included(start), Bound::Unbounded));
        candidates
            .take_while(move |(subject, _)| {
                wildcard.map_or(*subject == filter, |start| subject.starts_with(start))
            })
            .filter(move |(subject, _)| matches(filter, subject))
            .map(move |(_, seqs)| {
                let entries = seqs.iter().map(move |seq| (*seq, &self.entries[seq]));
                entries
                    .filter(move |(seq, entry)| *seq <= applied && applied < entry.replaced_at)
                    .map(|(seq, entry)| (seq, &entry.message))
            })
    }

    /// Removes the matching messages below a sequence.
    pub(super) fn purge(&mut self, filter: Option<&str>, before: u64) {
        let matching = self.entries.range(..before);
        let matching =
            matching.filter(|(_, entry)| filter.is_none_or(|filter| matches(filter, &entry.message.subject)));
        Vec::from_iter(matching.map(|(seq, _)| *seq)).into_iter().for_each(|seq| self.remove(seq));
        if filter.is_none() {
            self.purged_before = self.purged_before.max(before.min(self.head + 1));
        }
    }

    fn remove(&mut self, seq: u64) {
        let Some(Entry { message, replaced_at }) = self.entries.remove(&seq) else { return };
        if replaced_at == u64::MAX {
            self.bytes -= message.size();
        }
        let seqs = self.subjects.get_mut(&message.subject).expect("every entry is indexed");
        seqs.retain(|other| *other != seq);
        if seqs.is_empty() {
            self.subjects.remove(&message.subject);
        }
    }

    /// Removes the messages whose TTL has passed, and what no replica still needs.
    pub(super) fn expire(&mut self, now: u64) {
        while let Some((at, seq)) = self.removals.first().copied().filter(|(at, _)| *at <= now) {
            self.removals.remove(&(at, seq));
            self.remove(seq);
        }
        while self.recent.pop_front_if(|(at, _)| *at + MAX_LAG < now).is_some() {}
    }

    /// A new leader knows nothing of staged batches.
    pub(super) fn change_leader(&mut self) {
        self.staged.clear();
    }

    /// Stages or stores a message and returns the response.
    pub(super) fn publish(&mut self, message: Message, now: u64) -> Message {
        let Some(id) = message.header("Nats-Batch-Id").map(str::to_owned) else {
            return self.commit(vec![message], now);
        };
        let mut batch = self.staged.remove(&id).unwrap_or_default();
        if message.number("Nats-Batch-Sequence") != Some(batch.len() as u64 + 1) {
            return Message::error(10176, "atomic publish batch is incomplete");
        }
        if batch.len() == MAX_BATCH {
            return Message::error(10199, "atomic publish batch is too large");
        }
        let is_last = message.header("Nats-Batch-Commit").is_some();
        batch.push(message);
        if is_last {
            return self.commit(batch, now);
        }
        self.staged.insert(id, batch);
        Message::default()
    }

    fn last_of(&self, subject: &str) -> Option<u64> {
        self.subjects.get(subject)?.last().copied().filter(|seq| self.entries[seq].replaced_at == u64::MAX)
    }

    fn commit(&mut self, batch: Vec<Message>, now: u64) -> Message {
        if self.config["sealed"] == true {
            return Message::error(10109, "invalid operation on sealed stream");
        }
        for (at, message) in batch.iter().enumerate() {
            let is_rollup = message.header("Nats-Rollup").is_some();
            if is_rollup && batch[..at].iter().any(|earlier| earlier.subject == message.subject) {
                return Message::error(10111, "batch rollup sub invalid");
            }
            let Some(expected) = message.number(EXPECTED) else { continue };
            let subject = message.header(EXPECTED_SUBJECT).unwrap_or(&message.subject);
            if batch[..at].iter().any(|earlier| earlier.subject == subject) {
                return Message::error(10164, "wrong last sequence");
            }
            if self.last_of(subject).unwrap_or(0) != expected {
                return Message::error(10071, "wrong last sequence");
            }
        }
        self.recent.push_back((now, self.head));
        let (count, is_bucket) = (batch.len(), self.config["max_msgs_per_subject"] == 1);
        for mut message in batch {
            self.head += 1;
            if let Some(previous) = self
                .last_of(&message.subject)
                .filter(|_| is_bucket || message.header("Nats-Rollup").is_some())
            {
                let entry = self.entries.get_mut(&previous).expect("it was just found");
                entry.replaced_at = self.head;
                self.bytes -= entry.message.size();
                self.removals.insert((now + MAX_LAG, previous));
            }
            if let Some(secs) = message.number("Nats-TTL") {
                self.removals.insert((now.saturating_add(secs.saturating_mul(1_000_000)), self.head));
            }
            message.reply.clear();
            message.headers.retain(|(name, _)| !name.starts_with("Nats-"));
            self.bytes += message.size();
            self.subjects.entry(message.subject.clone()).or_default().push(self.head);
            self.entries.insert(self.head, Entry { message, replaced_at: u64::MAX });
        }
        Message::json(&json!({ "seq": self.head, "count": count }))
    }
}
