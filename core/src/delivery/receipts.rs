//! Decides which outcomes of a command get a [receipt](crate::receipt), and builds it. [`super::receipt_commits`] stores it.

use crate::clients::Followup;
use crate::codec::Reason;
use crate::context::Context;
use crate::identity::CONNECTOR_PREFIX;
use crate::ids::SessionId;
use crate::message::{Message, QoS};
use crate::policy::TenantPolicies;
use crate::receipt::{self, Receipt, Status};
use crate::session::Session;
use crate::session::will::cap_expiry;
use crate::session::window::Stage;
use crate::sys::{DROPS, Drop};
use crate::tenant::mount::{Content, MountedMessage};
use alloc::string::String;

/// A client with a longer ID has no receipts. This bounds their size, which a fan-out multiplies.
const MAX_CLIENT_ID_BYTES: usize = 255;
/// The work that building and committing one receipt is charged.
const RECEIPT_WORK: usize = 8;

/// The broker's own clients only pass a command on, so their acknowledgements confirm nothing.
fn has_receipts(policies: &TenantPolicies, session: &Session) -> bool {
    policies.of(session.tenant()).receipts
        && !session.client_id().starts_with(CONNECTOR_PREFIX)
        && session.client_id().len() <= MAX_CLIENT_ID_BYTES
}

/// Handles the PUBACK or PUBREC for the entry at `index`, which may be a command. Returns true if the entry stays in flight.
#[cold]
pub(super) fn acknowledged(cx: &mut Context, id: SessionId, index: usize, code: Reason) -> bool {
    let Some(session) = cx.clients.sessions.get(id.idx, id.generation) else { return false };
    let Some(entry) = session.window().inflight().get(index) else { return false };
    if !has_receipts(&cx.policies, &session) || !entry.may_be_command() {
        return false;
    }
    if !entry.sent {
        // The packet may belong to another exchange of an earlier connection. Only that of the resend confirms the command.
        return true;
    }
    let Some(command) = entry.message.clone() else { return false };
    let packet_id = Some(entry.packet_id);
    let built = if code.is_error() {
        let reason = code.name().to_ascii_lowercase().replace(' ', "_");
        build(cx, id, &command, Status::Rejected, Some(&reason))
    } else {
        build(cx, id, &command, Status::Delivered, None)
    };
    let Some(receipt) = built else { return false };
    if let Some(entry) = cx.clients.session(id).and_then(|session| session.window_mut().get_mut(index)) {
        entry.stage = Stage::Confirming;
    }
    cx.clients.followups.push(Followup::Receipt(Receipt { packet_id, ..receipt }));
    true
}

/// The receipt of a command that was dropped for `reason`.
pub(crate) fn of_drop(cx: &mut Context, id: SessionId, command: &Message, reason: Drop) -> Option<Receipt> {
    if reason == Drop::Expired {
        build(cx, id, command, Status::Expired, None)
    } else {
        build(cx, id, command, Status::Dropped, Some(DROPS[reason as usize].1))
    }
}

/// A receipt has the receiver's origin, by which an erasure finds it. It has no properties, so it is never a command.
fn build(
    cx: &mut Context,
    id: SessionId,
    command: &Message,
    status: Status,
    reason: Option<&str>,
) -> Option<Receipt> {
    let session = cx.clients.sessions.get(id.idx, id.generation)?;
    if !has_receipts(&cx.policies, &session) || cx.policies.is_erased(command) {
        return None;
    }
    let payload = receipt::payload(status, receipt::id_of(command)?, cx.clients.system_now.wall, reason);
    let (tenant, client_id) = session.client_key();
    let principal = session.principal().map(String::from);
    let mount = session.mount();
    let publisher = session.uid();
    let origin = cx.origin_on_behalf_of(tenant, &client_id, principal.as_deref());
    let now = cx.clients.now.wall;
    let content = Content {
        qos: QoS::AtLeastOnce,
        retain: false,
        expires: cap_expiry(None, &cx.clients.settings).map(|secs| now.after_secs(u64::from(secs))),
        publisher,
        props: &origin,
        payload: payload.as_bytes(),
    };
    let topic = receipt::topic_of(&client_id);
    let message = MountedMessage::new(mount.mount(&topic), content).to_shared();
    cx.meter.charge(RECEIPT_WORK);
    Some(Receipt { message, status, session: id, packet_id: None })
}
