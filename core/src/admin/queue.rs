//! Shows and purges the messages that a session is owed.

use crate::admin::stored_purge;
use crate::admin_request::AdminResponse;
use crate::admin_request::inspect::{HistoryPage, Inspected, MAX_SHOWN, PurgeCounts};
use crate::clients::{Clients, Followup};
use crate::context::Context;
use crate::delivery::{flow_control, offline, pages};
use crate::ids::{OpId, SessionId};
use crate::pending::ops::{AdminRead, Op, PeekProgress};
use crate::persistence::{Persistence, store_pending};
use crate::quota::Quotas;
use crate::session::feed::{Queued, Source};
use crate::store::position::Position;
use crate::store::read::{LogEntry, ReadResult};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A peek reads at most this many pages to get past the messages that only a history holds.
const MAX_FURTHER_PAGES: u64 = 128;
/// It reads no further page once it holds this much.
const ENOUGH_BYTES: usize = 256 << 10;

pub(super) fn peek(cx: &mut Context, token: u64, id: SessionId) -> Option<AdminResponse> {
    // A connected session may have paused because its window does not fit into memory.
    if !cx.clients.is_attached(id)
        && let Some(read) = pages::missing_bodies_read(&mut cx.clients, id)
    {
        cx.read(Op::Inspect { token, purpose: AdminRead::Bodies(id) }, read);
        return None;
    }
    peek_with(cx, token, id, Vec::new())
}

fn peek_with(cx: &mut Context, token: u64, id: SessionId, bodies: Vec<LogEntry>) -> Option<AdminResponse> {
    if !cx.clients.session(id)?.feed().is_behind() {
        return shown(&mut cx.clients, id, &bodies, &[]);
    }
    let read = pages::log_read(&mut cx.clients, id)?.page();
    let purpose = if bodies.is_empty() { AdminRead::Peek(id) } else { AdminRead::PeekWithBodies(id, bodies) };
    cx.read(Op::Inspect { token, purpose }, read);
    None
}

/// Adds a page to a peek. Returns `None` if another read follows.
fn peek_page(
    cx: &mut Context,
    token: u64,
    id: SessionId,
    mut progress: PeekProgress,
    result: ReadResult,
) -> Option<AdminResponse> {
    let Some(page) = result.into_page() else { return Some(AdminResponse::ReadFailed) };
    let is_last = page.upto.covers_all(&cx.clients.head);
    let Some(session) = cx.clients.session(id) else { return Some(AdminResponse::Missing) };
    let mut has_skipped = progress.further_pages > 0;
    for entry in page.entries {
        if session.receives_only_live(entry.message.stored_props()) {
            has_skipped = true;
        } else {
            progress.queued.push(entry);
        }
    }
    let bytes: usize = progress.queued.iter().map(|entry| entry.message.size()).sum();
    let has_enough = progress.queued.len() >= MAX_SHOWN || bytes >= ENOUGH_BYTES;
    let is_done = is_last || has_enough || progress.further_pages >= MAX_FURTHER_PAGES;
    // Another read would hide a change of the filters from the session's own read.
    if is_done || !has_skipped || session.have_log_filters_changed() {
        if has_skipped && !is_last && progress.queued.is_empty() {
            // The rest of the log may hold queued messages, so an empty list could be wrong.
            return Some(AdminResponse::Busy);
        }
        return shown(&mut cx.clients, id, &progress.bodies, &progress.queued);
    }
    progress.further_pages += 1;
    let read = pages::log_read(&mut cx.clients, id)?.search_after(page.upto);
    cx.read(Op::Inspect { token, purpose: AdminRead::PeekFurther(id, Box::new(progress)) }, read);
    None
}

fn shown(
    clients: &mut Clients,
    id: SessionId,
    bodies: &[LogEntry],
    logged: &[LogEntry],
) -> Option<AdminResponse> {
    let (now, session) = (clients.now.wall, clients.session(id)?);
    let unread =
        logged.iter().filter(|entry| !session.feed().read_pos().covers(entry.seq.partition(), entry.seq));
    let unsent = session
        .feed()
        .pending()
        .iter()
        .map(|queued| &queued.message)
        .chain(unread.map(|entry| &entry.message));
    let inflight = session.window().inflight().iter().filter(|entry| !entry.is_purged).filter_map(|entry| {
        let stored = || bodies.iter().find(|body| entry.pos.is_some_and(|(_, seq)| seq == body.seq));
        Some((entry.message.clone().or_else(|| Some(stored()?.message.clone()))?, true))
    });
    let all = inflight
        .chain(unsent.filter(|message| !message.is_expired(now)).map(|message| (message.clone(), false)));
    Some(AdminResponse::Inspected(Inspected::Queue(all.take(MAX_SHOWN).collect())))
}

/// Retained messages and those of shared groups stay, because their senders track them.
pub(super) fn purge(
    cx: &mut Context,
    persistence: &mut Persistence,
    token: u64,
    id: SessionId,
) -> Option<AdminResponse> {
    let session = cx.clients.session(id)?;
    if session.is_reloading() {
        return Some(AdminResponse::Busy);
    }
    let count =
        session.feed_mut().retain(|queued| !matches!(queued.source, Source::Log | Source::Live)) as u64;
    cx.clients.dropped_of(id, Role::Receiver, Drop::Purged, &Lost::unseen(count, None));
    purge_log(cx, persistence, token, id, cx.clients.head.clone(), count)
}

/// Reads the next page to drop, or stores the cursor once `end` is reached.
fn purge_log(
    cx: &mut Context,
    persistence: &mut Persistence,
    token: u64,
    id: SessionId,
    end: Position,
    count: u64,
) -> Option<AdminResponse> {
    let session = cx.clients.session(id)?;
    if session.feed().is_behind() && !session.feed().read_pos().covers_all(&end) {
        let read = pages::log_read(&mut cx.clients, id)?.page();
        // This replaces the session's own read, so nothing is delivered meanwhile.
        let op = cx.read(Op::Inspect { token, purpose: AdminRead::Purge(id, end, count) }, read);
        cx.clients.session(id)?.feed_mut().begin_read(op);
        return None;
    }
    // Only now, because a page skips the messages in flight and would otherwise count them again.
    let counts = purge_inflight(cx, id, count)?;
    let session = cx.clients.session(id)?;
    if session.conn().is_none() {
        session.stored_mut().mark_changed_offline();
        persistence.store_if_changed_offline(cx, id);
        offline::unwatch_backlog(cx, id);
        offline::watch_backlog(cx, id);
    } else if session.mark_cursor_moved() {
        cx.clients.followups.push(Followup::Moved(id));
    }
    if cx.clients.is_attached(id) {
        store_pending(cx, id);
        cx.clients.pump(id);
    }
    if cx.clients.session(id).is_some_and(|session| session.is_stored()) {
        stored_purge::begin(cx, token, id, counts);
        return None;
    }
    Some(AdminResponse::Inspected(Inspected::Purged(counts)))
}

/// Drops the messages in flight, and adds them to the `unsent` ones. That includes those of a connected client, whose link may
/// have died unnoticed. A running connector has its messages, and finishes them.
fn purge_inflight(cx: &mut Context, id: SessionId, unsent: u64) -> Option<PurgeCounts> {
    let is_running_connector = flow_control::applies(&mut cx.clients, id);
    let session = cx.clients.session(id)?;
    let marked = if is_running_connector { 0 } else { session.window_mut().mark_purged() };
    let next_write = session.stored().version() + 1;
    session.window_mut().end_purged(next_write);
    let inflight = session.window().inflight().iter().filter(|entry| entry.may_still_arrive()).count() as u64;
    cx.clients.dropped_of(id, Role::Receiver, Drop::Purged, &Lost::unseen(marked, None));
    Some(PurgeCounts { dropped: unsent + marked, inflight })
}

/// Continues an admin request after its read. Returns `None` if another read follows. A purge counts a message if `was_waiting`.
pub(crate) fn finish(
    purpose: AdminRead,
    cx: &mut Context,
    quotas: &Quotas,
    persistence: &mut Persistence,
    was_waiting: &mut dyn FnMut(SessionId, &Queued) -> bool,
    (op, token): (OpId, u64),
    result: ReadResult,
) -> Option<AdminResponse> {
    let failed = Some(AdminResponse::ReadFailed);
    match purpose {
        AdminRead::Count => result
            .into_measured()
            .map(|found| AdminResponse::Inspected(Inspected::Count(found.kept)))
            .or(failed),
        AdminRead::Peek(id) => peek_page(cx, token, id, PeekProgress::default(), result),
        AdminRead::Bodies(id) if cx.clients.session(id).is_none() => Some(AdminResponse::Missing),
        AdminRead::Bodies(id) => {
            result.into_page().map_or(failed, |page| peek_with(cx, token, id, page.entries))
        }
        AdminRead::PeekWithBodies(id, bodies) => {
            peek_page(cx, token, id, PeekProgress { bodies, ..PeekProgress::default() }, result)
        }
        AdminRead::PeekFurther(id, progress) => peek_page(cx, token, id, *progress, result),
        AdminRead::Purge(id, end, count) if pages::take_read(&mut cx.clients, op, id) => {
            let response = result.into_page().map_or(failed, |page| {
                let mut dropped = 0;
                if !pages::subscribed_since(&mut cx.clients, id) {
                    pages::take_page(cx, id, page, |_, purged| {
                        dropped += u64::from(was_waiting(id, &purged))
                    });
                }
                cx.clients.dropped_of(id, Role::Receiver, Drop::Purged, &Lost::unseen(dropped, None));
                purge_log(cx, persistence, token, id, end, count + dropped)
            });
            pages::read_next(cx, quotas, id);
            response
        }
        AdminRead::History(end) => result
            .into_page()
            .map(|page| {
                AdminResponse::Inspected(Inspected::History(HistoryPage {
                    has_gap: page.trimmed > 0 || !page.lost.is_empty(),
                    is_last: page.upto.covers_all(&end),
                    messages: page.entries.into_iter().map(|entry| entry.message).collect(),
                    upto: page.upto,
                }))
            })
            .or(failed),
        AdminRead::Purge(..) => Some(AdminResponse::Busy),
    }
}
