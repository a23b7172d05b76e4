//! Members of shared subscriptions rejoin when the leader changes, or when the link to it restarts
//! ([`crate::cluster::links`]) and loses the messages in flight. Only one side may notice, so sessions rejoin on their own
//! and a leader probes the members it can no longer reach.

use crate::context::Context;
use crate::delivery::sharing;
use crate::group::{Group, Groups};
use crate::ids::{NodeId, SessionId, SessionUid, ShardIx};
use crate::message::QoS;
use crate::peer::{GroupJoin, GroupName, GroupRef, MemberRef, PeerMsg};
use crate::pending::timer::Timer;
use crate::persistence::started;
use crate::quota::Quotas;
use crate::store::position::Position;
use crate::topic::{self, Shared};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Delay before resending a pending join, in ms. It may have been forwarded to a dead node that still appeared live.
pub(super) const JOIN_RETRY_MS: u64 = 2000;

impl Groups {
    /// Rejoins groups after the other nodes have declared this node dead and discarded its memberships.
    pub(crate) fn lease_lost(&mut self, cx: &mut Context, quotas: &Quotas) {
        let own = cx.node();
        cx.links.close(None);
        self.rejoin(cx, None, |_, node| node != own);
        self.resend_joins(cx);
        self.probe_members(cx, quotas);
    }

    /// Like [`Groups::lease_lost`], for one remote shard. `shard` is the local number of the replaced link.
    pub(crate) fn link_reset(&mut self, cx: &mut Context, quotas: &Quotas, shard: ShardIx) {
        self.rejoin(cx, None, |leader, _| leader == shard);
        for id in self.suspend_members(cx, &[shard]) {
            self.assign(cx, id);
        }
        self.resend_joins(cx);
        self.probe_members(cx, quotas);
    }

    /// Suspends members whose shard numbers are no longer reachable. Their deliveries are reclaimed, and they receive
    /// nothing until they rejoin. Returns the affected groups.
    pub(super) fn suspend_members(&mut self, cx: &mut Context, numbers: &[ShardIx]) -> Vec<(u32, u32)> {
        let now = cx.clients.now.mono;
        let gone = |at: &MemberRef| numbers.contains(&at.shard);
        let concerns = |group: &Group| {
            group.members.iter().any(|m| gone(&m.at)) || group.outstanding.values().any(|o| gone(&o.to))
        };
        let groups = self.slab.iter().filter(|(_, _, group)| concerns(group));
        let found: Vec<(u32, u32)> = groups.map(|(idx, generation, _)| (idx, generation)).collect();
        for id in &found {
            let Some(group) = self.live(*id) else { continue };
            group.reclaim(cx, gone);
            for member in group.members.iter_mut().filter(|m| gone(&m.at)) {
                member.window = 0;
                member.away_since = Some(now);
                member.unreachable_since = Some(now);
            }
        }
        found
    }

    /// Handles a node that returned before its sessions were taken over. Its members get the same grace period as after a
    /// failure.
    pub(crate) fn node_returned(&mut self, cx: &mut Context, quotas: &Quotas, node: NodeId) {
        let mut numbers = cx.links.numbers_of(node);
        // Some members may have rejoined already.
        numbers.retain(|number| cx.links.closed_at(*number).is_some());
        for id in self.suspend_members(cx, &numbers) {
            self.assign(cx, id);
        }
        self.probe_members(cx, quotas);
    }

    /// Probes members whose link is closed. A session that still exists rejoins. One that has ended does not respond and is
    /// removed after the grace period.
    fn probe_members(&mut self, cx: &mut Context, quotas: &Quotas) {
        let members = self.slab.iter().flat_map(|(_, _, group)| &group.members);
        let unreachable =
            members.filter(|m| m.unreachable_since.is_none() && cx.links.closed_at(m.at.shard).is_some());
        let numbers: Vec<ShardIx> = unreachable.map(|m| m.at.shard).collect();
        if !numbers.is_empty() {
            for id in self.suspend_members(cx, &numbers) {
                self.assign(cx, id);
            }
        }
        let Some(membership) = &cx.membership else { return };
        let (now, grace) = (cx.clients.now.mono, membership.config().grace_ms * 1000);
        let mut lost: Vec<((u32, u32), SessionUid)> = Vec::new();
        let mut probes: Vec<(NodeId, ShardIx, PeerMsg)> = Vec::new();
        for (idx, generation, group) in self.slab.iter() {
            for member in &group.members {
                // Skip dead nodes: other nodes take over their sessions and rejoin for them.
                let Some((node, shard)) =
                    cx.links.closed_at(member.at.shard).filter(|at| membership.is_live(at.0))
                else {
                    continue;
                };
                if member.unreachable_since.is_some_and(|since| now.micros_since(since) >= grace) {
                    lost.push(((idx, generation), member.at.uid));
                } else {
                    let group = GroupRef { leader: cx.me, idx, generation };
                    probes.push((node, shard, PeerMsg::GroupRequest { group, member: member.at }));
                }
            }
        }
        for (id, uid) in lost {
            self.remove_members(cx, quotas, id, |m| m.at.uid == uid);
        }
        if !probes.is_empty() {
            arm_joins(cx);
        }
        for (node, shard, probe) in probes {
            let to = cx.number_of(node, shard);
            cx.send(to, probe);
        }
    }

    /// Handles a probe from a leader that could not reach a local session. Many probes may arrive at once, so only that
    /// session is examined.
    pub(crate) fn join_if_member(&mut self, cx: &mut Context, group: GroupRef, member: MemberRef) {
        let Some(session) = cx.clients.session(member.session).filter(|s| s.uid() == member.uid) else {
            return;
        };
        if let Some((filter, subscription)) = session.membership(group) {
            let filter = Box::from(filter);
            let qos = subscription.options().qos;
            self.rejoin_session(cx, member.session, filter, qos, cx.clients.head.clone());
        } else if let Some(filter) = self.departing_filter(member.session, group).map(Box::<str>::from) {
            self.resume_departure(cx, member.session, &filter);
        }
    }

    /// Handles the join timer: repeats the joins and probes that have no response yet.
    pub(crate) fn joins_due(&mut self, cx: &mut Context, quotas: &Quotas) {
        self.resend_joins(cx);
        self.probe_members(cx, quotas);
    }

    /// Resends all pending joins.
    pub(super) fn resend_joins(&mut self, cx: &mut Context) {
        let waiting: Vec<GroupJoin> = self.joins.values().cloned().collect();
        for join in waiting {
            self.send_join(cx, join);
        }
    }

    /// Sends a join to the shard responsible for the group on this node.
    pub(crate) fn send_join(&mut self, cx: &mut Context, join: GroupJoin) {
        let to = cx.leader_of(join.tenant, &join.group, &join.filter);
        if cx.is_clustered() {
            self.joins.insert(join.token, join.clone());
        }
        arm_joins(cx);
        cx.send(to, PeerMsg::GroupJoin(Box::new(join)));
    }

    /// Rejoins members at their groups' current leaders. `again` selects them by their former leader's shard and node. A group
    /// whose record has no cursor resumes after `from`, or at the log head: messages after a leader's last heartbeat are not known
    /// to have been delivered.
    pub(super) fn rejoin(
        &mut self,
        cx: &mut Context,
        from: Option<&Position>,
        again: impl Fn(ShardIx, Option<NodeId>) -> bool,
    ) {
        let mut start = cx.clients.head.clone();
        if let Some(from) = from {
            start.lower_to(from);
        }
        let is_selected = |cx: &Context, group: GroupRef| again(group.leader, cx.links.node_at(group.leader));
        let mut found = Vec::new();
        for (id, session) in cx.clients.sessions.active() {
            for (filter, subscription) in session.subscriptions() {
                if subscription.group().is_some_and(|group| is_selected(cx, group)) {
                    found.push((id, filter.clone(), subscription.options().qos));
                }
            }
        }
        self.rejoin_departing(cx, |cx, _, _, group| is_selected(cx, group));
        for (id, filter, qos) in found {
            self.rejoin_session(cx, id, filter, qos, start.clone());
        }
    }

    /// Like [`Groups::rejoin`], for one group that `leader` now leads. This runs for every new group of every tenant, so it
    /// looks up only that group's filter.
    pub(super) fn rejoin_one(
        &mut self,
        cx: &mut Context,
        (tenant, group, filter): &GroupName,
        leader: NodeId,
    ) {
        let raw = alloc::format!("$share/{group}/{filter}");
        let start = cx.clients.head.clone();
        let mut found = Vec::new();
        for (id, session) in cx.clients.sessions.active() {
            if session.tenant() == *tenant
                && let Some(subscription) = session.subscriptions().get(&*raw)
                && subscription.group().is_some_and(|group| cx.links.node_at(group.leader) != Some(leader))
            {
                found.push((id, subscription.options().qos));
            }
        }
        self.rejoin_departing(cx, |cx, own_tenant, own_filter, group| {
            own_tenant == *tenant && own_filter == raw && cx.links.node_at(group.leader) != Some(leader)
        });
        for (id, qos) in found {
            self.rejoin_session(cx, id, Box::from(&*raw), qos, start.clone());
        }
    }

    fn rejoin_session(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        filter: Box<str>,
        qos: QoS,
        mut start: Position,
    ) {
        let Ok(Some(shared)) = topic::split_share(&filter) else { return };
        sharing::before_rejoin(cx, id, &filter, None);
        if let Some(session) = cx.clients.session(id) {
            session.set_group(&filter, None);
            // A leader that has given this member up may have deleted the cursor. The store still keeps the messages for it.
            if session.is_persistent()
                && let Some(subscription) = session.subscriptions().get(&filter)
                && subscription.is_durable()
            {
                start = subscription.start().clone();
            }
        }
        let token = self.request_join(cx, id, shared, qos, Some(start));
        self.rejoining.insert(token, filter);
    }

    /// Asks a group's leader to add the session, and returns the response's token. `start` is set when the session rejoins,
    /// for example after a change of leader.
    pub(crate) fn request_join(
        &mut self,
        cx: &mut Context,
        id: SessionId,
        shared: Shared<'_>,
        qos: QoS,
        start: Option<Position>,
    ) -> u64 {
        let token = cx.new_token();
        let me = cx.me;
        let attached = cx.clients.is_attached(id);
        let filter = alloc::format!("$share/{}/{}", shared.group, shared.filter);
        let holds = started::started_group_deliveries(&mut cx.clients, id, &filter);
        let since = sharing::revision_of(&mut cx.clients, id);
        let window = sharing::window_of(&mut cx.clients, id);
        let Some(session) = cx.clients.live_session(id) else { return token };
        let tenant = session.tenant();
        // A member that could not join now gets no deliveries.
        let takes = attached && session.subscriptions().get(&*filter).is_none_or(|own| !own.is_denied());
        let is_departing = start.is_some() && !session.subscriptions().contains_key(&*filter);
        let join = GroupJoin {
            tenant,
            group: Box::from(shared.group),
            filter: Box::from(shared.filter),
            member: MemberRef { shard: me, session: id, uid: session.uid() },
            qos,
            persistent: session.is_persistent(),
            window: if takes && !is_departing { window } else { 0 },
            start,
            since,
            holds,
            token,
        };
        self.send_join(cx, join);
        token
    }
}

pub(super) fn arm_joins(cx: &mut Context) {
    if cx.is_clustered() {
        cx.arm_once(Timer::Joins, JOIN_RETRY_MS);
    }
}
