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
use crate::tenant::registry::OWN;
use crate::time::Wall;

/// In place of a filter: all topics of a tenant, including those that start with `$`.
pub const ALL_TOPICS: &str = "";
/// The value of an owner key whose client is disconnected.
pub const OFFLINE: &[u8] = b"offline";
/// The value of an owner key whose client may be connected. The session record says whether it is.
pub const ONLINE: &[u8] = b"online";

/// A bit in the `next` of [`Response::Retained`], whose other bits are opaque. It marks a *current* page: each of its topics
/// has its latest value among the page's entries, apart from updates that are announced after the first request.
pub const CURRENT_PAGE: u64 = 1 << 54;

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
    /// A barrier for keys only, which also reports whether the client has a stored session.
    Session { tenant: TenantId, client: Box<str> },
    /// A page of the sessions that a node owns.
    Owned { node: NodeId, after: Seq },
    /// A page of a filter's retained messages; `after` is `None` for the first. Every update that the pages miss is
    /// announced after the first request, provided that the filter is [`ALL_TOPICS`] or in the shard's interest.
    Retained { tenant: TenantId, filter: Box<str>, after: Option<Seq> },
    /// The reply to [`Notice::ReportLowWater`]: the positions of lagging readers that have no stored cursor.
    LowWater { request: u64, floors: Floors },
    /// The retained messages with these topics and sequences, as [`Response::Retained`] in the same order. One that has been
    /// replaced is missing or newer. Only a single node's store receives this.
    Payloads { tenant: TenantId, wanted: Vec<(Box<str>, Seq)> },
    /// Like [`Query::Log`] for one filter, but it includes the history of a stream, and skips the messages that were
    /// received before `since`. With `catch_up`, it covers everything that was acknowledged before the request. Both stores
    /// receive this.
    History { read: LogRead, from: Position, since: Wall, catch_up: bool },
    /// Finds a position shortly before a filter's first message since a time, as the `upto` of an empty [`Response::Log`].
    /// Both stores receive this.
    Seek { read: LogRead, since: Wall },
    /// Like [`Read::Barrier`], and with the same response, but it need not wait for messages that match none of the filters.
    Barrier { tenant: TenantId, filters: Vec<Box<str>> },
}

/// The response to the [`Query`] of the same name.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Response {
    /// `trimmed` more messages up to `upto` were deleted because of an age or size limit.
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

/// An event from the store. It is announced as a record, so that it keeps its place among the messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The log is about to be trimmed. Each shard replies with [`Query::LowWater`].
    ReportLowWater(u64),
    /// This node was cut off while the log was trimmed. Messages up to this position will not be announced.
    Gap(Position),
    /// A tenant's name, and the number and size of its retained messages.
    RetainedTotals(Box<str>, u64, u64),
}

impl Notice {
    /// The record that carries this notice.
    pub fn record(&self) -> CommittedRecord {
        let (tenant, name, numbers): (&str, &[u8], Vec<u64>) = match self {
            Notice::ReportLowWater(request) => (OWN, b"low-water", [*request].into()),
            Notice::Gap(position) => (OWN, b"gap", position.iter().map(|(_, seq)| seq.0).collect()),
            Notice::RetainedTotals(tenant, count, bytes) => {
                (tenant, b"retained-totals", [*count, *bytes].into())
            }
        };
        let value = numbers.into_iter().flat_map(u64::to_be_bytes).collect();
        CommittedRecord { seq: Seq(1), key: Key::new(Space::Watermark, tenant, &[name]), value: Some(value) }
    }

    /// The notice in a record, if it has one.
    pub fn parse(record: &CommittedRecord) -> Option<Notice> {
        let (Space::Watermark, tenant, name) = record.key.split()? else { return None };
        let mut numbers = record.value.as_ref()?.as_chunks().0.iter().copied().map(u64::from_be_bytes);
        match name {
            b"low-water" => numbers.next().map(Notice::ReportLowWater),
            b"gap" => Some(Notice::Gap(numbers.map(Seq).collect())),
            b"retained-totals" => {
                Some(Notice::RetainedTotals(tenant.into(), numbers.next()?, numbers.next()?))
            }
            _ => None,
        }
    }
}

/// The name in the key of [`trimmed_record`].
pub(crate) const TRIMMED: &[u8] = b"trimmed";

/// A record with which a single node's store reports that a limit has deleted a tenant's undelivered messages up to `end`.
#[doc(hidden)]
#[must_use]
pub fn trimmed_record(tenant: &str, end: Seq) -> CommittedRecord {
    CommittedRecord { seq: end, key: Key::new(Space::Watermark, tenant, &[TRIMMED]), value: None }
}

/// The name in the key of [`quorum_record`].
pub(crate) const QUORUM: &[u8] = b"quorum";

/// A record with which the store reports that a majority of its nodes is gone, or is back.
#[doc(hidden)]
#[must_use]
pub fn quorum_record(has_quorum: bool) -> CommittedRecord {
    CommittedRecord {
        seq: Seq(1),
        key: Key::new(Space::Watermark, OWN, &[QUORUM]),
        value: has_quorum.then(Default::default),
    }
}

/// The name in the key of [`progress_record`].
pub(crate) const PROGRESS: &[u8] = b"progress";

/// A record with which the store reports that it is slow but making progress. Pending operations then get more time.
#[must_use]
pub fn progress_record() -> CommittedRecord {
    CommittedRecord { seq: Seq(1), key: Key::new(Space::Watermark, OWN, &[PROGRESS]), value: None }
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
