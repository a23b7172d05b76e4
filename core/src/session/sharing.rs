//! The member's side: deliveries from a leader into a session, and handing them back.

use crate::ids::SessionId;
use crate::message::{Message, QoS};
use crate::session::SessionUid;
use crate::session::feed::{Queued, Source};
use crate::session::outflow::{Inflight, Stage};
use crate::session::rights;
use crate::shard::context::Context;
use crate::shard::peer::{GroupRef, MemberRef, PeerMsg, Settled};
use crate::store::position::{Partition, Seq};
use crate::topic;
use alloc::sync::Arc;
use alloc::vec::Vec;
use smallvec::SmallVec;

/// A leader chose one of our sessions.
pub(crate) fn deliver(
    cx: &mut Context,
    group: GroupRef,
    delivery: u64,
    member: MemberRef,
    message: Arc<Message>,
    seq: Option<(Partition, Seq)>,
    qos: QoS,
) {
    let id = member.session;
    let here = cx.plane.is_attached(id) && cx.plane.session(id).is_some_and(|s| s.uid == member.uid);
    if !here {
        cx.send(group.leader, PeerMsg::GroupSettled { group, delivery, member, outcome: Settled::Returned });
        return;
    }
    if !rights::may_receive(cx, id, &message, qos) {
        cx.send(group.leader, PeerMsg::GroupSettled { group, delivery, member, outcome: Settled::Done });
        return;
    }
    let Some(session) = cx.plane.session(id) else { return };
    let subscription = session.subscriptions.values().find(|s| s.group == Some(group));
    let mut sub_ids = SmallVec::new();
    if let Some(sub_id) = subscription.map(|s| s.id).filter(|i| *i != 0) {
        sub_ids.push(sub_id);
    }
    let retain = message.retain && subscription.is_some_and(|s| s.options.retain_as_published);
    let queued =
        Queued { message, pos: seq, source: Source::Group { group, delivery }, qos, retain, sub_ids };
    cx.plane.enqueue(id, queued);
    cx.plane.pump(id);
}

/// Hands back what a session has not begun; and at its end also what it has not acknowledged of QoS 1.
pub(super) fn return_queued(cx: &mut Context, id: SessionId) {
    return_queued_of(cx, id, None);
}

/// The same for one group; `None` = all.
pub(crate) fn return_queued_of(cx: &mut Context, id: SessionId, only: Option<GroupRef>) {
    let me = cx.me;
    let Some(session) = cx.plane.session(id) else { return };
    let member = MemberRef { shard: me, session: id, uid: session.uid };
    let mut returned = Vec::new();
    session.feed.pending.retain(|queued| match queued.source {
        Source::Group { group, delivery } if only.is_none_or(|o| o == group) => {
            returned.push((group, delivery));
            false
        }
        Source::Group { .. } | Source::Log | Source::Live | Source::Retained { .. } => true,
    });
    session.feed.recount();
    // At once, and not as follow-ups: what comes after a member's leaving is not heard any more.
    for (group, delivery) in returned {
        cx.send(group.leader, PeerMsg::GroupSettled { group, delivery, member, outcome: Settled::Returned });
    }
}

/// Hands back the QoS 1 messages in flight: the session ends, or was away for too long.
pub(super) fn return_inflight(cx: &mut Context, id: SessionId, only: Option<GroupRef>) {
    hand_back(cx, id, Settled::Returned, |entry, group| {
        entry.qos == QoS::AtLeastOnce && only.is_none_or(|o| o == group)
    });
}

/// Hands back QoS 2 messages whose PUBLISH was never sent. `outcome`: whether the store may know them as begun.
pub(crate) fn return_unsent(cx: &mut Context, id: SessionId, outcome: Settled) {
    hand_back(cx, id, outcome, |entry, _| entry.stage == Stage::Reserving);
}

fn hand_back(cx: &mut Context, id: SessionId, outcome: Settled, which: impl Fn(&Inflight, GroupRef) -> bool) {
    let me = cx.me;
    let Some(session) = cx.plane.session(id) else { return };
    let member = MemberRef { shard: me, session: id, uid: session.uid };
    let mut returned = Vec::new();
    session.out.inflight.retain(|entry| match entry.source {
        Source::Group { group, delivery } if which(entry, group) => {
            returned.push((group, delivery));
            false
        }
        Source::Group { .. } | Source::Log | Source::Live | Source::Retained { .. } => true,
    });
    for (group, delivery) in returned {
        cx.send(group.leader, PeerMsg::GroupSettled { group, delivery, member, outcome });
    }
}

/// The revision of a session's record.
pub(crate) fn revision_of(cx: &mut Context, id: SessionId) -> Seq {
    cx.plane.session(id).and_then(|s| s.stored.revision).unwrap_or_default()
}

/// QoS 2 messages of groups that a session has begun: they stay with it, wherever it goes.
pub(crate) fn held_of_groups(cx: &mut Context, id: SessionId) -> Vec<(Partition, Seq)> {
    let inflight = cx.plane.session(id).into_iter().flat_map(|s| &s.out.inflight);
    // What came from a group is a live copy after a restart.
    let of_group = |e: &&Inflight| matches!(e.source, Source::Group { .. } | Source::Live);
    inflight.filter(|e| e.qos == QoS::ExactlyOnce).filter(of_group).filter_map(|e| e.pos).collect()
}

/// Tells the leader to forget what is still in flight: it stays with this session. QoS 2 that was begun goes to
/// nobody else, also if the session ends. Whatever the leader keeps of a member that left is on its way
/// here, and comes back from here.
pub(crate) fn keep_inflight(cx: &mut Context, id: SessionId, only: Option<GroupRef>) {
    let me = cx.me;
    let Some(session) = cx.plane.session(id) else { return };
    let member = MemberRef { shard: me, session: id, uid: session.uid };
    let kept: Vec<(GroupRef, u64)> = session
        .out
        .inflight
        .iter()
        .filter_map(|entry| match entry.source {
            Source::Group { group, delivery } if only.is_none_or(|o| o == group) => Some((group, delivery)),
            Source::Group { .. } | Source::Log | Source::Live | Source::Retained { .. } => None,
        })
        .collect();
    for (group, delivery) in kept {
        cx.send(group.leader, PeerMsg::GroupSettled { group, delivery, member, outcome: Settled::Done });
    }
}

/// The leader wants back what an absent member holds.
pub(crate) fn recall(cx: &mut Context, group: GroupRef, member: MemberRef) {
    let away = cx.plane.session(member.session).is_some_and(|s| s.uid == member.uid && s.conn.is_none());
    if away {
        return_inflight(cx, member.session, Some(group));
    }
}

/// A join was answered that had been answered before: it was sent to two leaders, or twice to one. If the session left
/// in between, it has to leave again. If not, the leader has just taken it for connected, or not, as it was when it asked.
pub(crate) fn joined_again(cx: &mut Context, id: SessionId, group: GroupRef) {
    let session = cx.plane.session(id);
    if session.is_some_and(|s| s.subscriptions.values().any(|s| s.group == Some(group))) {
        report_presence(cx, id);
    } else {
        let member = MemberRef { shard: cx.me, session: id, uid: SessionUid(0) };
        cx.send(group.leader, PeerMsg::GroupLeave { group, member });
    }
}

/// Tells the groups of a session how much it takes.
pub(crate) fn report_presence(cx: &mut Context, id: SessionId) {
    let me = cx.me;
    // A connection that waits for its CONNACK takes nothing yet.
    let attached = cx.plane.is_attached(id);
    let Some(session) = cx.plane.session(id) else { return };
    let window = if attached { session.out.quota } else { 0 };
    let member = MemberRef { shard: me, session: id, uid: session.uid };
    // Who may read nothing of a group's filter (any more) takes nothing from those who may.
    let reads = |filter: &str, qos| {
        let inner = topic::split_share(filter).ok().flatten().map_or(filter, |s| s.filter);
        session.may_share(inner, qos)
    };
    let groups: Vec<_> = session
        .subscriptions
        .iter()
        .filter_map(|(filter, s)| Some((s.group?, if reads(filter, s.options.qos) { window } else { 0 })))
        .collect();
    for (group, window) in groups {
        cx.send(group.leader, PeerMsg::GroupPresence { group, member, window });
    }
}
