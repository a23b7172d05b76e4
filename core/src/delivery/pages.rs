//! Reads the log page by page for a session that has reconnected or fallen behind, until it is live again.
//!
//! A session is *live* while it receives messages as they are published, and *behind* while it reads them
//! from the log. When a client reconnects, `resume_flow` takes these steps in order: it reloads the bodies of
//! in-flight messages that a restart has lost, resends those messages, drops the oldest part of a backlog
//! that exceeds the offline limits, and reads the rest.

use crate::clients::{Clients, Followup};
use crate::context::Context;
use crate::delivery::{flow_control, qos};
use crate::identity::RESERVED_PREFIX;
use crate::ids::{OpId, SessionId, TenantId};
use crate::invariant::DebugExpect;
use crate::message::{Message, QoS};
use crate::peer::PeerMsg;
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::planted::{Planted, is_planted};
use crate::policy::gap::is_in_gap;
use crate::quota::Quotas;
use crate::session::feed::{Queued, Source};
use crate::session::outgoing::Grant;
use crate::session::oversized::Oversized;
use crate::session::window::{Inflight, Stage};
use crate::session::{SubKey, Subscription};
use crate::settings::WhenFull;
use crate::store::port::{Append, CommitResult, Durability, Write};
use crate::store::position::{EMBEDDED, Partition, Seq};
use crate::store::read::{BacklogScope, LogPage, LogRead, Measured, Measurement, ReadResult};
use crate::store::reader::Reader;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use crate::topic;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use smallvec::SmallVec;

/// Maximum bytes requested per page.
pub(super) const PAGE_BYTES: u32 = 256 * 1024;
/// Maximum messages requested per page.
pub(super) const PAGE_MESSAGES: usize = 256;
/// Delay before retrying a failed read, in ms.
const RETRY_MS: u64 = 1000;
/// A session with at most this many subscriptions matches them one by one; a larger one uses the index.
const MATCH_ONE_BY_ONE: usize = 32;

/// Resumes delivery to a session that came online: reloads missing bodies, resends in-flight messages, then
/// reads the log.
pub(crate) fn resume_flow(cx: &mut Context, quotas: &Quotas, id: SessionId) {
    let Some(session) = cx.clients.live_session(id) else { return };
    if session.window().is_closed() {
        return check_bound(cx, quotas, id);
    }
    session.window_mut().inherit();
    let retained = session.replays().missing_bodies();
    if !retained.is_empty() {
        session.set_reloading(true);
        let tenant = session.tenant();
        request_retained_bodies(cx, id, tenant, retained);
        return;
    }
    session.set_reloading(false);
    if let Some(read) = missing_bodies_read(&mut cx.clients, id) {
        let op = cx.read(Op::Reload { session: id }, read);
        if let Some(session) = cx.clients.session(id) {
            session.set_reloading(true);
            session.feed_mut().begin_read(op);
        }
        return;
    }
    resend_and_continue(cx, quotas, id);
}

/// Reads the in-flight messages that are not in memory, if there are any.
pub(crate) fn missing_bodies_read(clients: &mut Clients, id: SessionId) -> Option<crate::store::read::Read> {
    let inflight = clients.session(id)?.window().inflight().iter();
    let missing = inflight.filter(|entry| entry.message.is_none() && entry.stage == Stage::Sent);
    let mut seqs: Vec<Seq> = missing.filter_map(|entry| entry.pos.map(|(_, seq)| seq)).collect();
    if seqs.is_empty() {
        return None;
    }
    seqs.sort_unstable();
    let reader = log_read(clients, id)?;
    let session = clients.session(id)?;
    let filters = session.subscriptions().keys().chain(session.stored().removed_filters());
    Some(reader.at(seqs, filters.map(|filter| &**filter)))
}

fn resend_and_continue(cx: &mut Context, quotas: &Quotas, id: SessionId) {
    qos::resend(cx, id);
    // A connector's backlog is measured when it connects, and not each time its window opens.
    if !flow_control::applies(&mut cx.clients, id) {
        check_bound(cx, quotas, id);
    }
    cx.clients.pump(id);
}

/// Handles the result of reloading the bodies of in-flight messages.
pub(crate) fn bodies_read(cx: &mut Context, quotas: &Quotas, op: OpId, id: SessionId, result: ReadResult) {
    if !take_read(&mut cx.clients, op, id) {
        return;
    }
    let retry_at = cx.clients.now.mono.after_millis(RETRY_MS);
    let Some(session) = cx.clients.live_session(id) else { return };
    let Some(page) = result.into_page() else {
        // The session stays marked as reloading, so the retry starts the reload again.
        cx.set_timer(retry_at, Timer::Retry(id));
        return;
    };
    session.set_reloading(false);
    let damaged = page.lost.len() as u64;
    for lost in page.lost {
        // A QoS 1 delivery ends here. QoS 2 ends with PUBREL, as for a trimmed body.
        let is_lost = |e: &Inflight| e.pos == Some((EMBEDDED, lost)) && e.stage == Stage::Sent;
        session.window_mut().retain(|e| !(is_lost(e) && e.qos == QoS::AtLeastOnce));
        // It is counted here, and not again as trimmed.
        session.window_mut().unacknowledged_mut().filter(|e| is_lost(e)).for_each(|e| e.pos = None);
    }
    for entry in page.entries {
        for inflight in session.window_mut().unacknowledged_mut() {
            if inflight.pos.is_some_and(|(_, seq)| seq == entry.seq) {
                inflight.message = Some(Arc::clone(&entry.message));
            }
        }
    }
    cx.clients.dropped_of(id, Role::Receiver, Drop::StoreDamaged, &Lost::unseen(damaged, None));
    resend_and_continue(cx, quotas, id);
}

/// Clears the session's pending read and returns true if that read is `op`.
pub(crate) fn take_read(clients: &mut Clients, op: OpId, id: SessionId) -> bool {
    clients.session(id).is_some_and(|session| session.feed_mut().end_read(op))
}

/// Whether the session's filters have changed since it issued its read. The store may have run the read after
/// the SUBACK, in which case the result skips messages that match the new subscription.
pub(crate) fn subscribed_since(clients: &mut Clients, id: SessionId) -> bool {
    clients.session(id).is_some_and(|s| s.have_log_filters_changed())
}

/// Applies the offline limits to the backlog, if the session is far enough behind to exceed them.
fn check_bound(cx: &mut Context, quotas: &Quotas, id: SessionId) {
    let head = cx.clients.head.clone();
    let limits = quotas.offline_limits(&cx.clients, id);
    let unchecked = quotas.unchecked_messages(&cx.clients, id);
    let Some(session) = cx.clients.live_session(id) else { return };
    // An upper bound on the number of unread messages. `Position::distance_to` would not be one, because it
    // counts several messages that are stored together as one.
    let behind = head
        .iter()
        .map(|(partition, seq)| seq.0.saturating_sub(session.feed().read_pos().get(partition).0))
        .fold(0, u64::saturating_add);
    if limits.when_full == WhenFull::RefuseNew || !session.feed().is_behind() || behind <= unchecked {
        return;
    }
    let own = session.own_messages();
    let Some(read) = log_read(&mut cx.clients, id).debug_expect("the session exists") else { return };
    let limit = Measurement::Limit { max_count: limits.max_messages, max_bytes: limits.max_bytes };
    let op = cx.read(Op::Bound { session: id }, read.bound_without(own, limit));
    if let Some(session) = cx.clients.session(id) {
        session.feed_mut().begin_read(op);
    }
}

/// Handles the store's response to `check_bound`: skips the oldest messages that exceed the offline limits,
/// counts them as dropped and starts reading the rest.
pub(crate) fn bound_read(cx: &mut Context, quotas: &mut Quotas, op: OpId, id: SessionId, result: ReadResult) {
    if !take_read(&mut cx.clients, op, id) {
        return;
    }
    let max_bytes = quotas.offline_limits(&cx.clients, id).max_bytes;
    if subscribed_since(&mut cx.clients, id) {
        check_bound(cx, quotas, id);
    } else if let Some(Measured { floor, dropped, kept, kept_bytes, has_oversized, upto }) =
        result.into_measured()
        && let Some(session) = cx.clients.session(id)
    {
        session.feed_mut().skip_to(&floor);
        if has_oversized {
            session.feed_mut().set_oversized(Oversized { larger_than: max_bytes, upto });
        }
        if dropped > 0 {
            session.note_over_limit();
        }
        cx.clients.dropped_of(id, Role::Receiver, Drop::OfflineLimit, &Lost::unseen(dropped, None));
        quotas.observe_backlog(&cx.clients, id, kept, kept_bytes);
        if dropped > 0 || has_oversized {
            quotas.offline_hit(&cx.clients, id, kept);
        }
    }
    // If the measurement failed, the whole backlog is kept: better to exceed the limit than to lose messages
    // uncounted.
    read_next(cx, quotas, id);
}

/// Describes a read of the log with the session's filters, from its read position, sized to the room in its
/// queue. `None` if the session has ended.
pub(crate) fn log_read(clients: &mut Clients, id: SessionId) -> Option<Reader> {
    let now = clients.now.wall;
    let settings = &clients.settings;
    let max_messages = settings.queue_messages;
    let max_bytes = settings.queue_bytes;
    let session = clients.session(id)?;
    let filters = session.log_filters();
    let (queued, queued_bytes) = session.feed().load();
    let room = max_messages.saturating_sub(queued).clamp(1, PAGE_MESSAGES);
    let bytes = max_bytes.saturating_sub(queued_bytes).clamp(1, PAGE_BYTES as usize);
    let read = LogRead {
        tenant: session.tenant(),
        filters,
        spill_of: Some(session.uid()),
        after: session.feed().read_pos().clone(),
        max_entries: room as u32,
        max_bytes: bytes as u32,
        now,
    };
    Some(Reader::new(read, BacklogScope::of_session(session.client_id()), session.is_persistent()))
}

/// Requests the next page if the session is behind and its queue has room.
pub(crate) fn read_next(cx: &mut Context, quotas: &Quotas, id: SessionId) {
    let settings = &cx.clients.settings;
    let max_messages = settings.queue_messages / 2;
    let max_bytes = settings.queue_bytes / 2;
    // Before CONNACK the session is in no index, so it would miss messages if a read made it live now.
    if !cx.clients.is_attached(id) {
        return;
    }
    let Some(session) = cx.clients.live_session(id) else { return };
    if session.window().is_closed() {
        return;
    }
    if session.is_reloading() && !session.feed().is_reading() {
        resume_flow(cx, quotas, id);
        return;
    }
    if !session.feed().wants_page(max_messages, max_bytes) {
        return;
    }
    let Some(read) = log_read(&mut cx.clients, id).debug_expect("the session exists") else { return };
    let op = cx.read(Op::Page { session: id }, read.page());
    if let Some(session) = cx.clients.session(id) {
        session.feed_mut().begin_read(op);
    }
}

/// Queues the messages of a page and requests the next one.
pub(crate) fn page_read(cx: &mut Context, quotas: &Quotas, op: OpId, id: SessionId, result: ReadResult) {
    if !take_read(&mut cx.clients, op, id) || cx.clients.session(id).is_some_and(|s| s.window().is_closed()) {
        return;
    }
    let Some(page) = result.into_page() else {
        let retry_at = cx.clients.now.mono.after_millis(RETRY_MS);
        cx.set_timer(retry_at, Timer::Retry(id));
        return;
    };
    if subscribed_since(&mut cx.clients, id) {
        read_next(cx, quotas, id);
        return;
    }
    take_page(cx, id, page, |cx, queued| {
        cx.clients.counters.replayed += 1;
        cx.clients.enqueue(id, queued);
    });
    let head = cx.clients.head.clone();
    let Some(session) = cx.clients.live_session(id) else { return };
    session.feed_mut().catch_up(&head);
    cx.clients.pump(id);
    read_next(cx, quotas, id);
}

/// Advances the session past a page, and passes the messages that it must receive to `take`.
pub(crate) fn take_page(
    cx: &mut Context,
    id: SessionId,
    mut page: LogPage,
    mut take: impl FnMut(&mut Context, Queued),
) {
    cx.clients.dropped_of(id, Role::Receiver, Drop::LogTrimmed, &Lost::unseen(page.trimmed, None));
    let Some(session) = cx.clients.live_session(id) else { return };
    let after = session.feed().read_pos().get(EMBEDDED);
    if page.may_have_lost_after(after)
        && session.is_persistent()
        && !session.only_shares()
        && !cx.is_clustered()
    {
        // The gap was trimmed by age or by the tenant's byte limit. In a cluster, gaps can also be other
        // records.
        cx.clients.dropped_of(id, Role::Receiver, Drop::LogTrimmed, &Lost::unseen(1, None));
    }
    for lost in page.lost {
        let Some(session) = cx.clients.live_session(id) else { return };
        if !session.window().inflight().iter().any(|e| e.is_copy_of((EMBEDDED, lost))) {
            cx.clients.dropped_of(id, Role::Receiver, Drop::StoreDamaged, &Lost::unseen(1, None));
        }
    }
    let Some(session) = cx.clients.live_session(id) else { return };
    let gaps = cx.policies.of(session.tenant()).gaps_of(session.client_id());
    if !gaps.is_empty() {
        // A dead letter can be sent again during a gap.
        page.entries.retain(|entry| {
            entry.message.topic().starts_with(RESERVED_PREFIX) || !is_in_gap(gaps, entry.seq, &entry.message)
        });
    }
    // A connector's window holds thousands of messages, so it is searched once for the whole page.
    let first = page.entries.iter().map(|entry| entry.seq.located()).min();
    let in_flight = first.map(|first| session.window().copies_from(first)).unwrap_or_default();
    for entry in page.entries {
        let Some(session) = cx.clients.live_session(id) else { return };
        if session.receives_only_live(entry.message.stored_props()) {
            continue;
        }
        let pos = entry.seq.located();
        let comes_as_overflow = !entry.spilled && session.feed().overflows(pos);
        let injected_bug = is_planted(Planted::DuplicateOnResume);
        if comes_as_overflow || !injected_bug && in_flight.binary_search(&pos).is_ok() {
            continue;
        }
        let Some(grant) = grant_of(cx, id, &entry.message, entry.spilled, pos) else { continue };
        let Some(session) = cx.clients.session(id) else { return };
        let qos = session.qos_of_logged(&entry.message.parts(), grant.qos);
        if grant.qos == QoS::AtMostOnce {
            // A QoS 0 subscription receives messages only live.
            continue;
        }
        // Permissions are checked when the message is sent.
        if crate::session::presence::is_unescaped(entry.message.topic()) {
            cx.clients.dropped_of(
                id,
                Role::Receiver,
                Drop::NotAuthorized,
                &Lost::message(&entry.message, qos),
            );
            continue;
        }
        take(
            cx,
            Queued {
                message: entry.message,
                pos: Some(pos),
                source: Source::Log,
                qos,
                retain: grant.retain,
                sub_ids: grant.sub_ids,
            },
        );
    }
    if let Some(session) = cx.clients.session(id) {
        session.feed_mut().page_ended(&page.upto);
        // Otherwise the next owner would count the same loss again.
        if page.trimmed > 0 && session.mark_cursor_moved() {
            cx.clients.followups.push(Followup::Moved(id));
        }
    }
}

/// The delivery options for a logged message; `None` if no current subscription matches.
pub(super) fn grant_of(
    cx: &mut Context,
    id: SessionId,
    message: &Message,
    spilled: bool,
    pos: (Partition, Seq),
) -> Option<Grant> {
    let session = cx.clients.session(id)?;
    let own = session.uid() == message.publisher;
    let mut grant: Option<Grant> = None;
    let mut add = |qos: QoS, no_local: bool, retain_as_published: bool, sub_id: u32| {
        if no_local && own {
            return;
        }
        let grant = grant.get_or_insert(Grant { qos, retain: false, sub_ids: SmallVec::new() });
        grant.qos = grant.qos.max(qos);
        grant.retain |= retain_as_published && message.retain;
        if sub_id != 0 {
            grant.sub_ids.push(sub_id);
        }
    };
    // The index does not record where a subscription starts.
    let older = !spilled && session.may_predate_subscription(pos);
    if older || session.subscriptions().len() <= MATCH_ONE_BY_ONE {
        let ignores_start = spilled || is_planted(Planted::FilterStartIgnored);
        let mut add_if_started = |s: &Subscription| {
            if ignores_start || !s.start().covers(pos.0, pos.1) {
                add(s.qos_at(pos), s.is_no_local_at(pos), s.options().retain_as_published, s.id());
            }
        };
        if session.subscriptions().len() <= MATCH_ONE_BY_ONE {
            let matching = session.subscriptions().iter().filter(|(f, _)| topic::matches(f, message.topic()));
            matching.for_each(|(_, s)| add_if_started(s));
        } else {
            topic::ordered::for_each_match(session.subscriptions(), message.topic(), add_if_started);
        }
        return grant;
    }
    let key = SubKey::session(id);
    let tenant = cx.tenants.get_mut(message.tenant.0 as usize)?;
    let mut lists = core::mem::take(&mut cx.lists);
    lists.clear();
    tenant.index().matches(message.topic(), &mut lists);
    for list in &lists {
        if let Some(sub) = tenant.index().get_in(*list, key) {
            add(sub.qos(), sub.no_local(), sub.retain_as_published(), sub.id);
        }
    }
    cx.lists = lists;
    grant
}

/// Appends a message to the log for this session only, because the session is behind.
pub(crate) fn spill(cx: &mut Context, id: SessionId, message: Arc<Message>) {
    let uid = cx.clients.uid_of(id);
    let append =
        Append { message, partition: EMBEDDED, log: true, retain: false, spill: Some(Arc::from([uid])) };
    cx.commit(Op::Spill { session: id }, alloc::vec![Write::Append(append)], Durability::Memory);
}

/// Handles the result of a `spill`. Reading continues once no more spills are in flight.
pub(crate) fn spill_stored(cx: &mut Context, quotas: &Quotas, id: SessionId, result: &CommitResult) {
    if !matches!(result, CommitResult::Done { .. }) {
        cx.clients.dropped_of(id, Role::Receiver, Drop::StoreRefused, &Lost::unseen(1, None));
    }
    let Some(session) = cx.clients.session(id) else { return };
    session.feed_mut().end_spill(result);
    if !session.feed().is_spilling() {
        read_next(cx, quotas, id);
    }
}

/// Requests the bodies of in-flight retained messages from the home shard.
fn request_retained_bodies(cx: &mut Context, id: SessionId, tenant: TenantId, names: Vec<Box<str>>) {
    let fence = (EMBEDDED, cx.clients.head.get(EMBEDDED));

    let home = cx.home(tenant);
    cx.send(home, PeerMsg::RetainedGet { tenant, session: id, fence, names });
}

/// Handles the reloaded bodies of in-flight retained messages. A replaced message is missing; its successor
/// arrives through the subscription.
pub(crate) fn retained_bodies_read(
    cx: &mut Context,
    quotas: &Quotas,
    id: SessionId,
    entries: &[(Seq, Arc<Message>)],
) {
    let attached = cx.clients.is_attached(id);
    let Some(session) = cx.clients.session(id) else { return };
    if !session.replays_mut().clear_missing_bodies() {
        return;
    }
    for entry in session.window_mut().unacknowledged_mut() {
        let body = entries.iter().find(|(seq, _)| entry.pos == Some(seq.located()));
        if let (Some((_, message)), None) = (body, &entry.message) {
            entry.message = Some(Arc::clone(message));
        }
    }
    if attached {
        resume_flow(cx, quotas, id);
    }
}
