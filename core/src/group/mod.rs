//! Shared subscriptions. Each group has one leader: the shard that owns its tenant, name and filter. The leader holds the
//! group's cursor and reads messages like a session. It assigns each message to one member with room in its window, and to
//! another member if the first returns it.
//!
//! A *member* is a subscribed session, on any shard or node, and its *window* is the number of unacknowledged
//! messages that it may hold. An assigned QoS 1 or 2 message is *outstanding* until the member's shard
//! *settles* it, as done or as returned. The *cursor* is the group's stored position in the message log, with
//! its outstanding messages. A group's `id` is its index and generation in the leader's table. The member's
//! side is in `delivery/sharing.rs`.

mod backlog;
mod claims;
mod completions;
mod confirmations;
mod cursor;
mod declared_and_replays;
mod deliveries;
mod departures;
mod drain;
mod election;
pub(crate) mod ended_replays;
mod first_cursor;
mod inspect;
mod key_lookup;
mod kind;
mod leader;
mod leadership;
mod leavers;
mod log;
pub(crate) mod memberships;
mod order;
mod orphans;
mod periodic_check;
mod refusals;
mod rejoin;
mod replacement;
mod requeue;
mod reservation;
mod rewound_holds;
mod roster;
mod survey;

use crate::context::Context;
use crate::erasure::{Erasure, erase_in_group};
use crate::ids::{NodeId, SessionId, SessionUid, ShardIx, TenantId};
use crate::invariant::DebugExpect;
use crate::message::QoS;
use crate::peer::{GroupJoin, GroupName, MemberRef, PeerMsg};
use crate::session::feed::{Feed, Queued};
use crate::session::record::GroupCursor;
use crate::slab::Slab;
use crate::store::needs::LogNeeds;
use crate::store::position::EMBEDDED;
use crate::store::position::{Partition, Position, Seq};
use crate::sys::drops::{Party, Role};
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// A session in a group.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    /// The member's session and the shard that it is on.
    pub at: MemberRef,
    pub qos: QoS,
    pub persistent: bool,
    /// Maximum number of unacknowledged messages that it may hold; 0 if it cannot receive.
    pub window: u16,
    /// Number of unacknowledged messages that it holds.
    pub held: u32,
    /// When the member went offline or became unreachable; `None` if it has reported a window or rejoined
    /// since.
    pub away_since: Option<Mono>,
    /// When the link to its shard was found closed. It may have been offline for much longer.
    pub unreachable_since: Option<Mono>,
    /// The revision of its session's record when it joined. A join with an older revision comes from the
    /// session's previous node and is ignored.
    pub since: Seq,
    /// The log positions of the QoS 2 messages that its session had in flight when it joined. They must not
    /// be assigned again.
    pub holds: Vec<(Partition, Seq)>,
    pub progress: declared_and_replays::Progress,
    /// Forgotten when it goes offline or its permissions change.
    pub refused: refusals::RefusedTopics,
}

impl Member {
    fn takes(&self, message: &crate::message::Message) -> bool {
        self.is_free() && !self.refused.contains(message)
    }

    fn is_free(&self) -> bool {
        self.held < u32::from(self.window) && !(self.progress.is_draining && self.held > 0)
    }
}

/// A message that was assigned to a member and is not acknowledged yet.
#[derive(Debug)]
pub(crate) struct Outstanding {
    pub queued: Queued,
    /// Where it was sent. The member may have moved since.
    pub to: MemberRef,
    /// The member's session is moving to another node. Its next join shows whether it has started this delivery.
    pub unsure: bool,
}

/// The messages that a restored group has already delivered: all up to `base`, except `unfinished`, and `started`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Finished {
    pub base: Position,
    /// Ascending.
    pub unfinished: Vec<Seq>,
    /// The QoS 2 messages that members have started, until both the feed and the cursor's base have passed them.
    pub started: BTreeSet<Seq>,
}

impl Finished {
    fn contains(&self, seq: Seq) -> bool {
        self.base.covers(seq.partition(), seq) && self.unfinished.binary_search(&seq).is_err()
            || self.started.contains(&seq)
    }

    /// Counts the unfinished messages that a member holds as delivered.
    fn insert_held(&mut self, holds: &[(Partition, Seq)]) {
        let held: BTreeSet<Seq> = holds.iter().map(|(_, seq)| *seq).collect();
        self.unfinished.retain(|seq| !held.contains(seq));
    }
}

/// A group's state on its leader.
#[derive(Debug)]
pub(crate) struct Group {
    pub tenant: TenantId,
    pub name: Box<str>,
    pub filter: Box<str>,
    /// The ID under which messages are stored in the log for this group only.
    pub uid: SessionUid,
    pub members: Vec<Member>,
    /// The messages that wait for a member, and the read position in the log.
    pub feed: Feed,
    pub outstanding: deliveries::Deliveries,
    pub next_delivery: u64,
    /// The index of the member that received the last message, for the round-robin and sticky strategies.
    pub turn: usize,
    /// A persistent member has QoS 1 or 2, so the log keeps the group's messages.
    pub durable: bool,
    cursor: cursor::Cursor,
    /// What the stored cursor showed as delivered when the group was restored. Reads of the log skip these
    /// messages.
    pub finished: Finished,
    /// When this shard took the group over from another leader's record.
    pub inherited: Option<Mono>,
    kind: kind::Kind,
    /// Covers every message that was assigned to a member or dropped.
    pub assigned: Position,
    pub withheld: refusals::Withheld,
    pub claims: claims::Claims,
    pub leavers: leavers::Leavers,
    pub rewinds: crate::session::rewinds::Rewinds,
    pub confirmations: confirmations::Confirmations,
    pub reservation: reservation::Reservation,
    key_lookup: key_lookup::KeyLookup,
    rewound_holds: rewound_holds::RewoundHolds,
    roster: roster::Roster,
    completions: completions::Completions,
}

crate::field::fields! {
    Group {
        tenant, name, filter, uid, members, feed, outstanding, next_delivery, turn, kind, durable, finished, inherited, cursor,
        assigned, withheld, leavers, rewinds, confirmations, key_lookup, reservation, claims, rewound_holds, roster, completions,
    }
    Groups { slab, leadership, waiting, restored, rejoining, joins, orphans, departures }
}

impl Group {
    /// Identifies the group in the drop statistics.
    pub fn party(&self) -> Party<'_> {
        Party { tenant: self.tenant, role: Role::Group, name: &self.name }
    }

    /// The low-water mark: the group needs nothing from the log up to this position.
    pub fn floor(&self, head: &Position) -> Position {
        let mut floor = self.feed.floor(head);
        let unfinished = self.unfinished().filter_map(|queued| queued.pos);
        for (partition, seq) in unfinished.chain(self.inherited_messages()) {
            floor.lower(partition, Seq(seq.0.saturating_sub(1)));
        }
        floor
    }

    /// The messages that have left the feed and are not acknowledged.
    fn unfinished(&self) -> impl Iterator<Item = &Queued> {
        self.outstanding.values().map(|sent| &sent.queued).chain(self.parked())
    }

    /// Ends the delivery with this number. With `is_returned`, its message is assigned again.
    fn end_delivery(&mut self, number: u64, queued: Queued, is_returned: bool) {
        match self.kind.keys_mut() {
            Some(keys) => keys.release(number, queued, is_returned),
            None if is_returned => self.feed.put_back(queued),
            None => {}
        }
    }

    /// The member that gets the next message, if one has room.
    pub fn choose(&self, queued: &Queued) -> Option<usize> {
        let n = self.members.len();
        if n == 0 {
            return None;
        }
        // Members take turns. Those that are full or offline are skipped.
        let first = self.turn.wrapping_add(1) % n;
        (first..n).chain(0..first).find(|i| self.members[*i].takes(&queued.message))
    }

    /// Requeues the deliveries to members that can no longer be reached. A QoS 2 delivery to a persistent session is only
    /// marked as unsure, because the session may have started it.
    pub fn reclaim(&mut self, cx: &mut Context, gone: impl Fn(&MemberRef) -> bool) {
        let members = &self.members;
        for outstanding in self.outstanding.values_mut().filter(|o| gone(&o.to)) {
            let member = members.iter().find(|m| m.at.uid == outstanding.to.uid);
            outstanding.unsure = member.is_some_and(|m| {
                m.persistent && m.qos.min(outstanding.queued.qos) == QoS::ExactlyOnce && gone(&m.at)
            });
        }
        self.resolve(cx, |o| gone(&o.to) && !o.unsure);
    }

    /// Resolves the unsure deliveries of a member that has joined from its new location.
    pub fn resolve_unsure(&mut self, cx: &mut Context, uid: SessionUid) {
        self.resolve(cx, |o| o.unsure && o.to.uid == uid);
    }

    /// Ends deliveries that their member will not settle. Those that it has started are done; the others are requeued.
    fn resolve(&mut self, cx: &mut Context, which: impl Fn(&Outstanding) -> bool) {
        let of: Vec<u64> =
            self.outstanding.iter().filter(|(_, o)| which(o)).map(|(number, _)| number).collect();
        if !of.is_empty() {
            self.cursor.note_moved(cx);
        }
        for number in of.into_iter().rev() {
            let Some(outstanding) =
                self.outstanding.remove(number).debug_expect("the delivery was just listed")
            else {
                continue;
            };
            let member = self.members.iter_mut().find(|m| m.at.uid == outstanding.to.uid);
            let holds = member.is_some_and(|member| {
                member.held = member.held.saturating_sub(1);
                outstanding.queued.pos.is_some_and(|pos| member.holds.contains(&pos))
            });
            if let Some(at) = outstanding.queued.pos.filter(|_| holds) {
                self.inherit(at, &outstanding.queued.message);
            }
            self.end_delivery(number, outstanding.queued, !holds);
        }
    }

    /// Removes members and requeues their unsure deliveries.
    pub fn remove_members(&mut self, cx: &mut Context, leaves: impl Fn(&Member) -> bool) {
        let gone: Vec<SessionUid> = self.members.iter().filter(|m| leaves(m)).map(|m| m.at.uid).collect();
        for member in self.members.iter().filter(|m| gone.contains(&m.at.uid)) {
            // A started QoS 2 delivery must not go to another member [MQTT-4.8.2-5].
            self.finished.insert_held(&member.holds);
        }
        for uid in &gone {
            self.count_trimmed_claims(cx, *uid);
        }
        self.members.retain(|m| !gone.contains(&m.at.uid));
        self.resolve(cx, |o| o.unsure && gone.contains(&o.to.uid));
    }
}

/// A join whose response waits for the other shards to apply its interest, or for the group's first cursor write.
#[derive(Debug)]
pub(crate) struct Waiting {
    /// Confirmations still missing.
    pub left: u32,
    pub to: ShardIx,
    pub reply: PeerMsg,
}

/// The groups that a shard leads, and the joins of its own sessions.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    slab: Slab<Group>,
    leadership: leadership::Leadership,
    /// Joins of groups led here whose responses are held back, by token.
    waiting: BTreeMap<u64, Waiting>,
    /// Stored cursors of groups that no member has joined since startup.
    restored: BTreeMap<GroupName, GroupCursor>,
    /// Filters of existing subscriptions that are joining again, by token.
    rejoining: BTreeMap<u64, Box<str>>,
    /// Joins without a response, by token. They are repeated in a cluster.
    joins: BTreeMap<u64, GroupJoin>,
    orphans: orphans::Orphans,
    departures: departures::Departures,
}

impl Groups {
    /// Replaces the messages that their tenant's erasures cover with blanks.
    pub(crate) fn erase(&mut self, erasures: &BTreeMap<TenantId, Vec<Erasure>>) {
        for group in self.slab.values_mut() {
            let Some(erasures) = erasures.get(&group.tenant) else { continue };
            group.feed.erase(erasures);
            group.withheld.erase(erasures);
            if let Some(keys) = group.keys_mut() {
                keys.erase(erasures);
            }
            for sent in group.outstanding.values_mut() {
                erase_in_group(erasures, &mut sent.queued.message);
            }
        }
    }

    /// The index, tenant, filter, queue and further bytes of each group, from the index `from` on.
    pub(crate) fn queues_from(&self, from: u32) -> impl Iterator<Item = (u32, TenantId, &str, &Feed, usize)> {
        self.slab.iter_from(from).map(|(index, _, group)| {
            let (count, bytes) = group.parked_size();
            let parked = bytes + 2 * count * size_of::<Queued>();
            (index, group.tenant, &*group.filter, &group.feed, parked + group.rewinds.heap_bytes())
        })
    }

    pub fn of_tenant(&self, tenant: TenantId) -> impl Iterator<Item = &Group> {
        self.slab.iter().map(|(_, _, group)| group).filter(move |group| group.tenant == tenant)
    }

    pub fn count(&self, tenant: TenantId) -> usize {
        self.leadership.led_names().filter(|name| name.0 == tenant).count()
    }

    /// The number of table entries for groups, and of requests in progress. Both return to zero unless state leaks.
    pub fn census(&self) -> (usize, usize) {
        let requests =
            self.rejoining.len() + self.waiting.len() + self.leadership.candidacy_count() + self.joins.len();
        (self.slab.len() + self.leadership.led_names().len(), requests)
    }

    /// The nodes that group records name as leaders.
    pub fn leaders(&self) -> impl Iterator<Item = NodeId> {
        self.leadership.records().map(|(_, record)| record.leader())
    }

    /// The filters of the groups led here.
    pub fn filters(&self) -> impl Iterator<Item = (TenantId, &str)> {
        self.leadership.led_names().map(|(tenant, _, filter)| (*tenant, &**filter))
    }

    pub fn restore_cursor(&mut self, name: GroupName, cursor: GroupCursor) {
        self.restored.insert(name, cursor);
    }

    /// Notes that the join with this token is for an existing subscription.
    pub fn expect_rejoin(&mut self, token: u64, filter: Box<str>) {
        self.rejoining.insert(token, filter);
    }

    #[inline]
    pub fn is_rejoining(&self) -> bool {
        !self.rejoining.is_empty()
    }

    /// Ends a join. Returns its filter if it was for an existing subscription.
    pub fn finish_join(&mut self, token: u64) -> Option<Box<str>> {
        self.joins.remove(&token);
        self.rejoining.remove(&token)
    }

    /// The tokens of a session's joins that have no response yet.
    pub fn pending_joins(&self, session: SessionId) -> Vec<u64> {
        self.joins.values().filter(|join| join.member.session == session).map(|join| join.token).collect()
    }

    /// The token and session of each of a tenant's joins that have no response yet.
    pub fn pending_joins_of(&self, tenant: TenantId) -> Vec<(u64, SessionId)> {
        let joins = self.joins.values().filter(|join| join.tenant == tenant);
        joins.map(|join| (join.token, join.member.session)).collect()
    }

    pub fn forget_tenant(&mut self, cx: &mut Context, tenant: TenantId) {
        let groups = self.slab.iter().filter(|(_, _, group)| group.tenant == tenant);
        for (idx, generation) in groups.map(|(idx, generation, _)| (idx, generation)).collect::<Vec<_>>() {
            self.release_joins(cx, (idx, generation));
            self.end_confirmed_joins(cx, (idx, generation), true);
            self.slab.remove(idx, generation);
        }
        self.leadership.forget_tenant(tenant);
        self.restored.retain(|name, _| name.0 != tenant);
        self.joins.retain(|_, join| join.tenant != tenant);
        self.orphans.forget_tenant(tenant);
    }

    /// The IDs of the groups led here for which `chosen` is true.
    fn ids(&self, chosen: impl Fn(&Group) -> bool) -> Vec<(u32, u32)> {
        self.slab
            .iter()
            .filter(|(_, _, group)| chosen(group))
            .map(|(idx, generation, _)| (idx, generation))
            .collect()
    }

    /// `None` once the group has ended, which is normal for a handle from a timer, a response or a member.
    fn get(&mut self, id: (u32, u32)) -> Option<&mut Group> {
        self.slab.get_mut(id.0, id.1)
    }

    /// A group that must exist, because it was found earlier in this step.
    #[cfg_attr(debug_assertions, track_caller)]
    fn live(&mut self, id: (u32, u32)) -> Option<&mut Group> {
        self.get(id).debug_expect("the group exists")
    }

    /// Adds the needs of the groups led here. Restored cursors without a group are deleted before the first report.
    pub fn add_needs(&self, head: &Position, needs: &mut LogNeeds) {
        for (_, _, group) in self.slab.iter() {
            let after = group.floor(head).get(EMBEDDED).0;
            if after < needs.head {
                needs.tenants.entry(group.tenant).or_default().add_group(
                    &group.filter,
                    after,
                    (group.uid, &group.name),
                );
            }
        }
    }

    /// The tenant, filter and low-water mark of each durable or lagging group.
    pub fn floors(&self, head: &Position) -> impl Iterator<Item = (TenantId, &str, Position)> {
        let groups = self.slab.iter().map(|(_, _, group)| group);
        let led = groups.filter(|group| group.durable || group.feed.is_behind());
        let restored = self.restored.iter().map(|((tenant, _, filter), record)| {
            let mut own = record.base.clone();
            for entry in &record.unfinished {
                own.lower(entry.pos.0, Seq(entry.pos.1.0.saturating_sub(1)));
            }
            (*tenant, &**filter, own)
        });
        led.map(|group| (group.tenant, &*group.filter, group.floor(head))).chain(restored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::fixture::*;
    use crate::message::Message;
    use crate::peer::GroupRef;
    use crate::peer::delivery::Outcome;
    use core::assert_matches;

    use crate::quota::Quotas;
    use crate::session::outgoing::Outgoing;
    use alloc::sync::Arc;

    fn member(n: u32) -> MemberRef {
        MemberRef {
            shard: ShardIx(0),
            session: SessionId { idx: n, generation: 0 },
            uid: SessionUid(n.into()),
        }
    }

    /// A group of two members that each take one message at a time.
    pub(super) fn group() -> (Groups, Context, GroupRef) {
        let (mut groups, mut cx) = (Groups::default(), context(1));
        for n in [1, 2] {
            let join = GroupJoin {
                tenant: TENANT,
                group: "g".into(),
                filter: "#".into(),
                member: member(n),
                qos: QoS::AtLeastOnce,
                persistent: false,
                window: 1,
                start: None,
                since: Seq(0),
                holds: Vec::new(),
                token: 0,
            };
            groups.join(&mut cx, &mut Quotas::default(), join);
        }
        let Some(PeerMsg::Joined { group, ok: true, .. }) = sent(&mut cx).pop() else { panic!("not joined") };
        (groups, cx, group)
    }

    /// Like `group`, on node 1. The first member is on the returned shard of node 2.
    fn clustered_group() -> (Groups, Context, (u32, u32), ShardIx) {
        use crate::cluster::{ClusterConfig, links::Links, membership::Membership};
        let (mut groups, mut cx, group) = group();
        let mut membership =
            Membership::new(ClusterConfig { node: NodeId(1), lease_ms: 3000, grace_ms: 4000 });
        membership.renewed(NodeId(1), Seq(1), false, cx.clients.now.mono);
        (cx.membership, cx.links) = (Some(membership), Links::new(Some(NodeId(1))));
        let (id, remote) = ((group.idx, group.generation), cx.number_of(NodeId(2), ShardIx(0)));
        groups.get(id).expect("the group exists").members[0].at.shard = remote;
        (groups, cx, id, remote)
    }

    #[test]
    fn a_member_that_has_long_been_offline_gets_a_whole_grace_period_when_its_leader_loses_the_lease() {
        let (mut groups, mut cx, id, _) = clustered_group();
        let start = cx.clients.now.mono;
        cx.membership.as_mut().expect("a cluster").renewed(NodeId(2), Seq(2), false, start);
        groups.get(id).expect("the group exists").members[0].away_since = Some(start);

        cx.clients.now.mono = start.after_millis(60_000);
        groups.lease_lost(&mut cx, &Quotas::default());
        for (millis, members) in [(63_000, 2), (64_000, 1)] {
            cx.clients.now.mono = start.after_millis(millis);
            groups.joins_due(&mut cx, &Quotas::default());
            assert_eq!(groups.get(id).expect("the group exists").members.len(), members);
        }
    }

    #[test]
    fn a_backlog_that_is_sent_at_qos_0_moves_the_cursor() {
        let (mut groups, mut cx, at) = group();
        let id = (at.idx, at.generation);
        let group = groups.get(id).expect("the group exists");
        group.cursor.set_needed(&mut cx, true);
        for member in &mut group.members {
            member.qos = QoS::AtMostOnce;
            member.window = 0;
        }
        groups.offer(&mut cx, id, &mut Outgoing::shared(&message("a"), Some((EMBEDDED, Seq(1)))));
        groups.flush_cursors(&mut cx);

        groups.set_window(&mut cx, at, member(1), 1);

        assert_eq!(deliveries(&mut cx).len(), 1);
        assert!(groups.get(id).expect("the group exists").cursor.is_changed());
    }

    #[test]
    fn a_group_without_a_cursor_keeps_its_backlog_if_a_qos_0_member_is_restored_first() {
        let mut groups = Groups::default();
        let mut cx = context(1);
        for (n, qos, reads_log) in [(1, QoS::AtMostOnce, false), (2, QoS::AtLeastOnce, true)] {
            let join = GroupJoin {
                tenant: TENANT,
                group: "g".into(),
                filter: "#".into(),
                member: member(n),
                qos,
                persistent: true,
                window: 0,
                start: Some(Position::start()),
                since: Seq(0),
                holds: Vec::new(),
                token: 0,
            };
            groups.join(&mut cx, &mut Quotas::default(), join);
            assert_eq!(groups.of_tenant(TENANT).any(|group| group.feed.is_behind()), reads_log);
        }
    }

    #[test]
    fn a_rewind_is_synced_before_it_is_confirmed() {
        use crate::effect::Effect;
        use crate::store::port::Durability;
        let (mut groups, mut cx, group) = group();
        let id = (group.idx, group.generation);
        groups.get(id).expect("the group exists").cursor.set_needed(&mut cx, true);
        groups.write_cursor(&mut cx, id);
        assert_matches!(cx.effects.pop(), Some(Effect::Commit { class: Durability::Stored, .. }));
        groups.confirm(&mut cx, id, 1, confirmations::Change::Rewind);
        assert_matches!(cx.effects.pop(), Some(Effect::Commit { class: Durability::Synced, .. }));
    }

    #[test]
    fn dropping_the_member_of_a_node_without_a_lease_restarts_the_link_to_it() {
        let (mut groups, mut cx, id, remote) = clustered_group();

        groups.delete_abandoned(&mut cx, &Quotas::default());

        assert_eq!(groups.get(id).expect("one member is left").members.len(), 1);
        assert_eq!(cx.links.closed_at(remote), Some((NodeId(2), ShardIx(0))));
    }

    pub(super) fn deliveries(cx: &mut Context) -> Vec<(MemberRef, Arc<Message>)> {
        let delivery = |msg| match msg {
            PeerMsg::GroupDeliver { member, message, .. } => (member, message),
            other => panic!("{other:?}"),
        };
        sent(cx).into_iter().map(delivery).collect()
    }

    #[test]
    fn an_undelivered_shared_message_goes_to_the_next_free_member_before_newer_ones() {
        let (mut groups, mut cx, group) = group();
        for topic in ["a", "b", "c"] {
            groups.offer(
                &mut cx,
                (group.idx, group.generation),
                &mut Outgoing::shared(&message(topic), None),
            );
        }
        assert_eq!(deliveries(&mut cx), [(member(2), message("a")), (member(1), message("b"))]);
        groups.settled(&mut cx, group, 1, member(2), Outcome::Returned);
        assert_eq!(deliveries(&mut cx), []);
        groups.settled(&mut cx, group, 2, member(1), Outcome::Done);
        assert_eq!(deliveries(&mut cx), [(member(1), message("a"))]);
    }

    #[test]
    fn only_the_group_member_that_received_a_message_can_acknowledge_it() {
        let (mut groups, mut cx, group) = group();
        let id = (group.idx, group.generation);
        groups.offer(&mut cx, id, &mut Outgoing::shared(&message("a"), None));
        for (sender, outstanding) in [(9, 1), (2, 0)] {
            groups.settled(&mut cx, group, 1, member(sender), Outcome::Done);
            assert_eq!(groups.get(id).unwrap().outstanding.len(), outstanding);
        }
    }

    #[test]
    fn a_shared_group_is_removed_when_its_last_member_leaves() {
        let (mut groups, mut cx, group) = group();
        for (n, left) in [(1, 1), (2, 0)] {
            groups.leave(&mut cx, &Quotas::default(), group, member(n));
            assert_eq!((groups.count(TENANT), cx.tenants[0].index().subscriber_count()), (left, left));
        }
    }
}
