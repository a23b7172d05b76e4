//! Compares a summary of one node's replica with the files of another.
//!
//! Replicas differ in their files, because each compacts its blocks at other times. So a message that one lacks matters only
//! if the other has neither deleted nor replaced it, and checksums are compared where both have the same sequences.

use super::blocks::{Block, Record};
use super::deletions::Subjects;
use super::files::{Damage, purges_in, remove_deleted};
use super::purges::Purges;
use super::verdict::{self, Objection, Opinion};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::path::Path;

/// The spans in one request, which must fit into a NATS message.
const MAX_SPANS: usize = 2000;
/// The most missing messages that a comparison tracks. It is more than one block holds.
const MAX_MISSING: usize = 200_000;

/// Consecutive records of a replica.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Span {
    first: u64,
    last: u64,
    count: u64,
    sequences_crc: u32,
    contents_crc: u32,
}

fn extend_crc(crc: &mut u32, parts: &[&[u8]]) {
    let mut hasher = crc32fast::Hasher::new_with_initial(*crc);
    parts.iter().for_each(|part| hasher.update(part));
    *crc = hasher.finalize();
}

impl Span {
    pub fn of(record: &Record<'_>) -> Span {
        let mut span = Span { first: record.seq, last: 0, count: 0, sequences_crc: 0, contents_crc: 0 };
        span.add(record);
        span
    }

    pub const fn last(&self) -> u64 {
        self.last
    }

    pub fn add(&mut self, record: &Record<'_>) {
        self.last = record.seq;
        self.count += 1;
        extend_crc(&mut self.sequences_crc, &[&record.seq.to_le_bytes()]);
        extend_crc(&mut self.contents_crc, &[record.subject, record.body]);
    }

    const fn contradicts(&self, other: &Span) -> bool {
        self.count == other.count
            && self.sequences_crc == other.sequences_crc
            && self.contents_crc != other.contents_crc
    }
}

/// What a replica has of the sequences that it claims to have applied.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Contents {
    stream: String,
    sequences: RangeInclusive<u64>,
    /// The highest sequence in its files.
    last: u64,
    spans: Vec<Span>,
    #[serde(default)]
    purges: Purges,
}

/// What another replica has found wrong with some [`Contents`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Differences {
    /// The highest sequence that was read.
    pub last: u64,
    /// See [`Purges::are_behind`].
    #[serde(default)]
    pub is_behind: bool,
    pub missing: Vec<u64>,
    /// The stream's leader has the first missing message too.
    pub is_confirmed: bool,
    pub altered: Option<RangeInclusive<u64>>,
}

impl Differences {
    fn opinion(&self) -> Opinion {
        let objection = if self.is_confirmed {
            Some(Objection::Confirmed)
        } else if self.altered.is_some() {
            Some(Objection::Altered)
        } else {
            self.missing.iter().max().copied().map(Objection::Missing)
        };
        Opinion { last: self.last, is_behind: self.is_behind, objection }
    }

    fn describe(&self) -> Option<String> {
        let missing = self.missing.first().map(|seq| format!("it lacks message {seq}"));
        missing.or_else(|| {
            self.altered.as_ref().map(|range| {
                format!("its messages {} to {} differ from the other replicas'", range.start(), range.end())
            })
        })
    }
}

impl Contents {
    pub const fn new(
        stream: String,
        sequences: RangeInclusive<u64>,
        last: u64,
        spans: Vec<Span>,
        purges: Purges,
    ) -> Contents {
        Contents { stream, sequences, last, spans, purges }
    }

    pub fn stream(&self) -> &str {
        &self.stream
    }

    /// Divides it into requests.
    pub fn parts(&self) -> Vec<Contents> {
        let mut parts = Vec::new();
        let mut first = 1.max(*self.sequences.start());
        let mut rest = &self.spans[..];
        while first <= *self.sequences.end() {
            let (spans, later) = rest.split_at(rest.len().min(MAX_SPANS));
            let end = later.first().map_or(*self.sequences.end(), |span| span.first - 1);
            parts.push(Contents::new(
                self.stream.clone(),
                first..=end,
                self.last,
                spans.to_vec(),
                self.purges.clone(),
            ));
            first = end + 1;
            rest = later;
        }
        parts
    }

    /// Compares it with the stream in `directory`, whose Raft group is in `group`. `None` if that stream is damaged itself.
    pub fn compare(&self, directory: &Path, group: Option<&Path>) -> Option<Differences> {
        let purges = group.map(purges_in).unwrap_or_default();
        // Files keep their highest sequence even if it is purged.
        let is_purged = |record: &Record<'_>| {
            record.seq <= self.last
                && purges.explain(&self.purges, record.seq, &String::from_utf8_lossy(record.subject))
        };
        let replaces_values = self.stream.starts_with("KV_");
        let mut own = BTreeMap::<usize, Span>::new();
        let mut missing = Subjects::new();
        let mut by_subject = HashMap::<Vec<u8>, u64>::new();
        let mut last = 0;
        for block in Block::all(directory) {
            let result = block.read(&mut |record| {
                last = last.max(record.seq);
                let gone = if record.is_deletion {
                    Some(record.seq)
                } else {
                    by_subject.get(record.subject).copied()
                };
                if let Some(subject) = gone.and_then(|seq| missing.remove(&seq)) {
                    by_subject.remove(&subject);
                }
                if record.is_deletion || !self.sequences.contains(&record.seq) {
                    return;
                }
                let at = self.spans.partition_point(|span| span.last < record.seq);
                if self.spans.get(at).is_some_and(|span| span.first <= record.seq) {
                    own.entry(at).and_modify(|span| span.add(&record)).or_insert_with(|| Span::of(&record));
                } else if missing.len() < MAX_MISSING && !record.expires() && !is_purged(&record) {
                    missing.insert(record.seq, record.subject.to_vec());
                    if replaces_values {
                        by_subject.insert(record.subject.to_vec(), record.seq);
                    }
                }
            });
            if result.is_err() && last < *self.sequences.end() {
                return None;
            }
            if last >= self.last.max(*self.sequences.end()) && missing.is_empty() {
                break;
            }
        }
        if let Some(group) = group
            && !missing.is_empty()
        {
            remove_deleted(&mut missing, group);
        }
        let altered = own
            .iter()
            .find(|(at, span)| span.contradicts(&self.spans[**at]))
            .map(|(_, span)| span.first..=span.last);
        Some(Differences {
            last,
            is_behind: purges.are_behind(&self.purges),
            missing: missing.into_keys().collect(),
            is_confirmed: false,
            altered,
        })
    }

    /// Why the replica is damaged, given what the other nodes have found.
    pub fn judge(&self, findings: &[Differences]) -> Option<Damage> {
        let opinions = Vec::from_iter(findings.iter().map(Differences::opinion));
        let fault = verdict::judge(*self.sequences.end(), self.last, &opinions)?;
        let confirmed = findings.iter().filter(|found| found.is_confirmed);
        let cause = confirmed.chain(findings).find_map(Differences::describe)?;
        Some(Damage { cause, fault })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_large_replica_cover_all_its_gaps() {
        let span =
            |n: u64| Span { first: 10 * n, last: 10 * n + 2, count: 3, sequences_crc: 0, contents_crc: 0 };
        let parts =
            Contents::new("S".into(), 3..=99_999, 0, (1..=2500).map(span).collect(), Purges::default())
                .parts();
        assert_eq!(
            Vec::from_iter(parts.into_iter().map(|part| (part.sequences, part.spans.len()))),
            [(3..=20_009, 2000), (20_010..=99_999, 500)]
        );
    }
}
