//! Builds the reads of the log for one session, group or admin request.

use crate::ids::TenantId;
use crate::store::exempt::{Exempt, OwnMessages};
use crate::store::position::{Position, Seq};
use crate::store::read::{BacklogScope, HistoryReader, LogFilter, LogRead, Measurement, Read, Since};
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::vec::Vec;

const SEARCH_MESSAGES: u32 = 4096;
const SEARCH_BYTES: u32 = 1 << 20;

/// A reader's filters and position.
pub(crate) struct Reader {
    read: LogRead,
    scope: BacklogScope,
    stored: bool,
}

impl Reader {
    /// `stored` is true for a persistent session.
    pub const fn new(read: LogRead, scope: BacklogScope, stored: bool) -> Reader {
        Reader { read, scope, stored }
    }

    /// Reads the next page, including expired messages.
    pub fn page(self) -> Read {
        Read::Log { read: self.read.with_expired(), scope: self.scope, stored: self.stored }
    }

    /// Reads the next page, including the history of a stream. With `since`, earlier and expired messages are skipped.
    pub fn history(self, since: Option<Wall>, reader: HistoryReader) -> Read {
        match since {
            Some(time) => Read::History { read: self.read, since: Since::of(time), reader },
            None => Read::History { read: self.read.with_expired(), since: Since::Start, reader },
        }
    }

    /// Finds the position of a time.
    pub fn seek(self, since: Wall) -> Read {
        Read::Seek { read: self.read, since }
    }

    /// Makes its page large, for a caller that expects to skip or only count most of it.
    pub fn searching(mut self) -> Reader {
        self.read.max_entries = SEARCH_MESSAGES;
        self.read.max_bytes = SEARCH_BYTES;
        self
    }

    /// Reads a [large](Reader::searching) page after `position`.
    pub fn search_after(mut self, position: Position) -> Read {
        self.read.after = position;
        self.searching().page()
    }

    /// Reads a page after `position` instead of the reader's own.
    pub fn page_after(mut self, position: Position, max_entries: u32, max_bytes: u32) -> Read {
        self.read.after = position;
        self.read.max_entries = max_entries;
        self.read.max_bytes = max_bytes;
        self.page()
    }

    /// Reads only the next message.
    pub fn first(mut self) -> Read {
        self.read.max_entries = 1;
        self.page()
    }

    /// Measures the reader's backlog, and finds how many of its oldest messages must be dropped.
    pub fn bound(self, measurement: Measurement) -> Read {
        self.bound_without(None, measurement)
    }

    /// Like [`Reader::bound`], without the messages that No Local keeps from a session.
    pub fn bound_without(self, own: Option<OwnMessages>, measurement: Measurement) -> Read {
        let larger_than = match measurement {
            Measurement::Limit { max_bytes, .. } => Some(max_bytes),
            Measurement::Count | Measurement::Size | Measurement::Purge => None,
        };
        let exempt = Box::new(Exempt { larger_than, own });
        Read::Bound { read: self.read, scope: self.scope, measurement, exempt }
    }

    /// Reads the messages with these sequences, which a session received through `subscriptions`.
    pub fn at<'a>(self, seqs: Vec<Seq>, subscriptions: impl Iterator<Item = &'a str>) -> Read {
        let inner = subscriptions.map(|filter| {
            crate::topic::split_share(filter).ok().flatten().map_or(filter, |shared| shared.filter)
        });
        let filters =
            inner.map(|filter| LogFilter { filter: filter.into(), start: Position::start() }).collect();
        Read::At { read: LogRead { filters, ..self.read.with_expired() }, seqs }
    }
}

/// Asks whether the stream of `filter` has evicted messages after `start`. It reads no messages.
pub(crate) fn find_gap(tenant: TenantId, filter: &str, start: Position, since: Wall) -> Read {
    let read = LogRead {
        tenant,
        filters: [LogFilter { filter: filter.into(), start }].into(),
        spill_of: None,
        after: Position::start(),
        max_entries: 1,
        max_bytes: 1,
        now: LogRead::WITH_EXPIRED,
    };
    Read::Seek { read, since }
}
