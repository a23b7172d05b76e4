//! Sends a connector *previews*: copies of the messages that wait in its backlog, beyond its delivery window.
//!
//! If a target rejects every message in the window, either those messages are bad or the target is broken. The connector finds
//! out by trying later ones (`connector/dispatch/sweep.rs`). A preview is not a delivery: it moves no cursor and is never
//! acknowledged, and the session still delivers the message in its turn.
//!
//! Each [`PreviewRequest`] gets one page, which may be empty: a start mark, the previews and an end mark. [`read`] asks the store
//! for the messages, and [`page_read`] sends them.

use crate::conn::flow_control::{NextPage, PageEnd, PreviewMark, PreviewRequest};
use crate::context::Context;
use crate::delivery::pages::{self, PAGE_BYTES, PAGE_MESSAGES};
use crate::ids::{ConnId, SessionId};
use crate::message::QoS;
use crate::pending::ops::Op;
use crate::session::Session;
use crate::session::outgoing::Grant;
use crate::session::presence::is_unescaped;
use crate::store::position::{Partition, Position, Seq};
use crate::store::read::{LogEntry, LogPage, ReadResult};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;

/// The logged messages that a session has yet to send on its connection.
struct Unsent {
    /// All messages after this position are unsent.
    after: Position,
    /// So are these earlier ones, which the connector returned when it closed its window.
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

    /// The position before the oldest of them.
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

/// Starts to read the log for a request, or responds with an empty page.
pub(super) fn read(cx: &mut Context, conn: ConnId, id: SessionId, request: PreviewRequest) {
    let head = cx.clients.head.clone();
    let Some(session) = cx.clients.live_session(id) else { return };
    let mut from = Unsent::of(session, &head).floor();
    from.raise_to(&request.after);
    // Starting a read clears the note that the filters have changed, which the session's own read in progress still needs.
    let would_hide_filter_change = session.have_log_filters_changed() && session.feed().is_reading();
    let is_at_end = from.covers_all(&head);
    if would_hide_filter_change || is_at_end {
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
    let is_still_connected = cx.clients.session(id).is_some_and(|session| session.conn() == Some(conn));
    if !is_still_connected {
        return;
    }
    let Some(page) = result.into_page() else { return send_empty_page(cx, conn, from) };
    send_mark(cx, conn, &PreviewMark::Start);
    let end = send_previews(cx, conn, id, from, max_bytes, page);
    send_mark(cx, conn, &PreviewMark::End(end));
}

/// Sends the unsent messages of `page` as previews, as far as they fit into `max_bytes`.
fn send_previews(
    cx: &mut Context,
    conn: ConnId,
    id: SessionId,
    from: Position,
    max_bytes: usize,
    page: LogPage,
) -> PageEnd {
    let head = cx.clients.head.clone();
    let mut upto = from.clone();
    let Some(session) = cx.clients.live_session(id) else {
        return PageEnd { upto, next: NextPage::Unavailable };
    };
    let unsent = Unsent::of(session, &head);
    let work_per_message = 1 + session.rule_work();
    cx.meter.charge(session.window().inflight().len() + page.entries.len() * work_per_message);
    let mut bytes_left = max_bytes;
    for entry in page.entries {
        if unsent.contains(entry.seq)
            && let Some(grant) = grant_if_deliverable(cx, id, &entry)
        {
            let bytes = entry.message.size();
            if bytes > bytes_left {
                return PageEnd { upto, next: NextPage::Needs { bytes } };
            }
            bytes_left -= bytes;
            cx.clients.send_preview(conn, &entry.message, entry.seq.located(), grant.retain);
        }
        upto.raise(entry.seq.partition(), entry.seq);
    }
    upto.raise_to(&page.upto);
    let is_at_end = upto.covers_all(&head);
    let has_advanced = upto != from;
    let next = if has_advanced && !is_at_end { NextPage::Available } else { NextPage::Unavailable };
    PageEnd { upto, next }
}

/// The message's delivery options. `None` unless the session would now deliver it with QoS 1 or higher.
fn grant_if_deliverable(cx: &mut Context, id: SessionId, entry: &LogEntry) -> Option<Grant> {
    let message = &entry.message;
    let grant = pages::grant_of(cx, id, message, entry.spilled, entry.seq.located())?;
    let now = cx.clients.now.wall;
    let session = cx.clients.session(id)?;
    let qos = session.qos_of_logged(&message.parts(), grant.qos);
    let is_skipped = qos == QoS::AtMostOnce || message.is_expired(now) || is_unescaped(message.topic());
    if is_skipped {
        return None;
    }
    session.may_receive(message.topic(), message.stored_props()).then_some(grant)
}

fn send_empty_page(cx: &mut Context, conn: ConnId, upto: Position) {
    send_mark(cx, conn, &PreviewMark::Start);
    send_mark(cx, conn, &PreviewMark::End(PageEnd { upto, next: NextPage::Unavailable }));
}

fn send_mark(cx: &mut Context, conn: ConnId, mark: &PreviewMark) {
    cx.clients.write(conn, |conn| mark.encode(conn.out_mut().tail()));
}
