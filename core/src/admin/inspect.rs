//! Runs the queries behind the console's views.

use crate::activity::contains;
use crate::admin::{MAX_SESSIONS_VISITED, queue};
use crate::admin_request::inspect::{GroupInfo, Inspected, Inspection, Totals};
use crate::admin_request::{AdminResponse, SubscriptionInfo};
use crate::clients::Clients;
use crate::context::Context;
use crate::group::Groups;
use crate::history::Replay;
use crate::ids::{SessionUid, TenantId};
use crate::pending::ops::{AdminRead, Op};
use crate::persistence::Persistence;
use crate::session::table::Held;
use crate::store::position::Position;
use crate::store::read::{BacklogScope, HistoryReader, LogFilter, LogRead, Measurement};
use crate::store::reader::Reader;
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

const HISTORY_PAGE_BYTES: u32 = 1 << 20;

fn totals(cx: &Context) -> Inspected {
    let mut all = BTreeMap::new();
    for (id, tenant) in cx.tenants.with_ids() {
        let counters = &tenant.counters;
        let totals = Totals {
            connections: counters.connected,
            sessions: counters.sessions,
            subscriptions: counters.subscriptions,
            retained: counters.retained,
            published: counters.publish_in,
            delivered: counters.publish_out,
            dropped: cx.clients.drops.of(id).map_or(0, |drops| drops.sum()),
            ..Totals::default()
        };
        all.insert(id, totals);
    }
    crate::context::survey::queued(cx, |tenant, count| {
        if let Some(totals) = all.get_mut(&tenant) {
            totals.queued += count;
        }
    });
    Inspected::Totals(all.into_iter().filter(|(_, totals)| *totals != Totals::default()).collect())
}

fn subscriptions(clients: &Clients, tenant: TenantId, from: u32, name: Option<&str>) -> Inspected {
    let (mut found, mut visited) = (Vec::new(), 0);
    for (id, held) in clients.sessions.iter_from(from) {
        if visited >= MAX_SESSIONS_VISITED {
            return Inspected::Subscriptions(found, Some(id.idx));
        }
        visited += 1;
        if held.tenant() != tenant {
            continue;
        }
        let session = held.session();
        visited += session.subscriptions().len();
        for (filter, subscription) in session.subscriptions() {
            let inner = topic::split_share(filter).ok().flatten().map_or(&**filter, |shared| shared.filter);
            if name.is_none_or(|name| topic::matches(inner, name)) {
                found.push((
                    Box::<str>::from(session.client_id()),
                    session.conn().is_some(),
                    SubscriptionInfo {
                        filter: filter.clone(),
                        options: subscription.options(),
                        id: subscription.id(),
                    },
                ));
            }
        }
    }
    Inspected::Subscriptions(found, None)
}

fn members(clients: &Clients, tenant: TenantId, filter: &str, from: u32) -> Inspected {
    let mut sessions = clients.sessions.iter_from(from);
    let visited = sessions.by_ref().take(MAX_SESSIONS_VISITED).map(|(_, held)| held);
    let own = visited.filter(|held| held.tenant() == tenant).map(Held::session);
    let found = own.filter(|session| session.subscriptions().contains_key(filter));
    let found = found.map(|session| (session.uid(), session.client_id().into())).collect();
    Inspected::Members(found, sessions.next().map(|(id, _)| id.idx))
}

fn find(clients: &Clients, tenant: Option<TenantId>, text: &str, from: u32) -> Inspected {
    let mut sessions = clients.sessions.iter_from(from);
    let visited = sessions.by_ref().take(MAX_SESSIONS_VISITED).map(|(_, held)| held);
    let own = visited.filter(|held| tenant.is_none_or(|tenant| tenant == held.tenant())).map(Held::session);
    let found = own.filter(|session| {
        !crate::identity::is_http_session(session.client_id())
            && session.principal().into_iter().chain([session.client_id()]).any(|name| contains(name, text))
    });
    let found = found
        .map(|session| (session.tenant(), session.client_id().into(), session.conn().is_some()))
        .collect();
    Inspected::Found(found, sessions.next().map(|(id, _)| id.idx))
}

/// `None` if the response follows a read from the store.
pub(crate) fn run(
    cx: &mut Context,
    groups: &mut Groups,
    persistence: &mut Persistence,
    token: u64,
    inspection: Inspection,
) -> Option<AdminResponse> {
    Some(AdminResponse::Inspected(match inspection {
        Inspection::Totals => totals(cx),
        Inspection::CollectTraffic { from } => super::meters::collect_traffic(cx, from),
        Inspection::Meters { from } => super::meters::read(cx, from),
        Inspection::Subscriptions { tenant, from, topic } => {
            subscriptions(&cx.clients, tenant, from, topic.as_deref())
        }
        Inspection::Groups { tenant } => Inspected::Groups(
            groups
                .of_tenant(tenant)
                .filter(|group| Replay::of_group(&group.name).is_none())
                .map(|group| GroupInfo {
                    name: group.name.clone(),
                    filter: group.filter.clone(),
                    members: group.members.len().saturating_sub(group.is_declared().into()),
                    connected: group.members.iter().filter(|member| member.window > 0).count(),
                    queued: group.waiting() as usize,
                    inflight: group.outstanding.len(),
                    behind: group.feed.is_behind(),
                })
                .collect(),
        ),
        Inspection::GroupLag { tenant, name, filter } => {
            let Some(group) = groups
                .of_tenant(tenant)
                .find(|group| group.name == name && group.filter == filter && group.feed.is_behind())
            else {
                return Some(AdminResponse::Inspected(Inspected::Count(0)));
            };
            let read = group.measurement(&cx.clients, Measurement::Count);
            cx.read(Op::Inspect { token, purpose: AdminRead::Count }, read);
            return None;
        }
        Inspection::Group { tenant, name, filter, action } => {
            return groups.inspect(cx, token, &(tenant, name, filter), action);
        }
        Inspection::Find { tenant, text, from } => find(&cx.clients, tenant, &text, from),
        Inspection::Subscribers { tenant, since, from } => super::subscribers::list(cx, tenant, since, from),
        Inspection::Narrowed { rules, from } => super::narrowing::sessions(cx, &rules, from),
        Inspection::Members { tenant, filter, from } => members(&cx.clients, tenant, &filter, from),
        Inspection::History { tenant, filter, mut after, since, max } => {
            if max > 0 && after == Position::start() {
                after = cx.policies.of(tenant).history_start(&filter);
            }
            let read = LogRead {
                tenant,
                filters: (max > 0)
                    .then(|| LogFilter { filter, start: Position::start() })
                    .into_iter()
                    .collect(),
                // No session has this ID, so messages that were stored for particular sessions are left out.
                spill_of: Some(SessionUid(u64::MAX - 1)),
                after,
                max_entries: max,
                max_bytes: HISTORY_PAGE_BYTES,
                now: cx.clients.now.wall,
            };
            let read = Reader::new(read, BacklogScope::All, true).history(Some(since), HistoryReader::Admin);
            cx.read(Op::Inspect { token, purpose: AdminRead::History(cx.clients.head.clone()) }, read);
            return None;
        }
        Inspection::Queue { tenant, client } => {
            return cx
                .tenants
                .client(tenant, &client)
                .map_or(Some(AdminResponse::Missing), |id| queue::peek(cx, token, id));
        }
        Inspection::Purge { tenant, client } => {
            return cx
                .tenants
                .client(tenant, &client)
                .map_or(Some(AdminResponse::Missing), |id| queue::purge(cx, persistence, token, id));
        }
    }))
}
