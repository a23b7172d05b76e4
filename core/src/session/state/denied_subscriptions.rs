//! Subscriptions that the session's current permissions would refuse, because it has another user or the rules have changed.
//!
//! They stay in the session, but deliver only the topics that the client could subscribe to by name. This matters only if the
//! rules treat subscribing and receiving differently. Otherwise the check of each delivery already decides the same.
//! A shared subscription of this kind delivers nothing.

use super::Session;
use crate::authz::joining::SHARE_PREFIX;
use crate::authz::{Principal, Request, Verdict};
use crate::declared::{is_anchor, is_service_group};
use crate::history::Replay;
use crate::identity::CONNECTOR_PREFIX;
use crate::message::{Message, QoS};
use crate::session::Subscription;
use crate::session::window::Stage;
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The filter that rules apply to.
fn without_share(filter: &str) -> &str {
    topic::split_share(filter).ok().flatten().map_or(filter, |shared| shared.filter)
}

/// Whether a permitted subscription matches the topic, or one to the topic itself would be permitted.
#[cold]
fn could_subscribe(
    permissions: &Principal,
    subscriptions: &BTreeMap<Box<str>, Subscription>,
    topic: &str,
) -> bool {
    let mut denied_qos = None;
    for (filter, subscription) in subscriptions {
        if topic::matches(without_share(filter), topic) {
            if !subscription.is_denied() {
                return true;
            }
            denied_qos = denied_qos.max(Some(subscription.options().qos));
        }
    }
    let is_allowed = |qos: QoS| permissions.check(&Request::subscribe(topic, qos)).allowed;
    match denied_qos {
        Some(qos) => is_allowed(qos),
        None => [QoS::AtLeastOnce, QoS::ExactlyOnce].into_iter().any(is_allowed),
    }
}

/// Whether only denied subscriptions ask for a topic that the client could not subscribe to.
#[inline]
pub(super) fn is_out_of_reach(
    permissions: &Principal,
    subscriptions: &BTreeMap<Box<str>, Subscription>,
    topic: &str,
) -> bool {
    permissions.has_denied_subscriptions() && !could_subscribe(permissions, subscriptions, topic)
}

impl Session {
    /// Whether its subscriptions need checks of their own. A connector's session never changes hands.
    fn checks_subscriptions(&self) -> bool {
        self.permissions().is_some_and(Principal::separates_subscribing)
            && !self.client_id.starts_with(CONNECTOR_PREFIX)
    }

    /// Checks a filter as it is stored. A replay and a service's group are nobody else's, and an anchor receives nothing, so
    /// those take no messages from others.
    pub fn check_subscription(&self, raw: &str, qos: QoS) -> Verdict {
        if self.owns_dead_letter_topic(raw) {
            return Verdict::OPEN;
        }
        let alone = topic::split_share(raw).ok().flatten().filter(|shared| {
            Replay::of_group(shared.group).is_some()
                || is_service_group(shared.group)
                || is_anchor(&self.client_id)
        });
        let raw = alone.map_or(raw, |shared| shared.filter);
        let verdict =
            self.permissions().map_or(Verdict::OPEN, |permissions| permissions.check_subscription(raw, qos));
        if verdict.allowed { self.private_denial(without_share(raw)).unwrap_or(verdict) } else { verdict }
    }

    /// Checks all subscriptions against new permissions. An offline session is checked when a client resumes it.
    pub(super) fn mark_denied_subscriptions(&mut self) {
        if self.conn.is_none() || self.subscriptions.is_empty() {
            return;
        }
        let checks_all = self.checks_subscriptions();
        let denials = Vec::from_iter(self.subscriptions.iter().map(|(filter, subscription)| {
            (checks_all || filter.starts_with(SHARE_PREFIX))
                && !self.check_subscription(filter, subscription.options().qos).allowed
        }));
        for (subscription, is_denied) in self.subscriptions.values_mut().zip(&denials) {
            subscription.set_denied(*is_denied);
        }
        if checks_all
            && denials.contains(&true)
            && let Some(permissions) = self.permissions.as_deref_mut()
        {
            permissions.note_denied_subscription();
        }
    }

    /// See [`is_out_of_reach`].
    pub fn is_out_of_reach(&self, topic: &str) -> bool {
        self.permissions().is_some_and(|permissions| is_out_of_reach(permissions, &self.subscriptions, topic))
    }

    /// Whether the client may receive a message that was in flight on an earlier connection. Its subscription may have ended.
    pub fn may_resend(&self, message: &Message) -> bool {
        self.may_receive(message.topic(), message.stored_props())
            && self.permissions().is_none_or(|permissions| {
                !self.checks_subscriptions()
                    || could_subscribe(permissions, &self.subscriptions, message.topic())
            })
    }

    /// Leaves the denied QoS 2 messages that an earlier connection has reserved to the resend, which drops them. The end of
    /// their cursor write would send them unchecked.
    pub fn end_denied_reservations(&mut self) {
        for index in 0..self.window.inflight().len() {
            let entry = &self.window.inflight()[index];
            let is_denied = entry.stage == Stage::Reserving
                && entry.message.as_ref().is_some_and(|message| !self.may_resend(message));
            if is_denied && let Some(entry) = self.window.get_mut(index) {
                entry.stage = Stage::Sent;
            }
        }
    }
}
