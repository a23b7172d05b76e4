//! Remembers the messages that a limit has deleted before their delivery, until their readers have counted them.
//!
//! The store knows no subscriptions, so it keeps the sequences by topic. A checkpoint stores them too.

use mast_core::ids::SessionUid;
use mast_core::store::position::Partition;
use mast_core::store::read::{BacklogScope, LogRead};
use mast_core::topic::matches;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Above this much memory, each topic's further messages share one run of each kind.
const EXACT_BYTES: usize = 704 << 10;
/// Above this much, further topics are not remembered.
const MAX_BYTES: usize = 4 << 20;
/// The estimated memory of a topic, apart from its name and runs.
const TOPIC_BYTES: usize = 96;
/// The most topics that one count visits, because it holds the index lock.
const MAX_VISITS: usize = 65_536;

/// The most rows of a tenant in a checkpoint.
const MAX_ROWS: usize = 1024;
/// Names the row that holds `Evicted::unknown_upto`.
const UNKNOWN_ROW: &str = "unknown";

/// Messages of one topic. A reader whose position is inside a run gets an estimate.
#[derive(Clone, Copy, Debug)]
struct Run {
    first: u64,
    last: u64,
    count: u64,
    /// They were stored only for a stream, so no queue has lost them.
    is_history_only: bool,
}

impl Run {
    fn count_up_to(self, seq: u64) -> u64 {
        let length = self.last - self.first + 1;
        let covered = seq.saturating_sub(self.first - 1).min(length);
        (u128::from(self.count) * u128::from(covered) / u128::from(length)) as u64
    }
}

/// Writes each run as its distance from the previous one, its span, its count and, if it is history only, a 1.
fn encode_runs(runs: &[Run]) -> String {
    let mut end = 0;
    let encode = |run: &Run| {
        let distance = run.first.wrapping_sub(std::mem::replace(&mut end, run.last));
        let kind = if run.is_history_only { ":1" } else { "" };
        format!("{distance}:{}:{}{kind}", run.last - run.first, run.count)
    };
    Vec::from_iter(runs.iter().map(encode)).join(",")
}

fn decode_runs(text: &str) -> Option<Vec<Run>> {
    let mut end = 0u64;
    let decode = |run: &str| {
        let mut numbers = run.split(':').map_while(|number| number.parse().ok());
        let first = end.wrapping_add(numbers.next()?);
        end = first.checked_add(numbers.next()?)?;
        let count = numbers.next()?;
        let is_history_only = numbers.next() == Some(1);
        (first > 0).then_some(Run { first, last: end, count, is_history_only })
    };
    text.split(',').map(decode).collect()
}

/// Stands for the messages that are stored for one reader. No topic contains a control character, and no wildcard matches `$`.
pub(crate) fn name_of_reader(reader: SessionUid) -> String {
    format!("$\u{1}{}", reader.0)
}

/// The inverse of [`name_of_reader`].
pub(crate) fn reader_of_name(name: &str) -> Option<SessionUid> {
    name.strip_prefix("$\u{1}")?.parse().ok().map(SessionUid)
}

const fn memory_of(topic: &str, runs: &[Run]) -> usize {
    topic.len() + TOPIC_BYTES + size_of_val(runs)
}

/// One tenant's deleted messages.
#[derive(Debug, Default)]
pub(crate) struct Evicted {
    topics: BTreeMap<Box<str>, Vec<Run>>,
    bytes: usize,
    /// Messages up to this sequence may be missing here.
    unknown_upto: u64,
    pruned_upto: u64,
    has_news: bool,
    /// The trim mark at the end of the last sweep.
    swept_upto: u64,
}

impl Evicted {
    pub const fn memory(&self) -> u64 {
        self.bytes as u64
    }

    /// For a log that is opened with this trim mark.
    pub(super) fn opened_at(trimmed: u64) -> Evicted {
        Evicted { unknown_upto: trimmed, swept_upto: trimmed, ..Evicted::default() }
    }

    /// The rows for a checkpoint, one per topic. Without any, nothing is known up to the trim mark.
    pub(super) fn rows(&self, trimmed: u64) -> Vec<(String, u64)> {
        let row = |(topic, runs): (_, &Vec<Run>)| (format!("{} {topic}", encode_runs(runs)), 0);
        let mut rows = Vec::from_iter(self.topics.iter().take(MAX_ROWS).map(row));
        let omitted = self.topics.values().skip(MAX_ROWS).flat_map(|runs| runs.iter().rev().take(2));
        let mut unknown_upto = omitted.map(|run| run.last).fold(self.unknown_upto, u64::max);
        if self.topics.len() > MAX_ROWS || self.swept_upto != trimmed {
            unknown_upto = unknown_upto.max(trimmed);
        }
        rows.push((UNKNOWN_ROW.to_owned(), unknown_upto));
        rows
    }

    /// The rows which say that no reader has a deleted message left to count.
    pub(super) fn rows_without_loss() -> Vec<(String, u64)> {
        vec![(UNKNOWN_ROW.to_owned(), 0)]
    }

    /// Restores one of [`Evicted::rows`], and ignores any other.
    pub(super) fn restore_row(&mut self, name: &str, value: u64) {
        if name == UNKNOWN_ROW {
            self.unknown_upto = value;
        } else if let Some((runs, topic)) = name.split_once(' ')
            && let Some(runs) = decode_runs(runs)
        {
            self.add_topic(topic, runs);
        }
    }

    fn add_topic(&mut self, topic: &str, runs: Vec<Run>) {
        self.bytes += memory_of(topic, &runs);
        self.topics.insert(topic.into(), runs);
    }

    /// The messages of a topic must come in order.
    pub(super) fn insert(&mut self, topic: &str, seq: u64, is_history_only: bool) {
        self.has_news = true;
        let run = Run { first: seq, last: seq, count: 1, is_history_only };
        match self.topics.get_mut(topic) {
            Some(runs) => {
                match runs.iter_mut().rev().take(2).find(|run| run.is_history_only == is_history_only) {
                    Some(last) if self.bytes >= EXACT_BYTES || last.first + last.count == seq => {
                        last.last = seq;
                        last.count += 1;
                    }
                    _ => {
                        runs.push(run);
                        self.bytes += size_of::<Run>();
                    }
                }
            }
            None if self.bytes >= MAX_BYTES => self.unknown_upto = self.unknown_upto.max(seq),
            None => self.add_topic(topic, vec![run]),
        }
    }

    /// Returns whether the sweep has added messages.
    pub fn end_sweep(&mut self, trimmed: u64) -> bool {
        self.swept_upto = trimmed;
        std::mem::take(&mut self.has_news)
    }

    /// Forgets the messages that every reader has passed.
    pub(super) fn prune(&mut self, upto: u64) {
        if std::mem::replace(&mut self.pruned_upto, upto) == upto {
            return;
        }
        self.topics.retain(|_, runs| {
            runs.retain(|run| run.last > upto);
            runs.shrink_to_fit();
            !runs.is_empty()
        });
        self.bytes = self.topics.iter().map(|(topic, runs)| memory_of(topic, runs)).sum();
    }

    /// The first `count` topics whose names follow `name`.
    pub fn topics_after(&self, name: &str, count: usize) -> Vec<Box<str>> {
        let topics = self.topics.range::<str, _>((Bound::Excluded(name), Bound::Unbounded));
        topics.take(count).map(|(topic, _)| topic.clone()).collect()
    }

    /// Forgets the messages of one topic that all of its readers have passed.
    pub fn prune_topic(&mut self, topic: &str, upto: u64) {
        let Some(runs) = self.topics.get_mut(topic) else { return };
        self.bytes = self.bytes.saturating_sub(memory_of(topic, runs));
        runs.retain(|run| run.last > upto);
        runs.shrink_to_fit();
        if runs.is_empty() {
            self.topics.remove(topic);
        } else {
            self.bytes += memory_of(topic, runs);
        }
    }

    /// A topic's messages up to this sequence are deleted. Only its last two runs can have grown.
    pub(super) fn last_of(&self, topic: &str) -> u64 {
        let runs = self.topics.get(topic).into_iter().flat_map(|runs| runs.iter().rev().take(2));
        runs.map(|run| run.last).max().unwrap_or(0)
    }

    /// Whether a reader has lost a message that was stored for it.
    pub(super) fn has_lost(&self, reader: SessionUid, seq: u64) -> bool {
        !self.topics.is_empty() && seq <= self.last_of(&name_of_reader(reader))
    }

    /// How many messages up to `upto` a read has lost, and whether those are known to be all.
    pub fn count(&self, scope: BacklogScope, read: &LogRead, upto: u64) -> (u64, bool) {
        let reader = read.spill_of.map(name_of_reader);
        let mut starts = BTreeMap::from_iter(reader.as_deref().map(|name| (name, 0)));
        let mut visits = read.filters.iter().flat_map(|own| {
            let prefix = own.filter.split(['+', '#']).next().unwrap_or_default().trim_end_matches('/');
            let topics = self.topics.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
            topics
                .take_while(move |(topic, _)| topic.starts_with(prefix))
                .map(move |(topic, _)| (own, &**topic))
        });
        for (own, topic) in
            visits.by_ref().take(MAX_VISITS).filter(|(own, topic)| matches(&own.filter, topic))
        {
            let start = starts.entry(topic).or_insert(u64::MAX);
            *start = own.start.get(Partition(0)).0.min(*start);
        }
        let mut count = 0;
        for (topic, start) in starts {
            let runs = self.topics.get(topic).into_iter().flatten();
            for run in runs.filter(|run| !run.is_history_only || scope.includes_history_only()) {
                count += run.count_up_to(upto).saturating_sub(run.count_up_to(start.max(read.after_seq().0)));
            }
        }
        (
            count,
            visits.next().is_none()
                && read
                    .filters
                    .iter()
                    .all(|own| own.start.get(Partition(0)).max(read.after_seq()).0 >= self.unknown_upto),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::read_of;
    use mast_core::ids::TenantId;

    #[test]
    fn counts_stay_exact_for_an_earlier_reader_while_memory_is_bounded() {
        let mut evicted = Evicted::default();
        (1..=200_000).for_each(|seq| evicted.insert(["a/0", "a/1"][seq as usize % 2], seq, false));
        assert!(evicted.bytes < 2 * EXACT_BYTES);
        assert_eq!(
            evicted.count(BacklogScope::All, &read_of(TenantId(0), "a/#", 0), u64::MAX),
            (200_000, true)
        );
        assert_eq!(
            evicted.count(BacklogScope::All, &read_of(TenantId(0), "+/1", 10), u64::MAX),
            (99_995, true)
        );
        assert_eq!(evicted.count(BacklogScope::All, &read_of(TenantId(0), "b", 0), u64::MAX), (0, true));
        evicted.prune(200_000);
        assert_eq!(evicted.bytes, 0);
    }

    #[test]
    fn a_queue_does_not_lose_the_messages_of_a_history() {
        let mut evicted = Evicted::default();
        (1..=200_000).for_each(|seq| evicted.insert("a", seq, seq & 3 != 0));
        assert!(evicted.bytes < 2 * EXACT_BYTES);
        evicted.end_sweep(200_000);
        let mut opened = Evicted::opened_at(200_000);
        evicted.rows(200_000).iter().for_each(|(name, value)| opened.restore_row(name, *value));
        let read = read_of(TenantId(0), "a", 0);
        assert_eq!(opened.count(BacklogScope::Queued, &read, u64::MAX), (50_000, true));
        assert_eq!(opened.count(BacklogScope::All, &read, u64::MAX), (200_000, true));
    }

    #[test]
    fn counts_survive_a_checkpoint() {
        let mut evicted = Evicted::default();
        (1..=10).for_each(|seq| evicted.insert("a b", 2 * seq, false));
        evicted.end_sweep(30);
        let mut opened = Evicted::opened_at(30);
        assert_eq!(opened.count(BacklogScope::All, &read_of(TenantId(0), "#", 0), 30), (0, false));
        evicted.rows(30).iter().for_each(|(name, value)| opened.restore_row(name, *value));
        assert_eq!(opened.count(BacklogScope::All, &read_of(TenantId(0), "#", 0), 30), (10, true));
    }

    #[test]
    fn a_checkpoint_keeps_the_count_exact_for_every_position() {
        let mut evicted = Evicted::default();
        let sequences = [3, 4, 5, 40, 41, 90, 92, 93];
        sequences.iter().for_each(|seq| evicted.insert("a", *seq, false));
        evicted.end_sweep(100);
        let mut opened = Evicted::opened_at(100);
        evicted.rows(100).iter().for_each(|(name, value)| opened.restore_row(name, *value));
        for after in 0..100 {
            let lost = sequences.iter().filter(|seq| **seq > after).count() as u64;
            assert_eq!(
                opened.count(BacklogScope::All, &read_of(TenantId(0), "a", after), 100),
                (lost, true),
                "after {after}"
            );
        }
    }

    #[test]
    fn a_count_says_when_topics_were_not_remembered() {
        let mut evicted = Evicted::default();
        (1..=50_000).for_each(|seq| evicted.insert(&format!("a/{seq}"), seq, false));
        assert_eq!(
            evicted.count(BacklogScope::All, &read_of(TenantId(0), "a/50000", 0), u64::MAX),
            (0, false)
        );
    }
}
