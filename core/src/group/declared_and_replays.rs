//! Applies the policy of a declared group or a replay. An ordinary shared subscription has none.
//!
//! An administrator creates a [declared group](crate::declared), and its policy sets backlog limits and a delivery order. A
//! [replay](crate::history) is a group with one member that reads stored history, and its policy is fixed.
//!
//! If the policy has an order, the group is *ordered*. Each message then has a *key*, such as its topic, and only one member
//! at a time may have unacknowledged messages of a key (`order.rs`). A message is *inherited* if a member started its QoS 2
//! delivery under an earlier leader. It keeps its key with that member, although this leader does not send it.
//!
//! `periodic_check.rs` enforces the policy's limits and timeouts.

use crate::context::Context;
use crate::declared::GroupPolicy;
use crate::group::kind::PolicyState;
use crate::group::order::{Keys, Next};
use crate::group::periodic_check::arm_check;
use crate::group::{Group, Groups, Member};
use crate::history::Replay;
use crate::ids::TenantId;
use crate::message::{Message, QoS};
use crate::policy::TenantPolicies;
use crate::session::feed::Queued;
use crate::store::position::{Partition, Seq};
use crate::sys::Drop;
use crate::sys::drops::Lost;
use crate::time::Mono;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// A member's progress in a declared group or a replay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// When it last settled a message, or received one while it held none.
    pub(super) at: Mono,
    /// It has returned a message of an ordered group. It gets no more until it has settled the rest.
    pub(super) is_draining: bool,
    /// The number of messages that it has acknowledged.
    pub(super) acknowledged: u64,
}

crate::field::fields! { Progress { at, is_draining, acknowledged } }

impl Group {
    /// Whether it is a declared group. One of its members is then a hidden session that never receives, and only keeps the
    /// group in existence.
    pub(crate) fn is_declared(&self) -> bool {
        self.kind.is_declared()
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.keys().is_some()
    }

    /// `None` unless the group is ordered.
    pub(super) fn keys(&self) -> Option<&Keys> {
        self.kind.policy_state()?.keys.as_ref()
    }

    pub(super) fn keys_mut(&mut self) -> Option<&mut Keys> {
        self.kind.keys_mut()
    }

    /// The messages that have left the feed and wait for their key's holder, or for a member that may receive them.
    pub(super) fn parked(&self) -> impl Iterator<Item = &Queued> {
        self.keys().into_iter().flat_map(Keys::waiting).map(|(_, queued)| queued).chain(self.withheld.iter())
    }

    /// The log positions of the inherited messages. The next leader has to read them to learn their keys.
    pub(super) fn inherited_messages(&self) -> impl Iterator<Item = (Partition, Seq)> {
        self.keys().into_iter().flat_map(Keys::inherited).chain(self.key_lookup.positions())
    }

    /// Records a skipped message as inherited, if a member has started its QoS 2 delivery.
    pub(super) fn inherit(&mut self, at: (Partition, Seq), message: &Message) {
        if let Some(keys) = self.kind.keys_mut() {
            keys.inherit(at, message, &self.members);
        }
    }

    /// Returns parked messages to the feed.
    pub(super) fn unpark(&mut self) {
        self.withheld.return_to(&mut self.feed);
        if let Some(keys) = self.kind.keys_mut() {
            keys.unpark(&mut self.feed, false);
        }
    }

    /// Applies the group's current policy, if it has been created, changed or deleted.
    pub(super) fn update_policy(&mut self, policies: &TenantPolicies, seed: u64) {
        let replay_since = Replay::of_group(&self.name).map(|replay| replay.since);
        let policy = match replay_since {
            Some(_) => Some(GroupPolicy { single_active: true, ..GroupPolicy::new(&self.filter) }),
            None => self.declared_policy(policies),
        };
        let active_policy = self.kind.policy_state().map(|state| &state.policy);
        if policy.as_ref() == active_policy {
            return;
        }
        self.unpark_for_new_policy();
        let will_be_ordered = policy.as_ref().is_some_and(GroupPolicy::is_ordered);
        if !will_be_ordered {
            self.key_lookup.cancel();
        }
        let Some(policy) = policy else {
            self.kind.delete_declaration();
            return;
        };
        let keys = will_be_ordered.then(|| self.keys_of_outstanding(&policy, seed));
        let state = PolicyState::new(policy, keys);
        match replay_since {
            Some(since) => self.kind.begin_replay(since, state),
            None => self.kind.declare(state),
        }
    }

    /// The policy that the tenant has declared for this group's name and filter.
    fn declared_policy(&self, policies: &TenantPolicies) -> Option<GroupPolicy> {
        let policy = policies.of(self.tenant).declared()?.groups.get(&self.name)?;
        (policy.filter == self.filter).then(|| policy.clone())
    }

    /// Returns all parked messages to the feed, because a new policy discards the keys. The keys of the inherited messages
    /// then have to be looked up again.
    fn unpark_for_new_policy(&mut self) {
        self.withheld.return_to(&mut self.feed);
        if let Some(keys) = self.kind.keys_mut() {
            keys.unpark(&mut self.feed, true);
            self.key_lookup.want(keys.inherited());
        }
    }

    /// The keys that members hold under a new policy, because of the messages that they have not acknowledged yet.
    fn keys_of_outstanding(&self, policy: &GroupPolicy, seed: u64) -> Keys {
        let mut keys = Keys::new(policy, seed);
        for sent in self.outstanding.values() {
            keys.hold(&sent.queued.message, sent.to.uid);
        }
        keys
    }

    /// Drops the oldest message of the feed.
    pub(super) fn drop_front(&mut self, cx: &mut Context, reason: Drop) {
        if let Some(queued) = self.feed.pop() {
            self.count_drop(cx, reason, &queued);
        }
    }

    fn count_drop(&mut self, cx: &mut Context, reason: Drop, queued: &Queued) {
        // A replay skips expired messages, as its reads of the log do. Only its session knows which ones were owed.
        let is_skipped_by_replay = self.kind.is_replay() && reason == Drop::Expired;
        if !is_skipped_by_replay {
            cx.clients.dropped(reason, &self.party(), &Lost::message(&queued.message, queued.qos));
        }
        if let Some((partition, seq)) = queued.pos {
            self.assigned.raise(partition, seq);
        }
        self.cursor.note_moved(cx);
    }
}

impl Groups {
    /// Assigns an ordered group's messages until none can be sent. [`Groups::assign`] does so for the other groups.
    pub(super) fn assign_in_order(&mut self, cx: &mut Context, id: (u32, u32)) {
        let Some(group) = self.live(id) else { return };
        if group.key_lookup.blocks_assignment() {
            return;
        }
        let now = cx.clients.now.wall;
        let may_park = cx.restrictions.of(group.tenant).is_none();
        loop {
            let has_front_expired =
                group.feed.pending().front().is_some_and(|queued| queued.message.is_expired(now));
            if has_front_expired {
                group.drop_front(cx, Drop::Expired);
                continue;
            }
            // Two kinds of message wait for a write of the cursor, so that a crash cannot repeat them: QoS 0 messages from a
            // history stream (`reservation.rs`), and QoS 2 messages for a member that the cursor does not list (`roster.rs`).
            if let Some(upcoming) = group.keys().and_then(|keys| keys.upcoming(&group.feed)) {
                if group.needs_reservation(cx, upcoming) {
                    if group.members.iter().any(Member::is_free) {
                        self.reserve(cx, id);
                    }
                    return;
                }
                let has_unlisted_receiver = upcoming.qos == QoS::ExactlyOnce
                    && group.members.iter().any(|member| group.needs_listing(upcoming, member));
                if has_unlisted_receiver {
                    return self.write_cursor_if_idle(cx, id);
                }
            }
            let Some(keys) = group.kind.keys_mut() else { return };
            match keys.next(&mut group.feed, &group.members, group.turn, may_park) {
                Next::Deliver(member, queued) => {
                    keys.hold(&queued.message, group.members[member].at.uid);
                    group.deliver(cx, id, member, queued);
                }
                Next::Denied(queued) => {
                    group.count_drop(cx, Drop::NotAuthorized, &queued);
                    group.confirmations.note_denial();
                }
                Next::Again => {}
                Next::Blocked => return,
            }
        }
    }

    /// Applies the changed declarations of these tenants.
    pub(crate) fn follow_declarations(&mut self, cx: &mut Context, tenants: &BTreeSet<TenantId>) {
        self.check_departures(cx);
        let mut ids = Vec::from_iter(tenants.iter().flat_map(|tenant| self.leadership.led_ids_of(*tenant)));
        ids.sort_unstable();
        for id in ids {
            let Some(group) = self.live(id) else { continue };
            let may_be_affected =
                group.kind.has_policy() || cx.policies.of(group.tenant).declared().is_some();
            if !may_be_affected {
                continue;
            }
            group.update_policy(&cx.policies, cx.hash_seed);
            group.look_up_keys(cx, id);
            arm_check(cx);
            self.assign(cx, id);
        }
    }
}
