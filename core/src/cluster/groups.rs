//! Shared subscriptions over several nodes. A group has one leader, and its record says who: the node that wrote it. It
//! does what a leader does within a node ([`crate::group`]); members are wherever their sessions are. When the leader's
//! node is gone, or another has written the record since, the members join anew, and the next leader goes on from the
//! cursor in the record.

use crate::cluster::Cluster;
use crate::group::GroupName;
use crate::ids::{NodeId, SessionUid, ShardIx, TenantId};
use crate::session::record::{CursorRecord, GroupRecord};
use crate::shard::Shard;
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

impl Cluster {
    /// Where a group is led, if its leader's node is there.
    fn leader(&self, name: &GroupName) -> Option<(NodeId, ShardIx)> {
        let led = self.led.get(name)?;
        self.nodes.contains_key(&led.leader).then_some((led.leader, led.shard))
    }
}

impl Shard {
    /// A session of this node wants to be in a group that this shard does not lead: to whoever does, or this one does
    /// from now on.
    pub(crate) fn join_led(&mut self, join: GroupJoin) {
        if !self.serves(join.tenant) {
            // Its session ends too, if it has not already.
            return;
        }
        let name = (join.tenant, join.group.clone(), join.filter.clone());
        let (me, own) = (self.me, self.node());
        let Some(cluster) = &mut self.cluster else { return };
        if let Some((node, shard)) = cluster.leader(&name).filter(|at| Some(at.0) != own || at.1 != me) {
            let to = self.number_of(node, shard);
            self.send(to, PeerMsg::GroupJoin(Box::new(join)));
            return;
        }
        let joins = &mut cluster.candidacies.entry(name.clone()).or_default().joins;
        joins.retain(|j| (j.token, j.member) != (join.token, join.member));
        joins.push(join);
        self.stand(name);
    }

    /// Asks the store to make this shard a group's leader.
    fn stand(&mut self, name: GroupName) {
        let shard = self.me;
        let Some(cluster) = &mut self.cluster else { return };
        let Some(candidacy) = cluster.candidacies.get_mut(&name).filter(|c| !c.asked) else { return };
        candidacy.asked = true;
        let known = cluster.led.get(&name);
        let expect = known.map_or(Expect::Absent, |led| Expect::Revision(led.revision));
        let cursor = known.map(|led| led.cursor.clone()).unwrap_or_default();
        let value = GroupRecord { leader: cluster.config.node, shard, cursor }.encode();
        let key = self.key(name.0, Space::Group, &[name.1.as_bytes(), name.2.as_bytes()]);
        let class = self.class();
        self.commit(Op::Lead { name }, alloc::vec![Write::Put { key, value, expect }], class);
    }

    pub(crate) fn lead_stored(&mut self, name: GroupName, result: &CommitResult) {
        let (me, own) = (self.me, self.node().unwrap_or_default());
        let Some(cluster) = &mut self.cluster else { return };
        if let CommitResult::Done { last } = result {
            let joins = cluster.candidacies.remove(&name).map(|c| c.joins).unwrap_or_default();
            let before = cluster.led.remove(&name);
            let cursor = before.as_ref().map(|led| led.cursor.clone()).unwrap_or_default();
            let led = Led { leader: own, shard: me, revision: *last, cursor: cursor.clone(), writing: false };
            cluster.led.insert(name.clone(), led);
            let inherited = before.is_some();
            if before.is_some_and(|led| led.cursor != CursorRecord::default()) {
                self.groups.restored.insert(name.clone(), cursor);
            }
            for join in joins {
                self.group_join_here(join.member.shard, join);
            }
            let now = self.plane.now.mono;
            if let Some(id) = self.groups.by_name.get(&name).copied().filter(|_| inherited)
                && let Some(group) = self.groups.get(id)
            {
                group.inherited = Some(now);
            }
            return;
        }
        if let Some(candidacy) = cluster.candidacies.get_mut(&name) {
            candidacy.asked = false;
        }
        // If another node won, join there now, or its members get the whole backlog.
        if cluster.leader(&name).is_some_and(|(node, _)| node != own) {
            for join in cluster.candidacies.remove(&name).map(|c| c.joins).unwrap_or_default() {
                self.join_led(join);
            }
        }
        // By then the record that was in the way has been seen.
        self.arm_look();
    }

    /// Until when members of a group that is led here `since` then may come from other leaders; `None` = all are here.
    pub(crate) fn members_come_until(&self, since: Mono) -> Option<Mono> {
        let cluster = self.cluster.as_ref()?;
        let (now, soon) = (self.plane.now.mono, self.plane.now.mono.after_millis(RETRY_MS));
        let heard = since.after_millis(cluster.config.grace_ms);
        // Sessions of nodes that are gone join when somebody has taken them over.
        let until = if cluster.departed.is_empty() { heard } else { heard.max(soon) };
        (until > now).then_some(until)
    }

    /// Those who wait for a leader try again.
    pub(crate) fn stand_again(&mut self) {
        let Some(cluster) = &mut self.cluster else { return };
        let idle: Vec<GroupName> =
            cluster.candidacies.iter().filter(|(_, c)| !c.asked).map(|(name, _)| name.clone()).collect();
        for name in idle {
            let candidacy = self.cluster.as_mut().and_then(|c| c.candidacies.remove(&name));
            for join in candidacy.map(|c| c.joins).unwrap_or_default() {
                self.join_led(join);
            }
        }
    }

    /// The write of a group's cursor as its leader. `None`: one is under way, or the group is led by another.
    pub(crate) fn led_cursor(&mut self, name: &GroupName, cursor: CursorRecord) -> Option<Write> {
        let (shard, key) = (self.me, self.key(name.0, Space::Group, &[name.1.as_bytes(), name.2.as_bytes()]));
        let cluster = self.cluster.as_mut()?;
        let leader = cluster.config.node;
        let led = cluster.led.get_mut(name).filter(|led| !led.writing && led.leader == leader)?;
        led.writing = true;
        led.cursor = cursor.clone();
        let value = GroupRecord { leader, shard, cursor }.encode();
        Some(Write::Put { key, value, expect: Expect::Revision(led.revision) })
    }

    /// A cursor as its leader wrote it is stored. False if another leads the group by now.
    pub(crate) fn led_cursor_stored(&mut self, name: &GroupName, result: &CommitResult) -> bool {
        let Some(led) = self.cluster.as_mut().and_then(|c| c.led.get_mut(name)) else { return true };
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
    pub(crate) fn unlead(&mut self, name: GroupName) {
        let key = self.key(name.0, Space::Group, &[name.1.as_bytes(), name.2.as_bytes()]);
        let Some(led) = self.cluster.as_mut().and_then(|c| c.led.get(&name)) else { return };
        let expect = Expect::Revision(led.revision);
        let class = self.class();
        self.commit(Op::Unlead { name }, alloc::vec![Write::Delete { key, expect }], class);
    }

    pub(crate) fn unlead_stored(&mut self, name: GroupName, result: &CommitResult) {
        let (own, here) = (self.node(), self.groups.by_name.contains_key(&name));
        let Some(led) = self.cluster.as_mut().and_then(|c| c.led.get_mut(&name)) else { return };
        if matches!(result, CommitResult::Done { .. }) || here || Some(led.leader) != own {
            // Gone, or another's by now.
            return;
        }
        if let CommitResult::Refused(Refusal::Conflict { current: Some(current), .. }) = result {
            // Its last cursor was still on its way.
            led.revision = led.revision.max(*current);
            self.unlead(name);
            return;
        }
        let Some(cluster) = &mut self.cluster else { return };
        cluster.unleading.push(name);
        if cluster.unleading.len() == 1 {
            self.at(self.plane.now.mono.after_millis(RETRY_MS), Timer::Unlead);
        }
    }

    /// The store was in trouble a while ago.
    pub(crate) fn unlead_due(&mut self) {
        let names = self.cluster.as_mut().map(|c| core::mem::take(&mut c.unleading)).unwrap_or_default();
        for name in names {
            if !self.groups.by_name.contains_key(&name) {
                self.unlead(name);
            }
        }
    }

    /// A group's record was written, or removed.
    pub(crate) fn group_seen(&mut self, tenant: TenantId, rest: &[u8], value: Option<&[u8]>, seq: Seq) {
        let Some(at) = rest.iter().position(|b| *b == 0) else { return };
        let (Ok(group), Ok(filter)) =
            (core::str::from_utf8(&rest[..at]), core::str::from_utf8(&rest[at + 1..]))
        else {
            return;
        };
        let name: GroupName = (tenant, Box::from(group), Box::from(filter));
        let (me, own) = (self.me, self.node());
        let Some(cluster) = &mut self.cluster else { return };
        let before = cluster.led.get(&name);
        if before.is_some_and(|led| led.revision >= seq) {
            return;
        }
        let former = before.map(|led| (led.leader, led.shard));
        let Some(value) = value else {
            cluster.led.remove(&name);
            return;
        };
        let Some(record) = GroupRecord::decode(value) else {
            self.log(LogEvent::BadRecord { space: "group" });
            return;
        };
        let GroupRecord { leader, shard, cursor } = record;
        let writing = before.is_some_and(|led| led.writing);
        cluster.led.insert(name.clone(), Led { leader, shard, revision: seq, cursor, writing });
        if former == Some((leader, shard)) {
            return;
        }
        if (Some(leader), shard) != (own, me)
            && let Some(id) = self.groups.by_name.get(&name).copied()
        {
            self.lose_group(id);
        }
        self.rejoin_one(&name, leader);
    }

    /// Another leads a group: what is held of it here goes, its members join there. Some may have heard of that before this
    /// shard did, and joined here once more: they are asked.
    pub(crate) fn lose_group(&mut self, id: (u32, u32)) {
        let at = self.group_ref(id);
        let Some(group) = self.groups.get(id) else { return };
        let members = core::mem::take(&mut group.members);
        self.end_group(id, false);
        for member in members {
            self.send(member.at.shard, PeerMsg::GroupAsk { group: at, member: member.at });
        }
    }

    /// A node is gone, whose last sign of life is `last_sign`, and with it groups that it led and members of those led here.
    pub(crate) fn forget_node(&mut self, node: NodeId, last_sign: Seq) {
        let numbers: Vec<ShardIx> = self.numbers_of(node);
        for id in self.suspend_members(&numbers) {
            // A persistent member's session comes back on another node, and joins from there.
            self.part_from(id, |m| !m.persistent && numbers.contains(&m.at.shard));
        }
        self.uses_nothing(node);
        self.close_links(Some(node));
        self.rejoin(Some(last_sign), |m| m.node == Some(node));
        self.join_again();
    }

    /// Groups whose leader is gone, and whom nobody has joined since: their records go. One node removes each, but which,
    /// they may see differently when one of them was away or leaves, so all look again until the record is gone.
    pub(crate) fn forget_groups(&mut self) {
        let Some(cluster) = &self.cluster else { return };
        let (now, grace) = (self.plane.now.mono, cluster.config.grace_ms);
        // After an outage members that go on from the record come first.
        let settled = !self.knows_little() && now.micros_since(cluster.hears_since) >= grace * 1000;
        let last = cluster.departed.is_empty();
        let gone = |node: &NodeId| !cluster.nodes.contains_key(node) && !cluster.departed.contains_key(node);
        let led = cluster.led.iter().filter(|(_, led)| gone(&led.leader));
        let names: Vec<GroupName> = led.map(|(name, _)| name.clone()).collect();
        self.drop_lost_members();
        if last && !names.is_empty() {
            self.at(now.after_millis(grace), Timer::Inherit);
        }
        for name in names.into_iter().filter(|_| settled) {
            let client = (name.0, name.2.clone());
            if self.leader_of(name.0, &name.1, &name.2) == self.me && self.heir_of(&client) == self.node() {
                self.unlead(name);
            }
        }
    }

    /// Members whose node is gone, and whose session nobody has taken over: it had ended.
    fn drop_lost_members(&mut self) {
        let Some(cluster) = &self.cluster else { return };
        let there = |at: &MemberRef| {
            let node = self.node_at(at.shard);
            node.is_some_and(|node| cluster.nodes.contains_key(&node) || cluster.departed.contains_key(&node))
        };
        let lost = |group: &crate::group::Group| group.members.iter().any(|m| !there(&m.at));
        let groups = self.groups.slab.iter().filter(|(_, _, group)| lost(group));
        let found: Vec<((u32, u32), Vec<SessionUid>)> = groups
            .map(|(idx, generation, group)| {
                let gone = group.members.iter().filter(|m| !there(&m.at)).map(|m| m.at.uid).collect();
                ((idx, generation), gone)
            })
            .collect();
        for (id, gone) in found {
            self.part_from(id, |m| gone.contains(&m.at.uid));
        }
    }
}
