//! The messages of a backlog that its reader will never receive. They take no room in its limits, so they evict no others.

use super::position::Position;
use super::read::LogEntry;
use crate::ids::SessionUid;
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// What a [measurement](super::read::Read::Bound) leaves out.
#[derive(Clone, Debug, Default)]
pub struct Exempt {
    /// A message above this size can never fit into the backlog. The reader drops and counts it.
    pub larger_than: Option<u64>,
    /// `None` unless the reader uses No Local. These messages are no loss, so they do not count as dropped either.
    pub own: Option<OwnMessages>,
}

/// The messages that a session has published, and that No Local keeps from it.
#[derive(Clone, Debug)]
pub struct OwnMessages {
    /// The session.
    pub publisher: SessionUid,
    /// Its filters without No Local, each with the position after which it does receive its own messages.
    pub except: BTreeMap<Box<str>, Position>,
}

impl Exempt {
    /// Whether a message of this size can never fit.
    #[must_use]
    pub fn is_oversized(&self, size: u64) -> bool {
        self.larger_than.is_some_and(|max| size > max)
    }

    /// Whether No Local keeps this message from the reader.
    #[must_use]
    pub fn is_own(&self, entry: &LogEntry) -> bool {
        let Some(own) = &self.own else { return false };
        if entry.spilled || entry.message.publisher != own.publisher {
            return false;
        }
        let mut is_received = false;
        topic::ordered::for_each_match(&own.except, entry.message.topic(), |start| {
            is_received |= !start.covers(entry.seq.partition(), entry.seq);
        });
        !is_received
    }
}
