//! The additional requests of a partitioned store (docs/adr/0007). This is an interface between mast's own crates.
//!
//! A store is partitioned if the head that it restores lists a partition above 0. Partition 0 then orders the keys, and the
//! store chooses each message's partition. Partitions are announced independently, and commits may complete out of order.
//! Sessions and retained messages are not restored at startup; shards query them.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use super::key::{Key, Space};
use super::port::{CommittedRecord, LogEntry, LogRead, Read, ReadResult};
use super::position::{Position, Seq};
use crate::ids::{NodeId, TenantId};
use crate::time::Wall;

// Released path.
pub use crate::released::notices::{Notice, progress_record};

/// In place of a filter: all topics of a tenant, including those that start with `$`.
pub const ALL_TOPICS: &str = "";
/// The value of an owner key whose client is disconnected.
pub const OFFLINE: &[u8] = b"offline";
/// The value of an owner key whose client may be connected. The session record says whether it is.
pub const ONLINE: &[u8] = b"online";

/// A bit in the `next` of [`Response::Retained`], whose other bits are opaque. It marks a *current* page: each of its topics
/// has its latest value among the page's entries, apart from updates that are announced after the first request.
pub const CURRENT_PAGE: u64 = 1 << 54;

/// The `next` of a [`Response::Retained`], which comes back as the `after` of the following request.
#[derive(Clone, Copy, Debug)]
pub struct Continuation {
    /// Where the store continues. Only the store can read it.
    pub place: Seq,
    /// The page that ends here is [current](CURRENT_PAGE).
    pub is_current: bool,
}

impl Continuation {
    /// Its form in a response.
    pub const fn encode(self) -> Seq {
        Seq(self.place.0 | if self.is_current { CURRENT_PAGE } else { 0 })
    }

    /// The inverse of [`Continuation::encode`].
    pub const fn decode(next: Seq) -> Continuation {
        Continuation { place: Seq(next.0 & !CURRENT_PAGE), is_current: next.0 & CURRENT_PAGE != 0 }
    }
}

/// The number and size of a tenant's retained messages. They are stored in [`Space::Watermark`], because every edge follows
/// that key space. The store may append its own data to the value.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the type describes its fields")]
pub struct RetainedTotals {
    pub count: u64,
    pub bytes: u64,
}

impl RetainedTotals {
    const NAME: &[u8] = b"retained-totals";

    /// The key and value for a tenant.
    pub fn encode(self, tenant: &str) -> (Key, Vec<u8>) {
        (
            Key::new(Space::Watermark, tenant, &[Self::NAME]),
            [self.count, self.bytes].map(u64::to_be_bytes).concat(),
        )
    }

    pub(crate) fn decode(record: &CommittedRecord) -> Option<(&str, RetainedTotals)> {
        let (Space::Watermark, tenant, Self::NAME) = record.key.split()? else { return None };
        let [count, bytes] =
            record.value.as_deref()?.as_chunks::<8>().0.first_chunk::<2>()?.map(u64::from_be_bytes);
        Some((tenant, RetainedTotals { count, bytes }))
    }
}

/// The key that lists a session under its owner.
pub fn owner_key(tenant: &str, node: NodeId, client: &[u8]) -> Key {
    Key::new(Space::Owner, tenant, &[format!("{:016x}", node.0).as_bytes(), client])
}

/// The tenant, owner and client ID in an [`owner_key`].
pub fn parse_owner_key(key: &Key) -> Option<(&str, NodeId, &str)> {
    let (Space::Owner, tenant, rest) = key.split()? else { return None };
    let (node, client) = core::str::from_utf8(rest).ok()?.split_once('\0')?;
    Some((tenant, NodeId(u64::from_str_radix(node, 16).ok()?), client))
}

/// Low-water marks by tenant and filter, which may be [`ALL_TOPICS`].
pub type Floors = Vec<((TenantId, Box<str>), Position)>;

/// A request. The `partition` and `after` fields of a [`LogRead`] are not used.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Query {
    /// The next messages after `from`, in order within each topic. `stored` is true for a persistent session.
    Log { read: LogRead, from: Position, stored: bool },
    /// Like [`Read::Bound`], for the messages after `from`.
    Bound { read: LogRead, from: Position, max_count: u64, max_bytes: u64 },
    /// Like [`Read::At`], and with the same response. The filters select the offline queues to search.
    At { read: LogRead, seqs: Vec<Seq> },
    /// Whether the client has a stored session, after every acknowledged commit. Unlike a barrier, it need not wait until all
    /// changed keys have been announced.
    Session { tenant: TenantId, client: Box<str> },
    /// A page of the sessions that a node owns.
    Owned { node: NodeId, after: Seq },
    /// A page of a filter's retained messages; `after` is `None` for the first. Every update that the pages miss is
    /// announced after the first request, provided that the filter is [`ALL_TOPICS`] or in the shard's interest.
    Retained { tenant: TenantId, filter: Box<str>, after: Option<Seq> },
    /// The reply to [`StoreNotice::ReportLowWater`](super::notice::StoreNotice): the positions of lagging readers that have no stored cursor.
    LowWater { request: u64, floors: Floors },
    /// The retained messages with these topics and sequences, as [`Response::Retained`] in the same order. One that has been
    /// replaced is missing or newer. Only a single node's store receives this.
    Payloads { tenant: TenantId, wanted: Vec<(Box<str>, Seq)> },
    /// Like [`Query::Log`] for one filter, but it includes the history of a stream. `since` encodes a [`Since`], and `catch_up`
    /// a [`HistoryReader`]. Both stores receive this.
    History { read: LogRead, from: Position, since: Wall, catch_up: bool },
    /// Finds a position shortly before a filter's first message since a time, as a [`SeekResult`].
    /// Both stores receive this.
    Seek { read: LogRead, since: Wall },
    /// Like [`Read::Barrier`], and with the same response, but it need not wait for messages that match none of the filters.
    Barrier { tenant: TenantId, filters: Vec<Box<str>> },
}

/// The response to the [`Query`] of the same name.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Response {
    /// `trimmed` more messages up to `upto` were deleted because of an age or size limit: at least that many, if the
    /// store no longer knows the size of a gap.
    Log { entries: Vec<LogEntry>, upto: Position, trimmed: u64 },
    /// The size of the backlog, and how much of it exceeds the limits.
    Bound(Measured),
    /// `stored` is true if the client has a stored session. `at` is a sequence above all key changes that
    /// were announced before this response.
    Session { at: Seq, stored: bool },
    /// Each client with whether it is offline. `next` is `None` on the last page.
    Owned { sessions: Vec<((TenantId, Box<str>), bool)>, next: Option<Seq> },
    /// Entries come in any order, and a topic's highest sequence applies. An empty payload is a deletion.
    Retained { entries: Vec<LogEntry>, next: Option<Seq> },
    /// The report was received.
    LowWater,
}

/// The logged messages that a reader receives, and can therefore lose. The released [`Read`] has no field for it, so the
/// driver passes it to the store separately.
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

/// The purpose of a [`Query::Bound`] or [`Read::Bound`]. These released types carry it in their `max_count`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measurement {
    /// Counts the reader's messages, for an operator. A cluster may estimate a long backlog.
    Count,
    /// Drops all messages.
    Purge,
    /// Applies a limit, which ignores the messages that [only a history](crate::origin::Origin::is_history_only) holds.
    #[allow(missing_docs, reason = "the messages and bytes that may stay")]
    Limit { max_count: u64, max_bytes: u64 },
}

impl Measurement {
    /// A limit that never applies. Without one, a cluster would read every message instead of counting.
    const COUNT: u64 = u32::MAX as u64;

    /// The messages that it measures for a reader with this scope.
    #[must_use]
    pub const fn scope(self, reader: BacklogScope) -> BacklogScope {
        match self {
            Measurement::Count | Measurement::Purge => reader,
            Measurement::Limit { .. } => BacklogScope::Queued,
        }
    }

    /// A request's `max_count` and `max_bytes`.
    pub(crate) const fn encode(self) -> (u64, u64) {
        match self {
            Measurement::Purge => (0, 0),
            Measurement::Count => (Self::COUNT, u64::MAX),
            Measurement::Limit { max_count, max_bytes } => (max_count, max_bytes),
        }
    }

    /// Reads the purpose from a request.
    pub const fn decode(max_count: u64, max_bytes: u64) -> Measurement {
        match max_count {
            0 => Measurement::Purge,
            Self::COUNT => Measurement::Count,
            _ => Measurement::Limit { max_count, max_bytes },
        }
    }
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
    /// The end of the measured range.
    pub upto: Position,
}

/// Where a read of a history starts. The time 0 encodes [`Since::Start`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// The reader wants every message after its position, so each evicted one is a loss.
    Start,
    /// Messages that were received earlier are neither returned nor lost.
    Time(Wall),
}

impl Since {
    /// The earliest receive time that is included, which is also the encoding.
    pub const fn earliest(self) -> Wall {
        if let Since::Time(time) = self { time } else { Wall(0) }
    }

    /// Reads a request's `since`.
    pub const fn decode(since: Wall) -> Since {
        if since.0 == 0 { Since::Start } else { Since::Time(since) }
    }
}

/// Who sends a [`Query::History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryReader {
    /// A group or a replay, whose backlog can also be in the offline queues.
    Group,
    /// An admin request. It has no backlog, and must see everything that was acknowledged before it.
    Admin,
}

impl HistoryReader {
    pub(crate) const fn encode(self) -> bool {
        matches!(self, HistoryReader::Admin)
    }

    /// Reads a request's `catch_up`.
    pub const fn decode(catch_up: bool) -> HistoryReader {
        if catch_up { HistoryReader::Admin } else { HistoryReader::Group }
    }
}

/// The result of a [`Query::Seek`].
#[derive(Clone, Debug)]
pub struct SeekResult {
    /// Reading starts after this.
    pub position: Position,
    /// Whether the stream has evicted messages after both the time and the filter's start.
    pub has_gap: bool,
}

impl SeekResult {
    /// The released [`Response`] has no variant for it, so it travels as an empty page.
    pub fn encode(self) -> Response {
        Response::Log { entries: Vec::new(), upto: self.position, trimmed: self.has_gap.into() }
    }

    /// `None` if the read failed.
    pub(crate) fn decode(result: ReadResult) -> Option<SeekResult> {
        let Response::Log { upto, trimmed, .. } = result.into_response()? else { return None };
        Some(SeekResult { position: upto, has_gap: trimmed > 0 })
    }
}

/// What a single node's store may have trimmed without counting it. A [`LogPage`](super::port::LogPage) encodes it in `first`.
#[derive(Clone, Copy, Debug)]
pub enum UncountedLoss {
    /// None of the reader's messages.
    Nothing,
    /// Any message up to this sequence.
    UpTo(Seq),
}

impl UncountedLoss {
    /// A page's `first`.
    pub const fn encode(self) -> Seq {
        if let UncountedLoss::UpTo(end) = self { Seq(end.0 + 1) } else { Seq(0) }
    }

    /// Reads a page's `first`.
    pub const fn decode(first: Seq) -> UncountedLoss {
        if first.0 == 0 { UncountedLoss::Nothing } else { UncountedLoss::UpTo(Seq(first.0 - 1)) }
    }

    pub(crate) fn extends_past(self, after: Seq) -> bool {
        matches!(self, UncountedLoss::UpTo(end) if end > after)
    }
}

impl From<Query> for Read {
    fn from(query: Query) -> Read {
        Read::Partitioned(Box::new(query))
    }
}

impl From<Response> for ReadResult {
    fn from(response: Response) -> ReadResult {
        ReadResult::Partitioned(Box::new(response))
    }
}

impl ReadResult {
    pub(crate) fn into_response(self) -> Option<Response> {
        if let ReadResult::Partitioned(response) = self { Some(*response) } else { None }
    }
}

crate::field::fields! { Measured { floor, dropped, kept, kept_bytes, upto } }
crate::field::variants! {
    Query {
        0 Log { read, from, stored },
        1 Bound { read, from, max_count, max_bytes },
        2 At { read, seqs },
        3 Session { tenant, client },
        4 Owned { node, after },
        5 Retained { tenant, filter, after },
        6 LowWater { request, floors },
        7 Payloads { tenant, wanted },
        8 History { read, from, since, catch_up },
        9 Seek { read, since },
        10 Barrier { tenant, filters }
    }
    Response {
        0 Log { entries, upto, trimmed },
        1 Bound(measured),
        2 Session { at, stored },
        3 Owned { sessions, next },
        4 Retained { entries, next },
        5 LowWater
    }
}
