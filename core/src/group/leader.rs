//! The leader's side of a shared subscription: adds and removes members, and assigns messages to them.
//!
//! A join is confirmed only when the group can no longer miss a message: the other shards must have learned
//! of its filter, and some members also need its cursor to be stored (`first_cursor.rs`). Matching messages
//! enter the group's queue in `offer`. `assign` passes them to members that have room, and `settled` handles
//! a member's report that it has delivered or returned one.

use super::refusals::{self, Obstacle};
use crate::codec::SubOptions;
use crate::context::Context;
use crate::declared::is_service_group;
use crate::group::cursor::Cursor;
use crate::group::deliveries::Deliveries;
use crate::group::first_cursor::HeldJoin;
use crate::group::key_lookup::KeyLookup;
use crate::group::roster::Roster;
use crate::group::{Finished, Group, Groups, Member, Outstanding, Waiting, election, periodic_check, rejoin};
use crate::history::Replay;
use crate::ids::{SessionUid, ShardIx, TenantId};
use crate::invariant::DebugExpect;
use crate::message::QoS;
use crate::peer::delivery::{Delivery, Order, Outcome, Recall};
use crate::peer::{GroupJoin, GroupRef, MemberRef, PeerMsg};
use crate::pending::timer::Timer;
use crate::policy::gap::{is_in_gap, is_stopped};
use crate::quota::Quotas;
use crate::session::feed::{Feed, Queued, Source};
use crate::session::outgoing::Outgoing;
use crate::session::rewinds::Rewinds;
use crate::session::{Sub, SubKey};
use crate::store::key::Space;
use crate::store::port::{Durability, Expect, Write};
use crate::store::position::Position;
use crate::sys::Drop;
use crate::sys::drops::Lost;
use crate::tenant::limits::Row;
use crate::tenant::mount::Mount;
use crate::tenant_state::Tenants;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use smallvec::SmallVec;

impl Groups {
    /// Handles a session's request to join a group.
    pub(crate) fn join(&mut self, cx: &mut Context, quotas: &mut Quotas, join: GroupJoin) {
        let key = (join.tenant, join.group.clone(), join.filter.clone());
        if cx.is_clustered() && !self.leadership.leads(&key) {
            self.forward_or_elect(cx, join);
            return;
        }
        self.join_local(cx, quotas, join.member.shard, join);
    }

    /// Whether a join is a new subscription to a group that this shard does not have.
    pub(crate) fn is_new(&self, join: &GroupJoin) -> bool {
        let key = (join.tenant, join.group.clone(), join.filter.clone());
        join.start.is_none() && !self.leadership.leads(&key)
    }

    /// Handles a join for a group that this shard leads. Only a new group needs quota; a stored one was counted when it was
    /// created.
    pub(super) fn join_local(
        &mut self,
        cx: &mut Context,
        quotas: &mut Quotas,
        from: ShardIx,
        join: GroupJoin,
    ) {
        if self.is_new(&join)
            && !is_service_group(&join.group)
            && quotas.limit(join.tenant, Row::SharedGroups).is_some()
        {
            if cx.is_spread(join.tenant) {
                quotas.request_group(cx, from, join);
                return;
            }
            if !quotas.acquire_local(&cx.tenants, join.tenant, Row::SharedGroups) {
                self.refuse_join(cx, from, &join);
                return;
            }
        }
        self.add_member(cx, quotas, from, join, false);
    }

    fn refuse_join(&mut self, cx: &mut Context, from: ShardIx, join: &GroupJoin) {
        let group = group_ref(cx.me, (u32::MAX, u32::MAX));
        let (token, member) = (join.token, join.member.session);
        cx.send(from, PeerMsg::Joined { token, member, group, ok: false });
        let name = (join.tenant, join.group.clone(), join.filter.clone());
        if cx.is_clustered() && !self.leadership.leads(&name) {
            // This shard has won the election for a group that it may not create.
            self.resign(cx, name);
        }
    }

    /// Continues a join after the home shard has granted or refused quota for a new group. Unless that response is
    /// `current`, the limits have changed since and the request is repeated.
    pub(crate) fn quota_decided(
        &mut self,
        cx: &mut Context,
        quotas: &mut Quotas,
        from: ShardIx,
        join: GroupJoin,
        granted: bool,
        current: bool,
    ) {
        let key = (join.tenant, join.group.clone(), join.filter.clone());
        if !current {
            self.join_local(cx, quotas, from, join);
        } else if self.leadership.leads(&key) {
            // Another join has created the group meanwhile.
            quotas.release(cx, join.tenant, Row::SharedGroups, u64::from(granted));
            self.add_member(cx, quotas, from, join, false);
        } else if granted {
            self.add_member(cx, quotas, from, join, false);
        } else {
            self.refuse_join(cx, from, &join);
        }
    }

    /// Adds a member, and creates the group if it is the first. A group that is `taken_over` was not counted on this node yet.
    pub(super) fn add_member(
        &mut self,
        cx: &mut Context,
        quotas: &mut Quotas,
        from: ShardIx,
        join: GroupJoin,
        taken_over: bool,
    ) {
        let max = cx.clients.settings.max_group_members as usize;
        let key = (join.tenant, join.group.clone(), join.filter.clone());
        let known = self.leadership.id_of(&key);
        let id = known.unwrap_or_else(|| self.create(cx, quotas, &join, taken_over));
        let mut changes = Vec::new();
        if known.is_none()
            && let Some(mut entry) = cx.tenants.filter(Mount::new(join.tenant).mount(&join.filter))
        {
            let options = SubOptions {
                qos: QoS::ExactlyOnce,
                no_local: false,
                retain_as_published: true,
                retain_handling: 2,
            };
            entry.insert(Sub::new(SubKey::group(id.0, id.1), options, 0));
            changes.extend(entry.add_live());
            cx.add_demand(join.tenant, &join.filter);
        }
        // The link to the member's shard may have restarted while the join waited for the election.
        let link_closed = cx.links.closed_at(join.member.shard).is_some();
        if link_closed {
            rejoin::arm_joins(cx);
        }
        let now = cx.clients.now.mono;
        let Some(group) = self.live(id) else { return };
        if group.cursor.holds_join(join.member, join.token) {
            return;
        }
        if group.completions.holds_join(join.member, join.token) {
            return self.write_cursor_if_idle(cx, id);
        }
        // The response tells the member that the cursor shows its QoS 2 messages as finished.
        let has_holds = join.persistent
            && join.qos > QoS::AtMostOnce
            && !join.holds.is_empty()
            && !group.kind.is_replay();
        if let Some(start) = &join.start
            && join.qos > QoS::AtMostOnce
            && !cx.is_clustered()
        {
            group.resume_without_cursor(start);
        }
        let is_member = group.members.iter().any(|m| m.at.uid == join.member.uid);
        let waits = join.start.is_none()
            && needs_cursor(cx.is_clustered(), join.persistent, join.qos)
            && !group.cursor.is_stored()
            && !crate::planted::ClusterBug::GroupStartNotStored.is_injected();
        // A backlog must not reach the session before it knows of its membership. It then reports its window.
        let window =
            if group.kind.has_policy() || has_holds && join.start.is_some() { 0 } else { join.window };
        let member = Member {
            at: join.member,
            qos: join.qos,
            persistent: join.persistent,
            window: if link_closed || waits && !is_member { 0 } else { window },
            held: 0,
            away_since: link_closed.then_some(now),
            unreachable_since: link_closed.then_some(now),
            since: join.since,
            holds: join.holds,
            progress: Default::default(),
            refused: Default::default(),
        };
        let (has, stored) = (group.members.len(), join.start.is_some());
        // A member from before a restart is readmitted regardless of the limits.
        let is_exempt = is_member || is_service_group(&join.group);
        let abandoned =
            if has >= max && !stored && !is_exempt { group.member_to_replace(&member) } else { None };
        let count = has as u64 + u64::from(abandoned.is_none());
        let room = stored
            || (has < max || abandoned.is_some())
                && (is_exempt || !quotas.over(join.tenant, Row::GroupMembers, count));
        let Some(group) = self.live(id) else { return };
        let ok = match group.members.iter_mut().find(|m| m.at.uid == join.member.uid) {
            // This join is from the session's previous location, so it is ignored.
            Some(present) if present.since > member.since => true,
            Some(present) => {
                *present = Member { held: present.held, progress: present.progress, ..member };
                true
            }
            None if room => {
                let held = group.readmit(member.at.uid);
                group.members.push(Member { held, ..member });
                true
            }
            None => false,
        };
        group.resolve_unsure(cx, join.member.uid);
        group.roster.note_joined(join.member.uid);
        let confirms = has_holds && group.adopt_holds(cx, join.member);
        group.retry_withheld();
        changes.extend(self.refresh_durable(cx, id));
        let group = group_ref(cx.me, id);
        let reply = PeerMsg::Joined { token: join.token, member: join.member.session, group, ok };
        let announced = cx.announce(changes);
        let waits = waits && ok && self.get(id).is_some_and(|group| group.cursor.is_needed());
        let left = announced.map_or(0, |_| u32::from(cx.shards) - 1) + u32::from(waits) + u32::from(confirms);
        if left == 0 {
            cx.send(from, reply);
        } else {
            let response = announced.unwrap_or_else(|| cx.new_token());
            self.waiting.insert(response, Waiting { left, to: from, reply });
            if confirms && let Some(group) = self.get(id) {
                group.confirm_join(join.member, join.token, response);
            }
            let held = HeldJoin { response, token: join.token, member: join.member, window };
            if waits && self.get(id).is_some_and(|group| group.cursor.hold_join(held)) {
                self.write_cursor(cx, id);
            } else if confirms {
                self.write_cursor_if_idle(cx, id);
            }
        }
        match abandoned {
            Some(uid) if ok => self.remove_members(cx, quotas, id, |member| member.at.uid == uid),
            Some(_) | None => self.assign(cx, id),
        }
    }

    /// Creates a group without members and returns its ID. It reads the log from its stored cursor if it has
    /// one, or else from the start of a restored subscription. A new group receives only new messages.
    fn create(
        &mut self,
        cx: &mut Context,
        quotas: &Quotas,
        join: &GroupJoin,
        taken_over: bool,
    ) -> (u32, u32) {
        let key = (join.tenant, join.group.clone(), join.filter.clone());
        let cursor = Cursor::new(self.restored.contains_key(&key));
        let mut feed = Feed::default();
        let mut finished = Finished::default();
        let mut rewinds = Rewinds::default();
        let mut key_lookup = KeyLookup::default();
        let mut roster = Roster::default();
        let mut uid = SessionUid::from_random(cx.rng.next_u64());
        if let Some(record) = self.restored.remove(&key) {
            uid = record.restored_uid.unwrap_or(uid);
            // All deliveries that were not acknowledged are repeated. Started ones are only read, for their keys.
            let mut at = record.base.clone();
            for entry in &record.unfinished {
                at.lower(entry.pos.0, crate::store::position::Seq(entry.pos.1.0.saturating_sub(1)));
            }
            feed = Feed::reading_from(at);
            let mut unfinished = Vec::from_iter(record.to_repeat());
            unfinished.sort_unstable();
            if Replay::of_group(&join.group).is_none() {
                key_lookup = KeyLookup::restored(&record);
            }
            rewinds = record.rewinds;
            roster = Roster::awaiting(cx, record.roster);
            finished = Finished { base: record.base, unfinished, started: record.started };
        } else if let Some(replay) = Replay::of_group(&join.group) {
            let mut from = replay.position();
            if from == Position::start() {
                from = cx.policies.of(join.tenant).history_start(&join.filter);
                // A replay whose stream was replaced or deleted is owed only what followed its SUBSCRIBE.
                if let Some(subscribed) = &join.start {
                    if cx.policies.of(join.tenant).is_in_stream(&join.filter) {
                        from.lower_to(subscribed);
                    } else {
                        from.clone_from(subscribed);
                    }
                }
            }
            feed = Feed::reading_from(from);
        } else if let Some(start) = &join.start
            && (join.qos > QoS::AtMostOnce || cx.is_clustered())
        {
            // A restarted node owes a QoS 0 member nothing, and would repeat all that the log still holds.
            feed = Feed::reading_from(start.clone());
        }
        let mut group = Group {
            tenant: join.tenant,
            name: join.group.clone(),
            filter: join.filter.clone(),
            uid,
            members: Vec::new(),
            feed,
            outstanding: Deliveries::default(),
            next_delivery: 1,
            turn: 0,
            durable: false,
            cursor,
            finished,
            inherited: None,
            kind: Default::default(),
            assigned: Default::default(),
            withheld: Default::default(),
            claims: Default::default(),
            leavers: Default::default(),
            rewinds,
            confirmations: Default::default(),
            reservation: Default::default(),
            key_lookup,
            rewound_holds: Default::default(),
            roster,
            completions: Default::default(),
        };
        group.update_policy(&cx.policies, cx.hash_seed);
        if group.kind.has_policy() {
            periodic_check::arm_check(cx);
        }
        let id = self.slab.insert(group);
        self.leadership.begin_leading(key, id);
        if is_service_group(&join.group) {
            return id;
        }
        if let Some(tenant) = cx.tenants.state_mut(join.tenant) {
            tenant.usage.shared_groups += 1;
        }
        if taken_over || join.start.is_some() {
            quotas.charge(cx, join.tenant, Row::SharedGroups, 1);
        }
        id
    }

    /// Recomputes whether the group stores its cursor and whether it is durable, which it is while a persistent member has
    /// QoS 1 or 2. Returns the interest change to announce.
    fn refresh_durable(&mut self, cx: &mut Context, id: (u32, u32)) -> Option<crate::peer::InterestChange> {
        let group = self.get(id)?;
        // A restart resumes from a stored cursor, so it has to stay current even if no member needs it any more.
        let has_cursor = !cx.is_clustered() && (group.cursor.is_needed() || group.cursor.is_stored());
        let is_needed =
            group.members.iter().any(|m| has_cursor || needs_cursor(cx.is_clustered(), m.persistent, m.qos));
        group.cursor.set_needed(cx, is_needed);
        let durable = group.members.iter().any(|m| m.persistent && m.qos > QoS::AtMostOnce);
        if durable == group.durable {
            return None;
        }
        group.durable = durable;
        let mut entry = cx.tenants.filter(Mount::new(group.tenant).mount(&group.filter))?;
        if durable { entry.add_durable() } else { entry.remove_durable() }
    }

    /// Counts one confirmation for a waiting join, and responds after the last. Returns false if no join has this token.
    pub(crate) fn join_step_done(&mut self, cx: &mut Context, token: u64) -> bool {
        let Some(waiting) = self.waiting.get_mut(&token) else { return false };
        waiting.left -= 1;
        if waiting.left == 0
            && let Some(waiting) = self.waiting.remove(&token)
        {
            cx.send(waiting.to, waiting.reply);
        }
        true
    }

    /// Handles a session's request to leave a group.
    pub(crate) fn leave(&mut self, cx: &mut Context, quotas: &Quotas, at: GroupRef, member: MemberRef) {
        let id = (at.idx, at.generation);
        // Identify the member by its handle, not its uid. A session that ended before its join was answered reports uid 0.
        // One that has moved to another node and rejoined can still end on its previous node, under the same uid.
        let is_same_shard = |shard: ShardIx| {
            let place = cx.links.place_of(shard);
            shard == member.shard || place.is_some() && place == cx.links.place_of(member.shard)
        };
        let is_leaver = |at: &MemberRef| at.session == member.session && is_same_shard(at.shard);
        let Some(group) = self.slab.get_mut(id.0, id.1) else { return };
        let Some(leaver) = group.members.iter().find(|m| is_leaver(&m.at)) else { return };
        let uid = leaver.at.uid;
        // The anchor is a service group's only persistent member. Without it, no member that could rejoin is owed the backlog.
        if leaver.persistent && is_service_group(&group.name) {
            group.inherited = None;
        }
        self.remove_members(cx, quotas, id, |m| m.at.uid == uid);
    }

    /// Removes members from a group. Their deliveries stay outstanding until their shards settle them.
    pub(super) fn remove_members(
        &mut self,
        cx: &mut Context,
        quotas: &Quotas,
        id: (u32, u32),
        leaves: impl Fn(&Member) -> bool,
    ) {
        let Some(group) = self.get(id) else { return };
        for member in group.members.iter().filter(|member| member.held > 0 && leaves(member)) {
            group.leavers.insert(member.at.uid, cx.clients.now.mono);
            periodic_check::arm_check(cx);
        }
        group.remove_members(cx, leaves);
        group.retry_withheld();
        group.cursor.note_moved(cx);
        let changes: Vec<_> = self.refresh_durable(cx, id).into_iter().collect();
        cx.announce(changes);
        self.end_if_empty(cx, quotas, id);
        self.assign(cx, id);
    }

    /// Ends a group without members. One that was taken over from another leader first waits for its members to rejoin.
    pub(crate) fn end_if_empty(&mut self, cx: &mut Context, quotas: &Quotas, id: (u32, u32)) {
        let Some(group) = self.get(id).filter(|g| g.members.is_empty()) else { return };
        let inherited = group.inherited;
        match inherited
            .and_then(|since| election::rejoin_deadline(cx.membership.as_ref()?, since, cx.clients.now.mono))
        {
            Some(at) => cx.set_timer(at, Timer::EmptyGroup(id)),
            None => self.end(cx, quotas, id, true),
        }
    }

    /// Removes a group from this shard. With `record`, its stored record is deleted too.
    pub(super) fn end(&mut self, cx: &mut Context, quotas: &Quotas, id: (u32, u32), record: bool) {
        self.release_joins(cx, id);
        self.end_confirmed_joins(cx, id, record);
        let mut changes: Vec<_> = self.refresh_durable(cx, id).into_iter().collect();
        let Some(mut group) = self.slab.remove(id.0, id.1).debug_expect("the caller has found the group")
        else {
            return;
        };
        if record {
            group.count_discarded(cx, id);
        }
        let Group { tenant, name, filter, .. } = group;
        let full_name = (tenant, name, filter);
        self.leadership.end_leading(&full_name);
        let counted = u64::from(!is_service_group(&full_name.1));
        quotas.release(cx, tenant, Row::SharedGroups, counted);
        if let Some(state) = cx.tenants.state_mut(tenant) {
            state.usage.shared_groups = state.usage.shared_groups.saturating_sub(counted);
        }
        if let Some(mut entry) = cx.tenants.filter(Mount::new(tenant).mount(&full_name.2)) {
            entry.remove(SubKey::group(id.0, id.1));
            changes.extend(entry.remove_live());
        }
        cx.announce(changes);
        if !record {
            return;
        }
        if cx.is_clustered() {
            self.resign(cx, full_name);
            return;
        }
        let key = cx.tenants.key(tenant, Space::Group, &[full_name.1.as_bytes(), full_name.2.as_bytes()]);
        let delete = Write::Delete { key, expect: Expect::Any };
        let op = crate::pending::ops::Op::GroupCursor { idx: id.0, generation: id.1 };
        cx.commit(op, alloc::vec![delete], Durability::Stored);
    }

    /// Handles a member's report of its window, which is 0 while it cannot receive.
    pub(crate) fn set_window(&mut self, cx: &mut Context, at: GroupRef, member: MemberRef, window: u16) {
        let id = (at.idx, at.generation);
        let now = cx.clients.now.mono;
        let absence = cx.clients.settings.share_absence_ms;
        let members = self.get(id).map(|group| &mut group.members);
        if (cx.is_clustered() || window > 0 && members.is_some())
            && members.as_ref().is_none_or(|members| members.iter().all(|m| m.at.uid != member.uid))
        {
            // The member was replaced while it was offline, or its join was confirmed after the group had already moved to
            // another leader.
            cx.send(member.shard, PeerMsg::GroupRequest { group: at, member });
            return;
        }
        // Ignore a report from the session's previous node, which may not know yet that it has moved.
        let Some(known) = members.and_then(|members| members.iter_mut().find(|m| m.at == member)) else {
            return;
        };
        known.window = window;
        if window == 0 {
            known.away_since = Some(now);
            known.refused = Default::default();
            let uid = member.uid.0;
            cx.set_timer(now.after_millis(absence), Timer::OfflineMember { group: id, member: uid });
            // The next leader should not wait for a member that has nothing to report.
            if let Some(group) = self.get(id).filter(|group| group.roster.lists(member.uid)) {
                group.cursor.note_moved(cx);
            }
        } else {
            known.away_since = None;
            let has_refused = !known.refused.is_empty();
            if let Some(group) = self.get(id) {
                group.claims.note_online(member.uid);
                if !has_refused {
                    group.retry_withheld();
                }
            }
        }
        self.assign(cx, id);
    }

    /// Recalls a member's unacknowledged QoS 1 messages if it has been offline for too long.
    pub(crate) fn offline_member_due(&mut self, cx: &mut Context, id: (u32, u32), uid: u64) {
        let absence = cx.clients.settings.share_absence_ms * 1000;
        let now = cx.clients.now.mono;
        let at = group_ref(cx.me, id);
        let Some(group) = self.get(id) else { return };
        let Some(member) = group.members.iter().find(|m| m.at.uid.0 == uid) else { return };
        let Some(since) = member.away_since else { return };
        if now.micros_since(since) >= absence && member.held > 0 {
            let member = member.at;
            cx.send(member.shard, Recall::Offline.encode(at, member));
        }
    }

    /// Queues a message that matches the group's filter, and assigns it if a member has room. If the queue is
    /// full or the group is reading from the log, a logged message is left to be read later. An unlogged one
    /// is then appended to the log for this group, or dropped if it is QoS 0.
    pub(crate) fn offer(&mut self, cx: &mut Context, id: (u32, u32), item: &mut Outgoing<'_>) {
        let settings = &cx.clients.settings;
        let (max_messages, max_bytes) = (settings.queue_messages, settings.queue_bytes);
        let head = &cx.clients.head;
        let Some(group) = self.slab.get_mut(id.0, id.1) else { return };
        if group.tenant != item.parts.tenant {
            cx.clients.counters.canary += 1;
            return;
        }
        if let Some(state) = group.kind.policy_state_mut() {
            let gaps = cx.policies.of(group.tenant).gaps_of(&group.name);
            if is_stopped(gaps) && item.pos.is_none_or(|(_, seq)| is_in_gap(gaps, seq, &item.message())) {
                return;
            }
            state.backlog.add(item.parts.size());
        }
        let source = if item.pos.is_some() { Source::Log } else { Source::Live };
        let live_only = item.parts.qos == QoS::AtMostOnce && item.pos.is_none();
        if live_only {
            // An unlogged QoS 0 message is dropped unless a member is online.
            if group.members.iter().all(|m| m.window == 0) {
                let lost = Lost::parts(&item.parts, QoS::AtMostOnce);
                cx.clients.dropped(Drop::GroupUnavailable, &group.party(), &lost);
                return;
            }
        } else if let Some((partition, seq)) = item.pos
            && (group.feed.read_pos().covers(partition, seq)
                || group.feed.is_behind()
                || group.finished.contains(seq))
        {
            group.feed.leave_to_log((partition, seq));
            return;
        } else if let Some(at) = item.pos.filter(|_| item.parts.qos == QoS::ExactlyOnce)
            && group.members.iter().any(|member| member.holds.contains(&at))
        {
            // A new leader's feed can be behind that of the previous one.
            group.inherit(at, &item.message());
            group.feed.leave_to_log(at);
            return;
        }
        let logged = item.pos.is_some();
        if group.feed.is_behind() || group.feed.is_full(max_messages, max_bytes) {
            if live_only {
                let lost = Lost::parts(&item.parts, QoS::AtMostOnce);
                cx.clients.dropped(Drop::SlowConsumerQos0, &group.party(), &lost);
                return;
            }
            group.feed.fall_behind(head);
            if !logged {
                group.feed.begin_spill();
                let message = item.message();
                self.spill(cx, id, message);
            }
            return;
        }
        if let Some(pos) = item.pos {
            group.feed.mark_offered(pos);
            group.cursor.note_moved(cx);
        }
        let queued = Queued {
            message: item.message(),
            pos: item.pos,
            source,
            qos: item.parts.qos,
            retain: item.parts.retain,
            sub_ids: SmallVec::new(),
        };
        if let Some(group) = self.get(id) {
            group.feed.push(queued);
        }
        self.assign(cx, id);
    }

    /// Drops expired messages of groups in which no member is receiving.
    pub(crate) fn expire_backlogs(&mut self, cx: &mut Context) {
        let now = cx.clients.now.wall;
        let expired = |group: &Group| group.feed.pending().front().is_some_and(|q| q.message.is_expired(now));
        let groups = self.slab.iter().filter(|(_, _, group)| expired(group));
        for id in groups.map(|(idx, generation, _)| (idx, generation)).collect::<Vec<_>>() {
            self.assign(cx, id);
        }
    }

    /// Assigns the queued messages to members with room in their windows.
    pub(super) fn assign(&mut self, cx: &mut Context, id: (u32, u32)) {
        if cx.draining && cx.is_clustered() {
            return;
        }
        if let Some(group) = self.get(id).filter(|group| group.keys().is_some()) {
            if !group.confirmations.has_unstored_drop() {
                self.assign_in_order(cx, id);
            } else if !group.confirmations.is_writing() {
                self.write_cursor(cx, id);
            }
            return self.read_next(cx, id);
        }
        let wall = cx.clients.now.wall;
        loop {
            let Some(group) = self.slab.get_mut(id.0, id.1) else { return };
            let Some(first) = group.feed.pending().front() else { break };
            if first.message.is_expired(wall) {
                group.drop_front(cx, Drop::Expired);
                continue;
            }
            let Some(chosen) = group.choose(first) else {
                let may_withhold = cx.restrictions.of(group.tenant).is_none();
                let is_live_only =
                    first.qos == QoS::AtMostOnce && first.pos.is_none() && !group.is_declared();
                match refusals::obstacle(&group.members, &first.message, group.is_declared()) {
                    Obstacle::Denied => group.drop_front(cx, Drop::NotAuthorized),
                    Obstacle::Absent if is_live_only => group.drop_front(cx, Drop::GroupUnavailable),
                    Obstacle::Absent if may_withhold && group.withheld.take_front(&mut group.feed) => {}
                    Obstacle::Absent | Obstacle::Busy => return,
                }
                continue;
            };
            if group.needs_reservation(cx, first) {
                self.reserve(cx, id);
                break;
            }
            if group.needs_listing(first, &group.members[chosen]) {
                self.write_cursor_if_idle(cx, id);
                break;
            }
            let Some(next) = group.feed.pop().debug_expect("the message was just seen") else { break };
            group.deliver(cx, id, chosen, next);
        }
        self.read_next(cx, id);
    }

    /// Handles a member's report that a delivery has ended.
    pub(crate) fn settled(
        &mut self,
        cx: &mut Context,
        at: GroupRef,
        number: u64,
        by: MemberRef,
        outcome: Outcome,
    ) {
        let id = (at.idx, at.generation);
        let Some(group) = self.get(id) else { return };
        // A reused link number can bring a settlement that was meant for another leader. An ended session reports uid 0.
        if by.uid != SessionUid(0)
            && group.outstanding.get_mut(number).is_some_and(|sent| sent.to.uid != by.uid)
        {
            return;
        }
        if outcome == Outcome::Unsure {
            let Some(outstanding) = group.outstanding.get_mut(number) else { return };
            outstanding.unsure = true;
            let member = group.members.iter().find(|m| m.at.uid == by.uid);
            let waits = member.is_some_and(|m| (m.at.shard, m.at.session) == (by.shard, by.session));
            if !waits {
                group.resolve_unsure(cx, by.uid);
                self.assign(cx, id);
            }
            return;
        }
        let is_completed = outcome == Outcome::Completed;
        if is_completed {
            group.confirm_delivery(by, number);
        }
        let Some(Outstanding { queued: outstanding, .. }) = group.outstanding.remove(number) else {
            if is_completed {
                self.write_cursor_if_idle(cx, id);
            }
            return;
        };
        // A page can be ahead of the shard's head, which limits the cursor's base.
        if let Some(pos) = outstanding.pos.filter(|_| is_completed && group.rewinds.is_empty()) {
            group.note_started(cx, pos);
        }
        let is_ordered = group.keys().is_some();
        let is_returned = matches!(outcome, Outcome::Returned | Outcome::Refused { .. });
        let is_kept = outcome == Outcome::Kept && outstanding.qos == QoS::ExactlyOnce;
        let kept = if is_kept { outstanding.pos } else { None };
        if let Some(member) = group.members.iter_mut().find(|m| m.at.uid == by.uid) {
            member.held = member.held.saturating_sub(1);
            if member.persistent {
                member.holds.extend(kept);
            }
            if group.kind.has_policy() {
                member.progress.at = cx.clients.now.mono;
                member.progress.acknowledged += u64::from(!is_returned);
                member.progress.is_draining |= is_ordered && is_returned;
            }
            // Its session may have moved to another node since, and joined from there.
            let at_same_place = (member.at.shard, member.at.session) == (by.shard, by.session);
            if let Outcome::Refused { is_denied_to_all } = outcome {
                member.refused.insert(&outstanding.message, is_denied_to_all);
            } else if is_returned && at_same_place {
                // The member is offline or leaving, and will report when it can receive again. Offering it the same message
                // now could loop forever.
                member.window = 0;
            }
        } else {
            group.leavers.note_progress(by.uid, cx.clients.now.mono);
        }
        kept.into_iter().for_each(|at| group.inherit(at, &outstanding.message));
        group.end_delivery(number, outstanding, is_returned);
        group.cursor.note_moved(cx);
        self.assign(cx, id);
        if is_completed {
            self.write_cursor_if_idle(cx, id);
        }
    }

    /// The store key of a group's record.
    pub(super) fn key(&mut self, tenants: &Tenants, id: (u32, u32)) -> Option<crate::store::key::Key> {
        let group = self.get(id)?;
        let (tenant, name, filter): (TenantId, Box<str>, Box<str>) =
            (group.tenant, group.name.clone(), group.filter.clone());
        Some(tenants.key(tenant, Space::Group, &[name.as_bytes(), filter.as_bytes()]))
    }
}

impl Group {
    /// Sends a message to the member with the index `chosen`.
    pub(super) fn deliver(&mut self, cx: &mut Context, id: (u32, u32), chosen: usize, queued: Queued) {
        let (number, is_ordered) = (self.next_delivery, self.keys().is_some());
        (self.turn, self.next_delivery) = (chosen, number + 1);
        let has_others = self.members.len() > 1 || self.is_declared();
        if let Some((partition, seq)) = queued.pos {
            self.assigned.raise(partition, seq);
        }
        let is_exactly_once = self.is_exactly_once(&queued, &self.members[chosen]);
        let member = &mut self.members[chosen];
        let (qos, to, seq) = (queued.qos.min(member.qos), member.at, queued.pos);
        let starts_run = self.kind.has_policy() && member.held == 0;
        let order = match (is_ordered, starts_run) {
            (false, _) => Order::Any,
            (true, true) => Order::StartsRun,
            (true, false) => Order::ContinuesRun,
        };
        if starts_run {
            (member.progress.at, member.progress.is_draining) = (cx.clients.now.mono, false);
        }
        let mut message = Arc::clone(&queued.message);
        // The erasure may have ended by the time that the member's shard receives the message.
        if let Some(erasures) = cx.policies.of(self.tenant).erasures() {
            crate::erasure::erase_in_group(erasures, &mut message);
        }
        // A backlog would flood a member with QoS 0 unless its window applied.
        let is_tracked = qos > QoS::AtMostOnce || self.kind.has_policy();
        let delivery = Delivery::new(number, order, is_tracked && has_others);
        let delivery = if has_others && !is_tracked { delivery.bouncing() } else { delivery };
        let delivery = if is_exactly_once { delivery.confirmable() } else { delivery };
        let delivery = delivery.encode();
        if is_tracked {
            member.held += 1;
            self.outstanding.push(number, Outstanding { queued, to, unsure: false });
        } else if seq.is_some() {
            self.cursor.note_moved(cx);
        }
        cx.send(
            to.shard,
            PeerMsg::GroupDeliver { group: group_ref(cx.me, id), delivery, member: to, message, seq, qos },
        );
    }
}

/// Whether a member can outlive the group's leader while it is owed messages. In a cluster, even a clean session can.
fn needs_cursor(clustered: bool, persistent: bool, qos: QoS) -> bool {
    qos > QoS::AtMostOnce && (persistent || clustered)
}

pub(super) fn group_ref(leader: ShardIx, id: (u32, u32)) -> GroupRef {
    GroupRef { leader, idx: id.0, generation: id.1 }
}
