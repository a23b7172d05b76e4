//! Tells persistent members when the stored cursor shows their QoS 2 deliveries as finished.
//!
//! Until then, a member keeps even a completed delivery in its own cursor (`delivery/completions.rs`). One of the two cursors
//! therefore always prevents a repeat. A delivery of this leader is confirmed by its number. Those that a member reports
//! in a join are confirmed by the response.

use super::leader::group_ref;
use super::{Group, Groups};
use crate::context::Context;
use crate::peer::{MemberRef, PeerMsg};
use crate::store::position::{Partition, Seq};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The confirmations that wait for a cursor write, each with the number of the first write that will do. The members' windows
/// bound them.
#[derive(Debug, Default)]
pub(crate) struct Completions {
    /// By member and delivery number.
    deliveries: BTreeMap<(MemberRef, u64), u64>,
    /// By member and join token, with the response's key in `Groups::waiting`.
    joins: BTreeMap<(MemberRef, u64), (u64, u64)>,
}

crate::field::fields! { Completions { deliveries, joins } }

impl Completions {
    fn is_empty(&self) -> bool {
        self.deliveries.is_empty() && self.joins.is_empty()
    }

    pub(super) fn holds_join(&self, member: MemberRef, token: u64) -> bool {
        self.joins.contains_key(&(member, token))
    }

    /// Removes the joins that the write with this number confirms, and returns the keys of their responses.
    pub(super) fn take_joins(&mut self, number: u64) -> Vec<u64> {
        let confirmed = self.joins.extract_if(.., |_, (write, _)| *write <= number);
        confirmed.map(|(_, (_, response))| response).collect()
    }
}

impl Group {
    pub(super) fn confirm_delivery(&mut self, member: MemberRef, number: u64) {
        self.completions.deliveries.entry((member, number)).or_insert(self.confirmations.next_write());
    }

    pub(super) fn confirm_join(&mut self, member: MemberRef, token: u64, response: u64) {
        self.completions.joins.insert((member, token), (self.confirmations.next_write(), response));
    }

    /// Makes the next cursors show a message as finished, even if the feed has yet to reach it.
    pub(super) fn note_started(&mut self, cx: &Context, (partition, seq): (Partition, Seq)) {
        if !self.feed.offered_up_to(&cx.clients.head).covers(partition, seq) {
            self.finished.started.insert(seq);
        }
    }

    /// Takes over the QoS 2 deliveries that a member has reported in its join. Returns false if that join was outdated.
    pub(super) fn adopt_holds(&mut self, cx: &mut Context, at: MemberRef) -> bool {
        let Some(member) = self.members.iter().find(|member| member.at == at) else { return false };
        let mut holds = member.holds.clone();
        holds.sort_unstable();
        // The session's previous node may never settle these.
        self.resolve(cx, |sent| {
            let has_moved = sent.to.uid == at.uid && sent.to != at;
            has_moved && sent.queued.pos.is_some_and(|pos| holds.binary_search(&pos).is_ok())
        });
        for pos in holds {
            if !self.rewound_holds.contains(pos.1) {
                self.note_started(cx, pos);
            }
        }
        true
    }
}

impl Groups {
    /// Starts a cursor write, unless one is in flight. The end of that one starts the next.
    pub(super) fn write_cursor_if_idle(&mut self, cx: &mut Context, id: (u32, u32)) {
        if self.get(id).is_some_and(|group| !group.confirmations.is_writing()) {
            self.write_cursor(cx, id);
        }
    }

    /// Sends the confirmations that waited for the cursor write which has just ended.
    pub(super) fn confirm_completions(&mut self, cx: &mut Context, id: (u32, u32), is_stored: bool) {
        let Some(group) = self.get(id).filter(|group| !group.completions.is_empty()) else { return };
        let written = group.confirmations.last_write();
        // A single node's start waits for its joins, and must not depend on a write.
        let joins =
            if is_stored || !cx.is_clustered() { group.completions.take_joins(written) } else { Vec::new() };
        if is_stored {
            let confirmed = group.completions.deliveries.extract_if(.., |_, write| *write <= written);
            let confirmed = Vec::from_iter(confirmed.map(|(delivery, _)| delivery));
            for run in confirmed.chunk_by(|one, next| one.0 == next.0) {
                let (member, numbers) = (run[0].0, run.iter().map(|(_, number)| *number).collect());
                cx.send(member.shard, PeerMsg::GroupStored { group: group_ref(cx.me, id), member, numbers });
            }
            if !group.completions.is_empty() {
                self.write_cursor_if_idle(cx, id);
            }
        }
        for response in joins {
            self.join_step_done(cx, response);
        }
    }

    /// Ends the wait of all joins, because the group is ending. Without `is_answered`, their sessions resend them.
    pub(super) fn end_confirmed_joins(&mut self, cx: &mut Context, id: (u32, u32), is_answered: bool) {
        let Some(group) = self.get(id) else { return };
        for response in group.completions.take_joins(u64::MAX) {
            if is_answered {
                self.join_step_done(cx, response);
            } else {
                self.waiting.remove(&response);
            }
        }
    }
}
