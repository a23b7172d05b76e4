//! The core's only interface for reading the log. It translates each read and its result to the messages of the store in use:
//! [`Read`] for a single node's store, and [`Query`] for the partitioned store.

use crate::ids::TenantId;
use crate::store::partitioned::{
    HistoryReader, Measured, Measurement, Query, Response, Since, UncountedLoss,
};
use crate::store::port::LogFilter;
use crate::store::port::LogPage;
use crate::store::port::{LogEntry, LogRead, Read, ReadResult};
use crate::store::position::EMBEDDED;
use crate::store::position::Position;
use crate::store::position::Seq;
use crate::time::Wall;
use alloc::vec::Vec;

const SEARCH_MESSAGES: u32 = 4096;
const SEARCH_BYTES: u32 = 1 << 20;

/// A reader's filters and position.
pub(crate) struct Reader {
    read: LogRead,
    /// Set for a partitioned store.
    from: Option<Position>,
    stored: bool,
}

impl Reader {
    /// `stored` is true for a persistent session.
    pub fn new(read: LogRead, from: &Position, partitioned: bool, stored: bool) -> Reader {
        Reader { read, from: partitioned.then(|| from.clone()), stored }
    }

    /// Reads the next page, including expired messages.
    pub fn page(self) -> Read {
        let (read, stored) = (self.read.with_expired(), self.stored);
        match self.from {
            Some(from) => Query::Log { read, from, stored }.into(),
            None => Read::Log(read),
        }
    }

    /// Reads the next page, including the history of a stream. With `since`, earlier and expired messages are skipped.
    pub fn history(self, since: Option<Wall>, reader: HistoryReader) -> Read {
        let from = self.from.unwrap_or_else(|| Position::at(self.read.partition, self.read.after));
        let read = if since.is_some() { self.read } else { self.read.with_expired() };
        let since = since.map_or(Since::Start, Since::Time);
        Query::History { read, from, since: since.earliest(), catch_up: reader.encode() }.into()
    }

    /// Finds the position of a time.
    pub fn seek(self, since: Wall) -> Read {
        Query::Seek { read: self.read, since }.into()
    }

    /// Reads a large page after `position`, for a caller that expects to skip most of it.
    pub fn search_after(self, position: Position) -> Read {
        self.page_after(position, SEARCH_MESSAGES, SEARCH_BYTES)
    }

    /// Reads a page after `position` instead of the reader's own.
    pub fn page_after(mut self, position: Position, max_entries: u32, max_bytes: u32) -> Read {
        self.read.after = position.get(self.read.partition);
        self.read.max_entries = max_entries;
        self.read.max_bytes = max_bytes;
        if self.from.is_some() {
            self.from = Some(position);
        }
        self.page()
    }

    /// Reads only the next message.
    pub fn first(mut self) -> Read {
        self.read.max_entries = 1;
        self.page()
    }

    /// Measures the reader's backlog, and finds how many of its oldest messages must be dropped.
    pub fn bound(self, measurement: Measurement) -> Read {
        let (max_count, max_bytes) = measurement.encode();
        let read = self.read;
        match self.from {
            Some(from) => Query::Bound { read, from, max_count, max_bytes }.into(),
            None => Read::Bound { read, max_count, max_bytes },
        }
    }

    /// Reads the messages with these sequences, which a session received through `subscriptions`.
    pub fn at<'a>(self, seqs: Vec<Seq>, subscriptions: impl Iterator<Item = &'a str>) -> Read {
        if self.from.is_none() {
            return Read::At { partition: self.read.partition, seqs };
        }
        let inner = subscriptions.map(|filter| {
            crate::topic::split_share(filter).ok().flatten().map_or(filter, |shared| shared.filter)
        });
        let filters =
            inner.map(|filter| LogFilter { filter: filter.into(), start: Position::start() }).collect();
        Query::At { read: LogRead { filters, ..self.read.with_expired() }, seqs }.into()
    }
}

/// One page of the log, in the same form for both stores.
pub(crate) struct Page {
    pub entries: Vec<LogEntry>,
    /// Matching messages that are damaged and can never be read. Only a single node's store reports these.
    pub lost: Vec<Seq>,
    /// The position after which the next read starts.
    pub upto: Position,
    pub uncounted: UncountedLoss,
    /// The number of messages up to `upto` that a partitioned store has deleted because of an age or size
    /// limit.
    pub trimmed: u64,
}

/// `None` if the read failed.
pub(crate) fn page(result: ReadResult) -> Option<Page> {
    if let ReadResult::Page(LogPage { entries, lost, upto, first }) = result {
        let uncounted = UncountedLoss::decode(first);
        return Some(Page { entries, lost, upto: Position::from_iter([upto]), uncounted, trimmed: 0 });
    }
    let Response::Log { entries, upto, trimmed } = result.into_response()? else { return None };
    Some(Page { entries, lost: Vec::new(), upto, uncounted: UncountedLoss::Nothing, trimmed })
}

/// `None` if the read failed.
pub(crate) fn measured(result: ReadResult) -> Option<Measured> {
    if let ReadResult::Bound { floor, dropped, kept, kept_bytes, upto, .. } = result {
        let [floor, upto] = [floor, upto].map(|seq| Position::from_iter([seq]));
        return Some(Measured { floor, dropped, kept, kept_bytes, upto });
    }
    let Response::Bound(measured) = result.into_response()? else { return None };
    Some(measured)
}

/// Asks whether the stream of `filter` has evicted messages after `start`. It reads no messages.
pub(crate) fn find_gap(tenant: TenantId, filter: &str, start: Position, since: Wall) -> Read {
    let read = LogRead {
        tenant,
        filters: [LogFilter { filter: filter.into(), start }].into(),
        spill_of: None,
        partition: EMBEDDED,
        after: Seq(0),
        max_entries: 1,
        max_bytes: 1,
        now: LogRead::WITH_EXPIRED,
    };
    Query::Seek { read, since }.into()
}
