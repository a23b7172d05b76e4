//! Holds packets and wills until their tenant's [authorization service](crate::conn::service) has decided, and ends
//! the subscriptions that it denies later.

use crate::admin_request::AdminResponse;
use crate::authz::{Access, Verdict};
use crate::codec::{self, Frame, PacketType, Publish, Reason};
use crate::conn::decisions::Need;
use crate::conn::handshake::Admission;
use crate::conn::service::{Decision, MAX_WAIT_MS, Operation, ServiceRequest};
use crate::context::Context;
use crate::delivery::permissions::{self, Requester, local_verdict};
use crate::effect::Effect;
use crate::identity::Identity;
use crate::ids::{ConnId, OpId, SessionId, SessionUid, TenantId};
use crate::pending::ops::Op;
use crate::persistence::filters;
use crate::policy::TenantPolicies;
use crate::shard::Shard;
use crate::shard::subscribe::Removals;
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// Applies changed services to the open connections.
pub(super) fn follow_policies(cx: &mut Context, former: &TenantPolicies, tenants: &BTreeSet<TenantId>) {
    let mut tenants = tenants.clone();
    tenants.retain(|tenant| cx.policies.of(*tenant).service != former.of(*tenant).service);
    if tenants.is_empty() {
        return;
    }
    let mut toggled = tenants.clone();
    toggled
        .retain(|tenant| cx.policies.of(*tenant).service.is_some() != former.of(*tenant).service.is_some());
    permissions::refresh_tenants(cx, |tenant| toggled.contains(&tenant));
    let conns = cx.clients.conns.iter().flatten().filter(|conn| !conn.is_connector());
    let changed = conns.filter(|conn| tenants.contains(&conn.tenant()));
    for (id, tenant) in Vec::from_iter(changed.map(|conn| (conn.id(), conn.tenant()))) {
        cx.decisions.set(id, cx.policies.of(tenant).service);
        cx.resume_input(id);
    }
}

/// A PUBLISH that has not been handled yet, and the topic for which it or its alias stands. `None` if the packet is invalid.
pub(super) fn publish_in<'a>(
    cx: &'a Context,
    id: ConnId,
    frame: &Frame<'a>,
) -> Option<(Publish<'a>, &'a str)> {
    let conn = cx.clients.conns.get(id.idx as usize)?.as_ref().filter(|conn| conn.id() == id)?;
    let publish = codec::decode_publish(frame, conn.version()).ok()?;
    let topic = match publish.topic {
        "" => conn.aliases_in().get(publish.props.topic_alias()?).ok()?,
        topic => topic,
    };
    Some((publish, topic))
}

/// The operation of a PUBLISH. `None` if the packet is invalid.
fn publish_of(cx: &Context, id: ConnId, frame: &Frame<'_>) -> Option<Operation> {
    let (publish, topic) = publish_in(cx, id, frame)?;
    let (_, topic) = cx.clients.settings.split_delay(topic);
    topic::check_name(topic, &cx.clients.settings.topic_limits).ok()?;
    Some(Operation { topic: topic.into(), is_subscribe: false, qos: publish.qos, retain: publish.retain })
}

/// Whether the packet at the front of a connection's buffer may be handled now. If not, the connection resumes later.
#[inline]
pub(super) fn is_decided(shard: &mut Shard, id: ConnId, frame: &Frame<'_>) -> bool {
    let Some(decisions) = shard.cx.decisions.get(id) else { return true };
    let is_subscribe = frame.first >> 4 == PacketType::Subscribe as u8;
    let is_uncached = frame.first >> 4 == PacketType::Publish as u8
        && !decisions.allows_publish(frame, shard.cx.clients.now.mono);
    !(is_subscribe || is_uncached) || must_wait(shard, id, frame, is_subscribe) != Some(true)
}

/// `None` if the connection is gone.
#[inline(never)]
fn must_wait(shard: &mut Shard, id: ConnId, frame: &Frame<'_>, is_subscribe: bool) -> Option<bool> {
    let session_id = shard.cx.clients.live_conn(id)?.session();
    if !shard.cx.decisions.get(id)?.has_packet() {
        if shard.cx.clients.live_session(session_id)?.claims().superuser {
            return Some(false);
        }
        let mut operations = if is_subscribe {
            let filters = shard.permitted_filters(id, frame).into_iter();
            filters
                .map(|(filter, qos, _)| Operation { topic: filter.into(), is_subscribe, qos, retain: false })
                .collect()
        } else {
            Vec::from_iter(publish_of(&shard.cx, id, frame))
        };
        let session = shard.cx.clients.live_session(session_id)?;
        shard.cx.meter.charge(operations.len() * (1 + session.rule_work()));
        let verdict =
            |operation: &Operation| local_verdict(session.claims(), session.permissions(), operation);
        operations.retain(|operation| verdict(operation) != Some(false));
        let (granted, undecided) = operations.into_iter().partition(|operation| verdict(operation).is_some());
        shard.cx.decisions.get_mut(id)?.begin_packet(granted, undecided);
    }
    let cx = &mut shard.cx;
    match cx.decisions.get_mut(id)?.advance(cx.clients.now.mono) {
        Need::Nothing => return Some(false),
        Need::Response => {}
        Need::Request(operation) => {
            let session = cx.clients.live_session(session_id)?;
            let request = ServiceRequest {
                client_id: session.client_id().into(),
                user: session.principal().map(Box::from),
                claims: session.claims().clone(),
                operation,
            };
            let revision = cx.decisions.get(id)?.revision();
            send(cx, id, Op::Authorize { conn: id, revision }, request);
        }
    }
    cx.clients.live_conn(id)?.pipeline_mut().block();
    Some(true)
}

fn send(cx: &mut Context, conn: ConnId, op: Op, request: ServiceRequest) {
    cx.arm_op_timeouts();
    let op = cx.ops.begin(cx.clients.now.mono.after_millis(MAX_WAIT_MS), op);
    cx.effects.push(Effect::Authorize { op, conn, request: Box::new(request) });
}

pub(super) fn decided(shard: &mut Shard, op: OpId, decision: Decision) {
    match shard.cx.ops.end(op) {
        Some(Op::Authorize { conn, revision }) => packet_decided(shard, conn, revision, decision),
        Some(Op::AuthorizeWill { conn, admission }) => will_decided(shard, conn, admission, decision),
        _ => {}
    }
}

pub(super) fn packet_decided(shard: &mut Shard, id: ConnId, revision: u64, decision: Decision) {
    if shard.cx.clients.conn(id).is_none_or(|conn| conn.is_closing()) {
        return;
    }
    let now = shard.cx.clients.now.mono;
    let Some(decisions) = shard.cx.decisions.get_mut(id) else { return };
    if decisions.revision() != revision {
        return;
    }
    match decision {
        Decision::Allowed | Decision::Denied => {
            decisions.responded(decision == Decision::Allowed, now);
            shard.cx.resume_input(id);
        }
        // Clients take any SUBACK or PUBACK as final, but subscribe and publish again after a reconnect.
        Decision::Failed => {
            let why = "the authorization service is unavailable";
            let props = permissions::reason_string(&mut shard.cx.clients, id, why);
            shard.disconnect_with_props(id, Reason::SERVER_BUSY, props.as_props());
        }
        Decision::Banned => shard.disconnect(id, Reason::ADMINISTRATIVE_ACTION),
    }
}

/// Continues a CONNECT, after the service has allowed its will.
pub(super) fn check_will(shard: &mut Shard, id: ConnId, admission: Box<Admission>) {
    let Identity { tenant, principal, claims, .. } = &admission.identity;
    let cx = &mut shard.cx;
    let service = cx.policies.of(*tenant).service;
    cx.decisions.set(id, service);
    if service.is_some()
        && let Some(will) = admission.packet().ok().and_then(|connect| connect.will)
    {
        let operation =
            Operation { topic: will.topic.into(), is_subscribe: false, qos: will.qos, retain: will.retain };
        let permissions =
            permissions::resolve(cx, *tenant, principal.as_deref(), &admission.client_id, claims);
        if local_verdict(claims, permissions.as_deref(), &operation).is_none() {
            let client_id = admission.client_id.clone();
            let request =
                ServiceRequest { client_id, user: principal.clone(), claims: claims.clone(), operation };
            return send(cx, id, Op::AuthorizeWill { conn: id, admission }, request);
        }
    }
    shard.locate_session(id, admission);
}

pub(super) fn will_decided(shard: &mut Shard, id: ConnId, admission: Box<Admission>, decision: Decision) {
    match decision {
        _ if !shard.is_still_connecting(id) => {}
        Decision::Allowed => shard.locate_session(id, admission),
        Decision::Failed => shard.refuse_admission(id, Reason::SERVER_UNAVAILABLE),
        Decision::Banned => shard.refuse_admission(id, Reason::BANNED),
        Decision::Denied => {
            let topic =
                admission.packet().ok().and_then(|connect| connect.will).map_or("", |will| will.topic);
            let requester = Requester::Connecting(admission.identity.tenant, &admission.client_id);
            permissions::note_denial(
                &mut shard.cx,
                requester,
                Access::Publish,
                topic,
                Verdict::NOT_GRANTED_BY_SERVICE,
            );
            shard.cx.activity.note_denied_will();
            shard.refuse_admission(id, Reason::NOT_AUTHORIZED);
        }
    }
}

/// Removes the subscriptions that the service no longer allows, and disconnects their client, which cannot be told otherwise.
pub(super) fn end_subscriptions(
    shard: &mut Shard,
    id: SessionId,
    uid: SessionUid,
    denied: &[Box<str>],
) -> AdminResponse {
    let Some(session) = shard.cx.clients.session(id).filter(|session| session.uid() == uid) else {
        return AdminResponse::Missing;
    };
    let conn = session.conn();
    let mut ended = denied.to_vec();
    ended.retain(|filter| session.subscriptions().contains_key(filter));
    if ended.is_empty() {
        return AdminResponse::Missing;
    }
    let mut removals = Removals::default();
    for filter in &ended {
        let verdict = Verdict::NOT_GRANTED_BY_SERVICE;
        permissions::note_denial(&mut shard.cx, Requester::Session(id), Access::Subscribe, filter, verdict);
        shard.drop_subscription(id, filter, &mut removals);
    }
    shard.discard_unsubscribed(id, removals);
    filters::mark_uncertain(&mut shard.cx, id, ended);
    if let Some(conn) = conn {
        shard.disconnect(conn, Reason::NOT_AUTHORIZED);
    }
    AdminResponse::Done
}
