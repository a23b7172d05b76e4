//! Checks that a QoS 1 or 2 subscription receives the messages that were retained when it was made, even if the client
//! reconnects or the node restarts in between [MQTT-3.3.1-9].
//!
//! Sending those messages is called the replay. At each SUBACK, the oracle lists the matching retained messages that
//! were acknowledged before the SUBSCRIBE was sent. At the end of the run, the session must have received each of them
//! that was never replaced. Retain Handling 0 requests a replay, and 2 requests none.

use super::{FinalState, Oracle};
use crate::facts::{Fact, Publication, Uid};
use crate::scenario::FilterSpec;
use crate::tracker::{DeliveryTracker, Known};
use mast_core::topic::naive::naive_matches;
use std::collections::BTreeMap;

/// Tracks the retained messages that each subscription must receive.
#[derive(Debug, Default)]
pub struct RetainedReplay {
    /// Unacknowledged SUBSCRIBEs by client and packet ID: when they were sent, and their filters.
    pending: BTreeMap<(usize, u16), (u64, Vec<FilterSpec>)>,
    /// By client and filter: the session's incarnation, and the messages that it must receive.
    expected: BTreeMap<(usize, String), (u32, Vec<Uid>)>,
}

impl Oracle for RetainedReplay {
    fn name(&self) -> &'static str {
        "retained replay"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        match fact {
            Fact::ConnectSent { client, .. } => self.pending.retain(|(of, _), _| of != client),
            Fact::SubscribeSent { client, packet_id, filters, .. } => {
                for spec in filters {
                    // A SUBSCRIBE that requests no retained messages leaves the previous replay running, unless it lowers
                    // the QoS to 0.
                    if spec.qos == 0 || spec.retain_handling == 0 {
                        self.cancel_replay(*client, &spec.filter);
                    }
                }
                self.pending.insert((*client, *packet_id), (tracker.now, filters.clone()));
            }
            Fact::Subscribed { client, packet_id, codes } => {
                let Some((at, filters)) = self.pending.remove(&(*client, *packet_id)) else { return Ok(()) };
                for (spec, code) in filters.iter().zip(codes) {
                    let plain = !crate::subscription::is_shared(&spec.filter);
                    if plain && spec.retain_handling == 0 && (1..=2).contains(code) {
                        self.expect_replay(*client, spec, at, tracker);
                    }
                }
            }
            Fact::UnsubscribeSent { client, filters, .. } => {
                for filter in filters {
                    self.cancel_replay(*client, filter);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn at_rest(&mut self, tracker: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        // A store failure, or a crash that loses data, may have lost the subscription or the retained message.
        if tracker.store_failed || tracker.crash_may_lose_data && tracker.crashes > 0 {
            return Ok(());
        }
        for ((client, filter), (incarnation, expected)) in &self.expected {
            let session = &tracker.sessions[*client];
            // The expectation holds only while the session that subscribed certainly still exists, and only if no
            // Maximum Packet Size can make the broker drop a message.
            let known = session.incarnation == *incarnation
                && session.alive == Known::Yes
                && !session.subscriptions_unknown;
            if !known || tracker.clients[*client].max_packet > 0 {
                continue;
            }
            for uid in expected
                .iter()
                .filter(|uid| is_still_retained(&tracker.publications[**uid as usize], tracker))
            {
                let received = session.received.get(uid).copied().unwrap_or_default();
                if received.retained == 0 && received.plain == 0 {
                    return Err(format!(
                        "client {client} never got {uid}, retained when it subscribed to {filter}"
                    ));
                }
            }
        }
        Ok(())
    }
}

impl RetainedReplay {
    /// Stops expecting the retained messages of earlier SUBSCRIBEs with this filter, acknowledged or not.
    fn cancel_replay(&mut self, client: usize, filter: &str) {
        self.expected.remove(&(client, filter.to_owned()));
        let pending =
            self.pending.iter_mut().filter(|((of, _), _)| *of == client).flat_map(|(_, (_, specs))| specs);
        pending.filter(|spec| spec.filter == filter).for_each(|spec| spec.retain_handling = 2);
    }

    /// Records the retained messages that a granted SUBSCRIBE, sent at `at`, must receive.
    fn expect_replay(&mut self, client: usize, spec: &FilterSpec, at: u64, tracker: &DeliveryTracker) {
        let tenant = tracker.clients[client].tenant;
        // Expect only messages whose delivery is guaranteed: QoS 1 or 2, not a deletion (`clear`), not a will and
        // without expiry.
        let expected: Vec<Uid> = tracker
            .publications
            .iter()
            .filter(|p| p.retain && p.qos > 0 && !p.clear && !p.will && p.expiry_secs == 0)
            .filter(|p| p.tenant == tenant && p.acked_at.is_some_and(|acked| acked < at))
            // No Local excludes the client's own messages [MQTT-3.8.3-3].
            .filter(|p| !spec.no_local || p.client != client)
            .filter(|p| !p.refused && naive_matches(&spec.filter, &p.topic))
            .map(|p| p.uid)
            .collect();
        let incarnation = tracker.sessions[client].incarnation;
        self.expected.insert((client, spec.filter.clone()), (incarnation, expected));
    }
}

/// Whether a retained message is certainly still its topic's current value, and no rule restricts that topic. That
/// requires every other retained publish on the topic to have been acknowledged before this one was sent, and none of
/// them to have been resent.
fn is_still_retained(publication: &Publication, tracker: &DeliveryTracker) -> bool {
    let sent = publication.sent_at.unwrap_or(0);
    let before = |q: &Publication| q.sends == 1 && q.acked_at.is_some_and(|acked| acked < sent);
    publication.sends == 1
        && !tracker.permissions.is_restricted(&publication.topic)
        && tracker.publications.iter().all(|q| {
            q.uid == publication.uid
                || !q.retain
                || q.tenant != publication.tenant
                || q.topic != publication.topic
                || before(q)
        })
}
