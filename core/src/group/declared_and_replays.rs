//! The policy of [declared groups](crate::declared) and [replays](crate::history).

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
    pub(super) acknowledged: u64,
}

crate::field::fields! { Progress { at, is_draining, acknowledged } }

impl Group {
    /// Whether it is declared, so that one of its members is the anchor.
    pub(crate) fn is_declared(&self) -> bool {
        self.kind.is_declared()
    }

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

    /// The log positions of the messages that only hold their key. The next leader has to read them to learn those keys.
    pub(super) fn inherited_messages(&self) -> impl Iterator<Item = (Partition, Seq)> {
        self.keys().into_iter().flat_map(Keys::inherited).chain(self.key_lookup.positions())
    }

    /// Notes a message that is skipped because a member may have started its QoS 2 delivery.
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

    /// Adopts the current declaration of this group, or its absence.
    pub(super) fn follow(&mut self, policies: &TenantPolicies, seed: u64) {
        let replay_since = Replay::of_group(&self.name).map(|replay| replay.since);
        let declared =
            policies.of(self.tenant).declared().and_then(|declared| declared.groups.get(&self.name));
        let policy = match replay_since {
            Some(_) => Some(GroupPolicy { single_active: true, ..GroupPolicy::new(&self.filter) }),
            None => declared.filter(|policy| policy.filter == self.filter).cloned(),
        };
        if policy.as_ref() == self.kind.policy_state().map(|state| &state.policy) {
            return;
        }
        self.withheld.return_to(&mut self.feed);
        if let Some(keys) = self.kind.keys_mut() {
            keys.unpark(&mut self.feed, true);
            self.key_lookup.want(keys.inherited());
        }
        if !policy.as_ref().is_some_and(GroupPolicy::is_ordered) {
            self.key_lookup.cancel();
        }
        let Some(policy) = policy else {
            self.kind.delete_declaration();
            return;
        };
        let mut keys = policy.is_ordered().then(|| Keys::new(&policy, seed));
        if let Some(keys) = &mut keys {
            self.outstanding.values().for_each(|sent| keys.hold(&sent.queued.message, sent.to.uid));
        }
        let state = PolicyState::new(policy, keys);
        match replay_since {
            Some(since) => self.kind.begin_replay(since, state),
            None => self.kind.declare(state),
        }
    }

    /// Drops the oldest message of the feed.
    pub(super) fn drop_front(&mut self, cx: &mut Context, reason: Drop) {
        if let Some(queued) = self.feed.pop() {
            self.count_drop(cx, reason, &queued);
        }
    }

    fn count_drop(&mut self, cx: &mut Context, reason: Drop, queued: &Queued) {
        // A replay skips expired messages, as its reads of the log do. Only its session knows which ones were owed.
        if !self.kind.is_replay() || reason != Drop::Expired {
            cx.clients.dropped(reason, &self.party(), &Lost::message(&queued.message, queued.qos));
        }
        if let Some((partition, seq)) = queued.pos {
            self.assigned.raise(partition, seq);
        }
        self.cursor.note_moved(cx);
    }
}

impl Groups {
    /// Like the assignment in `leader.rs`, for an ordered group.
    pub(super) fn assign_in_order(&mut self, cx: &mut Context, id: (u32, u32)) {
        let Some(group) = self.live(id) else { return };
        if group.key_lookup.blocks_assignment() {
            return;
        }
        let (wall, may_park) = (cx.clients.now.wall, cx.restrictions.of(group.tenant).is_none());
        loop {
            if group.feed.pending().front().is_some_and(|queued| queued.message.is_expired(wall)) {
                group.drop_front(cx, Drop::Expired);
                continue;
            }
            let upcoming = group.keys().and_then(|keys| keys.upcoming(&group.feed));
            if upcoming.is_some_and(|queued| group.needs_reservation(cx, queued)) {
                if group.members.iter().any(Member::is_free) {
                    self.reserve(cx, id);
                }
                return;
            }
            let at_qos_2 = upcoming.filter(|queued| queued.qos == QoS::ExactlyOnce);
            if at_qos_2
                .is_some_and(|queued| group.members.iter().any(|member| group.needs_listing(queued, member)))
            {
                return self.write_cursor_if_idle(cx, id);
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
            if !group.kind.has_policy() && cx.policies.of(group.tenant).declared().is_none() {
                continue;
            }
            group.follow(&cx.policies, cx.hash_seed);
            group.look_up_keys(cx, id);
            arm_check(cx);
            self.assign(cx, id);
        }
    }
}
