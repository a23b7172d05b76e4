//! Delays the SUBACK of a shared subscription until its group's first cursor (its position in the message log) is stored.
//!
//! One shard, the group's *leader*, distributes the messages, and a subscriber becomes a member by sending it a *join*. The delay
//! applies to members whose session can survive the loss of the leader. Without a stored cursor, the next leader would not know
//! where the group started, and would skip messages whose publishers had already been acknowledged.

use crate::context::Context;
use crate::group::{Group, Groups};
use crate::peer::MemberRef;
use crate::session::feed::Feed;
use crate::store::position::Position;

/// A join whose response is held back.
#[derive(Debug)]
pub(super) struct HeldJoin {
    /// The response's key in `Groups::waiting`.
    pub response: u64,
    /// The join's own token, which a resent join repeats.
    pub token: u64,
    pub member: MemberRef,
    /// How many unacknowledged messages the member may hold. It takes effect only with the response, because a message
    /// delivered before that would lack the member's Subscription Identifier.
    pub window: u16,
}

crate::field::fields! { HeldJoin { response, token, member, window } }

impl Group {
    /// Goes back to the start of a restored subscription, if a QoS 0 member has just recreated the group at the end of
    /// the log. An imported subscription, for example, has no cursor before the first flush.
    pub(super) fn resume_without_cursor(&mut self, start: &Position) {
        let is_unused = self.next_delivery == 1 && self.feed.pending().is_empty() && !self.feed.is_behind();
        if is_unused && !self.cursor.is_needed() {
            self.feed = Feed::reading_from(start.clone());
        }
    }
}

impl Groups {
    /// Responds to the held joins, because the cursor is stored or the group is ending.
    pub(super) fn release_joins(&mut self, cx: &mut Context, id: (u32, u32)) {
        let Some(group) = self.get(id) else { return };
        let held = group.cursor.end_first_write();
        for join in &held {
            let present = group.members.iter_mut().find(|m| m.at == join.member && m.away_since.is_none());
            if let Some(member) = present {
                member.window = member.window.max(join.window);
            }
        }
        for join in held {
            self.join_step_done(cx, join.response);
        }
    }

    /// Drops the held joins of a group that is ending because it has another leader. Their sessions resend them.
    pub(super) fn discard_joins(&mut self, id: (u32, u32)) {
        let Some(group) = self.get(id) else { return };
        for join in group.cursor.end_first_write() {
            self.waiting.remove(&join.response);
        }
    }
}
