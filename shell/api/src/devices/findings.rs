//! Answers "why do this device's messages not arrive?" from what is known about it.

use super::DeviceView;
use crate::sessions::SessionView;
use mast_admin::objects::drops::DropEntry;
use mast_base::timestamp::rfc3339;
use mast_core::codec::Reason;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// This many of a device's recent connections must have ended in one way to be a pattern.
const REPEATED: usize = 2;
const MAX_DROP_FINDINGS: usize = 5;

#[derive(Serialize, Deserialize, ToSchema)]
pub struct Finding {
    /// `revoked`, `banned`, `refused`, `never_seen`, `offline`, `shared_client_id`, `disconnects`, `denied`, `no_subscriber`,
    /// `subscribers_offline`, `dropped`, `not_acknowledging`, `no_subscription`, `no_traffic` or `alarm`.
    pub cause: String,
    pub text: String,
}

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, cause: &str, text: impl Into<String>) {
        self.0.push(Finding { cause: cause.to_owned(), text: text.into() });
    }

    fn check_offline(&mut self, device: &DeviceView, session: Option<&SessionView>) {
        if let Some(ban) = &device.evidence.ban {
            let cause = if ban.is_revocation { "revoked" } else { "banned" };
            let until = ban.until.map(|until| format!(" until {}", rfc3339(until))).unwrap_or_default();
            let reason = if ban.reason.is_empty() || ban.reason == cause {
                String::new()
            } else {
                format!(": {}", ban.reason)
            };
            return self.add(cause, format!("It is {cause}{until} by the ban {}{reason}", ban.id));
        }
        let last = device.events.first();
        if let Some(event) = last.filter(|event| event.event == "refused") {
            return self.add("refused", format!("Its last login was refused: {}", event.detail));
        }
        if last.is_none() && session.is_none() {
            return self.add("never_seen", "This client ID has not been seen recently; check its spelling, its tenant and the refused logins");
        }
        if last.is_some_and(|event| event.detail.contains(Reason::TOPIC_NAME_INVALID.name())) {
            self.add(
                "disconnects",
                "It published to a topic that has a wildcard or a control character, or that exceeds mqtt.max_topic_bytes, \
                 mqtt.max_topic_levels or its tenant's limit topic_bytes or topic_levels",
            );
        }
        let since =
            last.map(|event| format!(" since {} ({})", rfc3339(event.at), event.detail)).unwrap_or_default();
        let messages = match session {
            Some(session) => {
                format!(
                    "only QoS 1 and 2 wait by default; messages waiting for it: {}",
                    session.queued.saturating_add(session.inflight)
                )
            }
            None => "it has no persistent session, so no message waits for it".to_owned(),
        };
        self.add("offline", format!("It is offline{since}; {messages}"));
    }

    fn check_disconnects(&mut self, device: &DeviceView) {
        let mut by_broker = device.events.iter().filter(|event| event.detail.starts_with("by the broker"));
        let Some(last) = by_broker.next() else { return };
        let count = 1 + by_broker.filter(|event| event.detail == last.detail).count();
        if count < REPEATED {
            return;
        }
        if last.detail.contains(Reason::SESSION_TAKEN_OVER.name()) {
            self.add(
                "shared_client_id",
                format!(
                    "Another connection has replaced it {count} times; two devices may have this client ID"
                ),
            );
        } else {
            self.add("disconnects", format!("It was disconnected {count} times {}", last.detail));
        }
    }

    fn check_topics(&mut self, device: &DeviceView) {
        let denied = &device.evidence.denied;
        for denial in denied {
            let time = rfc3339(denial.last);
            self.add(
                "denied",
                format!(
                    "Its request to {} {:?} was denied, last at {time}: {}",
                    denial.action, denial.topic, denial.why
                ),
            );
        }
        for published in &device.evidence.topics {
            let topic = &published.topic;
            if denied.iter().any(|denial| denial.topic == *topic && denial.last >= published.last) {
                continue;
            }
            if published.subscribed == Some(false) {
                self.add(
                    "no_subscriber",
                    format!("It publishes to {topic:?}, which has no subscriber in this tenant"),
                );
            } else if let Some(client) = &published.offline_subscriber {
                self.add("subscribers_offline", format!("All subscribers of {topic:?} are offline, such as {client:?}; by default, QoS 0 does not wait for them"));
            }
        }
    }

    fn check_drops(&mut self, device: &DeviceView) {
        let is_explained = |entry: &DropEntry| {
            device.evidence.denied.iter().any(|denial| denial.topic == entry.topic)
                && entry.reason == "not_authorized"
        };
        let own = device.drops.iter().filter(|entry| !is_explained(entry)).take(MAX_DROP_FINDINGS);
        for entry in own.chain(&device.evidence.receiver_drops) {
            let party = match &*entry.role {
                "publisher" => "from it".to_owned(),
                _ if entry.client == device.client => "to it".to_owned(),
                _ => format!("to {:?}", entry.client),
            };
            let topic = if entry.topic.is_empty() { String::new() } else { format!(" on {:?}", entry.topic) };
            self.add(
                "dropped",
                format!(
                    "Messages {party}{topic} were dropped as {}: {}, last at {}",
                    entry.reason,
                    entry.count,
                    rfc3339(entry.last)
                ),
            );
        }
    }

    fn check_online(&mut self, device: &DeviceView, session: &SessionView) {
        if session.queued > 0 && session.inflight >= u32::from(session.inflight_max) {
            self.add(
                "not_acknowledging",
                format!(
                    "It has not acknowledged {} messages, so {} more wait; its window is full, and is the lower of \
                     mqtt.max_inflight and the client's Receive Maximum",
                    session.inflight, session.queued
                ),
            );
        }
        if device.traffic.messages_in > 0 || device.traffic.messages_out > 0 {
            return;
        }
        if session.subscriptions == 0 {
            self.add("no_subscription", "It is connected, but has neither published nor subscribed");
        } else {
            self.add("no_traffic", "It has published nothing, and no message has reached it; check its subscriptions and their tenant");
        }
    }
}

/// The most likely cause is first.
pub(super) fn of(device: &DeviceView) -> Vec<Finding> {
    let mut findings = Findings::default();
    let session = device.session.as_ref();
    let online = session.filter(|session| session.connected);
    // A sensor that connects only to publish is usually offline.
    let has_left = device.evidence.ban.is_none()
        && device.events.first().is_some_and(|event| event.detail == crate::sessions::NORMAL_DISCONNECT);
    if online.is_none() && !has_left {
        findings.check_offline(device, session);
    }
    findings.check_disconnects(device);
    findings.check_topics(device);
    findings.check_drops(device);
    if let Some(session) = online {
        findings.check_online(device, session);
    } else if has_left {
        findings.check_offline(device, session);
    }
    for alarm in &device.evidence.alarms {
        findings.add("alarm", format!("Its tenant has an alarm: {}", alarm.message));
    }
    findings.0
}
