//! Checks for duplicates: QoS 0 and 2 messages arrive at most once, and QoS 1 messages repeat only after a disruption.
//!
//! A session may receive one copy of a message for all its ordinary subscriptions and one for each shared subscription.
//! A retained message may also arrive once for each matching SUBSCRIBE, and a rewind repeats its range once.
//! Each delivery is compared with that allowance.

use super::{FinalState, Oracle};
use crate::facts::{Delivery, Fact};
use crate::tracker::{DeliveryTracker, inner};
use mast_core::topic::naive::naive_matches;

/// Compares the number of copies of each message with the number that its subscriptions allow.
#[derive(Debug, Default)]
pub struct Duplicates;

impl Oracle for Duplicates {
    fn name(&self) -> &'static str {
        "exactly once"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        let Fact::Delivered(delivery) = fact else { return Ok(()) };
        check_delivery(delivery, tracker)
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}

/// Checks that the session has not received more copies of this message than it may.
fn check_delivery(delivery: &Delivery, tracker: &DeliveryTracker) -> Result<(), String> {
    // A `repeated` delivery is a QoS 2 resend that the client recognizes by its packet ID and discards.
    let Some(uid) = delivery.uid.filter(|_| !delivery.repeated) else { return Ok(()) };
    let session = &tracker.sessions[delivery.client];
    let Some(received) = session.received.get(&uid) else { return Ok(()) };
    let publication = &tracker.publications[uid as usize];
    let subscribes = session.subscribes_matching(&delivery.topic) as u32;
    // Each shared subscription adds its own copy.
    let copies = session.copies(&delivery.topic);
    let retained_copies = if publication.retain { subscribes } else { 0 };
    let repeats = |filter: &String| tracker.interventions.backlogs.repeats(filter, publication);
    let allowed = copies + retained_copies + session.ever_shared.iter().map(repeats).sum::<u32>();
    let total = received.plain + received.retained;
    let violation = |what: &str| {
        Err(format!("client {}: {what}: {received:?} of {publication:?} by {delivery:?}", delivery.client))
    };
    // Without known subscriptions there is no allowance to compare with. A `doubtful` publication was resent in what
    // may be a different session of its publisher, so the broker may have accepted it twice.
    if session.subscriptions_unknown || publication.doubtful {
        return Ok(());
    }
    let sent = publication.sent_at.unwrap_or(0);
    let crashed = tracker.crashed_at.iter().any(|at| *at >= sent);
    // A stored QoS 0 message can be redelivered like a QoS 1 message: after a crash, or by another node.
    let may_redeliver = tracker.keeps_qos0 && (crashed || tracker.clustered && session.changed_at >= sent);
    // While an edge node's link to the cluster is stalled or slow, a message is delayed on it. A receiver that
    // reconnects to a node at the link's other end can then get the message there too (docs/cluster-failures.md).
    let may_redeliver = may_redeliver || session.changed_at >= sent && sent < tracker.links_delayed_until;
    // A stalled node may still lead a group that has a new leader. Both then deliver the messages that waited in its
    // sockets.
    let two_leaders = tracker.clustered && crashed && session.has_shared(&delivery.topic);
    if publication.qos == 0 && !may_redeliver && !two_leaders && total > allowed {
        return violation("QoS 0 more than once");
    }
    // A shared group's position in the log and its members' in-flight messages are stored separately, so a crash may
    // repeat a group delivery. And if the store refuses a node's heartbeats, the other nodes declare it dead and take
    // over its groups.
    let leader_may_change = tracker.clustered && tracker.is_near_store_failure(sent);
    let group_may_repeat = (crashed || leader_may_change) && session.has_shared(&delivery.topic);
    // Neither excuses a repeat at QoS 2 to a persistent member.
    let mut groups =
        session.ever_shared.iter().filter(|filter| naive_matches(inner(filter), &delivery.topic));
    let qos2_may_repeat =
        group_may_repeat && !groups.all(|filter| tracker.is_exactly_once_member(delivery.client, filter));
    if publication.qos == 2 && delivery.qos == 2 && !qos2_may_repeat && received.qos2 > allowed {
        return violation("QoS 2 more than once");
    }
    // A subscription that has changed since may match a message that it did not match when the message was live.
    let changed =
        session.subs.values().any(|s| s.matches(&delivery.topic) && s.since.is_none_or(|at| at >= sent));
    let undisturbed = publication.sends <= 1
        && !changed
        && !group_may_repeat
        && tracker.crashed_at.iter().all(|at| *at < sent);
    // At any QoS, an extra copy needs a cause: a resend by the publisher, a changed subscription, a crash or a
    // reconnect of the receiver. Wills have their own oracle.
    if undisturbed && session.changed_at < sent && copies <= 1 && total > allowed && !publication.will {
        return violation("twice without a cause");
    }
    Ok(())
}
