//! The purges in a replica's Raft log. A purge uses no sequence, so a stream's files cannot tell it from a loss.

use super::blocks::{Block, raft_entries};
use mast_nats::log::subject_matches;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::path::Path;

/// The bytes of purges in one request, which must fit into a NATS message.
const MAX_BYTES: usize = 128 << 10;
/// The most bytes of an encoded purge, apart from its filter.
const PURGE_BYTES: usize = 120;
/// The entry type and the operation that precede the JSON of a purge.
const PURGE_TAG: [u8; 2] = [0, 5];

/// A place in a Raft log. A log that ends at or after a committed entry contains it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Position {
    pub term: u64,
    pub index: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Purge {
    pub position: Position,
    pub filter: Option<String>,
    /// It deletes only lower sequences.
    pub before: u64,
}

#[derive(Deserialize)]
struct LoggedPurge {
    last_seq: u64,
    #[serde(default)]
    request: PurgeRequest,
}

#[derive(Default, Deserialize)]
struct PurgeRequest {
    seq: Option<u64>,
    filter: Option<String>,
}

impl Purge {
    fn parse(position: Position, entry: &[u8]) -> Option<Purge> {
        let LoggedPurge { last_seq, request } =
            serde_json::from_slice(entry.strip_prefix(&PURGE_TAG)?).ok()?;
        let before = request.seq.unwrap_or(last_seq.saturating_add(1));
        Some(Purge { position, filter: request.filter, before })
    }

    fn covers(&self, seq: u64, subject: &str) -> bool {
        seq < self.before && self.filter.as_ref().is_none_or(|filter| subject_matches(filter, subject))
    }

    fn bytes(&self) -> usize {
        PURGE_BYTES + self.filter.as_ref().map_or(0, String::len)
    }
}

/// The purges that a replica may or may not have applied.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Purges {
    /// The list has every purge after this position.
    start: Position,
    /// The end of the log.
    end: Position,
    list: VecDeque<Purge>,
}

impl Purges {
    /// Reads the log of a Raft group. Call [`Purges::with_snapshot`] next.
    pub fn read(group: &Path) -> Purges {
        let mut purges = Purges::default();
        for block in Block::all(group) {
            let result = block.read(&mut |record| {
                if !record.is_deletion {
                    purges.add_record(record.seq, record.body);
                }
            });
            if result.is_err() {
                break;
            }
        }
        purges
    }

    fn add_record(&mut self, index: u64, body: &[u8]) -> Option<()> {
        let position = Position { term: u64::from_le_bytes(*body.get(8..)?.first_chunk()?), index };
        for entry in raft_entries(body) {
            self.add_entry(position, Purge::parse(position, entry));
        }
        Some(())
    }

    pub fn add_entry(&mut self, position: Position, purge: Option<Purge>) {
        self.end = position;
        self.list.extend(purge);
    }

    /// Notes that a snapshot has replaced the entries up to `snapshot`.
    pub fn with_snapshot(self, snapshot: Position) -> Purges {
        Purges { start: snapshot, end: self.end.max(snapshot), list: self.list }
    }

    /// Keeps the newest purges that fit into a request.
    pub fn shortened(mut self) -> Purges {
        let mut bytes: usize = self.list.iter().map(Purge::bytes).sum();
        while bytes > MAX_BYTES
            && let Some(oldest) = self.list.pop_front()
        {
            bytes -= oldest.bytes();
            self.start = self.start.max(oldest.position);
        }
        self
    }

    /// Whether a purge in either log explains that one of the two replicas lacks this message.
    pub fn explain(&self, other: &Purges, seq: u64, subject: &str) -> bool {
        self.list.iter().chain(&other.list).any(|purge| purge.covers(seq, subject))
    }

    /// Whether the other replica may have applied a purge that this one has not, and that neither lists.
    pub fn are_behind(&self, other: &Purges) -> bool {
        self.end < other.start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(term: u64, json: &str) -> Vec<u8> {
        let length = (json.len() as u32 + 2).to_le_bytes();
        [&[0; 8][..], &term.to_le_bytes(), &[0; 24], &[1, 0], &length, &PURGE_TAG, json.as_bytes()].concat()
    }

    #[test]
    fn a_purge_explains_only_earlier_messages_of_its_filter() {
        let mut purges = Purges::default();
        purges.add_record(1, &record(1, r#"{"last_seq":9,"request":{"seq":3}}"#));
        purges.add_record(2, &record(1, r#"{"last_seq":9,"request":{"filter":"a.>"}}"#));
        let explain = |seq, subject| purges.explain(&Purges::default(), seq, subject);
        assert!(explain(2, "b.1") && !explain(3, "b.1"));
        assert!(explain(9, "a.1") && !explain(10, "a.1"));
    }

    #[test]
    fn a_log_without_the_purges_that_a_request_omits_is_behind() {
        let mut purges = Purges::default();
        for index in 1..=5000 {
            purges.add_record(index, &record(2, r#"{"last_seq":9}"#));
        }
        let ending_at = |term, index| Purges::default().with_snapshot(Position { term, index });
        assert!(!ending_at(2, 10).are_behind(&purges));
        let sent = purges.shortened();
        assert!(serde_json::to_vec(&sent).expect("JSON").len() <= MAX_BYTES);
        assert!(ending_at(2, 10).are_behind(&sent) && ending_at(1, 6000).are_behind(&sent));
        assert!(!ending_at(2, 4990).are_behind(&sent));
    }
}
