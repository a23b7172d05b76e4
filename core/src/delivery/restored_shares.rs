//! Links the QoS 1 messages in a restored session's window to their groups again, so that only the session resends them,
//! with their packet IDs [MQTT-4.4.0-1]. The leader's side is in `group/claims.rs`.
//!
//! A session's cursor does not name the group of a message. In case of doubt, the group sends a copy of its own.

use crate::context::Context;
use crate::history::STORED_PREFIX;
use crate::ids::SessionId;
use crate::message::{Message, QoS};
use crate::peer::delivery::{Claim, Delivery, Outcome};
use crate::peer::{GroupRef, MemberRef};
use crate::persistence::started::is_ordered;
use crate::session::feed::Source;
use crate::session::window::Inflight;
use crate::store::position::{Partition, Seq};
use crate::topic;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The log position of a QoS 1 message that came from a group before the restart, and is not linked yet.
fn unlinked_position(entry: &Inflight) -> Option<(Partition, Seq)> {
    if entry.source == Source::Live && entry.qos == QoS::AtLeastOnce { entry.pos } else { None }
}

/// Reports a session's unlinked messages to a group that it has rejoined. The group ignores those that it has finished.
pub(crate) fn claim(cx: &mut Context, id: SessionId, filter: &str, group: GroupRef) {
    let Some(session) = cx.clients.session(id) else { return };
    let member = MemberRef { shard: cx.me, session: id, uid: session.uid() };
    let positions = Vec::from_iter(session.window().inflight().iter().filter_map(unlinked_position));
    cx.meter.charge(positions.len());
    if !positions.is_empty() && is_ordered(&cx.policies, session.tenant(), filter) {
        // A cursor lists only the deliveries from before the group had an order. Claiming another group's would break it.
        cx.meter.charge(session.subscriptions().len());
        if session.subscriptions().keys().any(|other| **other != *filter && other.starts_with("$share/")) {
            return;
        }
    }
    for (_, seq) in positions {
        cx.send(group.leader, Claim(seq).encode(group, member));
    }
}

/// Handles the delivery of a claimed message. Returns false if it has to be treated as a new delivery.
pub(super) fn link(
    cx: &mut Context,
    group: GroupRef,
    delivery: Delivery,
    member: MemberRef,
    message: &Arc<Message>,
    at: (Partition, Seq),
) -> bool {
    let Some(session) = cx.clients.session(member.session).filter(|s| s.uid() == member.uid) else {
        return false;
    };
    cx.meter.charge(session.subscriptions().len());
    let mut sub_id = 0;
    let mut has_other_group = false;
    for (filter, subscription) in session.subscriptions() {
        if subscription.group() == Some(group) {
            sub_id = subscription.id();
        } else if let Ok(Some(shared)) = topic::split_share(filter)
            && topic::matches(shared.filter, message.topic())
        {
            // The group could recall the replay's copy, which the replay would not send again.
            if filter.starts_with(STORED_PREFIX) {
                return false;
            }
            has_other_group = true;
        }
    }
    let index = session.window().inflight().iter().position(|entry| {
        unlinked_position(entry) == Some(at)
            && (!has_other_group || entry.sub_ids.first().copied().unwrap_or(0) == sub_id)
    });
    if let Some(index) = index
        && let Some(entry) = session.window_mut().get_mut(index)
    {
        entry.source = Source::Group { group, delivery };
        let body = entry.message.get_or_insert_with(|| Arc::clone(message));
        if let Some(erasures) = cx.policies.of(message.tenant).erasures() {
            crate::erasure::erase_in_group(erasures, body);
        }
        return true;
    }
    if has_other_group || !session.may_receive(message.topic(), message.stored_props()) {
        return false;
    }
    // The client has acknowledged it since the claim.
    cx.send(group.leader, Outcome::Done.encode(group, delivery, member));
    true
}
