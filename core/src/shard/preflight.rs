//! Predicts whether a shard would close the connection for a PUBLISH. A client that publishes for several callers checks
//! each message first, so that a bad one does not interrupt the others.

use super::publish_checks::{check_publish, violation};
use crate::authz::{Request, Verdict};
use crate::codec::{Packet, Publish, Reason, Version, Violation};
use crate::config::ShardConfig;
use crate::ids::TenantId;
use crate::settings::Settings;
use crate::tenant::limits::{Row, TenantLimits};
use crate::topic::{self, emqx};

/// Whether only the broker may publish to the message's topic, whatever the rules say. It must have no delay.
#[must_use]
pub fn is_reserved(config: &ShardConfig, tenant: TenantId, publish: &Publish<'_>) -> bool {
    let request = Request::publish(publish.topic, publish.qos, publish.retain);
    Verdict::before_rules(&request).is_some()
        || super::presence::protect(config.settings.emqx_prefixes, config.policies.of(tenant), publish.topic)
            .is_some()
}

/// Checks a message against the node's settings and its tenant's limits. A shard does not check the size of a hidden
/// client's packets, so this enforces that limit.
///
/// # Errors
/// The message must not be sent.
pub fn check(settings: &Settings, limits: &TenantLimits, publish: &Publish<'_>) -> Result<(), Violation> {
    let size = Packet::Publish(*publish).encoded_len(Version::V5) as u64;
    if size > u64::from(settings.max_packet) {
        return Err(violation(Reason::PACKET_TOO_LARGE, "it exceeds mqtt.max_packet_size", ""));
    }
    if settings.emqx_prefixes && emqx::is_delay_too_long(publish.topic) {
        return Err(violation(Reason::NOT_AUTHORIZED, emqx::DELAY_TOO_LONG, ""));
    }
    let (_, target) = settings.split_delay(publish.topic);
    check_publish(settings, publish, target, false)?;
    let (bytes, levels) = topic::measure(target);
    let checks = [
        (Row::PacketSize, size, Reason::PACKET_TOO_LARGE, "it exceeds the tenant limit packet_size"),
        (Row::TopicBytes, bytes, Reason::TOPIC_NAME_INVALID, "it exceeds the tenant limit topic_bytes"),
        (Row::TopicLevels, levels, Reason::TOPIC_NAME_INVALID, "it exceeds the tenant limit topic_levels"),
        (Row::MaxQos, publish.qos as u64, Reason::QOS_NOT_SUPPORTED, "it exceeds the tenant limit max_qos"),
        (
            Row::Retain,
            u64::from(publish.retain),
            Reason::RETAIN_NOT_SUPPORTED,
            "the tenant limit retain is off",
        ),
    ];
    for (row, value, reason, why) in checks {
        if limits.get(row).is_some_and(|limit| !limit.observe && value > limit.value) {
            return Err(violation(reason, why, ""));
        }
    }
    Ok(())
}
