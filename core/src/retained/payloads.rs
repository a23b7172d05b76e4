//! Completes a page of retained messages with those that only the store has, and sends it.

use crate::admin_request::AdminResponse;
use crate::context::Context;
use crate::effect::Effect;
use crate::ids::TenantId;
use crate::message::Message;
use crate::peer::PeerMsg;
use crate::pending::ops::Op;
use crate::pending::retained_page::{Entries, Page, Receiver};
use crate::store::position::Seq;
use crate::store::read::{Read, ReadResult};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Sends a page now, or after reading its missing messages.
pub(crate) fn send(cx: &mut Context, tenant: TenantId, entries: Entries, receiver: Receiver) {
    let page = Page { tenant, entries, receiver };
    if page.entries.missing().is_empty() {
        finish(cx, page, Vec::new())
    } else {
        read_missing(cx, Box::new(page))
    }
}

fn read_missing(cx: &mut Context, page: Box<Page>) {
    let query = Read::Payloads { tenant: page.tenant, wanted: page.entries.missing().to_vec() };
    cx.read(Op::Payloads(page), query);
}

/// Handles the store's response. Returns the page if the read has to be retried.
pub(super) fn read_done(cx: &mut Context, page: Page, result: ReadResult) -> Option<Page> {
    if let ReadResult::Retained { entries, .. } = result {
        finish(cx, page, entries.into_iter().map(|entry| (entry.seq, entry.message)).collect());
    } else if let Receiver::Admin { token, .. } = page.receiver {
        cx.effects.push(Effect::AdminResponse { token, response: AdminResponse::ReadFailed });
    } else if cx.serves(page.tenant) {
        cx.arm_retry();
        return Some(page);
    }
    None
}

/// Retries a page whose read failed.
pub(super) fn retry(cx: &mut Context, page: Page) {
    // A shard buffers all retained updates while it waits for a page, so it gets an empty one and requests it again.
    if let Receiver::Replay { shard, token, start, .. } = page.receiver {
        return cx
            .send(shard, PeerMsg::RetainedPage { token, cursor: start, entries: Vec::new(), done: false });
    }
    read_missing(cx, Box::new(page));
}

fn finish(cx: &mut Context, page: Page, read: Vec<(Seq, Arc<Message>)>) {
    // A subscription receives a newer message live, so only an admin request takes it from here.
    let entries = page.entries.merge(read, matches!(page.receiver, Receiver::Admin { .. }));
    match page.receiver {
        Receiver::Replay { shard, token, cursor, done, .. } => {
            cx.send(shard, PeerMsg::RetainedPage { token, cursor, entries: entries.collect(), done });
        }
        Receiver::Session { shard, session } => {
            cx.send(shard, PeerMsg::RetainedGot { session, entries: entries.collect() });
        }
        Receiver::Admin { token, next } => {
            let response =
                AdminResponse::Retained { messages: entries.map(|(_, message)| message).collect(), next };
            cx.effects.push(Effect::AdminResponse { token, response });
        }
    }
}
