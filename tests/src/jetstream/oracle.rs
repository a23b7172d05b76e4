//! Compares what the store reported to one edge with what the stream contains.

use super::protocol::Message;
use super::stream::Stream;
use mast::nats::subjects::{Kind, Named, Subjects};
use mast::store::Event;
use mast_core::ids::OpId;
use mast_core::ids::ShardIx;
use mast_core::store::port::{CommitResult, CommittedEntry, ReadResult, Refusal, Write};
use mast_core::topic::matches;
use std::collections::BTreeMap;

pub(super) enum Request {
    Commit(ShardIx, Vec<Write>),
    /// Replays a filter, which is then followed until the next such request.
    Resume {
        filter: &'static str,
        after: u64,
    },
}

#[derive(Default)]
pub(super) struct History {
    /// Each request with the feed's position at that time, by operation.
    requests: Vec<(Request, u64)>,
    commits: BTreeMap<u32, CommitResult>,
    reads: BTreeMap<u32, ReadResult>,
    announced: Vec<CommittedEntry>,
    position: u64,
    rewound: bool,
}

fn ensure(holds: bool, violation: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation.to_owned()) }
}

fn messages(stream: &Stream, wanted: Kind) -> Vec<(u64, String, &Message)> {
    let subjects = Subjects::new("mast", 0, usize::MAX);
    stream
        .view(1, stream.head())
        .filter_map(|(seq, message)| match subjects.read(&message.subject)? {
            Named::Message { topic, kind, .. } if kind == wanted => Some((seq, topic, message)),
            _ => None,
        })
        .collect()
}

impl History {
    pub fn request(&mut self, request: Request) -> OpId {
        self.requests.push((request, self.position));
        OpId { idx: self.requests.len() as u32 - 1, generation: 0 }
    }

    pub fn event(&mut self, shard: ShardIx, event: Event) {
        match event {
            Event::CommitDone { op, result } => self.commits.extend([(op.idx, result)]),
            Event::ReadDone { op, result } => self.reads.extend([(op.idx, result)]),
            Event::Committed(batch) if shard == ShardIx(0) => {
                self.rewound |= batch.upto.0 < self.position
                    || batch.entries.iter().any(|entry| entry.seq.0 <= self.position);
                self.announced.extend_from_slice(&batch.entries);
                self.position = batch.upto.0;
            }
            Event::Committed(_) => {}
        }
    }

    pub fn is_complete(&self) -> bool {
        self.commits.len() + self.reads.len() == self.requests.len()
    }

    pub fn check(&self, stream: &Stream) -> Result<(), String> {
        self.check_commits(stream)?;
        self.check_replays(stream)?;
        ensure(
            !self.rewound && self.announced.is_sorted_by(|a, b| a.seq < b.seq),
            "the feed is out of order",
        )?;
        for (seq, topic, copy) in messages(stream, Kind::Retained) {
            let last = self
                .announced
                .iter()
                .rfind(|entry| entry.append.retain && entry.append.message.topic() == topic);
            ensure(
                last.map(|entry| entry.seq.0) == copy.number("Mast-Offset").map(|offset| seq + offset),
                "a retained message is stale",
            )?;
        }
        ensure(
            !self.commits.values().any(|result| *result == CommitResult::Unknown),
            "a commit's outcome is unknown",
        )
    }

    fn check_commits(&self, stream: &Stream) -> Result<(), String> {
        let (log, subjects, mut latest) =
            (messages(stream, Kind::Log), Subjects::new("mast", 0, usize::MAX), BTreeMap::new());
        for (op, result) in &self.commits {
            let (Request::Commit(shard, writes), _) = &self.requests[*op as usize] else { continue };
            for (from_end, write) in (0..).zip(writes.iter().rev()) {
                let stored: Vec<u64> = match write {
                    Write::Append(append) => log
                        .iter()
                        .filter(|entry| entry.2.body == append.message.payload())
                        .map(|entry| entry.0)
                        .collect(),
                    Write::Put { key, .. } | Write::Delete { key, .. } | Write::Check { key, .. } => {
                        let subject = subjects.key(key);
                        stream
                            .view(1, stream.head())
                            .filter(|entry| Some(&entry.1.subject) == subject.as_ref())
                            .map(|entry| entry.0)
                            .collect()
                    }
                };
                match (result, write) {
                    (CommitResult::Done { last }, _) => {
                        ensure(!stored.is_empty(), "an acknowledged write is lost")?;
                        ensure(stored == [last.0 - from_end], "a write is duplicated or misnumbered")?;
                    }
                    (CommitResult::Refused(_), Write::Append(_)) => {
                        ensure(stored.is_empty(), "a refused message is stored")?
                    }
                    (CommitResult::Refused(Refusal::Conflict { current, .. }), _) => ensure(
                        stored == [current.unwrap_or_default().0],
                        "a conflict names the wrong revision",
                    )?,
                    _ => {}
                }
            }
            if let CommitResult::Done { last } = result {
                ensure(latest.insert(shard, last) < Some(last), "a shard's commits are reordered")?;
            }
        }
        Ok(())
    }

    /// A page has exactly the matching messages up to its end, and the feed has all later ones.
    fn check_replays(&self, stream: &Stream) -> Result<(), String> {
        let (log, mut followed_until) = (messages(stream, Kind::Log), self.position);
        for (op, result) in self.reads.iter().rev() {
            let ((Request::Resume { filter, after }, position), ReadResult::Page(page)) =
                (&self.requests[*op as usize], result)
            else {
                return Err("a read failed".to_owned());
            };
            let owed = |after: u64, upto: u64| {
                log.iter()
                    .filter(move |(seq, topic, _)| after < *seq && *seq <= upto && matches(filter, topic))
                    .map(|entry| entry.0)
            };
            ensure(
                owed(*after, page.upto.0).eq(page.entries.iter().map(|entry| entry.seq.0)),
                "a replay is incomplete",
            )?;
            ensure(
                owed(page.upto.0, followed_until)
                    .all(|seq| self.announced.iter().any(|entry| entry.seq.0 == seq && entry.append.log)),
                "the feed skipped a message",
            )?;
            followed_until = *position;
        }
        Ok(())
    }
}
