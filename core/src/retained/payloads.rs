//! Completes a page of retained messages with those that only the store has, and sends it.

use crate::ids::{SessionId, ShardIx, TenantId};
use crate::message::Message;
use crate::shard::context::Context;
use crate::shard::ops::Op;
use crate::shard::peer::PeerMsg;
use crate::shard::tenants::Retained;
use crate::store::partitioned::{Query, Response};
use crate::store::port::ReadResult;
use crate::store::position::Seq;
use crate::topic::RetainedCursor;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Who has asked for a page.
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
    /// Those without a message, in the same order.
    stored: Vec<(Box<str>, Seq)>,
    bytes: usize,
}

/// A page that waits for the store.
#[derive(Debug)]
pub(crate) struct Page {
    tenant: TenantId,
    entries: Entries,
    receiver: Receiver,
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

    /// Sends the page now, or after reading what is missing.
    pub fn send(self, cx: &mut Context, tenant: TenantId, receiver: Receiver) {
        let page = Page { tenant, entries: self, receiver };
        if page.entries.stored.is_empty() { page.finish(cx, Vec::new()) } else { Box::new(page).read(cx) }
    }
}

impl Page {
    fn read(self: Box<Page>, cx: &mut Context) {
        let query = Query::Payloads { tenant: self.tenant, wanted: self.entries.stored.clone() };
        cx.read(Op::Payloads(self), query.into());
    }

    /// Takes the store's response. Returns the page if it has to be retried.
    pub fn completed(self: Box<Page>, cx: &mut Context, result: ReadResult) -> Option<Box<Page>> {
        if let Some(Response::Retained { entries, .. }) = result.into_response() {
            self.finish(cx, entries.into_iter().map(|entry| (entry.seq, entry.message)).collect());
        } else if let Receiver::Admin { token, .. } = self.receiver {
            cx.answer_retained(token, None, None);
        } else if cx.serves(self.tenant) {
            cx.arm_retry();
            return Some(self);
        }
        None
    }

    pub fn retry(self: Box<Page>, cx: &mut Context) {
        // A shard holds all retained updates while it waits for a page, so it gets an empty one and asks again.
        if let Receiver::Replay { shard, token, start, .. } = self.receiver {
            return cx.send(
                shard,
                PeerMsg::RetainedPage { token, cursor: start, entries: Vec::new(), done: false },
            );
        }
        self.read(cx);
    }

    fn finish(self, cx: &mut Context, read: Vec<(Seq, Arc<Message>)>) {
        let Page { entries: Entries { all, stored, .. }, receiver, .. } = self;
        let (mut read, mut topics) = (read.into_iter().peekable(), stored.into_iter());
        // A subscription gets a newer message live.
        let takes_newer = matches!(receiver, Receiver::Admin { .. });
        let entries = all.into_iter().filter_map(|(seq, message)| {
            message.map(|message| (seq, message)).or_else(|| {
                let (topic, _) = topics.next()?;
                read.next_if(|(_, found)| *found.topic() == *topic)
                    .filter(|found| found.0 == seq || takes_newer)
            })
        });
        match receiver {
            Receiver::Replay { shard, token, cursor, done, .. } => {
                cx.send(shard, PeerMsg::RetainedPage { token, cursor, entries: entries.collect(), done });
            }
            Receiver::Session { shard, session } => {
                cx.send(shard, PeerMsg::RetainedGot { session, entries: entries.collect() });
            }
            Receiver::Admin { token, next } => {
                cx.answer_retained(token, Some(entries.map(|(_, message)| message).collect()), next);
            }
        }
    }
}
