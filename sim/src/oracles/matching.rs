//! Checks that every delivery matches a subscription, and that its subscription identifiers belong to matching subscriptions
//! [MQTT-3.3.4-3].
//!
//! It also checks that the QoS is not above the subscription's, that a new subscription receives no older live message,
//! and that No Local is honoured. Messages stay queued when a subscription changes, so its earlier options are accepted
//! too.

use super::{FinalState, Oracle};
use crate::facts::{Delivery, Fact};
use crate::subscription::is_shared;
use crate::tracker::{DeliveryTracker, SubFacts, inner};
use mast_core::topic::naive::naive_matches;

/// Compares each delivery with the receiver's subscriptions.
#[derive(Debug)]
pub struct Matching;

impl Oracle for Matching {
    fn name(&self) -> &'static str {
        "no delivery without a subscription"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        let Fact::Delivered(delivery) = fact else { return Ok(()) };
        check_delivery(delivery, tracker)
    }

    fn at_rest(&mut self, _: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        Ok(())
    }
}

fn check_delivery(delivery: &Delivery, tracker: &DeliveryTracker) -> Result<(), String> {
    let session = &tracker.sessions[delivery.client];
    // A resend, or a QoS 2 message with a reserved packet ID, completes a delivery that may predate an UNSUBSCRIBE
    // [MQTT-3.10.4-3].
    if session.subscriptions_unknown || delivery.dup || delivery.repeated || delivery.qos == 2 {
        return Ok(());
    }
    let matching: Vec<&SubFacts> = session.subs.values().filter(|s| s.matches(&delivery.topic)).collect();
    if matching.is_empty() {
        return Err(format!("client {}: no subscription matches {delivery:?}", delivery.client));
    }
    // A message queued under an earlier subscription with a higher QoS may still arrive with that QoS. `ever_qos` has
    // the highest QoS that the session has requested for each filter.
    let ever = session
        .ever_qos
        .iter()
        .any(|(filter, qos)| *qos >= delivery.qos && naive_matches(inner(filter), &delivery.topic));
    if !ever && !matching.iter().any(|s| s.unsure) {
        return Err(format!("client {}: QoS above what was granted: {delivery:?}", delivery.client));
    }
    // While a SUBSCRIBE or UNSUBSCRIBE is unacknowledged (`unsure`), the options that the broker applied are unknown.
    if matching.iter().any(|s| s.unsure) {
        return Ok(());
    }
    if let Some(id) = delivery.ids.iter().find(|id| !matching.iter().any(|s| s.id == **id)) {
        // The subscription may have had another identifier when the message was queued.
        if session.changed_ids.contains(id) {
            return Ok(());
        }
        return Err(format!("client {}: identifier {id} does not belong to {delivery:?}", delivery.client));
    }
    if predates_subscriptions(delivery, &matching, tracker) {
        return Err(format!(
            "client {}: stored and acknowledged before its SUBSCRIBE was sent: {delivery:?}",
            delivery.client
        ));
    }
    let own = delivery.uid.is_some_and(|uid| tracker.publications[uid as usize].client == delivery.client);
    // No Local does not apply to a message from an earlier session with the same client ID.
    if own && !delivery.retain && matching.iter().all(|s| s.spec.no_local) {
        let uid = delivery.uid.unwrap_or_default();
        let sent = tracker.publications[uid as usize].sent_at.unwrap_or(0);
        // Options that changed after the message was sent do not apply to it.
        let since = |s: &&SubFacts| s.since.is_some_and(|at| at < sent);
        if sent > session.began_at && matching.iter().all(since) {
            return Err(format!(
                "[MQTT-3.8.3-3] client {}: got its own message despite No Local: {delivery:?}",
                delivery.client
            ));
        }
    }
    Ok(())
}

/// Whether a live delivery was acknowledged to its publisher before any matching SUBSCRIBE was sent. Such a message may
/// arrive only as a retained message.
fn predates_subscriptions(delivery: &Delivery, matching: &[&SubFacts], tracker: &DeliveryTracker) -> bool {
    let session = &tracker.sessions[delivery.client];
    let Some(publication) = delivery.uid.map(|uid| &tracker.publications[uid as usize]) else { return false };
    let Some(acked) = publication.acked_at.filter(|_| publication.sends == 1 && !publication.refused) else {
        return false;
    };
    let ever = session.ever_qos.keys().filter(|f| naive_matches(inner(f), &delivery.topic)).count();
    // A new member of a shared group receives the group's backlog.
    if session.ever_qos.keys().any(|f| is_shared(f) && naive_matches(inner(f), &delivery.topic)) {
        return false;
    }
    // A node without access to the store still accepts subscriptions, but cannot know what other nodes have stored.
    let may_lack_store_access = tracker.clustered && tracker.store_failed;
    let was_unsubscribed = session.former.iter().any(|f| naive_matches(inner(f), &delivery.topic));
    // The last two conditions say that every matching filter ever requested is still subscribed, and that each was
    // first requested (`asked`) after the message was acknowledged.
    !delivery.retain
        && publication.publish_delay_secs == 0
        && !may_lack_store_access
        && !was_unsubscribed
        && publication.qos > 0
        && ever == matching.len()
        && matching.iter().all(|s| s.asked > acked)
}
