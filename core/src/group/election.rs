//! Leader election for shared subscriptions in a cluster. A group's record names its one leader: the node that wrote it. The
//! leader works as on a single node ([`crate::group`]); members stay on their sessions' nodes. If the leader's node dies or
//! another node overwrites the record, the members rejoin and the new leader resumes from the record's cursor.
//!
//! An election is one conditional write of the record to the store: of several nodes that try, one succeeds,
//! and the others forward their joins to it. Every shard follows the changes of all group records. A leader
//! *resigns* by deleting the record when its group is empty, and *steps down* when the record names another
//! leader.

use crate::cluster::membership::Membership;
use crate::context::Context;
use crate::effect::LogEvent;
use crate::group::leadership::WonElection;
use crate::group::{Groups, leader};
use crate::ids::{NodeId, SessionUid, ShardIx, TenantId};
use crate::peer::{GroupJoin, GroupName, MemberRef, PeerMsg};
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::quota::Quotas;
use crate::session::record::{GroupCursor, GroupRecord};
use crate::store::key::Space;
use crate::store::port::{CommitResult, Expect, Refusal, Write};
use crate::store::position::{Position, Seq};
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// Delay before retrying the deletion of a group's record, in ms.
const RETRY_MS: u64 = 1000;

impl Groups {
    /// The shard that leads a group, if its node holds a lease.
    fn live_leader(&self, membership: Option<&Membership>, name: &GroupName) -> Option<(NodeId, ShardIx)> {
        let known = self.leadership.record(name)?;
        membership?.is_live(known.leader()).then_some(known.place())
    }

    /// Handles a local session's join for a group that this shard does not lead: forwards it to the live leader, or starts
    /// an election.
    pub(super) fn forward_or_elect(&mut self, cx: &mut Context, join: GroupJoin) {
        if !cx.serves(join.tenant) {
            // The tenant's sessions are ending too, or have already ended.
            return;
        }
        let name = (join.tenant, join.group.clone(), join.filter.clone());
        let (me, own) = (cx.me, cx.node());
        if let Some((node, shard)) =
            self.live_leader(cx.membership.as_ref(), &name).filter(|at| Some(at.0) != own || at.1 != me)
        {
            let to = cx.number_of(node, shard);
            cx.send(to, PeerMsg::GroupJoin(Box::new(join)));
            return;
        }
        if self.leadership.campaign(name.clone(), join) {
            self.write_election(cx, name);
        }
    }

    /// Tries to become a group's leader with a conditional write of its record.
    fn write_election(&self, cx: &mut Context, name: GroupName) {
        let shard = cx.me;
        let known = self.leadership.record(&name);
        let expect = known.map_or(Expect::Absent, |known| Expect::Revision(known.revision()));
        let cursor = known.map(|known| known.cursor().clone()).unwrap_or_default();
        let value = GroupRecord { leader: cx.node().unwrap_or_default(), shard, cursor }.encode();
        let key = cx.tenants.key(name.0, Space::Group, &[name.1.as_bytes(), name.2.as_bytes()]);
        let durability = cx.durability();
        cx.commit(Op::Lead { name }, alloc::vec![Write::Put { key, value, expect }], durability);
    }

    /// Handles the result of `write_election`. The winner creates the group from the record's cursor and adds the
    /// waiting members. Otherwise the joins go to the node that won, or are retried later.
    pub(crate) fn election_stored(
        &mut self,
        cx: &mut Context,
        quotas: &mut Quotas,
        name: GroupName,
        result: &CommitResult,
    ) {
        let (me, own) = (cx.me, cx.node().unwrap_or_default());
        if let CommitResult::Done { last } = result {
            let WonElection { joins, former } = self.leadership.win_election(&name, own, me, *last);
            let inherited = former.is_some();
            let former = former.filter(|known| *known.cursor() != GroupCursor::default());
            // A join that arrives during an election starts another, after which the group already exists here.
            if let Some(known) = &former
                && !self.leadership.leads(&name)
            {
                self.restored.insert(name.clone(), known.cursor().clone());
            }
            let taken_over = former.is_some_and(|known| known.leader() != own);
            for join in joins {
                // The first join may be a new subscriber's. Refusing it for the limit on groups would delete the cursor.
                if taken_over {
                    self.add_member(cx, quotas, join.member.shard, join, true);
                } else {
                    self.join_local(cx, quotas, join.member.shard, join);
                }
            }
            let now = cx.clients.now.mono;
            if let Some(id) = self.leadership.id_of(&name).filter(|_| inherited)
                && let Some(group) = self.get(id)
            {
                group.inherited = Some(now);
            }
            return;
        }
        self.leadership.lose_election(&name);
        // If another node won, join it now; otherwise its members would get the whole backlog.
        if self.live_leader(cx.membership.as_ref(), &name).is_some_and(|(node, _)| node != own) {
            for join in self.leadership.withdraw(&name) {
                self.forward_or_elect(cx, join);
            }
        }
        // The conflicting record will have arrived by the time of the retry.
        cx.arm_retry();
    }

    /// Retries the joins that are waiting for a leader.
    pub(crate) fn retry_elections(&mut self, cx: &mut Context) {
        for name in self.leadership.idle_candidacies() {
            for join in self.leadership.withdraw(&name) {
                self.forward_or_elect(cx, join);
            }
        }
    }

    /// Builds the leader's write of a group's cursor. Returns `None` if a write is in flight or another node leads the
    /// group.
    pub(super) fn leader_cursor_write(
        &mut self,
        cx: &mut Context,
        name: &GroupName,
        cursor: GroupCursor,
    ) -> Option<Write> {
        let (shard, key) =
            (cx.me, cx.tenants.key(name.0, Space::Group, &[name.1.as_bytes(), name.2.as_bytes()]));
        let leader = cx.node()?;
        let revision = self.leadership.begin_cursor_write(name, leader, &cursor)?;
        let value = GroupRecord { leader, shard, cursor }.encode();
        Some(Write::Put { key, value, expect: Expect::Revision(revision) })
    }

    /// Handles the result of the leader's cursor write. Returns false if the group now has another leader.
    pub(crate) fn leader_cursor_stored(&mut self, name: &GroupName, result: &CommitResult) -> bool {
        self.leadership.end_cursor_write(name, result)
    }

    /// Deletes a group's record after its last member has left.
    pub(super) fn resign(&mut self, cx: &mut Context, name: GroupName) {
        let key = cx.tenants.key(name.0, Space::Group, &[name.1.as_bytes(), name.2.as_bytes()]);
        let Some(known) = self.leadership.record(&name) else { return };
        let expect = Expect::Revision(known.revision());
        let durability = cx.durability();
        cx.commit(Op::Resign { name }, alloc::vec![Write::Delete { key, expect }], durability);
    }

    /// Handles the result of deleting a group's record, and repeats a failed deletion if it is still needed.
    pub(crate) fn resignation_stored(&mut self, cx: &mut Context, name: GroupName, result: &CommitResult) {
        let (own, here) = (cx.node(), self.leadership.leads(&name));
        let Some(known) = self.leadership.record(&name) else { return };
        if matches!(result, CommitResult::Done { .. }) || here || Some(known.leader()) != own {
            // The record is deleted, in use again or owned by another node.
            return;
        }
        if let CommitResult::Refused(Refusal::Conflict { current: Some(current), .. }) = result {
            // The last cursor write was still in flight.
            self.leadership.raise_revision(&name, *current);
            self.resign(cx, name);
            return;
        }
        if self.leadership.postpone_resignation(name) {
            cx.set_timer(cx.clients.now.mono.after_millis(RETRY_MS), Timer::Resign);
        }
    }

    /// Retries record deletions that failed because of a store error.
    pub(crate) fn retry_resignations(&mut self, cx: &mut Context) {
        for name in self.leadership.take_resignations() {
            self.resign(cx, name);
        }
    }

    /// Handles a write or deletion of a group's record.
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
        let before = self.leadership.record(&name);
        if before.is_some_and(|known| known.revision() >= seq) {
            return;
        }
        let former = before.map(|known| known.place());
        let Some(value) = value else {
            self.leadership.remove_record(&name);
            return;
        };
        let Some(record) = GroupRecord::decode(value) else {
            cx.log(LogEvent::BadRecord { space: "group" });
            return;
        };
        let GroupRecord { leader, shard, .. } = record;
        self.leadership.update_record(name.clone(), record, seq);
        if former == Some((leader, shard)) {
            return;
        }
        if (Some(leader), shard) != (own, me)
            && let Some(id) = self.leadership.id_of(&name)
        {
            self.step_down(cx, quotas, id);
        }
        self.rejoin_one(cx, &name, leader);
    }

    /// Drops the local state of a group that has a new leader, which its members then join. Probes the members, because some
    /// may have seen the change before this shard did and rejoined here.
    pub(crate) fn step_down(&mut self, cx: &mut Context, quotas: &Quotas, id: (u32, u32)) {
        let at = leader::group_ref(cx.me, id);
        let Some(group) = self.get(id) else { return };
        let members = core::mem::take(&mut group.members);
        self.discard_joins(id);
        self.end(cx, quotas, id, false);
        for member in members {
            cx.send(member.at.shard, PeerMsg::GroupRequest { group: at, member: member.at });
        }
    }

    /// Handles the loss of a node, of the groups it led and of its members in groups led here. `last_heartbeat` is the position
    /// of its last heartbeat.
    pub(crate) fn forget_node(
        &mut self,
        cx: &mut Context,
        quotas: &mut Quotas,
        node: NodeId,
        last_heartbeat: &Position,
    ) {
        let numbers: Vec<ShardIx> = cx.links.numbers_of(node);
        for id in self.suspend_members(cx, &numbers) {
            // A persistent member's session is taken over by another node and rejoins from there.
            self.remove_members(cx, quotas, id, |m| !m.persistent && numbers.contains(&m.at.shard));
        }
        quotas.forget_node(node);
        cx.links.close(Some(node));
        self.rejoin(cx, Some(last_heartbeat), |_, leader| leader == Some(node));
        self.resend_joins(cx);
    }

    /// Deletes the records of groups that no member has joined since their leader died. One node is responsible for each
    /// record, but nodes may disagree on which after one was disconnected or leaves, so all recheck until it is deleted.
    pub(crate) fn delete_abandoned(&mut self, cx: &mut Context, quotas: &Quotas) {
        let Some(membership) = &cx.membership else { return };
        let (now, grace) = (cx.clients.now.mono, membership.config().grace_ms);
        // After an outage, give members time to resume from the record first.
        let settled = membership.is_stable(now, cx.clients.settings.store_deadline_ms);
        let last = membership.first_grace_end().is_none();

        let is_gone = |node| membership.is_gone(node) && !cx.loaders.contains(&node);
        let known = self.leadership.records().filter(|(_, known)| is_gone(known.leader()));
        let names: Vec<GroupName> = known.map(|(name, _)| name.clone()).collect();
        self.drop_lost_members(cx, quotas);
        if last && !names.is_empty() {
            cx.set_timer(now.after_millis(grace), Timer::Inherit);
        }
        for name in names.into_iter().filter(|_| settled) {
            let client = (name.0, name.2.clone());
            if cx.leader_of(name.0, &name.1, &name.2) == cx.me && cx.successor_for(&client) == cx.node() {
                self.resign(cx, name);
            }
        }
    }

    /// Removes members of dead nodes whose sessions no node has taken over: those sessions had ended. A returning node may
    /// have joined before its lease was renewed, so the links to it are closed, which makes its sessions rejoin.
    fn drop_lost_members(&mut self, cx: &mut Context, quotas: &Quotas) {
        let Some(membership) = &cx.membership else { return };
        let is_present = |at: &MemberRef| {
            let node = cx.links.node_at(at.shard);
            node.is_some_and(|node| !membership.is_gone(node))
        };
        let lost = |group: &crate::group::Group| group.members.iter().any(|m| !is_present(&m.at));
        let groups = self.slab.iter().filter(|(_, _, group)| lost(group));
        let found: Vec<((u32, u32), Vec<SessionUid>)> = groups
            .map(|(idx, generation, group)| {
                let gone = group.members.iter().filter(|m| !is_present(&m.at)).map(|m| m.at.uid).collect();
                ((idx, generation), gone)
            })
            .collect();
        let members = self.slab.iter().flat_map(|(_, _, group)| &group.members);
        let nodes: BTreeSet<NodeId> = members
            .filter_map(|m| cx.links.node_at(m.at.shard))
            .filter(|node| membership.is_gone(*node))
            .collect();
        for node in nodes {
            cx.links.close(Some(node));
        }
        for (id, gone) in found {
            self.remove_members(cx, quotas, id, |m| gone.contains(&m.at.uid));
        }
    }
}

/// The deadline for members to arrive from former leaders, for a group taken over at `since`. `None` once all have arrived.
pub(super) fn rejoin_deadline(membership: &Membership, since: Mono, now: Mono) -> Option<Mono> {
    let soon = now.after_millis(RETRY_MS);
    let grace_ends = since.after_millis(membership.config().grace_ms);
    // Sessions of dead nodes join only after another node has taken them over.
    let until = if membership.first_grace_end().is_none() { grace_ends } else { grace_ends.max(soon) };
    (until > now).then_some(until)
}
