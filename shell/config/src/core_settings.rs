//! Converts the configuration to the settings and limits that `mast-core` uses.

use crate::Mqtt;
use crate::kind::Value;
use crate::table::is_default;
use crate::{Config, Durability as ConfigDurability, WhenFull as ConfigWhenFull};
use mast_core::message::QoS;
use mast_core::settings::{OfflineLimits, Settings, WhenFull};
use mast_core::store::port::Durability;
use mast_core::tenant::limits::Limits;
use mast_core::tenant::registry::Registry;
use mast_core::topic::Limits as TopicLimits;
use std::time::Duration;

/// The configured tenant limits, for the tenants in `registry`.
pub fn limits_of(registry: &Registry, config: &Config) -> Limits {
    let mut limits = Limits::shared(config.tenant_limits.clone());
    for (name, own) in &config.own_limits {
        if let Some(tenant) = registry.id(name) {
            limits.give(tenant, own.clone());
        }
    }
    limits
}

/// The shard settings for a configuration.
#[must_use]
pub fn settings_of(config: &Config) -> Settings {
    let (mqtt, limits, offline) = (&config.mqtt, &config.limits, &config.offline);
    let seconds = |d: Duration| u32::try_from(d.as_secs()).unwrap_or(u32::MAX);
    let millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let or_unlimited = |bytes: u64| if bytes == 0 { u64::MAX } else { bytes };
    Settings {
        explain_denials: config.auth.explain_denials,
        denials_kept: config.auth.denials_kept,
        max_packet: mqtt.max_packet_size,
        receive_maximum: mqtt.receive_maximum,
        max_inflight_out: mqtt.max_inflight,
        max_inflight_clean: mqtt.max_inflight_clean,
        retained_memory: u64::MAX,
        max_qos: QoS::from_bits(mqtt.max_qos).unwrap_or(QoS::ExactlyOnce),
        retain_available: mqtt.retain_available,
        wildcard_available: mqtt.wildcard_available,
        subscription_id_available: mqtt.subscription_id_available,
        shared_available: mqtt.shared_available,
        topic_alias_max: mqtt.topic_alias_max,
        topic_alias_out_max: mqtt.topic_alias_max_out,
        keep_alive_max: if mqtt.keep_alive_off { 0 } else { seconds(mqtt.keep_alive_max).min(65_535) as u16 },
        keep_alive_strict: !is_default(Mqtt::KEYS, "keep_alive_max", Value::Time(mqtt.keep_alive_max)),
        session_expiry_max: seconds(mqtt.session_expiry_max),
        v3_session_expiry: seconds(mqtt.session_expiry_max),
        message_expiry_max: seconds(mqtt.message_expiry_max),
        topic_limits: TopicLimits {
            max_bytes: mqtt.max_topic_bytes,
            max_levels: mqtt.max_topic_levels,
            max_plus: u16::try_from(limits.max_plus_per_filter).unwrap_or(u16::MAX),
        },
        max_filters_per_subscribe: count(limits.max_filters_per_subscribe),
        max_filters_per_session: count(limits.max_subscriptions_per_session),
        max_match_nodes: limits.max_match_nodes,
        max_user_properties: count(limits.max_user_properties),
        max_user_property_bytes: limits.max_user_property_bytes,
        out_high_water: limits.socket_buffer as usize,
        queue_messages: limits.max_queued_messages,
        queue_bytes: usize::try_from(limits.max_queued_bytes).unwrap_or(usize::MAX),
        stall_ms: millis(limits.stall_timeout),
        store_deadline_ms: millis(config.store.deadline),
        cursor_flush_ms: 1000,
        durability: match config.store.durability {
            ConfigDurability::Memory => Durability::Memory,
            ConfigDurability::Stored => Durability::Stored,
            ConfigDurability::Synced => Durability::Synced,
        },
        offline: OfflineLimits {
            max_messages: offline.max_messages,
            max_bytes: offline.max_bytes,
            when_full: match offline.when_full {
                ConfigWhenFull::DropOldest => WhenFull::DropOldest,
                ConfigWhenFull::RefuseNew => WhenFull::RefuseNew,
            },
        },
        keep_qos0: offline.keep_qos0,
        application_max_bytes: offline.application_max_bytes,
        application_clients: offline
            .application_clients
            .iter()
            .map(|pattern| Box::from(&**pattern))
            .collect(),
        accept_v3: mqtt.accept_v3,
        queued_qos0: config.messages.keep_qos0_topics.iter().collect(),
        emqx_prefixes: mqtt.emqx_prefixes,
        log_bytes: or_unlimited(limits.max_offline_bytes_per_tenant),
        store_bytes: if config.cluster.role == crate::Role::AllInOne {
            or_unlimited(config.store.max_bytes)
        } else {
            config.cluster.max_bytes
        },
        max_age_ms: millis(offline.max_age),
        show_usernames: config.messages.show_usernames,
        accept_v5: mqtt.accept_v5,
        assign_client_id: mqtt.assign_client_id,
        max_will_size: limits.max_will_size,
        will_delay_max: seconds(limits.will_delay_max),
        packet_timeout_ms: millis(limits.packet_timeout),
        payload_format_check: mqtt.payload_format_check,
        share_absence_ms: 30_000,
        max_group_members: count(limits.max_group_members),
        step_budget: 4096,
        sys_interval_ms: millis(mqtt.sys_interval),
    }
}
