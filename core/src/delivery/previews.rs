//! Shows a connector the part of its backlog that it has not received, without changing its session. It tries those messages
//! to tell a long run of bad ones from an outage (`connector/dispatch/sweep.rs`).

use crate::conn::flow_control::{PageEnd, PreviewMark, PreviewRequest};
use crate::context::Context;
use crate::delivery::pages::{self, PAGE_BYTES, PAGE_MESSAGES};
use crate::ids::{ConnId, SessionId};
use crate::message::QoS;
use crate::pending::ops::Op;
use crate::session::Session;
use crate::session::presence::is_unescaped;
use crate::store::position::{Partition, Position, Seq};
use crate::store::read::{LogEntry, LogPage, ReadResult};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;

/// The logged messages that a session has yet to send on its connection.
struct Unsent {
    after: Position,
    /// The earlier ones that the connector has returned.
    returned: BTreeSet<(Partition, Seq)>,
}

impl Unsent {
    fn of(session: &Session, head: &Position) -> Unsent {
        let returned = session.window().inflight().iter().filter(|entry| !entry.sent);
        Unsent {
            after: session.feed().floor(head),
            returned: returned.filter_map(|entry| entry.pos).collect(),
        }
    }

    fn floor(&self) -> Position {
        let mut floor = self.after.clone();
        for (partition, seq) in &self.returned {
            floor.lower(*partition, Seq(seq.0.saturating_sub(1)));
        }
        floor
    }

    fn contains(&self, seq: Seq) -> bool {
        !self.after.covers(seq.partition(), seq) || self.returned.contains(&seq.located())
    }
}

/// Starts the read for a request. Every request gets one page.
pub(super) fn read(cx: &mut Context, conn: ConnId, id: SessionId, request: PreviewRequest) {
    let head = cx.clients.head.clone();
    let Some(session) = cx.clients.live_session(id) else { return };
    let mut from = Unsent::of(session, &head).floor();
    from.raise_to(&request.after);
    // Another read would hide a change of the filters from the session's own read.
    let must_wait = session.have_log_filters_changed() && session.feed().is_reading();
    if must_wait || from.covers_all(&head) {
        return send_empty_page(cx, conn, from);
    }
    let Some(reader) = pages::log_read(&mut cx.clients, id) else { return };
    let read = reader.page_after(from.clone(), PAGE_MESSAGES as u32, PAGE_BYTES);
    let max_bytes = u32::try_from(request.max_bytes).unwrap_or(u32::MAX);
    cx.read(Op::Preview { conn, session: id, from: Box::new(from), max_bytes }, read);
}

/// Responds with the page that was read after `from`.
pub(crate) fn page_read(
    cx: &mut Context,
    conn: ConnId,
    id: SessionId,
    from: Position,
    max_bytes: usize,
    result: ReadResult,
) {
    if cx.clients.session(id).is_none_or(|session| session.conn() != Some(conn)) {
        return;
    }
    let Some(page) = result.into_page() else { return send_empty_page(cx, conn, from) };
    send_mark(cx, conn, &PreviewMark::Start);
    let end = send_messages(cx, conn, id, from, max_bytes, page);
    send_mark(cx, conn, &PreviewMark::End(end));
}

fn send_messages(
    cx: &mut Context,
    conn: ConnId,
    id: SessionId,
    from: Position,
    mut room: usize,
    page: LogPage,
) -> PageEnd {
    let head = cx.clients.head.clone();
    let mut upto = from.clone();
    let Some(session) = cx.clients.live_session(id) else { return PageEnd { upto, next_bytes: None } };
    let unsent = Unsent::of(session, &head);
    cx.meter.charge(session.window().inflight().len() + page.entries.len() * (1 + session.rule_work()));
    for entry in page.entries {
        if unsent.contains(entry.seq)
            && let Some(retain) = retain_flag_if_owed(cx, id, &entry)
        {
            let size = entry.message.size();
            if size > room {
                return PageEnd { upto, next_bytes: Some(size) };
            }
            room -= size;
            cx.clients.send_preview(conn, &entry.message, entry.seq.located(), retain);
        }
        upto.raise(entry.seq.partition(), entry.seq);
    }
    upto.raise_to(&page.upto);
    let is_last = upto.covers_all(&head) || upto == from;
    PageEnd { upto, next_bytes: (!is_last).then_some(0) }
}

/// `None` unless the session would deliver the message with QoS 1 now.
fn retain_flag_if_owed(cx: &mut Context, id: SessionId, entry: &LogEntry) -> Option<bool> {
    let message = &entry.message;
    let grant = pages::grant_of(cx, id, message, entry.spilled, entry.seq.located())?;
    let now = cx.clients.now.wall;
    let session = cx.clients.session(id)?;
    let is_owed = session.qos_of_logged(&message.parts(), grant.qos) > QoS::AtMostOnce
        && !message.is_expired(now)
        && !is_unescaped(message.topic())
        && session.may_receive(message.topic(), message.stored_props());
    is_owed.then_some(grant.retain)
}

fn send_empty_page(cx: &mut Context, conn: ConnId, upto: Position) {
    send_mark(cx, conn, &PreviewMark::Start);
    send_mark(cx, conn, &PreviewMark::End(PageEnd { upto, next_bytes: None }));
}

fn send_mark(cx: &mut Context, conn: ConnId, mark: &PreviewMark) {
    cx.clients.write(conn, |conn| mark.encode(conn.out_mut().tail()));
}
