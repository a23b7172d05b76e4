//! QoS 1 and 2 flows: a client's acknowledgements of outbound messages, and its PUBREL for inbound ones.

use crate::clients::{Clients, Followup};
use crate::codec::{AckKind, Reason, Violation};
use crate::conn::protocol_error;
use crate::context::Context;
use crate::delivery::{completions, receipts};
use crate::ids::{ConnId, SessionId};
use crate::invariant::DebugExpect;
use crate::message::QoS;
use crate::pending::ops::Op;
use crate::persistence;
use crate::receipt::Status;
use crate::session::feed::Source;
use crate::session::record::inbound_tail;
use crate::session::window::{Inflight, Stage};
use crate::store::key::Space;
use crate::store::port::{Expect, Write};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use alloc::sync::Arc;

/// An acknowledgement does not fit the message with its id. It is ignored if that message was not yet sent on this
/// connection, because it may belong to an earlier exchange.
const fn wrong_type(entry: &Inflight) -> Result<(), Violation> {
    if entry.sent {
        Err(protocol_error("acknowledgement of the wrong type for its packet id", ""))
    } else {
        Ok(())
    }
}

/// Handles a PUBACK. An unknown packet ID is ignored, because the PUBACK may be a late one after a session
/// resumed.
pub(crate) fn puback(cx: &mut Context, id: SessionId, packet_id: u16, code: Reason) -> Result<(), Violation> {
    pubacks(cx, id, core::iter::once(packet_id), code)
}

/// Handles consecutive PUBACKs with one reason code up to the first invalid one, and refills the window once for all of them.
#[inline(always)]
pub(crate) fn pubacks(
    cx: &mut Context,
    id: SessionId,
    packet_ids: impl Iterator<Item = u16>,
    code: Reason,
) -> Result<(), Violation> {
    let mut has_freed_slots = false;
    for packet_id in packet_ids {
        let Some(session) = cx.clients.live_session(id) else { return Ok(()) };
        let Some(index) = session.window().find(packet_id) else { continue };
        let entry = &session.window().inflight()[index];
        if entry.qos != QoS::AtLeastOnce {
            wrong_type(entry)?;
        } else if entry.stage == Stage::Sent {
            if (entry.is_command || !entry.sent) && receipts::acknowledged(cx, id, index, code) {
                continue;
            }
            forget_inflight(&mut cx.clients, id, index);
            has_freed_slots = true;
        }
    }
    if has_freed_slots {
        refill_window(cx, id);
    }
    Ok(())
}

/// Continues the exchange of an acknowledged command that no longer waits for its receipt. A delivered QoS 2 command goes on
/// to its PUBREL, and any other leaves the window.
pub(crate) fn finish_confirmed(cx: &mut Context, id: SessionId, packet_id: u16, status: Status) {
    let Some(session) = cx.clients.session(id) else { return };
    let Some(index) = session.window().find(packet_id) else { return };
    let Some(entry) = session.window_mut().get_mut(index) else { return };
    let is_qos2 = entry.qos == QoS::ExactlyOnce;
    if is_qos2 && status == Status::Delivered {
        entry.stage = Stage::Received;
        return release_received(cx, id);
    }
    forget_inflight(&mut cx.clients, id, index);
    if is_qos2 {
        release_received(cx, id);
    }
    if cx.clients.is_attached(id) {
        refill_window(cx, id);
    }
}

/// Releases the [`Stage::Received`] entries, up to the first QoS 2 command that still waits for its receipt.
fn release_received(cx: &mut Context, id: SessionId) {
    let conn = cx.clients.session(id).and_then(|s| s.conn()).filter(|c| cx.clients.is_online(*c));
    let mut index = 0;
    while let Some(session) = cx.clients.session(id) {
        let persistent = session.is_persistent();
        let Some(entry) = session.window_mut().get_mut(index) else { return };
        match entry.stage {
            Stage::Confirming if entry.qos == QoS::ExactlyOnce => return,
            Stage::Received if persistent => {
                if session.begin_release(index) {
                    cx.clients.followups.push(Followup::Store(id));
                }
            }
            Stage::Received => {
                entry.stage = Stage::Released;
                entry.message = None;
                entry.sent = conn.is_some();
                let packet_id = entry.packet_id;
                if let Some(conn) = conn {
                    cx.put_ack(conn, AckKind::PubRel, packet_id, Reason::SUCCESS);
                }
            }
            Stage::Reserving
            | Stage::Sent
            | Stage::Releasing
            | Stage::Released
            | Stage::Confirming
            | Stage::Completed => {}
        }
        index += 1;
    }
}

/// Counts a message in flight that its connector has dropped, because it was erased or is too large for a service.
pub(crate) fn count_dropped_by_connector(cx: &mut Context, id: SessionId, packet_id: u16, code: Reason) {
    let reason = match code {
        Reason::NOT_AUTHORIZED => Drop::NotAuthorized,
        Reason::QUOTA_EXCEEDED => Drop::TooLargeForClient,
        _ => return,
    };
    if cx.clients.session(id).is_some_and(|session| session.window().find(packet_id).is_some()) {
        // With an entry for each topic, most of the connector's count would be evicted.
        cx.clients.dropped_of(id, Role::Receiver, reason, &Lost::unseen(1, Some(QoS::AtLeastOnce)));
    }
}

/// Handles a PUBREC. A persistent session stores the new stage before it sends PUBREL.
pub(crate) fn pubrec(
    cx: &mut Context,
    conn: ConnId,
    id: SessionId,
    packet_id: u16,
    reason: Reason,
) -> Result<(), Violation> {
    let Some(session) = cx.clients.live_session(id) else { return Ok(()) };
    let persistent = session.is_persistent();
    let Some(index) = session.window().find(packet_id) else {
        // The exchange has ended on this side, and PUBREL lets the client end it too (MQTT 5, 3.6.2.1). A
        // PUBREC with a failure code has already done that.
        if !reason.is_error() {
            cx.put_ack(conn, AckKind::PubRel, packet_id, Reason::PACKET_IDENTIFIER_NOT_FOUND);
        }
        return Ok(());
    };
    let entry = &session.window().inflight()[index];
    if entry.qos != QoS::ExactlyOnce {
        return wrong_type(entry);
    }
    let may_need_receipt = entry.stage == Stage::Sent && (entry.is_command || !entry.sent);
    if may_need_receipt && receipts::acknowledged(cx, id, index, reason) {
        return Ok(());
    }
    let Some(session) = cx.clients.live_session(id) else { return Ok(()) };
    let must_wait = session.window().follows_unconfirmed(index);
    let Some(entry) = session.window_mut().get_mut(index).debug_expect("the entry was just found") else {
        return Ok(());
    };
    if reason.is_error() {
        // The client rejected the message, which counts as acknowledged and is not resent [MQTT-4.4.0-2].
        if entry.stage == Stage::Sent {
            finish(cx, id, index);
        }
        return Ok(());
    }
    match entry.stage {
        Stage::Sent if must_wait => entry.stage = Stage::Received,
        Stage::Sent if persistent => {
            if session.begin_release(index) {
                cx.clients.followups.push(Followup::Store(id));
            }
        }
        Stage::Sent => {
            entry.stage = Stage::Released;
            entry.message = None;
            cx.put_ack(conn, AckKind::PubRel, packet_id, Reason::SUCCESS);
        }
        Stage::Released | Stage::Completed => cx.put_ack(conn, AckKind::PubRel, packet_id, Reason::SUCCESS),
        Stage::Releasing | Stage::Reserving | Stage::Confirming | Stage::Received => {}
    }
    Ok(())
}

/// Handles a PUBCOMP. An unknown packet ID is ignored.
pub(crate) fn pubcomp(cx: &mut Context, id: SessionId, packet_id: u16) -> Result<(), Violation> {
    let Some(session) = cx.clients.live_session(id) else { return Ok(()) };
    let Some(index) = session.window().find(packet_id) else { return Ok(()) };
    let entry = &session.window().inflight()[index];
    match entry.stage {
        Stage::Released => {
            if !completions::keep(cx, id, index) {
                finish(cx, id, index);
            }
        }
        Stage::Sent | Stage::Confirming | Stage::Received => return wrong_type(entry),
        Stage::Reserving | Stage::Releasing | Stage::Completed => {}
    }
    Ok(())
}

/// Completes an in-flight message and frees its slot in the window.
fn finish(cx: &mut Context, id: SessionId, index: usize) {
    forget_inflight(&mut cx.clients, id, index);
    refill_window(cx, id);
}

pub(super) fn refill_window(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.clients.live_session(id) else { return };
    // A resend does not change the queue.
    let more = session.has_more_to_send();
    // During a reload, a resend would take the missing bodies for trimmed.
    if session.window().has_unsent() && !session.is_reloading() {
        resend(cx, id);
    }
    if more {
        cx.clients.pump(id);
    }
}

/// Resends the messages that were in flight on an earlier connection, in order [MQTT-4.4.0-1],
/// [MQTT-4.6.0-1]. Stops at the client's Receive Maximum and continues as acknowledgements arrive.
pub(super) fn resend(cx: &mut Context, id: SessionId) {
    let mut index = 0;
    let Some(session) = cx.clients.live_session(id) else { return };
    let mut sent = session.window_mut().begin_resend();
    while let Some(session) = cx.clients.sessions.get_mut(id.idx, id.generation) {
        let Some(conn) = session.conn() else { return };
        let window_size = session.window().size() as usize;
        let Some(entry) = session.window().inflight().get(index) else {
            return session.window_mut().end_resend();
        };
        if entry.sent {
            index += 1;
            continue;
        }
        if sent >= window_size {
            return;
        }
        let denied =
            entry.stage == Stage::Sent && entry.message.as_ref().is_some_and(|m| !session.may_resend(m));
        if denied {
            // The permission was revoked after the first send, so the message is not resent.
            if let Some(message) = &entry.message {
                let party = session.receiver();
                let counters = (&mut cx.clients.counters, cx.clients.system_now);
                let lost = Lost::message(message, entry.qos);
                cx.clients.drops.note(counters, Drop::NotAuthorized, &party, &lost);
                if entry.may_be_command() {
                    let command = Arc::clone(message);
                    let reason = Drop::NotAuthorized;
                    cx.clients.followups.push(Followup::CommandDropped { session: id, command, reason });
                }
            }
            if entry.qos == QoS::AtLeastOnce {
                session.note_denied();
                forget_inflight(&mut cx.clients, id, index);
                continue;
            }
        }
        let Some(entry) = session.window_mut().get_mut(index).debug_expect("the entry was just found") else {
            return;
        };
        if denied {
            // The match below then ends the exchange as for a missing body.
            entry.message = None;
        }
        match entry.stage {
            Stage::Sent if entry.message.is_some() => {
                // A restored entry had no body until now.
                entry.is_command = entry.may_be_command();
                entry.sent = true;
                sent += 1;
                let before = session.window().inflight().len();
                cx.clients.send_inflight(id, index, true);
                if cx.clients.session(id).is_some_and(|s| s.window().inflight().len() < before) {
                    sent -= 1;
                    continue;
                }
            }
            Stage::Sent if entry.qos == QoS::AtLeastOnce => {
                session.window_mut().remove(index);
                let lost = Lost::unseen(1, Some(QoS::AtLeastOnce));
                cx.clients.dropped_of(id, Role::Receiver, Drop::LogTrimmed, &lost);
                continue;
            }
            Stage::Sent => {
                // The body is gone (trimmed or no longer permitted), so end the exchange with PUBREL. The
                // client may have recorded the packet ID as received, so it cannot simply be reused.
                entry.sent = true;
                sent += 1;
                let was_logged = entry.pos.is_some() && !matches!(entry.source, Source::Retained { .. });
                if session.begin_release(index) {
                    cx.clients.followups.push(Followup::Store(id));
                }
                if !denied && was_logged {
                    cx.clients.dropped_of(
                        id,
                        Role::Receiver,
                        Drop::LogTrimmed,
                        &Lost::unseen(1, Some(QoS::ExactlyOnce)),
                    );
                }
            }
            Stage::Released => {
                entry.sent = true;
                sent += 1;
                let packet_id = entry.packet_id;
                cx.put_ack(conn, AckKind::PubRel, packet_id, Reason::SUCCESS);
            }
            Stage::Releasing | Stage::Reserving | Stage::Confirming | Stage::Received | Stage::Completed => {}
        }
        index += 1;
    }
}

/// Removes a message from the window, and reports that to the cursor flush and to the message's group.
fn forget_inflight(clients: &mut Clients, id: SessionId, index: usize) {
    let Some(session) = clients.live_session(id) else { return };
    let Some(entry) = session.window_mut().remove(index).debug_expect("the caller has found the entry")
    else {
        return;
    };
    if session.mark_cursor_moved() {
        clients.followups.push(Followup::Moved(id));
    }
    if let Source::Group { group, delivery } = entry.source {
        clients.followups.push(Followup::Settled { group, delivery, session: id, done: true });
    }
}

/// Handles a PUBREL. The packet ID can be reused once its release is stored [MQTT-4.3.3-11].
pub(crate) fn pubrel(cx: &mut Context, conn: ConnId, id: SessionId, packet_id: u16) {
    let Some(session) = cx.clients.live_session(id) else { return };
    if !session.inbound().is_accepted(packet_id) {
        cx.put_ack(conn, AckKind::PubComp, packet_id, Reason::PACKET_IDENTIFIER_NOT_FOUND);
        return;
    }
    if !session.is_stored() || !session.is_persistent() {
        session.inbound_mut().release(packet_id);
        cx.put_ack(conn, AckKind::PubComp, packet_id, Reason::SUCCESS);
        return;
    }
    let (tenant, client_id) = session.client_key();
    let tail = inbound_tail(session.uid(), packet_id);
    let key = cx.tenants.key(tenant, Space::Inbound, &[client_id.as_bytes(), &tail]);
    if let Some(conn) = cx.clients.conn(conn) {
        conn.pipeline_mut().begin_release();
    }
    persistence::commit_for(
        cx,
        id,
        Op::Release { conn, session: id, packet_id },
        alloc::vec![Write::Delete { key, expect: Expect::Any }],
    );
}
