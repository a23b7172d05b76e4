//! Keeps a group's QoS 2 message in a persistent session's window after its PUBCOMP, until the group's stored cursor shows it
//! as finished. The session reports it in every join meanwhile, so no leader repeats it. The leader's side is in
//! `group/completions.rs`.

use super::qos::refill_window;
use crate::clients::{Clients, Followup};
use crate::context::Context;
use crate::ids::SessionId;
use crate::peer::delivery::{Delivery, Outcome};
use crate::peer::{GroupRef, MemberRef};
use crate::session::Session;
use crate::session::feed::Source;
use crate::session::window::{Inflight, Stage};
use alloc::vec::Vec;
use core::ops::Bound;

/// What a completed message waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    Nothing,
    /// The confirmation of the leader that has assigned it.
    Leader(GroupRef, Delivery),
    /// It is from before a restart, a move or a change of leader, and may belong to a group that has yet to confirm a join.
    Joins,
}

fn wait_of(session: &mut Session, index: usize) -> Wait {
    let Some(&Inflight { source, pos: Some(_), .. }) = session.window().inflight().get(index) else {
        return Wait::Nothing;
    };
    match source {
        Source::Group { group, delivery } if delivery != Delivery::SETTLED && is_member(session, group) => {
            if delivery.is_confirmable() {
                Wait::Leader(group, delivery)
            } else {
                Wait::Nothing
            }
        }
        // After a restart, a group delivery is restored as a live copy.
        Source::Group { .. } | Source::Live if session.is_persistent() && is_joining(session) => Wait::Joins,
        Source::Group { .. } | Source::Live | Source::Log | Source::Retained { .. } => Wait::Nothing,
    }
}

fn is_member(session: &mut Session, group: GroupRef) -> bool {
    session.member_mut(group).is_some()
}

fn is_joining(session: &Session) -> bool {
    let from_shared = (Bound::Included("$share/"), Bound::Unbounded);
    let shared = session.subscriptions().range::<str, _>(from_shared);
    shared.take_while(|(filter, _)| filter.starts_with("$share/")).any(|(_, shared)| shared.group().is_none())
}

/// Handles the PUBCOMP of the message at `index`. Returns false if it can leave the window at once.
pub(super) fn keep(cx: &mut Context, id: SessionId, index: usize) -> bool {
    let Some(session) = cx.clients.session(id) else { return false };
    if wait_of(session, index) == Wait::Nothing {
        return false;
    }
    let member = MemberRef { shard: cx.me, session: id, uid: session.uid() };
    let Some(entry) = session.window_mut().get_mut(index) else { return false };
    (entry.stage, entry.sent) = (Stage::Completed, false);
    if let Source::Group { group, delivery } = entry.source {
        cx.send(group.leader, delivery.completion().encode(group, delivery, member));
    }
    true
}

/// Handles a leader's confirmation of the deliveries with these ascending numbers.
pub(crate) fn confirmed(cx: &mut Context, of: GroupRef, member: MemberRef, numbers: &[u64]) {
    if cx.clients.session(member.session).is_none_or(|session| session.uid() != member.uid) {
        return;
    }
    remove(cx, member.session, |entry| match entry.source {
        Source::Group { group, delivery } => group == of && numbers.binary_search(&delivery.number()).is_ok(),
        Source::Live | Source::Log | Source::Retained { .. } => false,
    });
}

/// Schedules [`review`] after a session has joined or left a group.
pub(crate) fn memberships_changed(clients: &mut Clients, id: SessionId) {
    let Some(session) = clients.session(id) else { return };
    if session.window().inflight().iter().any(|entry| entry.stage == Stage::Completed) {
        clients.followups.push(Followup::Completions(id));
    }
}

/// Removes the completed messages that no longer wait, and reports the others again, because a link may have lost that report.
pub(crate) fn review(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.clients.session(id) else { return };
    let member = MemberRef { shard: cx.me, session: id, uid: session.uid() };
    let (mut finished, mut unconfirmed) = (Vec::new(), Vec::new());
    for index in 0..session.window().inflight().len() {
        let Inflight { packet_id, stage, .. } = session.window().inflight()[index];
        if stage == Stage::Completed {
            match wait_of(session, index) {
                Wait::Nothing => finished.push(packet_id),
                Wait::Leader(group, delivery) => unconfirmed.push((group, delivery)),
                Wait::Joins => {}
            }
        }
    }
    for (group, delivery) in unconfirmed {
        cx.send(group.leader, Outcome::Completed.encode(group, delivery, member));
    }
    finished.sort_unstable();
    remove(cx, id, |entry| finished.binary_search(&entry.packet_id).is_ok());
}

/// Removes the completed messages that `which` selects, and uses their room in the window.
fn remove(cx: &mut Context, id: SessionId, which: impl Fn(&Inflight) -> bool) {
    let Some(session) = cx.clients.session(id) else { return };
    let before = session.window().inflight().len();
    session.window_mut().retain(|entry| entry.stage != Stage::Completed || !which(entry));
    if session.window().inflight().len() == before {
        return;
    }
    if session.mark_cursor_moved() {
        cx.clients.followups.push(Followup::Moved(id));
    }
    if cx.clients.is_attached(id) {
        refill_window(cx, id);
    }
}
