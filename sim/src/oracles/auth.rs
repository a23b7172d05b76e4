//! Checks enhanced authentication (MQTT 5, section 4.12). Only clients that the authenticator accepted are admitted, a
//! refusal carries its reason code [MQTT-4.12.0-2], a client that violates the exchange is refused, and a failed
//! re-authentication ends the connection [MQTT-4.12.1-2]. The Session Present oracle checks that a refusal leaves the
//! session unchanged.
//!
//! For each connection (`link`), the oracle records the authenticator's decisions (`AuthDecided`). Each CONNACK, AUTH
//! and DISCONNECT that the client then receives must agree with them.

use super::{FinalState, Oracle};
use crate::facts::{AuthVerdict, Fact};
use crate::tracker::DeliveryTracker;
use std::collections::BTreeMap;

/// Reason codes with which the server may disconnect regardless of authentication: Keep Alive timeout, Session taken over
/// and Use another server.
const UNRELATED_REASONS: [u8; 3] = [0x8D, 0x8E, 0x9C];
/// The authenticator's reason codes that a DISCONNECT must not carry [MQTT-3.14.2-1]: Bad User Name or Password, Server
/// unavailable and Banned.
const CONNACK_ONLY: [u8; 3] = [0x86, 0x88, 0x8A];
/// Replaces those codes in a DISCONNECT.
const NOT_AUTHORIZED: u8 = 0x87;
/// The reason code for an authenticator that does not respond: Server busy.
const BUSY: u8 = 0x89;

/// The authentication state of one connection.
#[derive(Debug, Default)]
struct Exchange {
    /// The client received a successful CONNACK.
    connected: bool,
    /// The authenticator accepted the CONNECT.
    accepted: bool,
    /// The authenticator accepted a re-authentication, and the client has not received that result yet.
    reauthenticated: bool,
    /// The number of challenges that the client has not received yet.
    unseen_challenges: u32,
    /// The reason code with which the connection must end.
    expected_reason: Option<u8>,
}

/// Compares what clients receive with the authenticator's decisions.
#[derive(Debug, Default)]
pub struct Authentication {
    /// The state of each connection that uses enhanced authentication, by connection number.
    links: BTreeMap<usize, Exchange>,
    /// Each client's current link, if it uses enhanced authentication.
    current: BTreeMap<usize, usize>,
}

impl Oracle for Authentication {
    fn name(&self) -> &'static str {
        "authentication"
    }

    fn take(&mut self, fact: &Fact, tracker: &DeliveryTracker) -> Result<(), String> {
        match fact {
            Fact::ConnectSent { client, link, .. } => {
                self.current.remove(client);
                if tracker.clients[*client].auth_steps > 0 {
                    self.current.insert(*client, *link);
                    self.links.insert(*link, Exchange::default());
                }
            }
            Fact::AuthDecided { link, verdict, .. } => self.decided(*link, *verdict),
            // The client deliberately violated the AUTH exchange, so the server must refuse it with this reason code.
            Fact::AuthSpoiled { link, due: reason, .. } => {
                if let Some(exchange) = self.links.get_mut(link) {
                    exchange.expected_reason = Some(*reason);
                }
            }
            Fact::Connected { client, link, .. } => {
                let Some(exchange) = self.links.get_mut(link) else { return Ok(()) };
                if !exchange.accepted || exchange.expected_reason.is_some() {
                    return Err(format!("client {client} was admitted: {exchange:?}"));
                }
                exchange.connected = true;
            }
            Fact::Refused { client, link, reason } => {
                let Some(exchange) = self.links.get(link) else { return Ok(()) };
                // A refusal must carry the expected code. If none is expected, the server may refuse for another
                // reason, but only after the authenticator has accepted the client.
                if exchange.expected_reason.is_some_and(|expected_reason| expected_reason != *reason)
                    || (exchange.expected_reason.is_none() && !exchange.accepted)
                {
                    return Err(format!("client {client} was refused with {reason:#x}: {exchange:?}"));
                }
            }
            Fact::AuthContinued { client, link } => {
                let Some(exchange) = self.links.get_mut(link).filter(|e| e.unseen_challenges > 0) else {
                    return Err(format!(
                        "client {client}: got a challenge that the authenticator did not issue"
                    ));
                };
                exchange.unseen_challenges -= 1;
            }
            Fact::Reauthenticated { client, link } => {
                let reauthenticated =
                    self.links.get_mut(link).is_some_and(|e| std::mem::take(&mut e.reauthenticated));
                if !reauthenticated {
                    return Err(format!(
                        "client {client} got a successful AUTH that the authenticator did not grant"
                    ));
                }
            }
            // The server sent DISCONNECT. If authentication has failed, it must carry the expected reason code.
            Fact::Goodbye { client, reason } => {
                let exchange = self.current.get(client).and_then(|link| self.links.get(link));
                let expected_reason = exchange.and_then(|e| e.expected_reason);
                // A publish that could not be stored ends the connection too.
                let store_failed = tracker.store_failed && *reason == 0x80;
                if expected_reason.is_some_and(|expected_reason| expected_reason != *reason)
                    && !UNRELATED_REASONS.contains(reason)
                    && !store_failed
                {
                    return Err(format!("client {client} was disconnected with {reason:#x}: {exchange:?}"));
                }
            }
            Fact::Ended { .. }
            | Fact::SubscribeSent { .. }
            | Fact::Subscribed { .. }
            | Fact::UnsubscribeSent { .. }
            | Fact::Unsubscribed { .. }
            | Fact::PublishSent { .. }
            | Fact::PublishAcked { .. }
            | Fact::PublishDone { .. }
            | Fact::PublishForgotten { .. }
            | Fact::Delivered(_)
            | Fact::ClockSet { .. }
            | Fact::Crashed { .. }
            | Fact::LateConnect { .. }
            | Fact::Overtaken { .. }
            | Fact::EndWaits { .. }
            | Fact::Restarted
            | Fact::Calm
            | Fact::AllGone => {}
        }
        Ok(())
    }

    fn at_rest(&mut self, tracker: &DeliveryTracker, _: &FinalState) -> Result<(), String> {
        for (client, link) in &self.current {
            let refused = self.links.get(link).and_then(|e| e.expected_reason);
            if tracker.sessions[*client].link == Some(*link) && refused.is_some() {
                return Err(format!(
                    "client {client} is still connected after being refused with {refused:?}"
                ));
            }
        }
        Ok(())
    }
}

impl Authentication {
    /// Records what the client must receive after a decision of the authenticator.
    fn decided(&mut self, link: usize, verdict: AuthVerdict) {
        let Some(exchange) = self.links.get_mut(&link) else { return };
        match verdict {
            AuthVerdict::Continue => exchange.unseen_challenges += 1,
            // The first acceptance is for the CONNECT. Any later one is for a re-authentication.
            AuthVerdict::Accept if exchange.accepted => exchange.reauthenticated = true,
            AuthVerdict::Accept => exchange.accepted = true,
            AuthVerdict::Refuse(reason) if exchange.accepted && CONNACK_ONLY.contains(&reason) => {
                exchange.expected_reason = Some(NOT_AUTHORIZED);
            }
            AuthVerdict::Refuse(reason) => exchange.expected_reason = Some(reason),
            AuthVerdict::Silence => exchange.expected_reason = Some(BUSY),
        }
    }
}
