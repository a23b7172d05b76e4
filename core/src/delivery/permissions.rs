//! Session permissions, resolved on connect and whenever the rules change. Messages that are no longer
//! permitted are removed from the queue, and denials are recorded.

use crate::authz::denied::Attempt;
use crate::authz::{Access, Denials, Policy, Principal, Request, Verdict, Who};
use crate::clients::{Clients, Followup};
use crate::codec::{Property, PropsBuf};
use crate::conn::service::Operation;
use crate::context::Context;
use crate::delivery::sharing;
use crate::identity::{Claims, HTTP_CLIENT_PREFIX};
use crate::ids::{ConnId, SessionId, TenantId};
use crate::invariant::DebugExpect;
use crate::message::{Message, QoS};
use crate::session::feed::Source;
use crate::session::presence;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use crate::tenant::Tenancy;
use crate::tenant::rules::Rules;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Resolves a client's permissions; `None` if everything is allowed.
pub(crate) fn resolve(
    cx: &Context,
    tenant: TenantId,
    user: Option<&str>,
    client_id: &str,
    claims: &Claims,
) -> Option<Box<Principal>> {
    let principal = resolve_under(cx, &cx.tenancy.rules, tenant, user, client_id, claims);
    (!principal.is_open()).then(|| Box::new(principal))
}

/// The permissions that `rules` would give a client.
pub(crate) fn resolve_under(
    cx: &Context,
    rules: &Rules,
    tenant: TenantId,
    user: Option<&str>,
    client_id: &str,
    claims: &Claims,
) -> Principal {
    let mut policy = rules.of_client(tenant, claims);
    // Without rules, the service decides whatever the credential's ACL omits.
    policy.allow_otherwise |= policy.is_open() && cx.policies.of(tenant).service.is_some();
    let name = cx.tenants.get(tenant.0 as usize).map_or("", |t| &*t.name);
    let client_id = crate::identity::publisher_of(client_id);
    // Otherwise a rule for one connector's client ID would not let it keep its dead letters.
    let client_id = crate::identity::connector_of_collector(client_id).unwrap_or(client_id);
    let client_id = client_id.strip_prefix(HTTP_CLIENT_PREFIX).unwrap_or(client_id);
    let mut principal = policy.resolve(&Who { tenant: name, user, client_id, claims });
    if let Some(erasures) = cx.policies.of(tenant).erasures() {
        principal.withhold(erasures.clone());
    }
    if let Some(mount_point) = claims.mount_point() {
        principal.confine_to(mount_point);
    }
    principal
}

/// The verdict if the authorization service need not be asked: the rules deny the operation, or the credential grants it.
pub(crate) fn local_verdict(
    claims: &Claims,
    permissions: Option<&Principal>,
    operation: &Operation,
) -> Option<bool> {
    let request = if operation.is_subscribe {
        Request::subscribe(&operation.topic, operation.qos)
    } else {
        Request::publish(&operation.topic, operation.qos, operation.retain)
    };
    if permissions.is_some_and(|permissions| !permissions.check(&request).allowed) {
        return Some(false);
    }
    (claims.superuser
        || permissions.is_some_and(|permissions| permissions.is_granted_by_credential(&request)))
    .then_some(true)
}

/// Resolves the permissions again for the sessions that are not at rest and whose tenant's rules differ from `former`.
pub(crate) fn refresh(cx: &mut Context, former: &Rules) {
    let tenants = cx.tenancy.rules.changed_since(former);
    if !tenants.is_none() {
        refresh_tenants(cx, |tenant| tenants.has(tenant));
    }
}

pub(crate) fn refresh_tenants(cx: &mut Context, is_changed: impl Fn(TenantId) -> bool) {
    let mut changed = Vec::new();
    for (id, session) in cx.clients.sessions.active().filter(|(_, s)| is_changed(s.tenant())) {
        let tenant = session.tenant();
        let user = session.principal();
        let permissions = resolve(cx, tenant, user, session.client_id(), session.claims());
        if permissions.is_some() || session.permissions().is_some() {
            changed.push((id, permissions));
        }
    }
    for (id, permissions) in changed {
        apply(cx, id, permissions);
    }
}

/// Applies new permissions to a session.
pub(crate) fn apply(cx: &mut Context, id: SessionId, permissions: Option<Box<Principal>>) {
    let Some(session) = cx.clients.live_session(id) else { return };
    session.set_permissions(permissions);
    session.note_new_permissions();
    let shares = session.subscriptions().values().any(|s| s.group().is_some());
    let online = session.conn().is_some();
    if let Some(conn) = session.conn()
        && let Some(conn) = cx.clients.conn(conn)
    {
        // The cached verdict is based on the old permissions.
        drop(conn.take_route_cache());
    }
    if online && shares {
        sharing::permissions_changed(cx, id);
    }
    if online && withhold(&mut cx.clients, id) {
        cx.clients.pump(id);
    }
}

/// Drops what an earlier connection has left unsent, unless the client that resumes the session may receive it.
pub(crate) fn withhold_unsent(clients: &mut Clients, id: SessionId) {
    let Some(session) = clients.live_session(id) else { return };
    if session.permissions().is_some() {
        session.end_denied_reservations();
        withhold(clients, id);
    }
}

/// Removes the queued messages that the client may no longer receive. Returns true if there were any.
fn withhold(clients: &mut Clients, id: SessionId) -> bool {
    let Some(session) =
        clients.sessions.get_mut(id.idx, id.generation).debug_expect("the caller has found the session")
    else {
        return false;
    };
    let mut settled = Vec::new();
    let removed = session.remove_denied(|receiver, queued| {
        if let Source::Group { group, delivery } = queued.source {
            settled.push(Followup::Settled { group, delivery, session: id, done: true });
        }
        if queued.is_command() {
            let command = Arc::clone(&queued.message);
            settled.push(Followup::CommandDropped { session: id, command, reason: Drop::NotAuthorized });
        }
        let lost = Lost::message(&queued.message, queued.qos);
        clients.drops.note((&mut clients.counters, clients.system_now), Drop::NotAuthorized, receiver, &lost);
    });
    if !removed {
        return false;
    }
    session.note_denied();
    if session.mark_cursor_moved() {
        settled.push(Followup::Moved(id));
    }
    clients.followups.append(&mut settled);
    true
}

/// Whether a session may receive a message. If not, counts it as dropped at `qos`.
pub(crate) fn may_receive(clients: &mut Clients, session: SessionId, message: &Message, qos: QoS) -> bool {
    clients.rule_work += clients.session(session).map_or(0, |s| s.rule_work());
    let allowed = !presence::is_unescaped(message.topic())
        && clients.session(session).is_none_or(|s| s.may_receive(message.topic(), message.stored_props()));
    if !allowed {
        let lost = Lost::message(message, qos);
        clients.dropped_of(session, Role::Receiver, Drop::NotAuthorized, &lost);
        if let Some(session) = clients.session(session) {
            session.note_denied();
        }
    }
    allowed
}

/// The client whose request was denied.
#[derive(Clone, Copy)]
pub(crate) enum Requester<'a> {
    /// A client without a session: its tenant and client ID.
    Connecting(TenantId, &'a str),
    Session(SessionId),
}

/// Records an authorization denial.
pub(crate) fn note_denial(
    cx: &mut Context,
    requester: Requester<'_>,
    access: Access,
    topic: &str,
    verdict: Verdict,
) {
    note_attempt(cx, requester, access, topic, verdict, None);
}

/// Like [`note_denial`]. A `cause` replaces the description of the verdict.
pub(crate) fn note_attempt(
    cx: &mut Context,
    requester: Requester<'_>,
    access: Access,
    topic: &str,
    verdict: Verdict,
    cause: Option<&str>,
) {
    let (tenant, client_id) = match requester {
        Requester::Connecting(tenant, client_id) => (tenant, client_id),
        Requester::Session(id) => {
            let Some(session) = cx
                .clients
                .sessions
                .get_mut(id.idx, id.generation)
                .debug_expect("a request is denied while its session exists")
            else {
                return;
            };
            (session.tenant(), session.client_id())
        }
    };
    let max_entries = usize::from(cx.clients.settings.denials_kept);
    let now = cx.clients.system_now.wall;
    let rules = cx.rules_version;
    let seed = cx.hash_seed;
    let policy = cx.tenancy.rules.of(tenant).unwrap_or_default();
    if max_entries == 0 {
        return;
    }
    let Some(tenant) = cx.tenants.get_mut(tenant.0 as usize) else { return };
    let denials = tenant.denials.get_or_insert_with(|| Box::new(Denials::new(seed)));
    let attempt = Attempt { client_id, access, topic, verdict };
    denials.note(max_entries, now, &attempt, rules, || {
        cause.map_or_else(|| policy.reason(verdict), String::from)
    });
}

/// Describes the rule behind a denial.
pub(crate) fn reason_of_denial(tenancy: &Tenancy, tenant: TenantId, verdict: Verdict) -> String {
    tenancy.rules.of(tenant).as_ref().unwrap_or(&Policy::default()).reason(verdict)
}

/// Properties with `why` as the Reason String, if denials may be explained and the client accepts problem
/// information [MQTT-3.1.2-29].
pub(crate) fn explanation(clients: &mut Clients, id: ConnId, why: &str) -> PropsBuf {
    if clients.settings.explain_denials { reason_string(clients, id, why) } else { PropsBuf::new() }
}

/// A Reason String, if the client accepts one.
pub(crate) fn reason_string(clients: &mut Clients, id: ConnId, why: &str) -> PropsBuf {
    let mut props = PropsBuf::new();
    let wanted = clients.conn(id).is_some_and(|c| c.version().is_v5() && c.wants_problem_info());
    if wanted && props.push(&Property::ReasonString(why)).is_err() {
        // Too long for a property, so omit it.
        return PropsBuf::new();
    }
    props
}
