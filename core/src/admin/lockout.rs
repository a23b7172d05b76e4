//! Changes the sessions of clients that can no longer log in.

use crate::admin_request::AdminResponse;
use crate::admin_request::lockout::{Lockout, LockoutAction};
use crate::context::Context;
use crate::effect::Effect;
use crate::ids::{SessionId, TenantId};
use crate::pending::ops::Op;
use crate::persistence;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use alloc::vec::Vec;

pub(crate) fn run(cx: &mut Context, token: u64, request: &Lockout) {
    let response = match &request.action {
        LockoutAction::DiscardWill => discard_will(cx, request.tenant, &request.client),
        LockoutAction::NoteDeletedUser => note_deleted_user(cx, request.tenant, &request.client),
        // The shard has done that.
        LockoutAction::RefuseConnect(_)
        | LockoutAction::Revoke
        | LockoutAction::DiscardDelayed(_)
        | LockoutAction::EndSubscriptions(_) => AdminResponse::Done,
    };
    cx.effects.push(Effect::AdminResponse { token, response });
}

/// A will without a delay stays, because it reports the end of the connection when that happens.
fn discard_will(cx: &mut Context, tenant: TenantId, client: &str) -> AdminResponse {
    let now = cx.clients.now;
    let hold_secs = cx.will_hold_secs();
    let Some(id) = cx.tenants.client(tenant, client) else { return AdminResponse::Missing };
    let Some(session) = cx.clients.session(id) else { return AdminResponse::Missing };
    if session.is_busy() {
        return AdminResponse::Busy;
    }
    let has_delay = session.will().is_some_and(|will| will.delay_secs > 0);
    if !has_delay && !session.awaits_redirect(hold_secs, now) {
        return AdminResponse::Done;
    }
    if drop_will(cx, id) { store_record(cx, id) } else { AdminResponse::Done }
}

/// Removes and counts a session's will. Returns whether it had one.
pub(crate) fn drop_will(cx: &mut Context, id: SessionId) -> bool {
    let Some(will) = cx.clients.session(id).and_then(|session| session.take_will()) else { return false };
    let lost = Lost::packet(&will.topic, will.qos, &will.payload);
    cx.clients.dropped_of(id, Role::Publisher, Drop::NotAuthorized, &lost);
    true
}

fn note_deleted_user(cx: &mut Context, tenant: TenantId, client: &str) -> AdminResponse {
    let Some(id) = cx.tenants.client(tenant, client) else { return AdminResponse::Missing };
    let Some(session) = cx.clients.session(id) else { return AdminResponse::Missing };
    if session.is_busy() {
        return AdminResponse::Busy;
    }
    if session.claims().has_deleted_user() {
        return AdminResponse::Done;
    }
    session.note_deleted_user();
    store_record(cx, id)
}

/// Starts writing an offline session's record. That of a connected session is written when its connection ends.
fn store_record(cx: &mut Context, id: SessionId) -> AdminResponse {
    let Some(session) = cx.clients.session(id) else { return AdminResponse::Missing };
    if session.conn().is_some() || !session.is_stored() {
        return AdminResponse::Done;
    }
    session.begin_record_write();
    let mut writes = Vec::from_iter(persistence::unsaved_cursor_write(cx, id));
    writes.push(persistence::session_write(cx, id));
    let durability = cx.durability();
    cx.commit(Op::Offline { session: id, cursor: false }, writes, durability);
    AdminResponse::Busy
}
