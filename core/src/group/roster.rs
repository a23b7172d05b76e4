//! The persistent members that may have started a QoS 2 delivery which the group's stored cursor does not show.
//!
//! The cursor lists a member before it gets such a delivery. A group that resumes from that cursor reads nothing until all
//! listed members have rejoined, because only their joins tell it which messages they have.

use super::periodic_check::arm_check;
use super::rejoin::JOIN_RETRY_MS;
use super::{Group, Member};
use crate::context::Context;
use crate::ids::SessionUid;
use crate::message::QoS;
use crate::session::feed::Queued;
use crate::time::Mono;
use alloc::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(crate) struct Roster {
    /// The members in the latest cursor, each with the number of the first write since which it has been listed.
    listed: BTreeMap<SessionUid, u64>,
    /// The number of the latest write that has succeeded.
    stored: u64,
    /// The members of the inherited cursor that have yet to rejoin.
    awaited: BTreeSet<SessionUid>,
    /// In a cluster, a session that has not rejoined by then has ended or unsubscribed.
    deadline: Mono,
}

crate::field::fields! { Roster { listed, stored, awaited, deadline } }

impl Roster {
    pub(super) fn awaiting(cx: &Context, awaited: BTreeSet<SessionUid>) -> Roster {
        let grace_ms = cx.membership.as_ref().map_or(0, |membership| membership.config().grace_ms);
        Roster { awaited, deadline: cx.clients.now.mono.after_millis(grace_ms), ..Roster::default() }
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(super) fn lists(&self, uid: SessionUid) -> bool {
        self.listed.contains_key(&uid)
    }

    pub(super) fn note_joined(&mut self, uid: SessionUid) {
        self.awaited.remove(&uid);
    }

    /// Ends the wait once every session that exists must have rejoined. `awaits_claims` is true while a single node restores.
    pub(super) fn check_deadline(&mut self, cx: &mut Context, awaits_claims: bool) {
        if !self.is_waiting() {
            return;
        }
        let now = cx.clients.now.mono;
        let is_over = match &cx.membership {
            Some(membership) => {
                // The sessions of a failed node rejoin only after another node has taken them over.
                if cx.restoring || membership.first_grace_end().is_some() || membership.has_lapsed(now) {
                    self.deadline = self.deadline.max(now.after_millis(2 * JOIN_RETRY_MS));
                }
                now >= self.deadline
            }
            None => !cx.restoring && !awaits_claims,
        };
        if is_over {
            self.awaited.clear();
        } else {
            arm_check(cx);
        }
    }

    /// The members to list in the cursor write with this number.
    pub(super) fn begin_write(&mut self, number: u64, members: &[Member]) -> BTreeSet<SessionUid> {
        let active = members.iter().filter(|m| m.is_exactly_once() && (m.window > 0 || m.held > 0));
        let since = |uid| self.listed.get(&uid).copied().unwrap_or(number);
        self.listed = active.map(|member| (member.at.uid, since(member.at.uid))).collect();
        self.listed.keys().chain(&self.awaited).copied().collect()
    }

    /// Handles the success of the write with this number. Returns true if a delivery may have waited for a write.
    pub(super) fn note_stored(&mut self, number: u64, members: &[Member]) -> bool {
        let has_waited = members.iter().any(|member| self.lacks(member));
        self.stored = number;
        has_waited
    }

    /// Whether a member can receive at QoS 2, and the stored cursor may not list it.
    fn lacks(&self, member: &Member) -> bool {
        member.is_exactly_once()
            && member.window > 0
            && self.listed.get(&member.at.uid).is_none_or(|since| *since > self.stored)
    }
}

impl Member {
    const fn is_exactly_once(&self) -> bool {
        self.persistent && matches!(self.qos, QoS::ExactlyOnce)
    }
}

impl Group {
    /// Whether a delivery must not be repeated after a crash. A replay's session skips repeated messages itself.
    #[inline]
    pub(super) fn is_exactly_once(&self, queued: &Queued, member: &Member) -> bool {
        queued.qos == QoS::ExactlyOnce
            && member.is_exactly_once()
            && queued.pos.is_some()
            && !self.kind.is_replay()
    }

    /// Whether a member may get this message only after a cursor that lists it has been stored.
    #[inline]
    pub(super) fn needs_listing(&self, queued: &Queued, member: &Member) -> bool {
        self.is_exactly_once(queued, member) && self.roster.lacks(member)
    }
}
