//! Finds the offline sessions whose queued messages a change of rules may deny.

use crate::admin::MAX_SESSIONS_VISITED;
use crate::admin_request::inspect::Inspected;
use crate::admin_request::narrowed::NarrowedSession;
use crate::authz::joining::SHARE_PREFIX;
use crate::context::Context;
use crate::delivery::permissions::resolve_under;
use crate::identity::CONNECTOR_PREFIX;
use crate::session::Session;
use crate::tenant::rules::Rules;
use alloc::vec::Vec;

/// Whether it belongs to an offline client, and messages may wait for it.
fn may_have_offline_backlog(cx: &Context, session: &Session) -> bool {
    let feed = session.feed();
    let is_behind = feed.is_behind() && feed.read_pos().distance_to(&cx.clients.head) > 0;
    session.conn().is_none()
        && !session.client_id().starts_with(CONNECTOR_PREFIX)
        && (is_behind || !feed.pending().is_empty() || !session.window().inflight().is_empty())
}

fn compare(cx: &Context, session: &Session, new_rules: &Rules) -> NarrowedSession {
    let permissions = |rules: &Rules| {
        resolve_under(cx, rules, session.tenant(), session.principal(), session.client_id(), session.claims())
    };
    // A group keeps its messages for the other members.
    let own = session.subscriptions().iter().filter(|(filter, _)| !filter.starts_with(SHARE_PREFIX));
    NarrowedSession {
        tenant: session.tenant(),
        client: session.client_id().into(),
        subscriptions: own
            .map(|(filter, subscription)| (filter.clone(), subscription.options().qos))
            .collect(),
        former: permissions(&cx.tenancy.rules),
        new: permissions(new_rules),
    }
}

pub(super) fn sessions(cx: &Context, rules: &Rules, from: u32) -> Inspected {
    let changed = rules.changed_since(&cx.tenancy.rules);
    let mut found = Vec::new();
    if changed.is_none() {
        return Inspected::Narrowed(found, None);
    }
    let mut work = 0;
    for (id, held) in cx.clients.sessions.iter_from(from) {
        if work >= MAX_SESSIONS_VISITED {
            return Inspected::Narrowed(found, Some(id.idx));
        }
        work += 1;
        if !changed.has(held.tenant()) {
            continue;
        }
        let session = held.session();
        if !may_have_offline_backlog(cx, &session) {
            continue;
        }
        let compared = compare(cx, &session, rules);
        let NarrowedSession { subscriptions, former, new, .. } = &compared;
        work += (1 + subscriptions.len()) * (1 + former.rule_count() + new.rule_count());
        if subscriptions.iter().any(|(filter, qos)| new.may_narrow(former, filter, *qos)) {
            found.push(compared);
        }
    }
    Inspected::Narrowed(found, None)
}
