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
use alloc::vec::Vec;

/// Whether a group's cursor has reached the store, and the joins that wait for it.
#[derive(Debug, Default)]
pub(crate) struct FirstCursor {
    stored: bool,
    /// At most one per member and SUBSCRIBE. Empty once `stored` is set.
    held: Vec<HeldJoin>,
}

crate::field::fields! { FirstCursor { stored, held } }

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

impl FirstCursor {
    pub(super) fn new(stored: bool) -> FirstCursor {
        FirstCursor { stored, held: Vec::new() }
    }

    pub(super) fn is_stored(&self) -> bool {
        self.stored
    }

    pub(super) fn is_awaited(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn holds(&self, member: MemberRef, token: u64) -> bool {
        self.held.iter().any(|join| (join.member, join.token) == (member, token))
    }

    /// Returns true for the first join, which has to start the cursor write.
    pub(super) fn hold(&mut self, join: HeldJoin) -> bool {
        debug_assert!(!self.stored);
        self.held.push(join);
        self.held.len() == 1
    }
}

impl Group {
    /// Goes back to the start of a restored subscription, if a QoS 0 member has just recreated the group at the end of
    /// the log. An imported subscription, for example, has no cursor before the first flush.
    pub(super) fn resume_without_cursor(&mut self, start: &Position) {
        let is_unused = self.next_delivery == 1 && self.feed.pending().is_empty() && !self.feed.is_behind();
        if is_unused && !self.stores_cursor {
            self.feed = Feed::reading_from(start.clone());
        }
    }
}

impl Groups {
    /// Responds to the held joins, because the cursor is stored or the group is ending.
    pub(super) fn release_joins(&mut self, cx: &mut Context, id: (u32, u32)) {
        let Some(group) = self.get(id) else { return };
        let held = core::mem::replace(&mut group.start, FirstCursor::new(true)).held;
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

    /// Drops the held joins of a group that has another leader. Their sessions resend them.
    pub(super) fn discard_joins(&mut self, id: (u32, u32)) {
        let Some(group) = self.get(id) else { return };
        for join in core::mem::take(&mut group.start.held) {
            self.waiting.remove(&join.response);
        }
    }
}
