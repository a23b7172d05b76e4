//! A page of retained messages, some of which may still have to be read from the store.

use crate::ids::{SessionId, ShardIx, TenantId};
use crate::message::Message;
use crate::store::position::Seq;
use crate::tenant_state::Retained;
use crate::topic::RetainedCursor;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The requester of a page.
#[derive(Debug)]
pub(crate) enum Receiver {
    /// A subscription's replay. `start` is its cursor before the page.
    Replay {
        shard: ShardIx,
        token: u64,
        start: Box<RetainedCursor>,
        cursor: Box<RetainedCursor>,
        done: bool,
    },
    /// A session with retained messages in flight.
    Session {
        shard: ShardIx,
        session: SessionId,
    },
    Admin {
        token: u64,
        next: Option<Box<RetainedCursor>>,
    },
}

/// Retained messages in the order of their topics.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    all: Vec<(Seq, Option<Arc<Message>>)>,
    /// The topics of the entries without a message, in the same order.
    stored: Vec<(Box<str>, Seq)>,
    bytes: usize,
}

/// A page that waits for the store.
#[derive(Debug)]
pub(crate) struct Page {
    pub tenant: TenantId,
    pub entries: Entries,
    pub receiver: Receiver,
}

crate::field::fields! { Entries { all, stored, bytes } Page { tenant, entries, receiver } }

crate::field::variants! {
    Receiver { 0 Replay { shard, token, start, cursor, done }, 1 Session { shard, session }, 2 Admin { token, next } }
}

impl Entries {
    pub fn push(&mut self, topic: &str, retained: &Retained) {
        self.all.push((retained.seq, retained.message.clone()));
        self.stored.extend(retained.message.is_none().then(|| (topic.into(), retained.seq)));
        self.bytes += retained.size as usize;
    }

    pub const fn is_full(&self, count: u32, bytes: usize) -> bool {
        self.all.len() >= count as usize || self.bytes >= bytes
    }

    /// The topics and sequences of the messages that only the store has.
    pub fn missing(&self) -> &[(Box<str>, Seq)] {
        &self.stored
    }

    /// Fills in the missing messages from those that were `read`. One that was deleted meanwhile is left out, and so is one
    /// that was replaced, unless `takes_newer` is set.
    pub fn merge(
        self,
        read: Vec<(Seq, Arc<Message>)>,
        takes_newer: bool,
    ) -> impl Iterator<Item = (Seq, Arc<Message>)> {
        let (mut read, mut topics) = (read.into_iter().peekable(), self.stored.into_iter());
        self.all.into_iter().filter_map(move |(seq, message)| {
            message.map(|message| (seq, message)).or_else(|| {
                let (topic, _) = topics.next()?;
                read.next_if(|(_, found)| *found.topic() == *topic)
                    .filter(|found| found.0 == seq || takes_newer)
            })
        })
    }
}
