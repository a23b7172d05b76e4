//! Finds the logged messages that a shard's sessions and groups still need.

use crate::context::Context;
use crate::delivery::discards::Discards;
use crate::group::Groups;
use crate::identity::ClientType;
use crate::store::needs::{LogNeeds, Progress};
use crate::store::position::EMBEDDED;

/// A session with more subscriptions counts as subscribed to everything, which bounds the work for one connection.
const MAX_SUBSCRIPTIONS: usize = 1024;

/// `None` during a restore.
pub(super) fn collect(cx: &Context, groups: &Groups, discards: &Discards) -> Option<LogNeeds> {
    if cx.restoring || !cx.restoring_shards.is_empty() {
        return None;
    }
    let head = &cx.clients.head;
    let mut needs = LogNeeds { head: head.get(EMBEDDED).0, ..LogNeeds::default() };
    for (_, _, session) in cx.clients.sessions.iter() {
        let listed = needs.inflight.len();
        needs.inflight.extend(session.window().inflight().iter().filter_map(|entry| Some(entry.pos?.1.0)));
        let after = session.feed().floor(head).get(EMBEDDED).0;
        let unfinished_after =
            needs.inflight[listed..].iter().map(|seq| seq.saturating_sub(1)).fold(after, u64::min);
        if unfinished_after >= needs.head {
            continue;
        }
        let is_connector = session.is_privileged();
        let is_application =
            is_connector || session.client_type(&cx.clients.settings) == ClientType::Application;
        let progress = Progress { holder: session.client_id(), after, unfinished_after, is_application };
        let tenant = needs.tenants.entry(session.tenant()).or_default();
        tenant.readers.push((session.uid(), after));
        // A merged filter could cover an erased client's queue, which would then stay on the disk.
        if cx.options.erasures(session.tenant()).is_some() {
            for (filter, _) in session.durable_subscriptions() {
                tenant.add_exact_subscription(filter, progress);
            }
            continue;
        }
        // Most subscriptions of a connector only record its waiting topics, and queue nothing.
        let has_too_many = if is_connector {
            session.durable_subscriptions().nth(MAX_SUBSCRIPTIONS).is_some()
        } else {
            session.subscriptions().len() > MAX_SUBSCRIPTIONS
        };
        if has_too_many {
            tenant.add_all_topics(progress);
            continue;
        }
        for (filter, _) in session.durable_subscriptions() {
            tenant.add_subscription(filter, progress);
        }
    }
    groups.add_needs(head, &mut needs);
    for backlog in discards.unread() {
        backlog.add_needs(cx, &mut needs);
    }
    Some(needs)
}
