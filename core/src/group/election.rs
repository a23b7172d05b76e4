//! Shared subscriptions over several nodes. A group has one leader, and its record says who: the node that wrote it. It
//! does what a leader does within a node ([`crate::group`]); members are wherever their sessions are. When the leader's
//! node is gone, or another has written the record since, the members join anew, and the next leader goes on from the
//! cursor in the record.

use crate::group::GroupName;
use crate::group::Groups;
use crate::group::leader;
use crate::ids::{NodeId, SessionUid, ShardIx, TenantId};
use crate::quota::Quotas;
use crate::session::record::{CursorRecord, GroupRecord};
use crate::shard::context::Context;
use crate::shard::input::LogEvent;
use crate::shard::ops::Op;
use crate::shard::peer::{GroupJoin, MemberRef, PeerMsg};
use crate::shard::timers::Timer;
use crate::store::key::Space;
use crate::store::port::{CommitResult, Expect, Refusal, Write};
use crate::store::position::Seq;
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Pause before a group's record is removed again, ms.
const RETRY_MS: u64 = 1000;

/// What a group's record says.
#[derive(Clone, Debug)]
pub(crate) struct Led {
    pub leader: NodeId,
    pub shard: ShardIx,
    pub revision: Seq,
    pub cursor: CursorRecord,
    /// A write of the record by this shard is under way.
    pub writing: bool,
}

/// Joins that wait for this shard to become a group's leader.
#[derive(Debug, Default)]
pub(crate) struct Candidacy {
    joins: Vec<GroupJoin>,
    asked: bool,
}

crate::field::fields! { Candidacy { joins, asked } }

impl Groups {
    /// The shard that leads a group, if its node holds a lease.
    fn live_leader(&self, cx: &Context, name: &GroupName) -> Option<(NodeId, ShardIx)> {
        let led = self.led.get(name)?;
        cx.is_live(led.leader).then_some((led.leader, led.shard))
    }

    /// A session of this node wants to be in a group that this shard does not lead: to whoever does, or this one does
    /// from now on.
    pub(super) fn forward_or_elect(&mut self, cx: &mut Context, join: GroupJoin) {
        if !cx.serves(join.tenant) {
            // Its session ends too, if it has not already.
            return;
        }
        let name = (join.tenant, join.group.clone(), join.filter.clone());
        let (me, own) = (cx.me, cx.node());
        if let Some((node, shard)) = self.live_leader(cx, &name).filter(|at| Some(at.0) != own || at.1 != me)
        {
            let to = cx.number_of(node, shard);
            cx.send(to, PeerMsg::GroupJoin(Box::new(join)));
            return;
        }
        let joins = &mut self.candidacies.entry(name.clone()).or_default().joins;
        joins.retain(|j| (j.token, j.member) != (join.token, join.member));
        joins.push(join);
        self.campaign(cx, name);
    }

    /// Asks the store to make this shard a group's leader.
    fn campaign(&mut self, cx: &mut Context, name: GroupName) {
        let shard = cx.me;
        let Some(candidacy) = self.candidacies.get_mut(&name).filter(|c| !c.asked) else { return };
        candidacy.asked = true;
        let known = self.led.get(&name);
        let expect = known.map_or(Expect::Absent, |led| Expect::Revision(led.revision));
        let cursor = known.map(|led| led.cursor.clone()).unwrap_or_default();
        let value = GroupRecord { leader: cx.node().unwrap_or_default(), shard, cursor }.encode();
        let key = cx.key(name.0, Space::Group, &[name.1.as_bytes(), name.2.as_bytes()]);
        let class = cx.class();
        cx.commit(Op::Lead { name }, alloc::vec![Write::Put { key, value, expect }], class);
    }

    pub(crate) fn election_stored(
        &mut self,
        cx: &mut Context,
        quotas: &mut Quotas,
        name: GroupName,
        result: &CommitResult,
    ) {
        let (me, own) = (cx.me, cx.node().unwrap_or_default());
        if let CommitResult::Done { last } = result {
            let joins = self.candidacies.remove(&name).map(|c| c.joins).unwrap_or_default();
            let before = self.led.remove(&name);
            let cursor = before.as_ref().map(|led| led.cursor.clone()).unwrap_or_default();
            let led = Led { leader: own, shard: me, revision: *last, cursor: cursor.clone(), writing: false };
            self.led.insert(name.clone(), led);
            let inherited = before.is_some();
            if before.is_some_and(|led| led.cursor != CursorRecord::default()) {
                self.restored.insert(name.clone(), cursor);
            }
            for join in joins {
                self.join_local(cx, quotas, join.member.shard, join);
            }
            let now = cx.plane.now.mono;
            if let Some(id) = self.by_name.get(&name).copied().filter(|_| inherited)
                && let Some(group) = self.get(id)
            {
                group.inherited = Some(now);
            }
            return;
        }
        if let Some(candidacy) = self.candidacies.get_mut(&name) {
            candidacy.asked = false;
        }
        // If another node won, join there now, or its members get the whole backlog.
        if self.live_leader(cx, &name).is_some_and(|(node, _)| node != own) {
            for join in self.candidacies.remove(&name).map(|c| c.joins).unwrap_or_default() {
                self.forward_or_elect(cx, join);
            }
        }
        // By then the record that was in the way has been seen.
        cx.arm_retry();
    }

    /// Those who wait for a leader try again.
    pub(crate) fn retry_elections(&mut self, cx: &mut Context) {
        let idle: Vec<GroupName> =
            self.candidacies.iter().filter(|(_, c)| !c.asked).map(|(name, _)| name.clone()).collect();
        for name in idle {
            let candidacy = self.candidacies.remove(&name);
            for join in candidacy.map(|c| c.joins).unwrap_or_default() {
                self.forward_or_elect(cx, join);
            }
        }
    }

    /// The write of a group's cursor as its leader. `None`: one is under way, or the group is led by another.
    pub(super) fn led_cursor(
        &mut self,
        cx: &mut Context,
        name: &GroupName,
        cursor: CursorRecord,
    ) -> Option<Write> {
        let (shard, key) = (cx.me, cx.key(name.0, Space::Group, &[name.1.as_bytes(), name.2.as_bytes()]));
        let leader = cx.node()?;
        let led = self.led.get_mut(name).filter(|led| !led.writing && led.leader == leader)?;
        led.writing = true;
        led.cursor = cursor.clone();
        let value = GroupRecord { leader, shard, cursor }.encode();
        Some(Write::Put { key, value, expect: Expect::Revision(led.revision) })
    }

    /// A cursor as its leader wrote it is stored. False if another leads the group by now.
    pub(crate) fn led_cursor_stored(&mut self, name: &GroupName, result: &CommitResult) -> bool {
        let Some(led) = self.led.get_mut(name) else { return true };
        led.writing = false;
        match result {
            CommitResult::Done { last } => led.revision = led.revision.max(*last),
            // An earlier write without an answer was applied after all.
            CommitResult::Refused(Refusal::Conflict { current: Some(current), .. })
                if *current == led.revision => {}
            CommitResult::Refused(Refusal::Conflict { .. }) => return false,
            CommitResult::Refused(_) | CommitResult::Unknown => {}
        }
        true
    }

    /// The last member left a group that is led here: its record goes.
    pub(super) fn resign(&mut self, cx: &mut Context, name: GroupName) {
        let key = cx.key(name.0, Space::Group, &[name.1.as_bytes(), name.2.as_bytes()]);
        let Some(led) = self.led.get(&name) else { return };
        let expect = Expect::Revision(led.revision);
        let class = cx.class();
        cx.commit(Op::Unlead { name }, alloc::vec![Write::Delete { key, expect }], class);
    }

    pub(crate) fn resignation_stored(&mut self, cx: &mut Context, name: GroupName, result: &CommitResult) {
        let (own, here) = (cx.node(), self.by_name.contains_key(&name));
        let Some(led) = self.led.get_mut(&name) else { return };
        if matches!(result, CommitResult::Done { .. }) || here || Some(led.leader) != own {
            // Gone, or another's by now.
            return;
        }
        if let CommitResult::Refused(Refusal::Conflict { current: Some(current), .. }) = result {
            // Its last cursor was still on its way.
            led.revision = led.revision.max(*current);
            self.resign(cx, name);
            return;
        }
        self.unleading.push(name);
        if self.unleading.len() == 1 {
            cx.at(cx.plane.now.mono.after_millis(RETRY_MS), Timer::Unlead);
        }
    }

    /// The store was in trouble a while ago.
    pub(crate) fn retry_resignations(&mut self, cx: &mut Context) {
        let names = core::mem::take(&mut self.unleading);
        for name in names {
            if !self.by_name.contains_key(&name) {
                self.resign(cx, name);
            }
        }
    }

    /// A group's record was written, or removed.
    pub(crate) fn record_seen(
        &mut self,
        cx: &mut Context,
        quotas: &Quotas,
        tenant: TenantId,
        rest: &[u8],
        value: Option<&[u8]>,
        seq: Seq,
    ) {
        let Some(at) = rest.iter().position(|b| *b == 0) else { return };
        let (Ok(group), Ok(filter)) =
            (core::str::from_utf8(&rest[..at]), core::str::from_utf8(&rest[at + 1..]))
        else {
            return;
        };
        let name: GroupName = (tenant, Box::from(group), Box::from(filter));
        let (me, own) = (cx.me, cx.node());
        let before = self.led.get(&name);
        if before.is_some_and(|led| led.revision >= seq) {
            return;
        }
        let former = before.map(|led| (led.leader, led.shard));
        let Some(value) = value else {
            self.led.remove(&name);
            return;
        };
        let Some(record) = GroupRecord::decode(value) else {
            cx.log(LogEvent::BadRecord { space: "group" });
            return;
        };
        let GroupRecord { leader, shard, cursor } = record;
        let writing = before.is_some_and(|led| led.writing);
        self.led.insert(name.clone(), Led { leader, shard, revision: seq, cursor, writing });
        if former == Some((leader, shard)) {
            return;
        }
        if (Some(leader), shard) != (own, me)
            && let Some(id) = self.by_name.get(&name).copied()
        {
            self.step_down(cx, quotas, id);
        }
        self.rejoin_one(cx, &name, leader);
    }

    /// Another leads a group: what is held of it here goes, its members join there. Some may have heard of that before this
    /// shard did, and joined here once more: they are asked.
    pub(crate) fn step_down(&mut self, cx: &mut Context, quotas: &Quotas, id: (u32, u32)) {
        let at = leader::group_ref(cx, id);
        let Some(group) = self.get(id) else { return };
        let members = core::mem::take(&mut group.members);
        self.end(cx, quotas, id, false);
        for member in members {
            cx.send(member.at.shard, PeerMsg::GroupAsk { group: at, member: member.at });
        }
    }

    /// A node is gone, whose last sign of life is `last_sign`, and with it groups that it led and members of those led here.
    pub(crate) fn forget_node(
        &mut self,
        cx: &mut Context,
        quotas: &mut Quotas,
        node: NodeId,
        last_sign: Seq,
    ) {
        let numbers: Vec<ShardIx> = cx.links.numbers_of(node);
        for id in self.suspend_members(cx, &numbers) {
            // A persistent member's session comes back on another node, and joins from there.
            self.remove_members(cx, quotas, id, |m| !m.persistent && numbers.contains(&m.at.shard));
        }
        quotas.forget_node(node);
        cx.links.close(Some(node));
        self.rejoin(cx, Some(last_sign), |m| m.node == Some(node));
        self.resend_joins(cx);
    }

    /// Groups whose leader is gone, and whom nobody has joined since: their records go. One node removes each, but which,
    /// they may see differently when one of them was away or leaves, so all look again until the record is gone.
    pub(crate) fn delete_abandoned(&mut self, cx: &mut Context, quotas: &Quotas) {
        let Some(membership) = &cx.membership else { return };
        let (now, grace) = (cx.plane.now.mono, membership.config().grace_ms);
        // After an outage members that go on from the record come first.
        let settled = membership.is_stable(now, cx.plane.settings.gate_deadline_ms);
        let last = membership.first_grace_end().is_none();

        let led = self.led.iter().filter(|(_, led)| membership.is_gone(led.leader));
        let names: Vec<GroupName> = led.map(|(name, _)| name.clone()).collect();
        self.drop_lost_members(cx, quotas);
        if last && !names.is_empty() {
            cx.at(now.after_millis(grace), Timer::Inherit);
        }
        for name in names.into_iter().filter(|_| settled) {
            let client = (name.0, name.2.clone());
            if cx.leader_of(name.0, &name.1, &name.2) == cx.me && cx.heir_of(&client) == cx.node() {
                self.resign(cx, name);
            }
        }
    }

    /// Members whose node is gone, and whose session nobody has taken over: it had ended.
    fn drop_lost_members(&mut self, cx: &mut Context, quotas: &Quotas) {
        let Some(membership) = &cx.membership else { return };
        let there = |at: &MemberRef| {
            let node = cx.links.node_at(at.shard);
            node.is_some_and(|node| !membership.is_gone(node))
        };
        let lost = |group: &crate::group::Group| group.members.iter().any(|m| !there(&m.at));
        let groups = self.slab.iter().filter(|(_, _, group)| lost(group));
        let found: Vec<((u32, u32), Vec<SessionUid>)> = groups
            .map(|(idx, generation, group)| {
                let gone = group.members.iter().filter(|m| !there(&m.at)).map(|m| m.at.uid).collect();
                ((idx, generation), gone)
            })
            .collect();
        for (id, gone) in found {
            self.remove_members(cx, quotas, id, |m| gone.contains(&m.at.uid));
        }
    }
}

/// Until when members of a group that is led here `since` then may come from other leaders; `None` = all are here.
pub(super) fn members_come_until(cx: &Context, since: Mono) -> Option<Mono> {
    let membership = cx.membership.as_ref()?;
    let (now, soon) = (cx.plane.now.mono, cx.plane.now.mono.after_millis(RETRY_MS));
    let heard = since.after_millis(membership.config().grace_ms);
    // Sessions of nodes that are gone join when somebody has taken them over.
    let until = if membership.first_grace_end().is_none() { heard } else { heard.max(soon) };
    (until > now).then_some(until)
}
