//! After a single node's restart, a group's unacknowledged QoS 1 messages go back to the members that had them.
//!
//! The group's cursor lists those messages, but not their members. Each restored member therefore claims the log positions
//! in its window. The leader reads them, and records each as an outstanding delivery to that member, which links it to the
//! message in flight (`delivery/restored_shares.rs`). From then on, the member is treated as if it had only disconnected.

use super::leader::group_ref;
use super::order::QueuedKeys;
use super::{Group, Groups, Member, Outstanding};
use crate::context::Context;
use crate::ids::SessionUid;
use crate::message::{Message, QoS};
use crate::peer::delivery::{Delivery, Order};
use crate::peer::{GroupRef, MemberRef, PeerMsg};
use crate::pending::timer::Timer;
use crate::session::feed::{Feed, Queued};
use crate::store::position::Seq;
use crate::sys::Drop;
use crate::sys::drops::Lost;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;

/// The member of each claimed message that the group has yet to read. They are a subset of its stored cursor.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Claims {
    members: BTreeMap<Seq, SessionUid>,
    /// How many claimed messages of each offline member were trimmed. It resends or counts them if it reconnects.
    trimmed: BTreeMap<SessionUid, u64>,
}

crate::field::fields! { Claims { members, trimmed } }

impl Claims {
    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Leaves a trimmed message to the member that has claimed it. Returns false if there is none.
    pub(super) fn leave_trimmed(&mut self, seq: Seq, members: &[Member]) -> bool {
        let Some(uid) = self.members.remove(&seq) else { return false };
        let Some(member) = members.iter().find(|member| member.at.uid == uid) else { return false };
        if member.window == 0 {
            *self.trimmed.entry(uid).or_default() += 1;
        }
        true
    }

    pub(super) fn note_online(&mut self, uid: SessionUid) {
        self.trimmed.remove(&uid);
    }

    /// Forgets the messages that the feed has passed without finding them.
    pub(super) fn forget_passed(&mut self, feed: &Feed) {
        while let Some((&seq, _)) = self.members.first_key_value()
            && (!feed.is_behind() || feed.read_pos().covers(seq.partition(), seq))
        {
            self.members.pop_first();
        }
    }
}

impl Group {
    /// Counts the trimmed messages of a restored member that leaves without having reconnected.
    pub(super) fn count_trimmed_claims(&mut self, cx: &mut Context, uid: SessionUid) {
        if let Some(count) = self.claims.trimmed.remove(&uid) {
            cx.clients.dropped(Drop::LogTrimmed, &self.party(), &Lost::unseen(count, None));
        }
    }

    /// Removes the claim to a message, and returns the index of its member if that can still have it.
    pub(super) fn take_claim(
        &mut self,
        seq: Seq,
        message: &Message,
        queued_keys: &mut QueuedKeys,
    ) -> Option<usize> {
        let uid = self.claims.members.remove(&seq)?;
        // The member's copy may be from a group that it has left. A duplicate is better than a broken order.
        if self.keys().is_some_and(|keys| keys.would_overtake(message, &self.feed, queued_keys)) {
            return None;
        }
        self.members.iter().position(|member| member.at.uid == uid && member.qos > QoS::AtMostOnce)
    }

    /// Assigns a message to the member that has it in flight, even if that member is offline.
    pub(super) fn resume_delivery(&mut self, cx: &mut Context, id: (u32, u32), index: usize, queued: Queued) {
        let number = self.next_delivery;
        self.next_delivery += 1;
        let has_others = self.members.len() > 1 || self.is_declared();
        let member = &mut self.members[index];
        member.held += 1;
        if self.kind.has_policy() {
            member.progress.at = cx.clients.now.mono;
        }
        let to = member.at;
        let qos = queued.qos.min(member.qos);
        let now = cx.clients.now.mono;
        let absence_ms = cx.clients.settings.share_absence_ms;
        if member.away_since.is_some_and(|since| now >= since.after_millis(absence_ms)) {
            // Its timer has fired before the message was read.
            cx.set_timer(now.after_millis(1), Timer::OfflineMember { group: id, member: to.uid.0 });
        }
        if let Some(keys) = self.keys_mut() {
            keys.hold(&queued.message, to.uid);
        }
        let mut message = Arc::clone(&queued.message);
        if let Some(erasures) = cx.policies.of(self.tenant).erasures() {
            crate::erasure::erase_in_group(erasures, &mut message);
        }
        let seq = queued.pos;
        if let Some((partition, seq)) = seq {
            self.assigned.raise(partition, seq);
        }
        self.outstanding.push(number, Outstanding { queued, to, unsure: false });
        let group = group_ref(cx.me, id);
        let delivery = Delivery::new(number, Order::Any, has_others).claimed().encode();
        cx.send(to.shard, PeerMsg::GroupDeliver { group, delivery, member: to, message, seq, qos });
    }
}

impl Groups {
    /// Handles a member's claim. A replay ignores it, and assigns its messages again in order.
    pub(crate) fn claim(&mut self, cx: &mut Context, at: GroupRef, member: MemberRef, seq: Seq) {
        let id = (at.idx, at.generation);
        let Some(group) = self.get(id) else { return };
        if !group.kind.is_replay() && group.finished.unfinished.binary_search(&seq).is_ok() {
            group.claims.members.insert(seq, member.uid);
            self.read_next(cx, id);
        }
    }

    /// Whether a restored member may have yet to join its group and claim its messages.
    pub(super) fn awaits_claims(&self, cx: &Context) -> bool {
        !cx.is_clustered() && (self.is_rejoining() || !cx.restoring_shards.is_empty())
    }

    /// Starts the reads that have waited for the claims, once all have arrived.
    pub(crate) fn read_claimed(&mut self, cx: &mut Context) {
        if cx.is_clustered() || self.awaits_claims(cx) {
            return;
        }
        for id in self.ids(|group| !group.finished.unfinished.is_empty() || group.roster.is_waiting()) {
            self.read_next(cx, id);
        }
    }
}
