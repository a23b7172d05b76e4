//! The checks of a PUBLISH that need none of a shard's state.

use crate::codec::{Publish, Reason, Violation};
use crate::identity::{ALARM_CLIENT, ALARM_TOPIC, RESERVED_PREFIX};
use crate::session::Session;
use crate::settings::Settings;
use crate::topic;

pub(super) const fn violation(reason: Reason, why: &'static str, statement: &'static str) -> Violation {
    Violation { reason, why, statement }
}

/// Runs the checks that need only the packet and the settings. With `known`, the topic has already been
/// validated.
#[inline(always)]
pub(crate) fn check_publish(
    settings: &Settings,
    publish: &Publish<'_>,
    topic: &str,
    known: bool,
) -> Result<(), Violation> {
    if !known && let Err(error) = topic::check_name(topic, &settings.topic_limits) {
        let reason = if topic.is_empty() { Reason::PROTOCOL_ERROR } else { Reason::TOPIC_NAME_INVALID };
        return Err(violation(reason, error.why(), "MQTT-3.3.2-2"));
    }
    if publish.qos > settings.max_qos {
        return Err(violation(Reason::QOS_NOT_SUPPORTED, "QoS above Maximum QoS", "MQTT-3.2.2-11"));
    }
    if publish.retain && !settings.retain_available {
        return Err(violation(Reason::RETAIN_NOT_SUPPORTED, "RETAIN, but retain is off", "MQTT-3.2.2-14"));
    }
    if publish.props.is_empty() { Ok(()) } else { check_props(settings, publish, topic) }
}

fn check_props(settings: &Settings, publish: &Publish<'_>, topic: &str) -> Result<(), Violation> {
    if publish.props.subscription_id().is_some() {
        return Err(violation(
            Reason::PROTOCOL_ERROR,
            "PUBLISH from a client with a subscription identifier",
            "MQTT-3.3.4-6",
        ));
    }
    if let Some(response) = publish.props.response_topic()
        && let Err(error) = topic::check_name(response, &settings.topic_limits)
    {
        return Err(violation(Reason::TOPIC_NAME_INVALID, error.why(), "MQTT-3.3.2-14"));
    }
    let mut count = 0u32;
    let mut bytes = 0u32;
    for (name, value) in publish.props.user_properties() {
        count += 1;
        bytes += (name.len() + value.len()) as u32;
    }
    // A dead letter adds properties to those of its message.
    let is_limited = !topic.starts_with(RESERVED_PREFIX);
    if is_limited && (count > settings.max_user_properties || bytes > settings.max_user_property_bytes) {
        return Err(violation(Reason::QUOTA_EXCEEDED, "too many user properties", ""));
    }
    if settings.payload_format_check
        && publish.props.payload_format() == Some(1)
        && core::str::from_utf8(publish.payload).is_err()
    {
        return Err(violation(Reason::PAYLOAD_FORMAT_INVALID, "payload is not UTF-8 as it says", ""));
    }
    Ok(())
}

/// Whether one of the broker's own clients may use this reserved topic.
pub(super) fn is_broker_publish(session: &Session, topic: &str) -> bool {
    if !session.is_privileged() {
        return false;
    }
    if topic == ALARM_TOPIC {
        return session.client_id().starts_with(ALARM_CLIENT);
    }
    topic.starts_with("$SYS/broker/connection/") || topic.starts_with(RESERVED_PREFIX)
}
