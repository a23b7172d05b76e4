//! Session permissions, resolved on connect and whenever the rules change. Messages that are no longer
//! permitted are removed from the queue, and denials are recorded.

use crate::authz::denied::Attempt;
use crate::authz::{Access, Denials, Policy, Principal, Request, Verdict, Who};
use crate::clients::Followup;
use crate::codec::{Property, PropsBuf};
use crate::context::Context;
use crate::delivery::sharing;
use crate::identity::Claims;
use crate::ids::{ConnId, SessionId, TenantId};
use crate::message::{Message, QoS};
use crate::session::feed::Source;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Party, Role};
use crate::tenant::rules::Rules;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

/// Resolves a client's permissions; `None` if everything is allowed.
pub(crate) fn rights_of(
    cx: &Context,
    tenant: TenantId,
    user: Option<&str>,
    client_id: &str,
    claims: &Claims,
) -> Option<Box<Principal>> {
    let policy = cx.tenancy.rules.of_client(tenant, claims);
    let name = cx.tenants.get(tenant.0 as usize).map_or("", |t| &*t.name);
    let principal = policy.resolve(&Who { tenant: name, user, client_id, claims });
    (!principal.is_open()).then(|| Box::new(principal))
}

/// Resolves the permissions again for all sessions whose tenant's rules differ from `former`.
pub(crate) fn refresh_rights(cx: &mut Context, former: &Rules) {
    let tenants = cx.tenancy.rules.changed_since(former);
    if tenants.is_none() {
        return;
    }
    let mut changed = Vec::new();
    let sessions = cx.plane.sessions.iter();
    for (idx, generation, session) in sessions.filter(|(_, _, s)| tenants.has(s.mount.tenant())) {
        let (tenant, user) = (session.mount.tenant(), session.principal.as_deref());
        let rights = rights_of(cx, tenant, user, &session.client_id, &session.claims);
        if rights.is_some() || session.rights.is_some() {
            changed.push((SessionId { idx, generation }, rights));
        }
    }
    for (id, rights) in changed {
        give_rights(cx, id, rights);
    }
}

/// Applies new permissions to a session.
pub(crate) fn give_rights(cx: &mut Context, id: SessionId, rights: Option<Box<Principal>>) {
    let Some(session) = cx.plane.session(id) else { return };
    session.rights = rights;
    let shares = session.subscriptions.values().any(|s| s.group.is_some());
    let online = session.conn.is_some();
    if let Some(conn) = session.conn
        && let Some(conn) = cx.plane.conn(conn)
    {
        // The cached verdict is based on the old permissions.
        drop(conn.take_route_cache());
    }
    if online {
        withhold(cx, id);
    }
    if online && shares {
        sharing::report_presence(cx, id);
    }
}

/// Removes the queued messages that the client may no longer receive.
fn withhold(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.plane.sessions.get_mut(id.idx, id.generation) else { return };
    let Some(rights) = session.rights.as_deref().filter(|r| !r.reads_everything()) else { return };
    let who = Party { tenant: session.mount.tenant(), role: Role::Receiver, name: &session.client_id };
    let mut settled = Vec::new();
    let before = session.feed.pending.len();
    session.feed.pending.retain(|queued| {
        let allowed = rights.check(&Request::receive(queued.message.topic())).allowed;
        if let (false, Source::Group { group, delivery }) = (allowed, queued.source) {
            settled.push(Followup::Settled { group, delivery, session: id, done: true });
        }
        if !allowed {
            let counters = (&mut cx.plane.counters, cx.plane.now);
            let lost = Lost::message(&queued.message, queued.qos);
            cx.plane.drops.note(counters, Drop::NotAuthorized, &who, &lost);
        }
        allowed
    });
    if session.feed.pending.len() == before {
        return;
    }
    session.feed.recount();
    session.recount_replays();
    if session.persistent && !session.stored.moved {
        session.stored.moved = true;
        settled.push(Followup::Moved(id));
    }
    cx.plane.followups.append(&mut settled);
    cx.plane.pump(id);
}

/// Whether a session may receive a message. If not, counts it as dropped at `qos`.
pub(crate) fn may_receive(cx: &mut Context, session: SessionId, message: &Message, qos: QoS) -> bool {
    let rights = cx.plane.session(session).and_then(|s| s.rights.as_deref());
    let allowed = rights.is_none_or(|r| r.check(&Request::receive(message.topic())).allowed);
    if !allowed {
        let lost = Lost::message(message, qos);
        cx.plane.dropped_of(session, Role::Receiver, Drop::NotAuthorized, &lost);
    }
    allowed
}

/// Records an authorization denial.
pub(crate) fn note_denial(
    cx: &mut Context,
    tenant: TenantId,
    client_id: &str,
    access: Access,
    topic: &str,
    verdict: Verdict,
) {
    let most = usize::from(cx.plane.settings.denials_kept);
    let (now, rules, seed) = (cx.plane.now.wall, cx.rules_version, cx.hash_seed);
    let policy = cx.tenancy.rules.of(tenant).unwrap_or_default();
    let Some(tenant) = cx.tenants.get_mut(tenant.0 as usize).filter(|_| most > 0) else { return };
    let denials = tenant.denials.get_or_insert_with(|| Box::new(Denials::new(seed)));
    let attempt = Attempt { client_id, access, topic, verdict };
    denials.note(most, now, &attempt, rules, || policy.reason(verdict));
}

/// Like [`note_denial`], for a session's client.
pub(crate) fn note_denied(cx: &mut Context, id: SessionId, access: Access, topic: &str, verdict: Verdict) {
    let Some(session) = cx.plane.session(id) else { return };
    let tenant = session.mount.tenant();
    // Moved out temporarily, because the call borrows the whole context.
    let client_id = core::mem::take(&mut session.client_id);
    note_denial(cx, tenant, &client_id, access, topic, verdict);
    if let Some(session) = cx.plane.session(id) {
        session.client_id = client_id;
    }
}

/// Describes the rule behind a denial.
pub(crate) fn reason_of_denial(cx: &Context, tenant: TenantId, verdict: Verdict) -> String {
    cx.tenancy.rules.of(tenant).as_ref().unwrap_or(&Policy::default()).reason(verdict)
}

/// Properties with `why` as the Reason String, if denials may be explained and the client accepts problem
/// information [MQTT-3.1.2-29].
pub(crate) fn explanation(cx: &mut Context, id: ConnId, why: &str) -> PropsBuf {
    let mut props = PropsBuf::new();
    let wanted = cx.plane.settings.explain_denials
        && cx.plane.conn(id).is_some_and(|c| c.version().is_v5() && c.wants_problem_info());
    if wanted && props.push(&Property::ReasonString(why)).is_err() {
        // Too long for a property, so omit it.
        return PropsBuf::new();
    }
    props
}
