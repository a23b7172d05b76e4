//! Store requests and responses. The core emits requests as effects and receives responses as inputs; it never accesses a
//! file or a stream.

use super::key::Key;
use super::position::{Partition, Position, Seq};
use crate::ids::{SessionUid, TenantId};
use crate::message::Message;
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// How durable a commit must be before it is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Durability {
    /// In the memory of the store: lost when the process ends.
    Memory,
    /// Written but not synced: survives a process crash, but not a power failure.
    Stored,
    /// Written and synced to stable storage.
    #[default]
    Synced,
}

/// One part of a commit. A commit is atomic, and its parts apply in order.
#[derive(Clone, Debug)]
pub enum Write {
    /// Append a message.
    Append(Append),
    /// Set a key. Its new revision is the sequence of the commit's record.
    Put {
        /// The key.
        key: Key,
        /// New value.
        value: Bytes,
        /// Condition; a failed one refuses the whole commit.
        expect: Expect,
    },
    /// Delete a key. Deleting an absent key succeeds.
    Delete {
        /// The key.
        key: Key,
        /// Condition; a failed one refuses the whole commit.
        expect: Expect,
    },
    /// Change nothing, but refuse the whole commit unless the condition holds. This makes a session's writes conditional on
    /// its ownership.
    Check {
        /// The key.
        key: Key,
        /// Condition.
        expect: Expect,
    },
}

/// A message to append.
#[derive(Clone, Debug)]
pub struct Append {
    /// The message, including its tenant and topic.
    pub message: Arc<Message>,
    /// The partition that the topic belongs to.
    pub partition: Partition,
    /// Store it in the log, where sessions read it by cursor.
    pub log: bool,
    /// Make it the topic's retained message; an empty payload removes it [MQTT-3.3.1-6].
    pub retain: bool,
    /// If set, only these sessions can read it (a slow consumer's overflow). The embedded store keeps it across a restart
    /// only if `log` is off, which is how imported queues are written.
    pub spill: Option<Arc<[SessionUid]>>,
}

/// A condition on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    /// No condition.
    Any,
    /// The key does not exist.
    Absent,
    /// The key exists and its last write has this revision.
    Revision(Seq),
}

/// The outcome of a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommitResult {
    /// Applied with the requested durability.
    Done {
        /// Sequence of the commit's last part; parts are numbered consecutively up to it (checks take no number).
        last: Seq,
    },
    /// Not applied, and never will be.
    Refused(Refusal),
    /// No response arrived before the deadline. The commit may have been applied.
    Unknown,
}

/// Why a commit or read was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A condition failed.
    Conflict {
        /// Index of the failed part in the commit.
        part: u32,
        /// The key's current revision; `None` if it is absent.
        current: Option<Seq>,
    },
    /// No space, or a quota of the store is used up: MQTT 0x97.
    Full,
    /// The store cannot write at present (read-only, failed sync, no leader): MQTT 0x80.
    Unavailable,
    /// The commit exceeds the store's maximum size.
    TooLarge,
}

/// A read request. A reader of several partitions sends one request for each.
#[derive(Clone, Debug)]
pub enum Read {
    /// The next messages after a position that match any of the filters.
    Log(LogRead),
    /// The messages with these sequences. Expired or trimmed ones are omitted from the response.
    At {
        /// Partition of the sequences.
        partition: Partition,
        /// The sequences, in ascending order.
        seqs: Vec<Seq>,
    },
    /// How many of a session's oldest messages must be dropped for its backlog to fit the limits.
    Bound {
        /// The read that selects the session's backlog.
        read: LogRead,
        /// At most this many messages may remain.
        max_count: u64,
        /// At most this many bytes (topic + properties + payload) may remain.
        max_bytes: u64,
    },
    /// A consistent snapshot of a client's Session, Filter, Cursor and Inbound records, no older than the request or
    /// `at_least`. Only a cluster store supports it. The embedded store refuses it, because its shards load all records at
    /// startup.
    Client {
        /// The client's tenant.
        tenant: TenantId,
        /// The client ID.
        client: Box<str>,
        /// The snapshot includes at least this sequence.
        at_least: Seq,
    },
    /// Completes once every commit that any node acknowledged before the request has been announced ([`Committed`]) to the
    /// requesting shard. Only a cluster store supports it.
    Barrier,
    /// A request that only a partitioned store receives.
    Partitioned(Box<super::partitioned::Query>),
}

/// A read of the log by filters.
#[derive(Clone, Debug)]
pub struct LogRead {
    /// The tenant whose messages are read.
    pub tenant: TenantId,
    /// A message is returned if it matches one of these filters and is after that filter's start.
    pub filters: Arc<[LogFilter]>,
    /// Also return the messages that were spilled for this session.
    pub spill_of: Option<SessionUid>,
    /// The partition to read.
    pub partition: Partition,
    /// Read the messages after this sequence.
    pub after: Seq,
    /// Stop after this many messages (at least 1).
    pub max_entries: u32,
    /// Stop once this many bytes are exceeded; at least one message is returned.
    pub max_bytes: u32,
    /// Messages that have expired by this time are skipped.
    pub now: Wall,
}

impl LogRead {
    /// The value of `now` with which no message is skipped as expired.
    pub const WITH_EXPIRED: Wall = Wall(0);

    /// Also returns expired messages, so that the reader can count them.
    #[must_use]
    pub fn with_expired(self) -> LogRead {
        LogRead { now: LogRead::WITH_EXPIRED, ..self }
    }
}

/// A filter of a log read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFilter {
    /// The topic filter (a shared subscription's inner filter).
    pub filter: Box<str>,
    /// Messages up to here are older than the subscription.
    pub start: Position,
}

/// The response to a read.
#[derive(Clone, Debug)]
pub enum ReadResult {
    /// The response to [`Read::Log`] and [`Read::At`], in ascending order.
    Page(LogPage),
    /// The response to [`Read::Bound`].
    Bound {
        /// Skip everything up to here (0 = nothing to skip).
        floor: Seq,
        /// Messages that this drops.
        dropped: u64,
        /// Their bytes.
        dropped_bytes: u64,
        /// Messages that remain.
        kept: u64,
        /// Their bytes.
        kept_bytes: u64,
        /// The last sequence examined.
        upto: Seq,
    },
    /// The response to [`Read::Client`], in key order.
    Client {
        /// Key, value and revision.
        records: Vec<(Key, Bytes, Seq)>,
    },
    /// The response to [`Read::Barrier`].
    Barrier {
        /// A sequence above everything that was announced before the barrier. A barrier requested after this response has a
        /// higher one.
        at: Seq,
    },
    /// The store could not read.
    Failed(Refusal),
    /// The response to [`Read::Partitioned`].
    Partitioned(Box<super::partitioned::Response>),
}

/// A page of the log.
#[derive(Clone, Debug, Default)]
pub struct LogPage {
    /// Matching messages.
    pub entries: Vec<LogEntry>,
    /// Sequences of matching messages that the store holds but can never read again, ascending.
    pub lost: Vec<Seq>,
    /// The last sequence examined; the next read starts after it. It never exceeds the last committed sequence.
    pub upto: Seq,
    /// The lowest sequence still in the log. If the reader's `after` + 1 is below it, the session may have lost messages to
    /// the age limit.
    pub first: Seq,
}

/// One message of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The log sequence.
    pub seq: Seq,
    /// The message.
    pub message: Arc<Message>,
    /// It was spilled for the reading session, so filter starts do not apply.
    pub spilled: bool,
}

/// Announces commits that contain appends or shared records to every shard of a node, in sequence order, once they are
/// durable. Delivery to subscribers starts from this event, not from the PUBLISH.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Partition of all entries.
    pub partition: Partition,
    /// The appended messages, in ascending order.
    pub entries: Vec<CommittedEntry>,
    /// Changes to shared keys ([`super::key::Space::is_shared`]). Always empty for the embedded store, which has one node.
    ///
    /// Their sequences ascend, except in a batch from the state bucket: a key that was moved there keeps its revision, so it
    /// can follow newer records and repeat an earlier announcement. Such a batch must have no entries.
    pub records: Vec<CommittedRecord>,
    /// Everything up to this sequence has been announced, so a reader at it has caught up.
    pub upto: Seq,
}

/// One appended message.
#[derive(Clone, Debug)]
pub struct CommittedEntry {
    /// The log sequence.
    pub seq: Seq,
    /// The message and how it was stored.
    pub append: Append,
}

/// One key that was set or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedRecord {
    /// Sequence of the write: the key's revision.
    pub seq: Seq,
    /// The key.
    pub key: Key,
    /// Its value; `None` = removed.
    pub value: Option<Bytes>,
}

/// A record that the store held when it was opened. A cluster store restores only the shared keys
/// ([`super::key::Space::is_shared`]) and, in format 1, the retained messages.
#[derive(Clone, Debug)]
pub enum Restored {
    /// A key.
    Key {
        /// The key.
        key: Key,
        /// Its value.
        value: Bytes,
        /// Sequence of its last write.
        revision: Seq,
    },
    /// A retained message.
    Retained {
        /// Partition.
        partition: Partition,
        /// Sequence.
        seq: Seq,
        /// The message. Its payload is never empty.
        message: Arc<Message>,
    },
    /// The last record: everything has been restored.
    End {
        /// The last committed sequence of each partition.
        head: Position,
    },
}
