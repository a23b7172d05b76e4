//! Checks message order. Messages with the same publisher, topic and QoS reach a subscriber in the order they were sent
//! [MQTT-4.6.0-5], [MQTT-4.6.0-6]. Only first deliveries count, and shared subscriptions are not ordered.
//!
//! A publisher numbers its messages (`seq`) for each topic and QoS. A delivery with a lower number than the previous
//! one is a violation unless one of the exemptions in `check_delivery` applies. Most of them concern a message that its
//! publisher sent more than once (`sends > 1`): if the first copy did not reach the subscriber, the resend arrives
//! late.

use super::loss::may_exceed_queue;
use super::{FinalState, Oracle};
use crate::facts::{Delivery, Fact, Uid};
use crate::interventions::service::Attempt;
use crate::tracker::{DeliveryTracker, Known, SubFacts};
use mast_core::authz::Access;
use std::collections::{BTreeMap, BTreeSet};

/// An ordered stream: receiver, its session's incarnation, publisher, topic, publish QoS and delivery QoS.
type Stream = (usize, u32, usize, String, u8, u8);

/// Checks that the sequence numbers of each stream increase.
#[derive(Debug, Default)]
pub struct Order {
    /// The sequence number and UID of each stream's latest delivery.
    last: BTreeMap<Stream, (u32, Uid)>,
    /// By receiver, the messages that are in order only if a storage limit deleted their first copies.
    late_resends: BTreeMap<usize, BTreeSet<Uid>>,
}

impl Oracle for Order {
    fn name(&self) -> &'static str {
        "order"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        let Fact::Delivered(delivery) = fact else { return Ok(()) };
        self.check_delivery(delivery, tracker)
    }

    fn at_rest(&mut self, tracker: &DeliveryTracker, state: &FinalState) -> Result<(), String> {
        for (client, late) in &self.late_resends {
            let receiver = &tracker.clients[*client];
            let counted = state.trimmed_for(receiver.tenant, &receiver.name, tracker);
            if counted < late.len() as u64 {
                return Err(format!(
                    "client {client}: {late:?} came late, but only {counted} were counted as deleted"
                ));
            }
        }
        Ok(())
    }
}

impl Order {
    fn check_delivery(&mut self, delivery: &Delivery, tracker: &DeliveryTracker) -> Result<(), String> {
        // Skip QoS 2 resends that the client discards (`repeated`), and retained messages, which are not in live order.
        let Some(uid) = delivery.uid.filter(|_| !delivery.repeated && !delivery.retain) else {
            return Ok(());
        };
        let session = &tracker.sessions[delivery.client];
        let publication = &tracker.publications[uid as usize];
        // This is the first delivery if it is the only one without RETAIN (`plain`), and no QoS 2 resend has arrived
        // since the client discarded its state (`forgotten`).
        let first = session.received.get(&uid).is_some_and(|r| r.plain == 1 && r.forgotten == 0);
        if publication.will || !first || session.subscriptions_unknown || session.has_shared(&delivery.topic)
        {
            return Ok(());
        }
        let topic = delivery.topic.clone();
        let stream =
            (delivery.client, session.incarnation, publication.client, topic, publication.qos, delivery.qos);
        let last = self.last.entry(stream).or_default();
        if publication.seq < last.0 {
            let earlier = &tracker.publications[last.1 as usize];
            // The message is out of order. Each case below is a legitimate reason for that.
            //
            // Each edge has its own queue of delayed publishes, and starts another after a store timeout. Once that edge has
            // stopped, others take its queues over separately.
            let is_same_connection =
                publication.link == earlier.link && publication.sends == 1 && earlier.sends == 1;
            let may_be_divided = tracker.store_failed && tracker.crashes > 0;
            if tracker.clustered
                && publication.publish_delay_secs > 0
                && (!is_same_connection || may_be_divided)
            {
                return Ok(());
            }
            // It was first sent before the receiver subscribed, so the receiver saw only the end of the first attempt, then
            // the resends.
            let sent = publication.sent_at.unwrap_or(0);
            let own = publication.client == delivery.client;
            let requires_delivery = |sub: &SubFacts| {
                sub.since.is_some_and(|at| at < sent)
                    && sub.granted > 0
                    && !sub.unsure
                    && !(own && sub.spec.no_local)
                    && sub.matches(&delivery.topic)
            };
            if publication.sends > 1 && !session.subs.values().any(requires_delivery) {
                return Ok(());
            }
            // The first copy arrived in order with RETAIN set: as a retained message, or through Retain As Published on a
            // subscription that has since changed.
            if session.received.get(&uid).is_some_and(|r| r.retained > 0) {
                return Ok(());
            }
            // A resend restarts the expiry interval, so the copy that was in order may have expired.
            let expiry = u64::from(publication.expiry_secs) * 1_000_000;
            if publication.sends > 1 && expiry > 0 && sent + expiry < tracker.now + tracker.clock_forward {
                return Ok(());
            }
            // The copy that was in order may have been refused by rules that have since changed.
            let user = &tracker.clients[publication.client].name;
            let allowed =
                tracker.permissions.verdict(user, Access::Publish, &delivery.topic, sent, tracker.now);
            if publication.sends > 1 && allowed != Known::Yes {
                return Ok(());
            }
            // The same goes for a copy that the authorization service refused or that was erased or purged.
            let interventions = &tracker.interventions;
            if publication.sends > 1
                && (interventions.service.may_refuse(&Attempt::of(publication))
                    || interventions.erasures.may_cover(publication)
                    || interventions.backlogs.may_purge(&tracker.clients[delivery.client].name, publication))
            {
                return Ok(());
            }
            // The authorization rules may have hidden it from the receiver at first. After a crash, the broker reads it
            // from the log again, under rules that allow it.
            let user = &tracker.clients[delivery.client].name;
            let readable =
                tracker.permissions.verdict(user, Access::Receive, &delivery.topic, sent, tracker.now);
            if tracker.crashes > 0 && readable != Known::Yes {
                return Ok(());
            }
            // A retained QoS 0 message goes through the store, and the publisher's next connection does not wait for it.
            if publication.qos == 0 && tracker.sessions[publication.client].changed_at > sent {
                return Ok(());
            }
            // The store did not respond, so the message was refused or (retained QoS 0) dropped. It was stored anyway, after
            // the next one had been delivered.
            if (publication.refused || publication.qos == 0) && tracker.store_failed {
                return Ok(());
            }
            // The first copy may have been dropped at QoS 0 for a slow consumer, so that only a resend arrives.
            if delivery.qos == 0 && (publication.sends > 1 || earlier.sends > 1) {
                return Ok(());
            }
            // Resends also arrive out of order if the store loses one write and accepts the next, if an offline limit drops
            // the first copies, or if it refuses one and that PUBACK is lost.
            if (tracker.store_failed || may_exceed_queue(session, publication, tracker))
                && (publication.sends > 1 || earlier.sends > 1)
            {
                return Ok(());
            }
            // A storage limit may have deleted the first copy. `at_rest` checks that the broker has counted such a loss.
            if tracker.log_was_cut && publication.sends > 1 {
                self.late_resends.entry(delivery.client).or_default().insert(uid);
                return Ok(());
            }
            // A message that was denied when first sent may be allowed when it is resent.
            let is_allowed = |client: usize, access| {
                let user = &tracker.clients[client].name;
                tracker.permissions.verdict(user, access, &publication.topic, sent, tracker.now) == Known::Yes
            };
            if !is_allowed(publication.client, Access::Publish)
                || !is_allowed(delivery.client, Access::Receive)
            {
                return Ok(());
            }
            // Order holds only within one connection of the publisher. The next connection does not wait for an
            // unacknowledged message that is still being stored, such as a retained one. `forgotten` means that the
            // publisher started a clean session before the acknowledgement.
            let unconfirmed =
                publication.forgotten || publication.sends <= 1 && publication.acked_at.is_none();
            if publication.link != earlier.link && unconfirmed {
                return Ok(());
            }
            return Err(format!(
                "client {}: {uid} (number {}) came after {} (number {}): {delivery:?}",
                delivery.client, publication.seq, last.1, last.0
            ));
        }
        *last = (publication.seq, uid);
        Ok(())
    }
}
