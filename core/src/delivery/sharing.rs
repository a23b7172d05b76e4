//! The member side of shared subscriptions: accepts a leader's deliveries into a session and returns them.
//!
//! One shard, the *leader*, assigns each message of a group to one member session, which may be on another
//! shard. The member's shard later *settles* the delivery: it reports it as done, or returns it so that
//! another member can receive it. It also reports the member's *presence*: how many unacknowledged messages
//! it may hold (its window), which is 0 while it cannot receive.

use crate::authz::reading::ruled_topic;
use crate::clients::Clients;
use crate::context::Context;
use crate::delivery::{permissions, restored_shares};
use crate::history::STORED_PREFIX;
use crate::ids::{SessionId, SessionUid};
use crate::message::{Message, QoS};
use crate::peer::delivery::{Bounce, Delivery, Outcome};
use crate::peer::{GroupRef, MemberRef, PeerMsg};
use crate::session::Session;
use crate::session::feed::{Queued, Source};
use crate::session::window::{Inflight, Stage};
use crate::settings::Settings;
use crate::store::position::{Partition, Seq};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;
use smallvec::SmallVec;

/// Handles a delivery that a leader assigned to a local session.
pub(crate) fn deliver(
    cx: &mut Context,
    group: GroupRef,
    delivery: Delivery,
    member: MemberRef,
    message: Arc<Message>,
    seq: Option<(Partition, Seq)>,
    qos: QoS,
) {
    if delivery.is_claimed()
        && let Some(at) = seq
        && restored_shares::link(cx, group, delivery, member, &message, at)
    {
        return;
    }
    let id = member.session;
    let here = cx.clients.is_attached(id) && cx.clients.session(id).is_some_and(|s| s.uid() == member.uid);
    if !here {
        cx.send(group.leader, Outcome::Returned.encode(group, delivery, member));
        return;
    }
    // A session's join has told the current leader of all its QoS 2 messages, so it must start none of a former leader.
    let may_be_from_former_leader = delivery.is_confirmable()
        && cx.is_clustered()
        && cx.clients.session(id).is_some_and(|session| session.member_mut(group).is_none());
    if may_be_from_former_leader
        || delivery.is_ordered() && !continues_order(&mut cx.clients, id, group, delivery)
    {
        cx.send(group.leader, Outcome::Returned.encode(group, delivery, member));
        // The leader takes a return to mean that the member is offline.
        return report_presence(cx, id);
    }
    if delivery.is_refusable()
        && let Some(outcome) = refusal(cx, id, group, &message)
    {
        return cx.send(group.leader, outcome.encode(group, delivery, member));
    }
    if delivery.bounces()
        && let Some(Outcome::Refused { is_denied_to_all }) = refusal(cx, id, group, &message)
    {
        let bounce = Bounce { message, pos: seq, is_denied_to_all };
        return cx.send(group.leader, bounce.encode(group, member));
    }

    let Some(session) = cx.clients.live_session(id) else { return };
    let found = session.membership(group).map(|(filter, subscription)| (filter, &*subscription));
    let is_replay = found.is_some_and(|(filter, _)| filter.starts_with(STORED_PREFIX));
    let subscription = found.map(|(_, subscription)| subscription);
    let mut sub_ids = SmallVec::new();
    if let Some(sub_id) = subscription.map(|s| s.id()).filter(|i| *i != 0) {
        sub_ids.push(sub_id);
    }
    let retain = message.retain && subscription.is_some_and(|s| s.options().retain_as_published);
    // A replay's messages in flight are stored with the session, like those of an ordinary subscription.
    let delivery = if is_replay { delivery.without_order() } else { delivery };
    let is_no_local = is_replay && subscription.is_some_and(|s| s.options().no_local);
    let is_history = is_replay
        && subscription
            .zip(seq)
            .is_some_and(|(replay, (partition, seq))| replay.start().covers(partition, seq));
    if is_no_local && is_own(session, &message) {
        return cx.send(group.leader, Outcome::Done.encode(group, delivery, member));
    }
    if is_replay
        && let Some(at) = seq
        && !session.accept_replayed(group, at)
    {
        if !session.resume_replayed(group, delivery, at) {
            cx.send(group.leader, Outcome::Done.encode(group, delivery, member));
        }
        return;
    }
    // Last, so that a message that the session would have skipped anyway is not counted as a drop.
    // Erased history is not a drop either, or each replay would count it again.
    let is_erased_history = is_history && cx.policies.is_erased(&message);
    if is_erased_history || !permissions::may_receive(&mut cx.clients, id, &message, qos) {
        cx.send(group.leader, Outcome::Done.encode(group, delivery, member));
        return;
    }
    let queued =
        Queued { message, pos: seq, source: Source::Group { group, delivery }, qos, retain, sub_ids };
    cx.clients.enqueue(id, queued);
    cx.clients.pump(id);
}

/// Whether the session's client ID has published a message. An erased one names only its session.
fn is_own(session: &Session, message: &Message) -> bool {
    message.origin().is_some_and(|origin| {
        origin.hops == 0 && (message.publisher == session.uid() || origin.client_id == session.client_id())
    })
}

/// The outcome with which a session returns a message that it may not receive; `None` if it may.
fn refusal(cx: &mut Context, id: SessionId, group: GroupRef, message: &Message) -> Option<Outcome> {
    let session = cx.clients.session(id)?;
    session.permissions()?;
    // Its leader may not have learned that yet.
    let is_denied_member = session.member_mut(group).is_some_and(|member| member.is_denied());
    let principal = session.permissions()?;
    let verdict = principal.check_topic(ruled_topic(message.topic(), message.stored_props()));
    let is_allowed = verdict.allowed && !is_denied_member && !session.is_out_of_reach(message.topic());
    // No other member may receive an erased message either.
    if is_allowed || principal.is_erased(message.topic(), message.stored_props()) {
        return None;
    }
    cx.meter.charge(session.rule_work());
    if let Some(subscription) = session.member_mut(group) {
        subscription.interrupt_order();
    }
    // All members of a service's group have the same user.
    let is_service = crate::identity::is_service_session(session.client_id());
    let policy = cx.tenancy.rules.of(message.tenant);
    let is_denied_to_all = !verdict.allowed
        && (is_service || policy.is_some_and(|policy| policy.denies_everyone(verdict, message.topic())));
    Some(Outcome::Refused { is_denied_to_all })
}

/// Follows a change of a connected member's permissions. Its leaders forget what it has refused, and get the queued messages
/// back if it may no longer receive one of them, or could no longer join one of its groups.
pub(crate) fn permissions_changed(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.clients.session(id) else { return };
    let member = MemberRef { shard: cx.me, session: id, uid: session.uid() };
    let has_denied = session
        .feed()
        .pending()
        .iter()
        .any(|queued| !session.may_receive(queued.message.topic(), queued.message.stored_props()));
    let is_denied_member = session.subscriptions().values().any(|s| s.group().is_some() && s.is_denied());
    for group in Vec::from_iter(session.subscriptions().values().filter_map(|s| s.group())) {
        cx.send(group.leader, PeerMsg::GroupPresence { group, member, window: 0 });
    }
    if has_denied || is_denied_member {
        return_queued(cx, id);
    }
    report_presence(cx, id);
}

/// Returns the QoS 1 messages in flight that a reconnecting member may no longer receive.
pub(crate) fn return_denied(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.clients.session(id) else { return };
    let is_refusable = |entry: &Inflight| {
        entry.qos == QoS::AtLeastOnce
            && matches!(entry.source, Source::Group { delivery, .. } if delivery.is_refusable())
    };
    let mut messages = session
        .window()
        .inflight()
        .iter()
        .filter(|entry| is_refusable(entry))
        .flat_map(|entry| &entry.message);
    if messages.any(|message| !session.may_resend(message)) {
        // The others would overtake it.
        return_matching(cx, id, Outcome::Returned, |entry, _| is_refusable(entry));
    }
}

/// Leaves a group. The leader keeps tracking the messages in flight. Only an ordered group needs that at QoS 2, where no other
/// member can get them.
pub(crate) fn leave(cx: &mut Context, group: GroupRef, member: MemberRef) {
    return_queued_of(cx, member.session, Some(group));
    // First, or the leader would fill the room that the settled messages leave.
    cx.send(group.leader, PeerMsg::GroupLeave { group, member });
    keep_matching(cx, member.session, |of, delivery| of == group && !delivery.is_ordered());
}

/// Like [`leave`], but the session stays a member that receives nothing.
pub(crate) fn close_window(cx: &mut Context, group: GroupRef, member: MemberRef) {
    return_queued_of(cx, member.session, Some(group));
    cx.send(group.leader, PeerMsg::GroupPresence { group, member, window: 0 });
}

/// Empties a subscription's queue before its group changes to `next`, which sends those messages again, if they must not repeat:
/// in a replay, and at QoS 2 in a cluster.
pub(crate) fn before_rejoin(cx: &mut Context, id: SessionId, filter: &str, next: Option<GroupRef>) {
    let is_clustered = cx.is_clustered();
    let Some(session) = cx.clients.session(id) else { return };
    let Some(subscription) = session.subscriptions().get(filter) else { return };
    let group = subscription.group();
    let is_exactly_once =
        is_clustered && session.is_persistent() && subscription.options().qos == QoS::ExactlyOnce;
    if (filter.starts_with(STORED_PREFIX) || is_exactly_once) && group.is_some() && group != next {
        return_queued_of(cx, id, group);
    }
}

/// Counts the QoS 2 messages of groups that end with a session before its client has confirmed them. They must not go to
/// another member [MQTT-4.8.2-5].
pub(crate) fn count_abandoned(cx: &mut Context, id: SessionId) {
    let Some(session) = cx.clients.session(id) else { return };
    // A persistent session without a record continues on another node.
    if session.is_persistent() && !session.is_stored() {
        return;
    }
    let is_abandoned = |entry: &&Inflight| {
        let is_of_group = matches!(entry.source, Source::Group { .. })
            || entry.source == Source::Live && entry.pos.is_some();
        is_of_group && entry.qos == QoS::ExactlyOnce && matches!(entry.stage, Stage::Reserving | Stage::Sent)
    };
    let count = session.window().inflight().iter().filter(is_abandoned).count() as u64;
    cx.clients.dropped_of(
        id,
        Role::Receiver,
        Drop::ConnectionClosed,
        &Lost::unseen(count, Some(QoS::ExactlyOnce)),
    );
}

/// Whether a delivery of an ordered group overtakes none that the session has returned or missed.
fn continues_order(clients: &mut Clients, id: SessionId, group: GroupRef, delivery: Delivery) -> bool {
    let subscription = clients.session(id).and_then(|session| session.member_mut(group));
    subscription.is_some_and(|subscription| subscription.continues_order(delivery.starts_run()))
}

/// Returns a session's queued deliveries to their leaders. When it ends, [`return_inflight`] also returns its unacknowledged
/// QoS 1 messages.
pub(crate) fn return_queued(cx: &mut Context, id: SessionId) {
    return_queued_of(cx, id, None);
}

/// Like [`return_queued`], for one group, or for all if `only` is `None`.
pub(crate) fn return_queued_of(cx: &mut Context, id: SessionId, only: Option<GroupRef>) {
    let me = cx.me;
    let Some(session) = cx.clients.session(id) else { return };
    let member = MemberRef { shard: me, session: id, uid: session.uid() };
    let mut returned = Vec::new();
    session.feed_mut().retain(|queued| match queued.source {
        Source::Group { group, delivery } if only.is_none_or(|o| o == group) => {
            returned.push((group, delivery, queued.pos));
            false
        }
        Source::Group { .. } | Source::Log | Source::Live | Source::Retained { .. } => true,
    });

    for run in returned.chunk_by(|one, next| one.0 == next.0) {
        if let Some(subscription) = session.member_mut(run[0].0) {
            run.iter().for_each(|(.., at)| subscription.give_back(*at));
        }
    }
    // Send now rather than as follow-ups, which would arrive after the member's next report.
    for (group, delivery, _) in returned {
        cx.send(group.leader, Outcome::Returned.encode(group, delivery, member));
    }
}

/// Returns in-flight QoS 1 messages to their leaders when the session ends or has been offline too long.
pub(crate) fn return_inflight(cx: &mut Context, id: SessionId, only: Option<GroupRef>) {
    return_matching(cx, id, Outcome::Returned, |entry, group| {
        entry.qos == QoS::AtLeastOnce && only.is_none_or(|o| o == group)
    });
}

/// Returns the QoS 2 messages whose PUBLISH was never sent to their leaders. `outcome` is `Unsure` if the
/// session's stored cursor may list them as in flight, and `Returned` otherwise.
pub(crate) fn return_unsent(cx: &mut Context, id: SessionId, outcome: Outcome) {
    return_matching(cx, id, outcome, |entry, _| entry.stage == Stage::Reserving);
}

/// Removes the group deliveries that `which` selects from the session's window, and reports `outcome` to
/// their leaders.
fn return_matching(
    cx: &mut Context,
    id: SessionId,
    outcome: Outcome,
    which: impl Fn(&Inflight, GroupRef) -> bool,
) {
    let me = cx.me;
    let Some(session) = cx.clients.session(id) else { return };
    let member = MemberRef { shard: me, session: id, uid: session.uid() };
    let mut returned = Vec::new();
    session.window_mut().retain(|entry| match entry.source {
        Source::Group { group, delivery } if delivery != Delivery::SETTLED && which(entry, group) => {
            returned.push((group, delivery));
            false
        }
        Source::Group { .. } | Source::Log | Source::Live | Source::Retained { .. } => true,
    });
    for (group, delivery) in returned {
        cx.send(group.leader, outcome.encode(group, delivery, member));
    }
}

/// How many of a group's messages a session may hold. The larger window of a clean session would let a slow member hoard them.
pub(crate) fn window_of(clients: &mut Clients, id: SessionId) -> u16 {
    let Settings { max_inflight_out, max_inflight_clean, .. } = *clients.settings;
    let Some(session) = clients.session(id) else { return 0 };
    if crate::declared::is_anchor(session.client_id()) {
        return 0;
    }
    // A relay chooses the windows of its links.
    if crate::identity::is_service_session(session.client_id()) {
        return session.window().size();
    }
    let widened = !session.is_persistent() && session.window().size() <= max_inflight_clean;
    session.window().size().min(if widened { max_inflight_out } else { u16::MAX })
}

/// The revision of a session's stored record; 0 if it has none. A leader uses it to tell which of two joins
/// is newer.
pub(crate) fn revision_of(clients: &mut Clients, id: SessionId) -> Seq {
    clients.session(id).and_then(|s| s.stored().revision()).unwrap_or_default()
}

/// Settles the QoS 2 deliveries in flight with the leader, so that they stay with this session. They are never reassigned,
/// even if the session ends.
pub(crate) fn keep_inflight(cx: &mut Context, id: SessionId) {
    keep_matching(cx, id, |_, _| true);
}

fn keep_matching(cx: &mut Context, id: SessionId, which: impl Fn(GroupRef, Delivery) -> bool) {
    let me = cx.me;
    let Some(session) = cx.clients.session(id) else { return };
    let member = MemberRef { shard: me, session: id, uid: session.uid() };
    let mut kept = Vec::new();
    for index in 0..session.window().inflight().len() {
        if let Some(entry) = session.window_mut().get_mut(index)
            && let Source::Group { group, delivery } = entry.source
            && entry.qos == QoS::ExactlyOnce
            && delivery != Delivery::SETTLED
            && which(group, delivery)
        {
            entry.source = Source::Group { group, delivery: Delivery::SETTLED };
            kept.push((group, delivery));
        }
    }
    kept.into_iter().for_each(|(group, delivery)| settle_as_kept(cx, group, delivery, member));
}

fn settle_as_kept(cx: &mut Context, group: GroupRef, delivery: Delivery, member: MemberRef) {
    let outcome = if delivery.is_ordered() { Outcome::Kept } else { delivery.completion() };
    cx.send(group.leader, outcome.encode(group, delivery, member));
}

/// Before a cluster node shuts down, settles the QoS 2 deliveries that its stored sessions have started. A group's next
/// leader could otherwise repeat one before that session has rejoined.
pub(crate) fn keep_started(cx: &mut Context) {
    if !cx.is_clustered() {
        return;
    }
    let mut started = Vec::new();
    for (id, session) in cx.clients.sessions.active() {
        let member = MemberRef { shard: cx.me, session: id, uid: session.uid() };
        for entry in session.window().inflight().iter().filter(|entry| entry.stage != Stage::Reserving) {
            if let (Source::Group { group, delivery }, QoS::ExactlyOnce) = (entry.source, entry.qos) {
                started.push((group, delivery, member));
            }
        }
    }
    started.into_iter().for_each(|(group, delivery, member)| settle_as_kept(cx, group, delivery, member));
}

/// Handles a leader's request to return the deliveries of an offline session, which may have left the group.
pub(crate) fn recall(cx: &mut Context, group: GroupRef, member: MemberRef) {
    let offline = cx.clients.session(member.session).filter(|s| s.uid() == member.uid && s.conn().is_none());
    let Some(session) = offline else { return };
    let is_replay = session.member_mut(group).map(|subscription| subscription.received().is_some());
    // A subscription that is rejoining does not know its group, and may be a replay.
    let is_rejoining =
        || session.subscriptions().values().any(|s| s.group().is_none() && s.received().is_some());
    if is_replay.unwrap_or_else(is_rejoining) {
        return;
    }
    let held = session.window().inflight().len();
    return_inflight(cx, member.session, Some(group));
    if let Some(session) = cx.clients.session(member.session)
        && session.window().inflight().len() < held
    {
        // Its stored cursor still lists the returned messages, so a restart would repeat them.
        session.stored_mut().mark_changed_offline();
    }
    if is_replay.is_none() {
        keep_matching(cx, member.session, |of, _| of == group);
    }
}

/// Handles a duplicate response to a join that was sent to two leaders, or twice to one. If the session has left since, it
/// leaves again. Otherwise it reports its presence, which the leader has just reset to the state in the join.
pub(crate) fn joined_again(cx: &mut Context, id: SessionId, group: GroupRef) {
    let session = cx.clients.session(id);
    if session.is_some_and(|s| s.member_mut(group).is_some()) {
        report_presence(cx, id);
    } else {
        let member = MemberRef { shard: cx.me, session: id, uid: SessionUid(0) };
        cx.send(group.leader, PeerMsg::GroupLeave { group, member });
    }
}

/// Reports a session's delivery window to its groups.
pub(crate) fn report_presence(cx: &mut Context, id: SessionId) {
    report_window(cx, id, (Bound::Unbounded, Bound::Unbounded));
}

/// Reports a session's delivery window to the group of one filter only, so that joining many groups takes
/// linear time.
pub(crate) fn report_presence_for(cx: &mut Context, id: SessionId, filter: &str) {
    report_window(cx, id, (Bound::Included(filter), Bound::Included(filter)));
}

fn report_window(cx: &mut Context, id: SessionId, filters: (Bound<&str>, Bound<&str>)) {
    let me = cx.me;
    // A connection that is waiting for its CONNACK accepts no deliveries yet.
    let attached = cx.clients.is_attached(id);
    let window = if attached { window_of(&mut cx.clients, id) } else { 0 };
    let Some(session) = cx.clients.session(id) else { return };
    let member = MemberRef { shard: me, session: id, uid: session.uid() };
    // A member that could not join now must not take messages from the others.
    let groups: Vec<_> = session
        .subscriptions()
        .range::<str, _>(filters)
        .filter_map(|(_, s)| Some((s.group()?, if s.is_denied() { 0 } else { window })))
        .collect();
    for (group, window) in groups {
        cx.send(group.leader, PeerMsg::GroupPresence { group, member, window });
    }
}
