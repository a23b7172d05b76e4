//! Shows and purges the messages that a session is owed.

use crate::ask::Answer;
use crate::ask::inspect::Inspected;
use crate::clients::{Followup, Plane};
use crate::context::Context;
use crate::delivery::{offline, pages, reads};
use crate::ids::{OpId, SessionId};
use crate::pending::ops::{Op, Then};
use crate::persistence::Persistence;
use crate::quota::Quotas;
use crate::session::feed::Source;
use crate::store::port::{CommitResult, LogEntry, ReadResult, Refusal};
use crate::store::position::Position;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};

/// The most messages that are shown.
const SHOWN: usize = 100;
/// A limit that never applies. Without one, a cluster would read every message instead of counting.
pub(super) const ALL: u64 = u32::MAX as u64;

pub(super) fn peek(cx: &mut Context, token: u64, id: SessionId) -> Option<Answer> {
    if !cx.plane.session(id)?.feed().is_behind() {
        return shown(&mut cx.plane, id, &[]);
    }
    let read = pages::log_read(&mut cx.plane, id)?.page();
    cx.read(Op::Inspect { token, then: Then::Peek(id) }, read);
    None
}

fn shown(plane: &mut Plane, id: SessionId, logged: &[LogEntry]) -> Option<Answer> {
    let (now, session) = (plane.now.wall, plane.session(id)?);
    let unread =
        logged.iter().filter(|entry| !session.feed().read_pos().covers(entry.seq.partition(), entry.seq));
    let unsent = session
        .feed()
        .pending()
        .iter()
        .map(|queued| &queued.message)
        .chain(unread.map(|entry| &entry.message));
    let inflight =
        session.window().inflight().iter().filter_map(|entry| Some((entry.message.clone()?, true)));
    let all = inflight
        .chain(unsent.filter(|message| !message.is_expired(now)).map(|message| (message.clone(), false)));
    Some(Answer::Inspected(Inspected::Queue(all.take(SHOWN).collect())))
}

/// Retained messages and those of shared groups stay, because their senders track them.
pub(super) fn purge(
    cx: &mut Context,
    persistence: &mut Persistence,
    token: u64,
    id: SessionId,
) -> Option<Answer> {
    let session = cx.plane.session(id)?;
    if session.is_reloading() {
        return Some(Answer::Busy);
    }
    let count =
        session.feed_mut().retain(|queued| !matches!(queued.source, Source::Log | Source::Live)) as u64;
    cx.plane.dropped_of(id, Role::Receiver, Drop::Purged, &Lost::unseen(count, None));
    purge_log(cx, persistence, token, id, cx.plane.head.clone(), count)
}

/// Reads the next page to drop, or stores the cursor once `end` is reached.
fn purge_log(
    cx: &mut Context,
    persistence: &mut Persistence,
    token: u64,
    id: SessionId,
    end: Position,
    count: u64,
) -> Option<Answer> {
    let session = cx.plane.session(id)?;
    if session.feed().is_behind() && !session.feed().read_pos().covers_all(&end) {
        let read = pages::log_read(&mut cx.plane, id)?.page();
        // This replaces the session's own read, so nothing is delivered meanwhile.
        let op = cx.read(Op::Inspect { token, then: Then::Purge(id, end, count) }, read);
        cx.plane.session(id)?.feed_mut().begin_read(op);
        return None;
    }
    if session.conn().is_none() {
        session.stored_mut().mark_swept();
        persistence.store_swept(cx, id);
        offline::unwatch_backlog(cx, id);
        offline::watch_backlog(cx, id);
    } else if session.mark_cursor_moved() {
        cx.plane.followups.push(Followup::Moved(id));
    }
    if cx.plane.is_attached(id) {
        cx.plane.pump(id);
    }
    Some(Answer::Inspected(Inspected::Count(count)))
}

/// Continues an admin request after its read. Returns `None` if another read follows.
pub(crate) fn finish(
    then: Then,
    cx: &mut Context,
    quotas: &Quotas,
    persistence: &mut Persistence,
    (op, token): (OpId, u64),
    result: ReadResult,
) -> Option<Answer> {
    let failed = Some(Answer::Failed(CommitResult::Refused(Refusal::Unavailable)));
    match then {
        Then::Count => {
            reads::measured(result).map(|found| Answer::Inspected(Inspected::Count(found.kept))).or(failed)
        }
        Then::Peek(id) => reads::page(result)
            .map(|page| shown(&mut cx.plane, id, &page.entries).unwrap_or(Answer::Missing))
            .or(failed),
        Then::Purge(id, end, count) if pages::take_read(&mut cx.plane, op, id) => {
            let answer = reads::page(result).map_or(failed, |page| {
                let mut dropped = 0;
                if !pages::subscribed_since(&mut cx.plane, id) {
                    pages::take_page(cx, id, page, |_, _| dropped += 1);
                }
                cx.plane.dropped_of(id, Role::Receiver, Drop::Purged, &Lost::unseen(dropped, None));
                purge_log(cx, persistence, token, id, end, count + dropped)
            });
            pages::read_next(cx, quotas, id);
            answer
        }
        Then::Purge(..) => Some(Answer::Busy),
    }
}
