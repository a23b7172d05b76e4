//! Queries behind the console's views. This is an interface between mast's own crates.
#![allow(missing_docs, reason = "each type describes its fields")]

use super::{Answer, LOOKED_AT, SubscriptionInfo, queue};
use crate::group::Groups;
use crate::ids::TenantId;
use crate::message::Message;
use crate::session::persistence::Persistence;
use crate::shard::context::Context;
use crate::shard::ops::Op;
use crate::topic;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

#[derive(Clone, Debug)]
pub enum Inspection {
    /// The counters of all tenants that have had a session or a retained message.
    Totals,
    /// The subscriptions of the sessions from slot `from` on, optionally only those that match a topic.
    Subscriptions { tenant: TenantId, from: u32, topic: Option<Box<str>> },
    /// The shared groups that this shard leads.
    Groups { tenant: TenantId },
    /// Counts the messages that a group has yet to read from the log.
    GroupLag { tenant: TenantId, name: Box<str>, filter: Box<str> },
    /// The first messages that a session is owed.
    Queue { tenant: TenantId, client: Box<str> },
    /// Drops a session's unsent messages, and counts them.
    Purge { tenant: TenantId, client: Box<str> },
}

crate::field::variants! {
    Inspection {
        0 Totals, 1 Subscriptions { tenant, from, topic }, 2 Groups { tenant }, 3 GroupLag { tenant, name, filter },
        4 Queue { tenant, client }, 5 Purge { tenant, client }
    }
}

/// The response to an [`Inspection`].
#[derive(Clone, Debug)]
pub enum Inspected {
    Totals(Vec<(TenantId, Totals)>),
    /// Each with its client and whether that is connected, and the slot at which to continue.
    Subscriptions(Vec<(Box<str>, bool, SubscriptionInfo)>, Option<u32>),
    Groups(Vec<GroupInfo>),
    /// Each message with whether it is in flight.
    Queue(Vec<(Arc<Message>, bool)>),
    Count(u64),
}

/// A tenant's counters on one shard. `queued` messages wait in memory or are in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub connections: u64,
    pub sessions: u64,
    pub subscriptions: u64,
    pub retained: u64,
    pub published: u64,
    pub delivered: u64,
    pub dropped: u64,
    pub queued: u64,
}

/// A shared group. If it is `behind`, it has more messages in the log.
#[derive(Clone, Debug)]
pub struct GroupInfo {
    pub name: Box<str>,
    pub filter: Box<str>,
    pub members: usize,
    pub connected: usize,
    pub queued: usize,
    pub inflight: usize,
    pub behind: bool,
}

fn totals(cx: &Context) -> Inspected {
    let mut all: Vec<Totals> = cx
        .tenants
        .iter()
        .map(|tenant| &tenant.counters)
        .map(|counters| Totals {
            connections: counters.connected,
            sessions: counters.sessions,
            subscriptions: counters.subscriptions,
            retained: counters.retained,
            published: counters.publish_in,
            delivered: counters.publish_out,
            ..Totals::default()
        })
        .collect();
    for (tenant, dropped) in cx.plane.drops.sums() {
        if let Some(totals) = all.get_mut(tenant.0 as usize) {
            totals.dropped = dropped;
        }
    }
    for (_, _, session) in cx.plane.sessions.iter() {
        if let Some(totals) = all.get_mut(session.mount.tenant().0 as usize) {
            totals.queued += (session.feed.pending.len() + session.out.inflight.len()) as u64;
        }
    }
    Inspected::Totals(
        (0..).map(TenantId).zip(all).filter(|(_, totals)| *totals != Totals::default()).collect(),
    )
}

fn subscriptions(cx: &Context, tenant: TenantId, from: u32, name: Option<&str>) -> Inspected {
    let (mut found, mut visited) = (Vec::new(), 0);
    for (idx, _, session) in cx.plane.sessions.iter_from(from) {
        if visited >= LOOKED_AT {
            return Inspected::Subscriptions(found, Some(idx));
        }
        visited += 1;
        if session.mount.tenant() != tenant {
            continue;
        }
        visited += session.subscriptions.len();
        for (filter, subscription) in &session.subscriptions {
            let inner = topic::split_share(filter).ok().flatten().map_or(&**filter, |shared| shared.filter);
            if name.is_none_or(|name| topic::matches(inner, name)) {
                found.push((
                    session.client_id.clone(),
                    session.conn.is_some(),
                    SubscriptionInfo {
                        filter: filter.clone(),
                        options: subscription.options,
                        id: subscription.id,
                    },
                ));
            }
        }
    }
    Inspected::Subscriptions(found, None)
}

/// `None` if the response follows a read from the store.
pub(super) fn run(
    cx: &mut Context,
    groups: &Groups,
    persistence: &mut Persistence,
    token: u64,
    inspection: Inspection,
) -> Option<Answer> {
    Some(Answer::Inspected(match inspection {
        Inspection::Totals => totals(cx),
        Inspection::Subscriptions { tenant, from, topic } => {
            subscriptions(cx, tenant, from, topic.as_deref())
        }
        Inspection::Groups { tenant } => Inspected::Groups(
            groups
                .of_tenant(tenant)
                .map(|group| GroupInfo {
                    name: group.name.clone(),
                    filter: group.filter.clone(),
                    members: group.members.len(),
                    connected: group.members.iter().filter(|member| member.window > 0).count(),
                    queued: group.feed.pending.len(),
                    inflight: group.outstanding.len(),
                    behind: group.feed.behind,
                })
                .collect(),
        ),
        Inspection::GroupLag { tenant, name, filter } => {
            let Some(group) = groups
                .of_tenant(tenant)
                .find(|group| group.name == name && group.filter == filter && group.feed.behind)
            else {
                return Some(Answer::Inspected(Inspected::Count(0)));
            };
            let read = group.reader(cx).bound(queue::ALL, u64::MAX);
            cx.read(Op::Inspect { token, then: queue::Then::Count }, read);
            return None;
        }
        Inspection::Queue { tenant, client } => {
            return cx.client(tenant, &client).map_or(Some(Answer::Missing), |id| queue::peek(cx, token, id));
        }
        Inspection::Purge { tenant, client } => {
            return cx
                .client(tenant, &client)
                .map_or(Some(Answer::Missing), |id| queue::purge(cx, persistence, token, id));
        }
    }))
}
