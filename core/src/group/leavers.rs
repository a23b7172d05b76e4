//! Sessions that have unsubscribed while they hold messages. They complete those deliveries [MQTT-3.10.4-3], so the group
//! keeps tracking them, and takes them back if the client goes offline or stalls. A session with an ordered group's QoS 2
//! messages, which cannot be taken back, stays a member instead (`departures.rs`).

use super::Group;
use super::leader::group_ref;
use crate::context::Context;
use crate::ids::SessionUid;
use crate::peer::delivery::Recall;
use crate::time::Mono;
use alloc::collections::BTreeMap;

/// When each of them left, or last settled a message.
#[derive(Debug, Default)]
pub(crate) struct Leavers(BTreeMap<SessionUid, Mono>);

crate::field::newtypes!(Leavers);

impl Leavers {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn insert(&mut self, uid: SessionUid, now: Mono) {
        self.0.insert(uid, now);
    }

    pub(super) fn note_progress(&mut self, uid: SessionUid, now: Mono) {
        self.0.entry(uid).and_modify(|since| *since = now);
    }
}

impl Group {
    /// The number of messages that a joining session still holds from an earlier membership.
    pub(super) fn readmit(&mut self, uid: SessionUid) -> u32 {
        match self.leavers.0.remove(&uid) {
            Some(_) => self.outstanding.values().filter(|sent| sent.to.uid == uid).count() as u32,
            None => 0,
        }
    }

    /// Whether a restart would send a message twice, from this group's cursor and from that of a leaver, which cannot claim it.
    pub(super) fn shares_messages_with_leavers(&self) -> bool {
        self.durable
            && !self.leavers.is_empty()
            && self.outstanding.values().any(|sent| self.leavers.0.contains_key(&sent.to.uid))
    }

    /// Asks the leavers' shards for their messages. A connected client keeps them until the group's `ack_timeout`.
    pub(super) fn recall_from_leavers(&mut self, cx: &mut Context, id: (u32, u32)) {
        if self.leavers.is_empty() {
            return;
        }
        let ordered = self.kind.policy_state().filter(|state| state.keys.is_some());
        let timeout_ms = ordered.map_or(u64::MAX, |state| state.policy.ack_timeout_ms);
        let has_successor = self.members.iter().any(|member| member.window > 0);
        let mut unseen = core::mem::take(&mut self.leavers.0);
        for sent in self.outstanding.values() {
            let Some(since) = unseen.remove(&sent.to.uid) else { continue };
            self.leavers.insert(sent.to.uid, since);
            let is_stalled = has_successor && cx.clients.now.mono.micros_since(since) / 1000 >= timeout_ms;
            let recall = if is_stalled { Recall::Stalled } else { Recall::Offline };
            cx.send(sent.to.shard, recall.encode(group_ref(cx.me, id), sent.to));
        }
    }
}
