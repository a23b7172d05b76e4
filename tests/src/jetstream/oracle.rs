//! The simulation's oracle: compares the results that one edge received with the final state bucket and log.
//!
//! The edge's *feed* consumes the log and *announces* its messages, that is, delivers them to the shards in order. A
//! *replay* is the result of a [`Request::Resume`]: the stored messages that a resuming session has missed (its
//! *backlog*). Replay and feed together must leave no gap.

use mast_core::ids::OpId;
use mast_core::ids::ShardIx;
use mast_core::store::notice::StoreNotice;
use mast_core::store::port::{CommitResult, CommittedEntry, Write};
use mast_core::store::position::{Position, Seq};
use mast_core::store::read::{LogEntry, LogPage, ReadResult};
use mast_core::topic::matches;
use mast_sim::jetstream::Stream;
use mast_store::Event;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The edges' minimum request timeout.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(100);

/// An operation that the simulation submitted.
pub(super) enum Request {
    Commit(ShardIx, Vec<Write>),
    /// Reads a filter's backlog. The edge then subscribes to that filter until the next `Resume`.
    Resume {
        filter: &'static str,
        from: Position,
    },
    /// A read whose result is checked elsewhere.
    Other,
}

/// One edge's requests, their results, and the announcements that it received.
#[derive(Default)]
pub(super) struct History {
    /// Each request with the feed's position at that time, by operation.
    requests: Vec<(Request, Position)>,
    submitted_at: Vec<Instant>,
    commits: BTreeMap<u32, CommitResult>,
    /// The commits that took long enough for a request to time out.
    slow_commits: BTreeSet<u32>,
    reads: BTreeMap<u32, ReadResult>,
    announced: Vec<CommittedEntry>,
    /// How far the feed has announced the log.
    pub position: Position,
    /// The latest request for low-water marks, until it has a reply.
    pub low_water: Option<u64>,
    /// An announcement went back behind an earlier one.
    rewound: bool,
}

fn ensure(holds: bool, violation: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation.to_owned()) }
}

impl History {
    pub fn request(&mut self, request: Request) -> OpId {
        self.requests.push((request, self.position.clone()));
        self.submitted_at.push(Instant::now());
        OpId { idx: self.requests.len() as u32 - 1, generation: 0 }
    }

    pub fn event(&mut self, shard: ShardIx, event: Event) {
        match event {
            Event::CommitDone { op, result } => {
                if self.submitted_at[op.idx as usize].elapsed() >= REQUEST_TIMEOUT {
                    self.slow_commits.insert(op.idx);
                }
                self.commits.insert(op.idx, result);
            }
            Event::ReadDone { op, result } => self.reads.extend([(op.idx, result)]),
            // Partition 0 is the state bucket, which has keys and notices but no messages. Before a trim, a notice asks
            // the shards how much of the log they still need (their low-water marks).
            Event::Notices(notices) => {
                if let Some(StoreNotice::ReportLowWater { request }) = notices.first() {
                    self.low_water = Some(*request);
                }
            }
            Event::Committed(batch) if batch.partition.0 == 0 => {}
            Event::Committed(batch) if shard == ShardIx(0) => {
                let position = self.position.get(batch.partition);
                self.rewound |=
                    batch.upto < position || batch.entries.iter().any(|entry| entry.seq <= position);
                self.announced.extend_from_slice(&batch.entries);
                self.position.raise(batch.partition, batch.upto);
            }
            Event::Committed(_) => {}
        }
    }

    pub fn is_complete(&self) -> bool {
        self.commits.len() + self.reads.len() == self.requests.len()
    }

    pub fn result(&self, op: OpId) -> Option<ReadResult> {
        self.reads.get(&op.idx).cloned()
    }

    /// Returns the first violated guarantee. `log` must be sorted by sequence.
    pub fn check(&self, state: &Stream, log: &[LogEntry], retained: &[LogEntry]) -> Result<(), String> {
        self.check_commits(state, log)?;
        self.check_replays(log)?;
        let mut latest = BTreeMap::new();
        let ordered = self
            .announced
            .iter()
            .all(|entry| latest.insert(entry.append.message.topic(), entry.seq) < Some(entry.seq));
        ensure(!self.rewound && ordered, "the feed is out of order")?;
        let newest = |entries: &[LogEntry]| {
            let mut entries = entries.to_vec();
            entries.sort_by_key(|entry| entry.seq);
            BTreeMap::from_iter(
                entries
                    .into_iter()
                    .filter(|entry| entry.message.retain)
                    .map(|entry| (entry.message.topic().to_owned(), entry)),
            )
        };
        ensure(newest(log) == newest(retained), "a retained message is stale")
    }

    /// Checks that each write is stored as its result says, at most once, and in order for its publisher and topic.
    fn check_commits(&self, state: &Stream, log: &[LogEntry]) -> Result<(), String> {
        let mut latest = BTreeMap::new();
        for (op, result) in &self.commits {
            let (Request::Commit(shard, writes), _) = &self.requests[*op as usize] else { continue };
            for (from_end, write) in writes.iter().rev().enumerate() {
                let stored: Vec<Seq> = match write {
                    Write::Append(append) => log
                        .iter()
                        .filter(|entry| entry.message == append.message)
                        .map(|entry| entry.seq)
                        .collect(),
                    Write::Put { value, .. } => state
                        .messages(1)
                        .filter(|(_, message)| message.body == *value)
                        .map(|(seq, _)| Seq(seq))
                        .collect(),
                    Write::Delete { .. } | Write::Check { .. } => continue,
                };
                ensure(stored.len() <= 1, "a write is duplicated")?;
                match result {
                    CommitResult::Done { last } => {
                        ensure(!stored.is_empty(), "an acknowledged write is lost")?;
                        ensure(from_end > 0 || stored == [*last], "a write is misnumbered")?;
                    }
                    CommitResult::Refused(_) => ensure(stored.is_empty(), "a refused write is stored")?,
                    // An unknown outcome is allowed in two cases. First, the commit is a message plus a `Check`: the
                    // message then waits in the state bucket, where another edge may cancel it. Second, the commit is a
                    // single message and was slow enough for a request to time out: the writer then looks for the
                    // marker message that ends its batch, which a trim may have deleted meanwhile.
                    CommitResult::Unknown => ensure(
                        matches!(writes[..], [_, Write::Check { .. }])
                            || matches!(writes[..], [Write::Append(_)]) && self.slow_commits.contains(op),
                        "a commit's outcome is unknown",
                    )?,
                }
                if let (Write::Append(append), [seq]) = (write, &stored[..]) {
                    ensure(
                        latest.insert((shard, append.message.publisher, append.message.topic()), *seq)
                            < Some(*seq),
                        "a topic's messages are reordered",
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Checks that each replay returned exactly the matching messages up to its end, and that the feed announced all matching
    /// messages from the request until the next one.
    fn check_replays(&self, log: &[LogEntry]) -> Result<(), String> {
        let mut followed_until = &self.position;
        for (op, result) in self.reads.iter().rev() {
            let (Request::Resume { filter, from }, position) = &self.requests[*op as usize] else { continue };
            let ReadResult::Page(page) = result else { return Err("a read failed".to_owned()) };
            let LogPage { entries, upto, trimmed: 0, .. } = page else {
                return Err("a replay lost messages".to_owned());
            };
            let matching_between = |from: &Position, upto: &Position| -> Vec<Seq> {
                let matching =
                    log.iter().filter(|entry| matches(filter, entry.message.topic())).map(|entry| entry.seq);
                matching
                    .filter(|seq| !from.covers(seq.partition(), *seq) && upto.covers(seq.partition(), *seq))
                    .collect()
            };
            let (mut seqs, mut latest) =
                (Vec::from_iter(entries.iter().map(|entry| entry.seq)), BTreeMap::new());
            seqs.sort_unstable();
            ensure(matching_between(from, upto) == seqs, "a replay is incomplete")?;
            ensure(
                entries.iter().all(|entry| latest.insert(entry.message.topic(), entry.seq) < Some(entry.seq)),
                "a replay is out of order",
            )?;
            ensure(
                matching_between(position, followed_until)
                    .iter()
                    .all(|seq| self.announced.iter().any(|entry| entry.seq == *seq)),
                "the feed skipped a message",
            )?;
            followed_until = position;
        }
        Ok(())
    }
}
