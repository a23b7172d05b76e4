//! The limits of an absent session where new messages are refused instead of old ones dropped: its shard counts
//! what the log keeps for it, tells every shard when that is all it may be, and their publishers are refused until
//! the session has room again, comes back or ends.
//!
//! What is counted errs on the side of too much (a message may expire); so a session that seems full is looked at in
//! the log itself, at once and every few seconds. What was on its way to the store when a session became full is
//! kept: nothing that was acknowledged is dropped.

use super::reads;
use crate::codec::SubOptions;
use crate::ids::{OpId, SessionId, SessionUid, TenantId};
use crate::message::Message;
use crate::quota::Quotas;
use crate::session::pages;
use crate::session::{Session, Sub, SubKey, Target};
use crate::settings::{OfflineLimits, WhenFull};
use crate::shard::context::Context;
use crate::shard::ops::Op;
use crate::shard::peer::PeerMsg;
use crate::shard::timers::Timer;
use crate::store::partitioned::Measured;
use crate::store::port::ReadResult;
use crate::store::position::Position;
use crate::store::position::Seq;
use crate::time::Mono;
use crate::topic;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// How often a full session's backlog is looked at again, ms.
const LOOK_MS: u64 = 5_000;

/// What the log keeps for an absent session.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    messages: u64,
    bytes: u64,
    /// The last look has counted everything up to here.
    upto: Position,
    /// All shards were told.
    full: bool,
    /// When it is looked at again; a timer that fires before is of an earlier absence.
    again: Option<Mono>,
    /// The look under way, and what had been counted when it began.
    look: Option<(OpId, u64, u64)>,
}

crate::field::fields! { Backlog { messages, bytes, upto, full, again, look } }

impl Backlog {
    fn is_over(&self, limits: &OfflineLimits) -> bool {
        self.messages >= limits.max_messages || self.bytes >= limits.max_bytes
    }
}

/// A full session under one of its filters, in [`crate::shard::tenants::TenantState::full`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct FullSession(pub SessionUid);

impl crate::topic::Subscriber for FullSession {
    type Key = SessionUid;

    fn key(&self) -> SessionUid {
        self.0
    }
}

/// The filters for which the log keeps something for the session itself.
fn kept_filters(session: &Session) -> Vec<(Box<str>, SubOptions)> {
    session
        .subscriptions
        .iter()
        .filter(|(filter, s)| s.is_durable() && matches!(topic::split_share(filter), Ok(None)))
        .map(|(filter, s)| (filter.clone(), s.options))
        .collect()
}

fn refuses_new(cx: &Context) -> bool {
    cx.plane.settings.offline.when_full == WhenFull::RefuseNew
}

/// A session is away: its backlog is counted from now on, if that matters.
pub(crate) fn watch_backlog(cx: &mut Context, id: SessionId) {
    if !refuses_new(cx) {
        return;
    }
    let Some(session) = cx.plane.session(id) else { return };
    if !session.persistent || session.conn.is_some() || session.backlog.is_some() {
        return;
    }
    let filters = kept_filters(session);
    if filters.is_empty() {
        return;
    }
    session.backlog = Some(Box::default());
    let tenant = session.mount.tenant();
    let Some(tenant) = cx.tenant(tenant) else { return };
    for (filter, options) in filters {
        tenant.away.insert(&filter, Sub::new(SubKey::session(id), options, 0));
    }
    measure_backlog(cx, id);
}

/// The session is back, or over.
pub(crate) fn unwatch_backlog(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.plane.session(id) else { return };
    if session.backlog.is_none() {
        return;
    }
    announce_full(cx, id, false);
    let Some(session) = cx.plane.session(id) else { return };
    session.backlog = None;
    let (tenant, filters) = (session.mount.tenant(), kept_filters(session));
    let Some(tenant) = cx.tenant(tenant) else { return };
    for (filter, _) in filters {
        tenant.away.remove(&filter, SubKey::session(id));
    }
}

/// The settings changed.
pub(crate) fn offline_limits_changed(cx: &mut Context) {
    let refuses = refuses_new(cx);
    let ids: Vec<SessionId> =
        cx.plane.sessions.iter().map(|(idx, generation, _)| SessionId { idx, generation }).collect();
    for id in ids {
        if !refuses {
            unwatch_backlog(cx, id);
        } else if cx.plane.session(id).is_some_and(|s| s.backlog.is_some()) {
            measure_backlog(cx, id);
        } else {
            watch_backlog(cx, id);
        }
    }
}

/// Asks the store what it keeps for the session.
fn measure_backlog(cx: &mut Context, id: SessionId) {
    if cx.plane.session(id).and_then(|s| s.backlog.as_ref()).is_none_or(|b| b.look.is_some()) {
        return;
    }
    let Some(read) = pages::log_read(cx, id) else { return };
    let read = read.bound(u64::MAX, u64::MAX);
    let op = cx.read(Op::Backlog { session: id }, read);
    if let Some(backlog) = cx.plane.session(id).and_then(|s| s.backlog.as_mut()) {
        backlog.look = Some((op, backlog.messages, backlog.bytes));
    }
}

pub(crate) fn backlog_read(
    cx: &mut Context,
    quotas: &mut Quotas,
    op: OpId,
    id: SessionId,
    result: ReadResult,
) {
    let limits = quotas.offline_limits(cx, id);
    let again = cx.plane.now.mono.after_millis(LOOK_MS);
    let Some(backlog) = cx.plane.session(id).and_then(|s| s.backlog.as_mut()) else { return };
    let Some((asked, messages, bytes)) = backlog.look.filter(|(asked, ..)| *asked == op) else { return };
    debug_assert_eq!(asked, op);
    backlog.look = None;
    let mut look_again = true;
    if let Some(Measured { kept, kept_bytes, upto, .. }) = reads::measured(result) {
        // What was counted since the look began may be in its answer as well: too much, until the next look.
        backlog.messages = kept + (backlog.messages - messages);
        backlog.bytes = kept_bytes + (backlog.bytes - bytes);
        backlog.upto.raise_to(&upto);
        let full = backlog.is_over(&limits);
        let newly = full && !backlog.full;
        announce_full(cx, id, full);
        look_again = full;
        quotas.observe_backlog(cx, id, kept, kept_bytes);
        if newly {
            quotas.offline_hit(cx, id, kept);
        }
    }
    let Some(backlog) = cx.plane.session(id).and_then(|s| s.backlog.as_mut()) else { return };
    if look_again && backlog.again.is_none() {
        backlog.again = Some(again);
        cx.at(again, Timer::Backlog(id));
    }
}

/// A full session may have room again.
pub(crate) fn backlog_due(cx: &mut Context, id: SessionId) {
    let now = cx.plane.now.mono;
    let Some(backlog) = cx.plane.session(id).and_then(|s| s.backlog.as_mut()) else { return };
    if backlog.again.is_some_and(|at| at <= now) {
        backlog.again = None;
        measure_backlog(cx, id);
    }
}

/// A message was appended: it counts for every absent session that will get it.
pub(crate) fn count_backlogs(cx: &mut Context, quotas: &mut Quotas, message: &Message, seq: Seq) {
    let Some(tenant) = cx.tenants.get(message.tenant.0 as usize) else { return };
    if tenant.away.is_empty() {
        return;
    }
    let mut lists = core::mem::take(&mut cx.lists);
    lists.clear();
    tenant.away.matches(message.topic(), &mut lists);
    let mut subs: Vec<Sub> = lists.iter().flat_map(|l| tenant.away.list(*l)).copied().collect();
    cx.lists = lists;
    subs.sort_by_key(|s| s.key);

    let mut counted = None;
    for sub in subs {
        let Target::Session(id) = sub.key.target() else { continue };
        let limits = quotas.offline_limits(cx, id);
        let Some(session) = cx.plane.session(id) else { continue };
        let own = sub.no_local() && session.uid == message.publisher;
        let Some(backlog) = &mut session.backlog else { continue };
        if own || counted == Some(id) || backlog.upto.covers(seq.partition(), seq) {
            continue;
        }
        counted = Some(id);
        backlog.messages += 1;
        backlog.bytes += message.size() as u64;
        if !backlog.full && backlog.is_over(&limits) {
            let messages = backlog.messages;
            announce_full(cx, id, true);
            quotas.offline_hit(cx, id, messages);
            measure_backlog(cx, id);
        }
    }
}

/// Tells all shards that a session is full, or is so no more.
fn announce_full(cx: &mut Context, id: SessionId, full: bool) {
    let Some(session) = cx.plane.session(id) else { return };
    let Some(backlog) = &mut session.backlog else { return };
    if core::mem::replace(&mut backlog.full, full) == full {
        return;
    }
    let (tenant, uid) = (session.mount.tenant(), session.uid);
    let filters: Arc<[Box<str>]> = kept_filters(session).into_iter().map(|(filter, _)| filter).collect();
    let counters = &mut cx.plane.counters;
    counters.offline_full = if full { counters.offline_full + 1 } else { counters.offline_full - 1 };
    session_full(cx, tenant, uid, &filters, full);
    for peer in cx.peers() {
        let filters = Arc::clone(&filters);
        cx.send(peer, PeerMsg::Full { tenant, session: uid, filters, full });
    }
}

/// A session, here or elsewhere, is full or is so no more.
pub(crate) fn session_full(
    cx: &mut Context,
    tenant: TenantId,
    uid: SessionUid,
    filters: &[Box<str>],
    full: bool,
) {
    let Some(tenant) = cx.tenant(tenant) else { return };
    for filter in filters {
        if full {
            tenant.full.insert(filter, FullSession(uid));
        } else {
            tenant.full.remove(filter, uid);
        }
    }
}

/// True if a full session wants messages of this topic.
pub(crate) fn is_offline_full(cx: &mut Context, tenant: TenantId, topic: &str) -> bool {
    let Some(tenant) = cx.tenants.get(tenant.0 as usize) else { return false };
    if tenant.full.is_empty() {
        return false;
    }
    cx.lists.clear();
    // Over the budget it is full for whoever it may be: on the safe side.
    let budget = cx.plane.settings.max_match_nodes;
    tenant.full.matches_within(topic, budget, &mut cx.lists) > budget || !cx.lists.is_empty()
}
