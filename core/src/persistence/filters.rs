//! Builds the writes of a session's filter records. If a SUBSCRIBE or UNSUBSCRIBE times out in the store, its write may
//! still have been applied. Its filters are then uncertain, and are rewritten from memory until a write succeeds.

use crate::clients::Clients;
use crate::context::Context;
use crate::ids::SessionId;
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::persistence;
use crate::persistence::started;
use crate::session::Session;
use crate::session::record::RawFilter;
use crate::session::window::Stage;
use crate::store::key::Space;
use crate::store::port::{CommitResult, Expect, Write};
use crate::tenant_state::Tenants;
use crate::topic;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Delay before the next rewrite, in ms.
const RETRY_MS: u64 = 1000;

/// Marks the stored state of some filters as unknown, and starts rewriting them.
pub(crate) fn mark_uncertain(cx: &mut Context, id: SessionId, filters: Vec<Box<str>>) {
    let Some(session) = cx.clients.session(id).filter(|_| !filters.is_empty()) else { return };
    session.stored_mut().mark_uncertain(filters);
    rewrite(cx, id);
}

/// Rewrites the uncertain filters: stores those that the session subscribes to, and deletes the others.
pub(crate) fn rewrite(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.clients.session(id).filter(|s| !s.stored().is_rewriting()) else { return };
    let names: Vec<Box<str>> = session.stored().uncertain_filters().cloned().collect();
    let (mut writes, mut written, mut forget) = (Vec::new(), Vec::new(), Vec::new());
    for filter in names {
        let Some(state) = cx.clients.session(id) else { return };
        let write = match state.subscription_mut(&filter) {
            // An UNSUBSCRIBE is in flight, so leave the filter for the next attempt.
            Some(subscription) if subscription.is_leaving() => continue,
            Some(subscription) if !subscription.is_confirmed() => {
                // A SUBSCRIBE is writing the filter. If that fails, `doubtful` makes it delete the record.
                subscription.mark_doubtful();
                None
            }
            Some(_) => {
                let replay = state.replays().latest_of(&filter);
                filter_put(&mut cx.clients, &cx.tenants, id, &filter, replay)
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
    let Some(session) = cx.clients.live_session(id) else { return };
    session.stored_mut().forget_uncertain(&forget);
    if writes.is_empty() {
        schedule_rewrite(cx, id);
        return;
    }
    session.stored_mut().begin_rewrite();
    persistence::commit_for(cx, id, Op::RewriteFilters { session: id, filters: written }, writes);
}

/// Handles the result of rewriting the filters in `written`, and schedules another attempt if any remain
/// uncertain.
pub(crate) fn rewritten(cx: &mut Context, id: SessionId, written: &[Box<str>], result: &CommitResult) {
    let Some(session) = cx.clients.session(id) else { return };
    // A conflict is retried too: it means that a reconnect has updated the session's record.
    session.stored_mut().end_rewrite(if matches!(result, CommitResult::Done { .. }) { written } else { &[] });
    schedule_rewrite(cx, id);
}

fn schedule_rewrite(cx: &mut Context, id: SessionId) {
    let at = cx.clients.now.mono.after_millis(RETRY_MS);
    let Some(session) = cx.clients.session(id) else { return };
    if session.stored_mut().needs_rewrite() {
        cx.set_timer(at, Timer::RewriteFilters(id));
    }
}

/// The write of a subscription's record; `None` if the session is not stored. `replay` is the number of its retained replay.
pub(crate) fn filter_put(
    clients: &mut Clients,
    tenants: &Tenants,
    id: SessionId,
    filter: &str,
    replay: u64,
) -> Option<Write> {
    let written = clients.head.is_partitioned().then(|| clients.head.clone());
    let session = clients.session(id)?;
    session.stored().revision()?;
    let subscription = session.subscriptions().get(filter)?;
    let record = subscription.to_record(replay, written);
    let (tenant, client_id) = session.client_key();
    let key = tenants.key(tenant, Space::Filter, &[client_id.as_bytes(), filter.as_bytes()]);
    Some(Write::Put { key, value: record.encode(session.uid()), expect: Expect::Any })
}

/// Whether a cluster may hold a message in flight in this filter's offline queue.
fn has_in_flight(session: &Session, filter: &str) -> bool {
    let filter = topic::split_share(filter).ok().flatten().map_or(filter, |shared| shared.filter);
    session.window().inflight().iter().any(|entry| {
        entry.pos.is_some_and(|(partition, _)| partition.0 > 0)
            && matches!(entry.stage, Stage::Reserving | Stage::Sent | Stage::Confirming | Stage::Received)
            && entry.message.as_ref().is_none_or(|message| topic::matches(filter, message.topic()))
    })
}

/// Whether a removed filter's record has to stay for its messages in flight. A cluster keeps and finds messages by filter,
/// and a restored session has to rejoin an ordered group in which it holds keys.
fn needs_record(cx: &mut Context, id: SessionId, filter: &str) -> bool {
    cx.clients.session(id).is_some_and(|session| has_in_flight(session, filter))
        || started::key_holding_deliveries(cx, id, filter) > 0
}

/// Restores the record of a removed filter if a delivery began while it was being deleted.
pub(crate) fn keep_if_in_flight(cx: &mut Context, id: SessionId, filter: Box<str>) {
    let is_missing = |session: &mut Session| {
        session.stored().has_room_for_removed() && !session.stored().has_removed(&filter)
    };
    if cx.clients.session(id).is_some_and(is_missing) && needs_record(cx, id, &filter) {
        mark_uncertain(cx, id, [filter].into());
    }
}

/// Deletes the records of the removed filters whose deliveries are complete.
pub(crate) fn release_removed(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.clients.session(id) else { return };
    let mut complete = Vec::new();
    for filter in session.stored_mut().take_removed() {
        if !needs_record(cx, id, &filter) {
            complete.push(filter);
        } else if let Some(session) = cx.clients.live_session(id) {
            session.stored_mut().keep_removed(filter);
        }
    }
    mark_uncertain(cx, id, complete);
}

/// The delete of a filter's record; `None` if the session is not stored. A record that is still needed is marked as removed
/// instead.
pub(crate) fn filter_delete(cx: &mut Context, id: SessionId, filter: &str) -> Option<Write> {
    cx.clients.session(id)?.stored().revision()?;
    let is_needed = needs_record(cx, id, filter);
    let head = cx.clients.head.clone();
    let session = cx.clients.session(id)?;
    let (tenant, client_id) = session.client_key();
    let key = cx.tenants.key(tenant, Space::Filter, &[client_id.as_bytes(), filter.as_bytes()]);
    if is_needed && session.is_persistent() && session.stored().has_room_for_removed() {
        session.stored_mut().keep_removed(filter.into());
        let owner = session.uid();
        let start = session.inflight_floor(&head);
        return Some(Write::Put {
            key,
            value: RawFilter::removed(owner, start).encode(),
            expect: Expect::Any,
        });
    }
    Some(Write::Delete { key, expect: Expect::Any })
}
