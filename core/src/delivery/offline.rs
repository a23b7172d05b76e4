//! Backlog limits of offline sessions when a full backlog refuses new messages instead of dropping old ones.
//! The session's shard counts its logged messages and notifies all shards when it is full. Matching publishes
//! are then refused until the session has room again, reconnects or ends.
//!
//! The count can be too high, because messages expire. A session that appears full is therefore measured in
//! the log, immediately and then every few seconds. Messages that were being committed when it became full
//! are kept, so no acknowledged message is dropped.

use crate::codec::SubOptions;
use crate::context::Context;
use crate::delivery::pages;
use crate::ids::{OpId, SessionId, SessionUid, TenantId};
use crate::invariant::DebugExpect;
use crate::message::Message;
use crate::peer::PeerMsg;
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::quota::Quotas;
use crate::session::{Session, Sub, SubKey, Target};
use crate::settings::{Settings, WhenFull};
use crate::store::position::Seq;
use crate::store::read::{Measured, Measurement, ReadResult};
use crate::tenant::mount::TenantTopic;
use crate::tenant_state::{FullSession, Tenants};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Interval between measurements of a full session's backlog, in ms.
const MEASURE_INTERVAL_MS: u64 = 5_000;
/// The slots that one step of [`review_backlogs`] visits, and the pause after it in ms. Each can cause a read.
const REVIEW_STEP: u32 = 512;
const REVIEW_PAUSE_MS: u64 = 1;

/// The session's durable filters, excluding shared subscriptions.
fn durable_filters(session: &Session) -> Vec<(Box<str>, SubOptions)> {
    session
        .durable_subscriptions()
        .filter(|(_, s)| s.is_durable())
        .map(|(filter, s)| (filter.clone(), s.options()))
        .collect()
}

pub(crate) fn refuses_new(settings: &Settings) -> bool {
    settings.offline.when_full == WhenFull::RefuseNew
}

/// Starts counting an offline session's backlog, if full backlogs refuse new messages.
pub(crate) fn watch_backlog(cx: &mut Context, id: SessionId) {
    if !refuses_new(&cx.clients.settings) {
        return;
    }
    let Some(session) = cx.clients.live_session(id) else { return };
    if !session.is_persistent() || session.conn().is_some() || session.tracks_backlog() {
        return;
    }
    let filters = durable_filters(session);
    if filters.is_empty() || crate::identity::is_delay_queue(session.client_id()) {
        return;
    }
    session.track_backlog();
    let tenant = session.tenant();
    let Some(tenant) = cx.tenants.live_mut(tenant) else { return };
    for (filter, options) in filters {
        tenant.away.insert(&filter, Sub::new(SubKey::session(id), options, 0));
    }
    measure_backlog(cx, id);
}

/// Stops counting the backlog of a session that has reconnected or ended.
pub(crate) fn unwatch_backlog(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.clients.session(id) else { return };
    if !session.tracks_backlog() {
        return;
    }
    announce_full(cx, id, false);
    let Some(session) = cx.clients.live_session(id) else { return };
    session.untrack_backlog();
    let tenant = session.tenant();
    let filters = durable_filters(session);
    let Some(tenant) = cx.tenants.live_mut(tenant) else { return };
    for (filter, _) in filters {
        tenant.away.remove(&filter, SubKey::session(id));
    }
}

/// Starts, stops or repeats the counting of backlogs after a change of settings.
pub(crate) fn offline_limits_changed(cx: &mut Context) {
    if refuses_new(&cx.clients.settings) || cx.tenants.iter().any(|tenant| !tenant.away.is_empty()) {
        cx.backlog_review = Some(0);
        review_backlogs(cx);
    }
}

/// Applies the current settings to the backlogs of the next sessions.
pub(crate) fn review_backlogs(cx: &mut Context) {
    let Some(from) = cx.backlog_review.take() else { return };
    let end = from + REVIEW_STEP;
    if end < cx.clients.sessions.end() {
        cx.backlog_review = Some(end);
        cx.arm_once(Timer::BacklogReview, REVIEW_PAUSE_MS);
    }
    let refuses = refuses_new(&cx.clients.settings);
    let ids = Vec::from_iter(cx.clients.sessions.between(from, end).map(|(id, _)| id));
    for id in ids {
        if !refuses {
            unwatch_backlog(cx, id);
        } else if cx.clients.session(id).is_some_and(|s| s.tracks_backlog()) {
            measure_backlog(cx, id);
        } else {
            watch_backlog(cx, id);
        }
    }
}

/// Asks the store for the size of the session's backlog.
fn measure_backlog(cx: &mut Context, id: SessionId) {
    if cx.clients.session(id).and_then(Session::backlog_mut).is_none_or(|b| b.is_measuring()) {
        return;
    }
    let Some(read) = pages::log_read(&mut cx.clients, id).debug_expect("the session exists") else { return };
    let own = cx.clients.session(id).and_then(|session| session.own_messages());
    let read = read.bound_without(own, Measurement::Size);
    let op = cx.read(Op::Backlog { session: id }, read);
    if let Some(backlog) = cx.clients.session(id).and_then(Session::backlog_mut) {
        backlog.begin_measurement(op);
    }
}

/// Handles the store's measurement of a backlog. Announces whether it is full, and schedules another
/// measurement if it is or if the read failed.
pub(crate) fn backlog_read(
    cx: &mut Context,
    quotas: &mut Quotas,
    op: OpId,
    id: SessionId,
    result: ReadResult,
) {
    let limits = quotas.offline_limits(&cx.clients, id);
    let again = cx.clients.now.mono.after_millis(MEASURE_INTERVAL_MS);
    let Some(backlog) = cx.clients.session(id).and_then(Session::backlog_mut) else { return };
    let measured = result.into_measured();
    if !backlog.end_measurement(op, measured.as_ref()) {
        return;
    }
    let mut measure_again = true;
    if let Some(Measured { kept, kept_bytes, .. }) = measured {
        let full = backlog.is_over(&limits);
        let newly = full && !backlog.is_full();
        announce_full(cx, id, full);
        measure_again = full;
        quotas.observe_backlog(&cx.clients, id, kept, kept_bytes);
        if newly {
            quotas.offline_hit(&cx.clients, id, kept);
        }
    }
    let Some(backlog) = cx.clients.session(id).and_then(Session::backlog_mut) else { return };
    if measure_again && backlog.plan_measurement(again) {
        cx.set_timer(again, Timer::Backlog(id));
    }
}

/// Measures the backlog again, because the session may no longer be full.
pub(crate) fn backlog_due(cx: &mut Context, id: SessionId) {
    let now = cx.clients.now.mono;
    let Some(backlog) = cx.clients.session(id).and_then(Session::backlog_mut) else { return };
    if backlog.take_due(now) {
        measure_backlog(cx, id);
    }
}

/// Adds a logged message to the backlog of every matching offline session.
pub(crate) fn count_backlogs(cx: &mut Context, quotas: &mut Quotas, message: &Message, seq: Seq) {
    let Some(tenant) = cx.tenants.get(message.tenant.0 as usize) else { return };
    if tenant.away.is_empty() || crate::origin::is_history_only(message.stored_props()) {
        return;
    }
    let mut lists = core::mem::take(&mut cx.lists);
    lists.clear();
    tenant.away.matches(message.topic(), &mut lists);
    let mut subs: Vec<Sub> = lists.iter().flat_map(|l| tenant.away.list(*l)).copied().collect();
    cx.lists = lists;
    cx.meter.charge(subs.len());
    subs.sort_by_key(|s| s.key);

    let mut counted = None;
    for sub in subs {
        let Target::Session(id) = sub.key.target() else { continue };
        let limits = quotas.offline_limits(&cx.clients, id);
        let Some(session) = cx.clients.session(id) else { continue };
        let own = sub.no_local() && session.uid() == message.publisher;
        let Some(backlog) = session.backlog_mut() else { continue };
        if own || counted == Some(id) || !backlog.add(seq, message.size()) {
            continue;
        }
        counted = Some(id);

        if !backlog.is_full() && backlog.is_over(&limits) {
            let messages = backlog.messages();
            announce_full(cx, id, true);
            quotas.offline_hit(&cx.clients, id, messages);
            measure_backlog(cx, id);
        }
    }
}

/// Notifies all shards that a session has become full or has room again.
fn announce_full(cx: &mut Context, id: SessionId, full: bool) {
    let Some(session) = cx.clients.live_session(id) else { return };
    let Some(backlog) = session.backlog_mut().debug_expect("only a tracked backlog is announced") else {
        return;
    };
    if !backlog.set_full(full) {
        return;
    }
    let tenant = session.tenant();
    let uid = session.uid();
    let filters: Arc<[Box<str>]> = durable_filters(session).into_iter().map(|(filter, _)| filter).collect();
    let counters = &mut cx.clients.counters;
    counters.offline_full = if full { counters.offline_full + 1 } else { counters.offline_full - 1 };
    session_full(&mut cx.tenants, tenant, uid, &filters, full);
    for peer in cx.peers() {
        let filters = Arc::clone(&filters);
        cx.send(peer, PeerMsg::Full { tenant, session: uid, filters, full });
    }
}

/// Records that a session on any shard has become full or has room again.
pub(crate) fn session_full(
    tenants: &mut Tenants,
    tenant: TenantId,
    uid: SessionUid,
    filters: &[Box<str>],
    full: bool,
) {
    let Some(tenant) = tenants.state_mut(tenant) else { return };
    for filter in filters {
        if full {
            tenant.full.insert(filter, FullSession(uid));
        } else {
            tenant.full.remove(filter, uid);
        }
    }
}

/// Whether a full session subscribes to this topic.
pub(crate) fn is_offline_full(cx: &mut Context, topic: TenantTopic<'_>) -> bool {
    let Some(tenant) = cx.tenants.get(topic.tenant().0 as usize) else { return false };
    if tenant.full.is_empty() {
        return false;
    }
    cx.lists.clear();
    // If matching exceeds its budget, assume that a full session matches.
    let budget = cx.clients.settings.max_match_nodes;
    tenant.full.matches_within(topic.local(), budget, &mut cx.lists) > budget || !cx.lists.is_empty()
}
