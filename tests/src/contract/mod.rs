//! The store contract: the behaviour that shards expect of every store, whether embedded, simulated or on JetStream.
//!
//! Each rule is a function that takes a [`StoreUnderTest`]. [`contract_suite!`](crate::contract_suite) lists the rules and
//! makes one test of each. This file has the types and helpers that the rules share.

pub mod commits;
pub mod keys;
pub mod log;
pub mod model;
pub mod retained;
pub mod shared;
mod suite;

use bytes::Bytes;
use mast_core::ids::{OpId, SessionUid, ShardIx, TenantId};
use mast_core::message::{Message, MessageParts, QoS};
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{Append, CommitResult, Committed, Durability, Expect, Restored, Write};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{BacklogScope, LogFilter, LogPage, LogRead, Measurement, Read, ReadResult};
use mast_core::time::Wall;
use std::sync::Arc;

/// An event that a store sent to a shard.
#[derive(Clone, Debug)]
pub enum StoreEvent {
    /// Notices of the store.
    Notices(Vec<mast_core::store::notice::StoreNotice>),
    /// A commit completed.
    Commit(OpId, CommitResult),
    /// A read completed.
    Read(OpId, ReadResult),
    /// An announcement of committed messages and shared keys.
    Committed(Arc<Committed>),
}

/// A store that the contract can drive. It has two shards and the tenants `acme` (0) and `zeta` (1).
pub trait StoreUnderTest {
    /// Submits a commit.
    fn commit(&mut self, shard: ShardIx, op: OpId, writes: Vec<Write>, class: Durability);
    /// Submits a read.
    fn read(&mut self, shard: ShardIx, op: OpId, read: Read);
    /// Sets a shard's low-water mark: it needs the tenant's messages after `floor`, or none for `None`.
    fn set_floor(&mut self, shard: ShardIx, tenant: TenantId, floor: Option<Position>);
    /// Trims the log as far as the low-water marks allow.
    fn trim(&mut self);
    /// Waits until all operations have completed, and returns the shard's events since the last call, in order.
    fn take_events(&mut self, shard: ShardIx) -> Vec<StoreEvent>;
    /// Closes the store and opens it again; returns its stored records.
    fn reopen(&mut self) -> Vec<Restored>;
}

/// The number of shards of a store under test.
pub const SHARDS: u16 = 2;
/// The tenant `acme`.
pub const ACME: TenantId = TenantId(0);
/// The tenant `zeta`.
pub const ZETA: TenantId = TenantId(1);
/// The tenant names, indexed by tenant ID.
pub const TENANTS: [&str; 2] = ["acme", "zeta"];

/// Drives a store synchronously: submits one operation on shard 0 and waits for its result.
pub struct StoreDriver<S: StoreUnderTest> {
    /// The store.
    pub store: S,
    next_op: u32,
    /// The announcements that shard 0 has received.
    pub announcements: Vec<Arc<Committed>>,
}

/// A message to publish.
#[must_use]
pub fn message(tenant: TenantId, topic: &str, payload: &[u8]) -> Arc<Message> {
    expiring(tenant, topic, payload, None)
}

/// A message that expires.
#[must_use]
pub fn expiring(tenant: TenantId, topic: &str, payload: &[u8], expires: Option<Wall>) -> Arc<Message> {
    Message::new(&MessageParts {
        tenant,
        qos: QoS::AtLeastOnce,
        retain: false,
        expires,
        publisher: SessionUid(77),
        topic,
        props: &[0x01, 0x01],
        payload,
    })
}

/// An append of a message to the log.
#[must_use]
pub fn logged(message: Arc<Message>) -> Write {
    Write::Append(Append { message, partition: Partition(0), log: true, retain: false, spill: None })
}

/// An append of a message that is retained but not logged.
#[must_use]
pub fn retained(message: Arc<Message>) -> Write {
    Write::Append(Append { message, partition: Partition(0), log: false, retain: true, spill: None })
}

/// An append of a spilled message, which only the given sessions may read.
#[must_use]
pub fn spilled(message: Arc<Message>, sessions: &[u64]) -> Write {
    let spill: Arc<[SessionUid]> = sessions.iter().map(|&s| SessionUid(s)).collect();
    Write::Append(Append { message, partition: Partition(0), log: true, retain: false, spill: Some(spill) })
}

/// A session key of `acme`.
#[must_use]
pub fn key(name: &str) -> Key {
    Key::new(Space::Session, TENANTS[0], &[name.as_bytes()])
}

/// Sets a key.
#[must_use]
pub fn put(name: &str, value: &str, expect: Expect) -> Write {
    Write::Put { key: key(name), value: Bytes::copy_from_slice(value.as_bytes()), expect }
}

/// Removes a key.
#[must_use]
pub fn delete(name: &str, expect: Expect) -> Write {
    Write::Delete { key: key(name), expect }
}

/// A condition on a key, without a write.
#[must_use]
pub fn check(name: &str, expect: Expect) -> Write {
    Write::Check { key: key(name), expect }
}

/// A read of `acme`'s log after the sequence `after`. The filters apply from the start of the log.
#[must_use]
pub fn log_read(filters: &[&str], after: u64) -> LogRead {
    let filters = filters.iter().map(|f| LogFilter { filter: (*f).into(), start: Position::start() });
    LogRead {
        tenant: ACME,
        filters: filters.collect(),
        spill_of: None,
        after: Seq(after).into(),
        max_entries: 1000,
        max_bytes: 1 << 20,
        now: Wall(1000),
    }
}

/// The request for a page, as a group sends it.
#[must_use]
pub const fn page_read(read: LogRead) -> Read {
    Read::Log { read, scope: BacklogScope::All, stored: false }
}

/// The request for the messages of [`ACME`] with these sequences.
#[must_use]
pub fn read_at(seqs: Vec<Seq>) -> Read {
    Read::At { read: log_read(&["#"], 0), seqs }
}

/// A position in a log with one partition, as a sequence.
#[must_use]
pub fn seq_of(position: &Position) -> Seq {
    position.iter().map(|(_, seq)| seq).max().unwrap_or_default()
}

/// The sequences of a page's entries.
#[must_use]
pub fn seqs(page: &LogPage) -> Vec<u64> {
    page.entries.iter().map(|e| e.seq.0).collect()
}

impl<S: StoreUnderTest> StoreDriver<S> {
    /// Wraps `store`.
    pub fn new(store: S) -> StoreDriver<S> {
        StoreDriver { store, next_op: 0, announcements: Vec::new() }
    }

    /// An unused operation ID.
    pub fn op(&mut self) -> OpId {
        self.next_op += 1;
        OpId { idx: self.next_op, generation: 1 }
    }

    /// Takes the events of shard 0, and records the announcements among them.
    fn take_events(&mut self) -> Vec<StoreEvent> {
        let events = self.store.take_events(ShardIx(0));
        for event in &events {
            if let StoreEvent::Committed(committed) = event {
                self.announcements.push(committed.clone());
            }
        }
        events
    }

    /// Commits on shard 0 and waits for the result.
    pub fn commit(&mut self, writes: Vec<Write>) -> CommitResult {
        let op = self.op();
        self.store.commit(ShardIx(0), op, writes, Durability::Synced);
        let mut results = self.take_events().into_iter().filter_map(|t| match t {
            StoreEvent::Commit(done, result) if done == op => Some(result),
            StoreEvent::Commit(..)
            | StoreEvent::Read(..)
            | StoreEvent::Committed(_)
            | StoreEvent::Notices(_) => None,
        });
        let result = results.next().expect("every commit completes");
        assert!(results.next().is_none(), "a commit completes once");
        result
    }

    /// Commits, requires success, and returns the sequence of the last write.
    pub fn done(&mut self, writes: Vec<Write>) -> u64 {
        match self.commit(writes) {
            CommitResult::Done { last } => last.0,
            other => panic!("the commit failed: {other:?}"),
        }
    }

    /// Reads on shard 0 and waits for the result.
    pub fn read(&mut self, read: Read) -> ReadResult {
        let op = self.op();
        self.store.read(ShardIx(0), op, read);
        let mut results = self.take_events().into_iter().filter_map(|t| match t {
            StoreEvent::Read(done, result) if done == op => Some(result),
            StoreEvent::Commit(..)
            | StoreEvent::Read(..)
            | StoreEvent::Committed(_)
            | StoreEvent::Notices(_) => None,
        });
        let result = results.next().expect("every read completes");
        assert!(results.next().is_none(), "a read completes once");
        result
    }

    /// Reads a page.
    pub fn page(&mut self, read: Read) -> LogPage {
        match self.read(read) {
            ReadResult::Page(page) => page,
            other => panic!("expected a page, got {other:?}"),
        }
    }

    /// Reads a page of the log. Like a shard, it continues after a page that only reports a gap.
    pub fn log(&mut self, read: LogRead) -> LogPage {
        let page = self.page(page_read(read.clone()));
        if page.trimmed > 0 && page.entries.is_empty() {
            self.log(LogRead { after: page.upto, ..read })
        } else {
            page
        }
    }

    /// Applies limits to a backlog. Returns the last sequence that they drop, and the number and bytes of the unexpired messages
    /// up to it.
    pub fn bound(&mut self, read: LogRead, max_count: u64, max_bytes: u64) -> (u64, u64, u64) {
        let mut measure = |measurement| {
            let result = self.read(Read::Bound {
                read: read.clone(),
                scope: BacklogScope::All,
                measurement,
                exempt: Box::default(),
            });
            result.into_measured().expect("a measurement")
        };
        let cut = measure(Measurement::Limit { max_count, max_bytes });
        let whole = measure(Measurement::Size);
        // `dropped` also counts the expired and trimmed messages before the cut.
        (seq_of(&cut.floor).0, cut.dropped.min(whole.kept - cut.kept), whole.kept_bytes - cut.kept_bytes)
    }

    /// Reopens and returns the keys of `acme` (name, value, revision), in order.
    pub fn reopened_keys(&mut self) -> Vec<(String, String, u64)> {
        let prefix = key("");
        let restored = self.store.reopen();
        let keys = restored.into_iter().filter_map(|r| match r {
            Restored::Key { key, value, revision } => {
                let name = key.as_bytes().strip_prefix(&prefix.as_bytes()[..])?.to_vec();
                let text = |raw: &[u8]| String::from_utf8_lossy(raw).into_owned();
                Some((text(&name), text(&value), revision.0))
            }
            Restored::Retained { .. } | Restored::End { .. } => None,
        });
        keys.collect()
    }
}
