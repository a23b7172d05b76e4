//! Lists the subscriptions that a tenant's authorization service has to be asked about again.

use crate::admin::MAX_SESSIONS_VISITED;
use crate::admin_request::inspect::{Inspected, Subscriber};
use crate::conn::service::{Operation, ServiceRequest};
use crate::context::Context;
use crate::delivery::permissions;
use crate::identity::CONNECTOR_PREFIX;
use crate::ids::TenantId;
use crate::session::Session;
use crate::time::Wall;
use crate::topic;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Sessions that have just gone offline count too, or a client that connects only briefly would never be checked.
pub(super) fn list(cx: &Context, tenant: TenantId, since: Wall, from: u32) -> Inspected {
    let mut found = Vec::new();
    let mut visited = 0;
    for (id, held) in cx.clients.sessions.of_tenant_from(tenant, from) {
        if visited >= MAX_SESSIONS_VISITED {
            return Inspected::Subscribers(found, Some(id.idx));
        }
        let session = held.session();
        visited += 1 + session.subscriptions().len();
        let is_recent = session.away().is_none_or(|away| cx.clients.system_time(away.since) >= since);
        // A record need not have the address. A service that decides by it would deny the session, and so delete its queue.
        let is_from_record = session.away().is_some() && session.last_disconnect().is_none();
        let may_lack_facts = is_from_record && session.claims().source.is_none();
        if !is_recent || may_lack_facts || session.client_id().starts_with(CONNECTOR_PREFIX) {
            continue;
        }
        let requests = requests_of(cx, &session);
        if !requests.is_empty() {
            found.push(Subscriber { client: session.client_id().into(), uid: session.uid(), requests });
        }
    }
    Inspected::Subscribers(found, None)
}

/// The requests that the session's SUBSCRIBE packets would cause now.
fn requests_of(cx: &Context, session: &Session) -> Vec<(Box<str>, ServiceRequest)> {
    let claims = session.claims();
    let resolved;
    // A session at rest has given up its permissions.
    let principal = if session.is_at_rest() {
        resolved =
            permissions::resolve(cx, session.tenant(), session.principal(), session.client_id(), claims);
        resolved.as_deref()
    } else {
        session.permissions()
    };
    let mut requests = Vec::new();
    for (filter, subscription) in session.subscriptions() {
        let inner = topic::split_share(filter).ok().flatten().map_or(&**filter, |shared| shared.filter);
        let qos = subscription.options().qos;
        let operation = Operation { topic: inner.into(), is_subscribe: true, qos, retain: false };
        if permissions::local_verdict(claims, principal, &operation).is_none() {
            let request = ServiceRequest {
                client_id: session.client_id().into(),
                user: session.principal().map(Box::from),
                claims: claims.clone(),
                operation,
            };
            requests.push((filter.clone(), request));
        }
    }
    requests
}
