//! The QoS 2 messages of groups that a session has started. They stay with it, even through a restart or a move.

use crate::clients::Clients;
use crate::context::Context;
use crate::history::STORED_PREFIX;
use crate::ids::{SessionId, TenantId};
use crate::message::QoS;
use crate::policy::TenantPolicies;
use crate::session::feed::Source;
use crate::store::position::{Partition, Seq};
use crate::topic;
use alloc::vec::Vec;

/// The QoS 2 messages that a session has started, and that the group of `filter` must therefore not send again. They stay with the
/// session, even if it moves.
pub(crate) fn started_group_deliveries(
    clients: &mut Clients,
    id: SessionId,
    filter: &str,
) -> Vec<(Partition, Seq)> {
    let Some(session) = clients.session(id) else { return Vec::new() };
    let inflight = session.window().inflight().iter().filter(|entry| entry.qos == QoS::ExactlyOnce);
    let mut started = Vec::from_iter(inflight.filter_map(|entry| Some((entry.pos?, entry.source))));
    if filter.starts_with(STORED_PREFIX) {
        // The others are those of another replay, which may have ended.
        let received = session.subscriptions().get(filter).and_then(|subscription| subscription.received());
        started.retain(|((partition, seq), _)| {
            received.is_some_and(|received| received.covers(*partition, *seq))
        });
    }
    started.retain(|(_, source)| match *source {
        Source::Group { group, .. } => session.membership(group).is_none_or(|(own, _)| own == filter),
        // After a restart, a group delivery is restored as a live copy.
        Source::Live => true,
        Source::Log | Source::Retained { .. } => false,
    });
    started.into_iter().map(|(at, _)| at).collect()
}

/// The number of QoS 2 messages with which a session holds keys in the group of `filter`; 0 if that has no order.
pub(crate) fn key_holding_deliveries(cx: &mut Context, id: SessionId, filter: &str) -> usize {
    let Some(session) = cx.clients.session(id) else { return 0 };
    if !is_ordered(&cx.policies, session.tenant(), filter) {
        return 0;
    }
    cx.meter.charge(session.window().inflight().len());
    started_group_deliveries(&mut cx.clients, id, filter).len()
}

/// Whether a subscription belongs to a declared group with an order.
pub(crate) fn is_ordered(policies: &TenantPolicies, tenant: TenantId, filter: &str) -> bool {
    let Ok(Some(shared)) = topic::split_share(filter) else { return false };
    let policy = policies.of(tenant).declared().and_then(|declared| declared.groups.get(shared.group));
    policy.is_some_and(|policy| *policy.filter == *shared.filter && policy.is_ordered())
}
