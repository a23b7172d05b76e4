//! Filters whose records may not be as the session has them, since a SUBSCRIBE or UNSUBSCRIBE failed in the store after it
//! may have been applied. They are written behind it as they are now, until the store has them.

use crate::context::Context;
use crate::ids::SessionId;
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::persistence;
use crate::session::record::FilterRecord;
use crate::store::key::Space;
use crate::store::port::{CommitResult, Expect, Write};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Pause before it is tried again, ms.
const RETRY_MS: u64 = 1000;

/// The records of some filters are in doubt.
pub(crate) fn mark_uncertain(cx: &mut Context, id: SessionId, filters: Vec<Box<str>>) {
    let Some(session) = cx.plane.session(id).filter(|_| !filters.is_empty()) else { return };
    let owed = session.stored.owed.get_or_insert_default();
    let writing = owed.writing;
    for filter in filters {
        owed.filters.entry(filter).and_modify(|again| *again = writing).or_insert(false);
    }
    amend(cx, id);
}

/// Writes them as they are now: with their options, or not at all.
pub(crate) fn amend(cx: &mut Context, id: SessionId) {
    let owed = cx.plane.session(id).and_then(|s| s.stored.owed.as_ref()).filter(|o| !o.writing);
    let names: Vec<Box<str>> = owed.into_iter().flat_map(|o| o.filters.keys().cloned()).collect();
    let (mut writes, mut written, mut forget) = (Vec::new(), Vec::new(), Vec::new());
    for filter in names {
        let Some(state) = cx.plane.session(id) else { return };
        let write = match state.subscriptions.get_mut(&filter) {
            // An UNSUBSCRIBE is under way: with the next try.
            Some(subscription) if subscription.leaving => continue,
            Some(subscription) if !subscription.confirmed => {
                // So is a SUBSCRIBE, which writes it, and if it fails sees to it that nothing stays.
                subscription.doubtful = true;
                None
            }
            Some(_) => {
                let replay = state.replay_of(&filter);
                filter_put(cx, id, &filter, replay)
            }
            None => filter_delete(cx, id, &filter),
        };
        match write {
            Some(write) => {
                writes.push(write);
                written.push(filter);
            }
            None => forget.push(filter),
        }
    }
    let Some(owed) = cx.plane.session(id).and_then(|s| s.stored.owed.as_mut()) else { return };
    owed.filters.retain(|filter, _| !forget.contains(filter));
    if writes.is_empty() {
        amend_later(cx, id);
        return;
    }
    owed.writing = true;
    persistence::commit_for(cx, id, Op::Amend { session: id, filters: written }, writes);
}

pub(crate) fn amended(cx: &mut Context, id: SessionId, written: &[Box<str>], result: &CommitResult) {
    let Some(owed) = cx.plane.session(id).and_then(|s| s.stored.owed.as_mut()) else { return };
    owed.writing = false;
    // Refused for a condition as well: the session's record moved on, by a reconnect.
    let done = matches!(result, CommitResult::Done { .. });
    owed.filters.retain(|filter, again| core::mem::take(again) || !done || !written.contains(filter));
    amend_later(cx, id);
}

fn amend_later(cx: &mut Context, id: SessionId) {
    let at = cx.plane.now.mono.after_millis(RETRY_MS);
    let Some(session) = cx.plane.session(id) else { return };
    match &session.stored.owed {
        Some(owed) if owed.filters.is_empty() => session.stored.owed = None,
        Some(owed) if !owed.writing => cx.at(at, Timer::Amend(id)),
        Some(_) | None => {}
    }
}

/// The write of a filter as it is now; `replay` = what its retained messages are sent as.
pub(crate) fn filter_put(cx: &mut Context, id: SessionId, filter: &str, replay: u64) -> Option<Write> {
    let written = cx.is_partitioned().then(|| cx.plane.head.clone());
    let session = cx.plane.session(id)?;
    session.stored.revision?;
    let subscription = session.subscriptions.get(filter)?;
    let record = FilterRecord {
        owner: session.uid,
        options: subscription.options,
        id: subscription.id,
        start: subscription.start.clone(),
        replay,
        own_from: subscription.own_from.clone(),
        written,
    };
    let (tenant, client_id) = (session.mount.tenant(), session.client_id.clone());
    let key = cx.key(tenant, Space::Filter, &[client_id.as_bytes(), filter.as_bytes()]);
    Some(Write::Put { key, value: record.encode(), expect: Expect::Any })
}

/// The delete of a stored filter.
pub(crate) fn filter_delete(cx: &mut Context, id: SessionId, filter: &str) -> Option<Write> {
    let session = cx.plane.session(id)?;
    session.stored.revision?;
    let (tenant, client_id) = (session.mount.tenant(), session.client_id.clone());
    let key = cx.key(tenant, Space::Filter, &[client_id.as_bytes(), filter.as_bytes()]);
    Some(Write::Delete { key, expect: Expect::Any })
}
