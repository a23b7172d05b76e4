//! The reads that a shard requests from its store, and their results.

use super::exempt::Exempt;
use super::key::Key;
use super::port::Refusal;
use super::position::{EMBEDDED, Position, Seq};
use crate::ids::{NodeId, SessionUid, TenantId};
use crate::message::Message;
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// Low-water marks by tenant and filter, which may be [`ALL_TOPICS`](super::partitioned::ALL_TOPICS).
pub type Floors = Vec<((TenantId, Box<str>), Position)>;

/// A read request. A store refuses those that only the other kind of store serves.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Read {
    /// The next messages, in order within each topic, as a [`ReadResult::Page`]. Only those in `scope` count as lost. `stored`
    /// is true for a persistent session.
    Log { read: LogRead, scope: BacklogScope, stored: bool },
    /// The messages with these sequences, which ascend, as a [`ReadResult::Page`]. Expired or trimmed ones are omitted. In a
    /// cluster, the filters select the offline queues to search.
    At { read: LogRead, seqs: Vec<Seq> },
    /// Measures a backlog, as a [`ReadResult::Bound`].
    Bound { read: LogRead, scope: BacklogScope, measurement: Measurement, exempt: Box<Exempt> },
    /// Like [`Read::Log`] for one filter, but it includes the history of a stream.
    History { read: LogRead, since: Since, reader: HistoryReader },
    /// Finds a position shortly before a filter's first message since a time, as a [`ReadResult::Seek`].
    Seek { read: LogRead, since: Wall },
    /// On a single node, the retained messages with these topics and sequences, as [`ReadResult::Retained`] in the same order.
    /// One that has been replaced is missing or newer.
    Payloads { tenant: TenantId, wanted: Vec<(Box<str>, Seq)> },
    /// In a cluster, a consistent snapshot of a client's Session, Filter, Cursor and Inbound records and its cursor page. It is no
    /// older than the request or `at_least`.
    Client { tenant: TenantId, client: Box<str>, at_least: Seq },
    /// In a cluster, whether the client has a stored session, after every acknowledged commit. Unlike a barrier, it need not wait
    /// until all changed keys have been announced.
    Session { tenant: TenantId, client: Box<str> },
    /// In a cluster, a page of the sessions that a node owns.
    Owned { node: NodeId, after: Seq },
    /// In a cluster, a page of a filter's retained messages. `after` is the [place](Continuation::place) at which the previous
    /// page ended. Every update that the pages miss is announced after the first request, provided that the filter is
    /// [`ALL_TOPICS`](super::partitioned::ALL_TOPICS) or in the shard's interest.
    Retained { tenant: TenantId, filter: Box<str>, after: Option<Seq> },
    /// In a cluster, the reply to [`StoreNotice::ReportLowWater`](super::notice::StoreNotice): the positions of lagging readers
    /// that have no stored cursor.
    LowWater { request: u64, floors: Floors },
    /// In a cluster, completes once every commit that any node acknowledged before the request has been announced to the
    /// requesting shard.
    Barrier,
    /// Like [`Read::Barrier`], and with the same response, but it need not wait for messages that match none of the filters.
    FilterBarrier { tenant: TenantId, filters: Vec<Box<str>> },
}

/// The response to a [`Read`].
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum ReadResult {
    /// Messages of the log.
    Page(LogPage),
    /// The size of a backlog, and how much of it exceeds the limits.
    Bound(Measured),
    /// Where a history continues.
    Seek(SeekResult),
    /// A client's keys with their values and revisions, in key order.
    Client { records: Vec<(Key, Bytes, Seq)> },
    /// `stored` is true if the client has a stored session. `at` is a sequence above all key changes that were announced before
    /// this response.
    Session { at: Seq, stored: bool },
    /// Each client with whether it is offline. `next` is `None` on the last page.
    Owned { sessions: Vec<((TenantId, Box<str>), bool)>, next: Option<Seq> },
    /// Entries come in any order, and a topic's highest sequence applies. An empty payload is a deletion. `next` is `None` on the
    /// last page.
    Retained { entries: Vec<LogEntry>, next: Option<Continuation> },
    /// The low-water marks were received.
    LowWater,
    /// `at` is above everything that was announced before the barrier. A barrier requested after this response has a higher one.
    Barrier { at: Seq },
    /// The store could not read.
    Failed(Refusal),
}

impl ReadResult {
    /// `None` if the read of a page failed.
    #[must_use]
    pub fn into_page(self) -> Option<LogPage> {
        if let ReadResult::Page(page) = self { Some(page) } else { None }
    }

    /// `None` if the measurement failed.
    #[must_use]
    pub fn into_measured(self) -> Option<Measured> {
        if let ReadResult::Bound(measured) = self { Some(measured) } else { None }
    }

    pub(crate) fn into_seek(self) -> Option<SeekResult> {
        if let ReadResult::Seek(found) = self { Some(found) } else { None }
    }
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
    /// Read the messages after this position.
    pub after: Position,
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

    /// [`LogRead::after`] in a single node's log, which has one partition.
    #[must_use]
    pub fn after_seq(&self) -> Seq {
        self.after.get(EMBEDDED)
    }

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

/// The logged messages that a reader receives, and can therefore lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BacklogScope {
    /// Without the messages that [only a history](crate::origin::Origin::is_history_only) holds. A client receives those
    /// only live.
    Queued,
    /// Every message that matches, as for a group or a connector.
    All,
}

impl BacklogScope {
    pub(crate) fn of_session(client_id: &str) -> BacklogScope {
        if client_id.starts_with(crate::identity::CONNECTOR_PREFIX) {
            BacklogScope::All
        } else {
            BacklogScope::Queued
        }
    }

    /// Whether it includes the messages that only a history holds.
    #[must_use]
    pub const fn includes_history_only(self) -> bool {
        matches!(self, BacklogScope::All)
    }
}

/// The purpose of a [`Read::Bound`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measurement {
    /// Counts the reader's messages, for an operator. A cluster may estimate a long backlog.
    Count,
    /// Counts exactly the messages to which a limit would apply.
    Size,
    /// Drops all messages.
    Purge,
    /// Applies a limit, which ignores the messages that [only a history](crate::origin::Origin::is_history_only) holds.
    #[allow(missing_docs, reason = "the messages and bytes that may stay")]
    Limit { max_count: u64, max_bytes: u64 },
}

impl Measurement {
    /// The messages that it measures for a reader with this scope.
    #[must_use]
    pub const fn scope(self, reader: BacklogScope) -> BacklogScope {
        match self {
            Measurement::Count | Measurement::Purge => reader,
            Measurement::Size | Measurement::Limit { .. } => BacklogScope::Queued,
        }
    }

    /// The number of messages that may stay, and their bytes of topic, properties and payload.
    #[must_use]
    pub const fn limits(self) -> (u64, u64) {
        match self {
            Measurement::Purge => (0, 0),
            Measurement::Count | Measurement::Size => (u64::MAX, u64::MAX),
            Measurement::Limit { max_count, max_bytes } => (max_count, max_bytes),
        }
    }
}

/// Where a read of a history starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// The reader wants every message after its position, so each evicted one is a loss.
    Start,
    /// Messages that were received earlier are neither returned nor lost.
    Time(Wall),
}

impl Since {
    /// From a time that a user has given. The epoch precedes all history, even the messages without a receive time.
    #[must_use]
    pub const fn of(time: Wall) -> Since {
        if time.0 == 0 { Since::Start } else { Since::Time(time) }
    }

    /// The earliest receive time that is included.
    #[must_use]
    pub const fn earliest(self) -> Wall {
        if let Since::Time(time) = self { time } else { Wall(0) }
    }
}

/// Who sends a [`Read::History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryReader {
    /// A group or a replay, whose backlog can also be in the offline queues.
    Group,
    /// An admin request. It has no backlog, and must see everything that was acknowledged before it.
    Admin,
}

/// A page of the log.
#[derive(Clone, Debug, Default)]
pub struct LogPage {
    /// The matching messages.
    pub entries: Vec<LogEntry>,
    /// The sequences of matching messages that are damaged and can never be read, ascending. Only a single node reports these.
    pub lost: Vec<Seq>,
    /// The next read starts after this position. It never exceeds the last committed one.
    pub upto: Position,
    /// The number of further messages up to `upto` that were deleted because of an age or size limit. It is a lower bound if the
    /// store no longer knows the size of a gap.
    pub trimmed: u64,
    /// A single node's store may have trimmed any of the reader's messages up to this sequence without counting it.
    pub uncounted_upto: Option<Seq>,
}

impl LogPage {
    /// Whether messages after a sequence may be gone without being counted.
    pub(crate) fn may_have_lost_after(&self, after: Seq) -> bool {
        self.uncounted_upto.is_some_and(|end| end > after)
    }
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

/// A backlog compared with its limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Measured {
    /// The messages up to here exceed the limits.
    pub floor: Position,
    /// Their number.
    pub dropped: u64,
    /// The number of remaining messages.
    pub kept: u64,
    /// Their size.
    pub kept_bytes: u64,
    /// Some messages are [oversized](Exempt::is_oversized). Those after `floor` count as neither dropped nor kept.
    pub has_oversized: bool,
    /// The end of the measured range.
    pub upto: Position,
}

/// The result of a [`Read::Seek`].
#[derive(Clone, Debug)]
pub struct SeekResult {
    /// Reading starts after this.
    pub position: Position,
    /// Whether the stream has evicted messages after both the time and the filter's start.
    pub has_gap: bool,
}

/// Where a read of retained messages continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Continuation {
    /// Only the store can interpret it.
    pub place: Seq,
    /// The page that ends here is *current*: each of its topics has its latest value among the page's entries, apart from
    /// updates that are announced after the first request.
    pub is_current: bool,
}
