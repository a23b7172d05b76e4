//! Checks that clients receive exactly what the reference broker delivers, with the same QoS, RETAIN flag and subscription
//! identifiers. It applies only to quiet scenarios, in which the order of packets is unambiguous, and it verifies that too.
//!
//! The reference broker ([`crate::reference`]) is a simple model of MQTT. A quiet scenario has no faults and exactly
//! one correct outcome. Each client action is applied to the model, which predicts the deliveries. Every real delivery
//! must match a prediction, and every required one must arrive within `SETTLE_US`.

use super::{FinalState, Oracle};
use crate::facts::{Delivery, End, Fact};
use crate::reference::{Post, Reference, Will};
use crate::tracker::DeliveryTracker;

/// In a quiet scenario, all effects of a client's action occur within this time.
const SETTLE_US: u64 = 8_000_000;
/// The expiry interval of a persistent MQTT 3.1.1 session, which cannot specify one.
const V3_SESSION_EXPIRY_US: u64 = 7 * 24 * 3600 * 1_000_000;

/// The kind of a client's action, which determines whether its order relative to other actions matters.
#[derive(Clone, Debug, PartialEq)]
enum Action {
    /// A connect or disconnect.
    Session,
    /// A SUBSCRIBE or UNSUBSCRIBE.
    Subscriptions,
    /// A PUBLISH or a will. `retained` is its topic if it has the RETAIN flag.
    Message { retained: Option<String> },
}

/// Feeds the clients' actions to the reference broker and compares the results.
#[derive(Debug, Default)]
pub struct MatchesReference {
    broker: Reference,
    /// Recent actions whose effects may be incomplete: time, client and kind.
    recent_actions: Vec<(u64, usize, Action)>,
    /// The expected Session Present value of each client.
    present: Vec<(usize, bool)>,
    /// Describes two concurrent actions whose order matters. That is an error in the scenario.
    ambiguity: Option<String>,
    /// How often `at_rest` has been called.
    checks_at_rest: u32,
}

impl Oracle for MatchesReference {
    fn name(&self) -> &'static str {
        // The names differ so that shrinking (reducing a failed scenario while the same oracle still fails) cannot turn
        // a broker bug into an ambiguous scenario.
        if self.ambiguity.is_some() { "ambiguous scenario" } else { "reference broker" }
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        // After the second check at rest, all clients leave at once, in no defined order.
        if !tracker.quiet || self.checks_at_rest > 1 {
            return Ok(());
        }
        self.broker.keeps_qos0 = tracker.keeps_qos0;
        self.broker.pass(tracker.now);
        self.check_missing(tracker.now)?;
        self.apply_action(fact, tracker)?;
        match &self.ambiguity {
            Some(how) => Err(how.clone()),
            None => self.check_received(fact, tracker),
        }
    }

    fn at_rest(&mut self, tracker: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        self.checks_at_rest += 1;
        if !tracker.quiet {
            return Ok(());
        }
        self.broker.pass(tracker.now);
        self.check_missing(tracker.now)
    }
}

impl MatchesReference {
    /// Fails if a predicted delivery is overdue.
    fn check_missing(&mut self, now: u64) -> Result<(), String> {
        match self.broker.missing(now.saturating_sub(SETTLE_US)) {
            Some(expected) => Err(format!("never delivered: {expected:?}")),
            None => Ok(()),
        }
    }

    /// Applies a client's action to the reference broker.
    fn apply_action(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        let now = tracker.now;
        match fact {
            Fact::ConnectSent { client, clean, will, .. } => {
                let spec = &tracker.clients[*client];
                let expiry = match (spec.v5, *clean) {
                    (true, _) => u64::from(spec.expiry_secs) * 1_000_000,
                    (false, true) => 0,
                    (false, false) => V3_SESSION_EXPIRY_US,
                };
                let will = will.map(|uid| self::will(uid as usize, tracker));
                self.record_session_action(*client, tracker);
                let present = self.broker.connect(now, (spec.tenant, *client), *clean, expiry, will);
                self.present.retain(|(of, _)| of != client);
                self.present.push((*client, present));
            }
            // An abandoned connection stays open until the client's next CONNECT takes over, which is handled above.
            Fact::Ended { client, end, .. } if *end != End::Abandoned => {
                self.record_session_action(*client, tracker);
                self.broker.leave(now, *client, *end == End::Clean);
            }
            Fact::SubscribeSent { client, filters, id, .. } => {
                self.record_action(*client, Action::Subscriptions, tracker);
                self.broker.subscribe(now, *client, filters, *id);
            }
            Fact::UnsubscribeSent { client, filters, .. } => {
                self.record_action(*client, Action::Subscriptions, tracker);
                self.broker.unsubscribe(*client, filters);
            }
            Fact::PublishSent { client, uid, dup, .. } => {
                if *dup {
                    return Err(format!("client {client} had to send {uid} again"));
                }
                let post = post(*uid as usize, tracker);
                let retained = post.retain.then(|| post.topic.clone());
                self.record_action(*client, Action::Message { retained }, tracker);
                self.broker.publish(now, &post);
            }
            _ => {}
        }
        Ok(())
    }

    /// Compares a packet that a client received with the reference broker's result.
    fn check_received(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        match fact {
            Fact::Connected { client, present, .. } if !self.present.contains(&(*client, *present)) => {
                Err(format!("client {client}: Session Present is {present}"))
            }
            // Without faults, the server has no reason to refuse a CONNECT or to send DISCONNECT (`Goodbye`).
            Fact::Refused { .. } | Fact::Goodbye { .. } => {
                Err(format!("unexpected refusal or disconnect: {fact:?}"))
            }
            Fact::PublishAcked { reason, .. } if *reason >= 0x80 => {
                Err(format!("unexpected refusal: {fact:?}"))
            }
            Fact::Subscribed { codes, .. } | Fact::Unsubscribed { codes, .. }
                if codes.iter().any(|code| *code >= 0x80) =>
            {
                Err(format!("unexpected refusal: {fact:?}"))
            }
            Fact::Delivered(delivery) => self.arrived(delivery, tracker),
            _ => Ok(()),
        }
    }

    /// Checks that the reference broker predicted this delivery.
    fn arrived(&mut self, delivery: &Delivery, tracker: &DeliveryTracker) -> Result<(), String> {
        if self.broker.arrived(delivery) {
            return Ok(());
        }
        let sent = delivery.uid.map(|uid| &tracker.publications[uid as usize]);
        let expected = self.broker.candidates_for(delivery.uid, &delivery.topic);
        Err(format!("{delivery:?} is unexpected; expected {expected:?} for {sent:?}"))
    }

    /// Records an action, and detects a concurrent one whose order relative to it matters.
    fn record_action(&mut self, client: usize, kind: Action, tracker: &DeliveryTracker) {
        let now = tracker.now;
        self.recent_actions.retain(|(at, ..)| at + SETTLE_US > now);
        let tenant = |client: usize| tracker.clients[client].tenant;
        for (_, other, before) in
            self.recent_actions.iter().filter(|(_, other, _)| tenant(*other) == tenant(client))
        {
            let own = *other == client;
            let independent = match (before, &kind) {
                // Each action changes only its own session.
                (Action::Session | Action::Subscriptions, Action::Session | Action::Subscriptions) => true,
                // A client publishes only after its own CONNACK.
                (Action::Session, Action::Message { .. }) => own,
                // Two messages conflict only if different clients retain them on the same topic.
                (Action::Message { retained: a }, Action::Message { retained: b }) => {
                    own || a.is_none() || a != b
                }
                (Action::Message { .. }, _) | (Action::Subscriptions, Action::Message { .. }) => false,
            };
            if !independent {
                self.ambiguity =
                    Some(format!("{kind:?} of {client} is concurrent with {before:?} of {other}"));
            }
        }
        self.recent_actions.push((now, client, kind));
    }

    /// Records a connect or disconnect, which may also publish the previous connection's will.
    fn record_session_action(&mut self, client: usize, tracker: &DeliveryTracker) {
        self.record_action(client, Action::Session, tracker);
        if let Some(post) = self.broker.will_of(client) {
            let retained = post.retain.then(|| post.topic.clone());
            self.record_action(client, Action::Message { retained }, tracker);
        }
    }
}

/// Converts a publication to the reference broker's will: the message and its delay in µs.
fn will(uid: usize, tracker: &DeliveryTracker) -> Will {
    (post(uid, tracker), u64::from(tracker.publications[uid].delay_secs) * 1_000_000)
}

/// Converts a publication to the reference broker's message. An empty payload (`clear`) carries no UID.
fn post(uid: usize, tracker: &DeliveryTracker) -> Post {
    let p = &tracker.publications[uid];
    Post {
        tenant: p.tenant,
        from: p.client,
        uid: (!p.clear).then_some(p.uid),
        topic: p.topic.clone(),
        qos: p.qos,
        retain: p.retain,
        sent: tracker.now,
        until: if p.expiry_secs > 0 { tracker.now + u64::from(p.expiry_secs) * 1_000_000 } else { u64::MAX },
    }
}
