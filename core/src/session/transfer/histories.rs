//! Finds the queued messages that a group's rewind would wrongly expect in a restored history. A fast clock has dated them
//! after the history's start, although they precede it in the log.

use super::Transfer;
use crate::message::Message;
use crate::session::rewinds::Rewinds;
use crate::store::position::{Position, Seq};
use crate::time::Wall;
use crate::topic;
use alloc::boxed::Box;
use alloc::vec::Vec;

#[derive(Debug)]
struct History {
    filter: Box<str>,
    after: Position,
    since: Wall,
}

/// Where each of a tenant's histories starts.
#[derive(Debug, Default)]
pub(super) struct Histories(Vec<History>);

impl Histories {
    /// Whether a history lacks a message despite its receive time. A group's `rewinds` know those of an earlier restore.
    pub(super) fn lack(&self, seq: Seq, message: &Message, is_copy: bool, rewinds: &Rewinds) -> bool {
        let is_known = is_copy && rewinds.is_sole_copy(seq);
        self.0.iter().any(|history| {
            (is_known || history.after.covers(seq.partition(), seq))
                && topic::matches(&history.filter, message.topic())
                && message.origin().is_some_and(|origin| origin.time >= history.since)
        })
    }
}

impl Transfer {
    /// Notes that a stream's history follows `after` in the old log, and is read from `since` on in the new store.
    #[doc(hidden)]
    pub fn add_history_start(&mut self, filter: &str, after: Position, since: Wall) {
        self.histories.0.push(History { filter: filter.into(), after, since });
    }
}
