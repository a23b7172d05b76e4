//! The settings that control a shard's behaviour, with their units and defaults. The shell fills them from
//! its configuration.

use crate::message::QoS;
use crate::store::port::Durability;
use crate::topic::{FilterSet, Limits as TopicLimits, emqx};
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// What happens when an offline session's backlog reaches its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WhenFull {
    /// Its oldest messages are dropped and counted when it reconnects.
    #[default]
    DropOldest,
    /// Matching QoS 1 and 2 publishes are refused.
    RefuseNew,
}

/// Limits on an offline session's backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OfflineLimits {
    /// Messages per session.
    pub max_messages: u64,
    /// Bytes (topic + properties + payload) per session.
    pub max_bytes: u64,
    /// What happens at either limit.
    pub when_full: WhenFull,
}

/// All settings of a shard. Shared by all shards of a node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Maximum size of a packet from a client, including its header, in bytes.
    pub max_packet: u32,
    /// Receive Maximum announced to clients: unacknowledged QoS 1 and 2 publishes of one client.
    pub receive_maximum: u16,
    /// Upper bound on unacknowledged deliveries to one client, whatever it announces.
    pub max_inflight_out: u16,
    /// A higher bound for clean sessions, which store no bodies of in-flight messages; 0 means none.
    pub max_inflight_clean: u16,
    /// MQTT 3.1 and 3.1.1 are accepted.
    pub accept_v3: bool,
    /// MQTT 5 is accepted.
    pub accept_v5: bool,
    /// Assign a client ID to a client that sends none.
    pub assign_client_id: bool,
    /// Highest QoS accepted.
    pub max_qos: QoS,
    /// Retained messages are available.
    pub retain_available: bool,
    /// Wildcard filters are available.
    pub wildcard_available: bool,
    /// Subscription identifiers are available.
    pub subscription_id_available: bool,
    /// Shared subscriptions are available.
    pub shared_available: bool,
    /// Topic Alias Maximum announced to clients.
    pub topic_alias_max: u16,
    /// Maximum number of topic aliases assigned to one client, even if it allows more.
    pub topic_alias_out_max: u16,
    /// Longest keep alive granted, seconds; 0 = no bound, and keep alive 0 stays off.
    pub keep_alive_max: u16,
    /// Apply `keep_alive_max` to MQTT 3.x clients too, although they cannot be informed of it.
    pub keep_alive_strict: bool,
    /// Longest Session Expiry Interval granted, seconds.
    pub session_expiry_max: u32,
    /// Session expiry of a 3.x client with clean session 0, seconds.
    pub v3_session_expiry: u32,
    /// Longest Message Expiry Interval kept, seconds; 0 = as published.
    pub message_expiry_max: u32,
    /// Bounds on topic names and filters.
    pub topic_limits: TopicLimits,
    /// Maximum number of filters in one SUBSCRIBE. Further ones get 0x97.
    pub max_filters_per_subscribe: u32,
    /// Maximum number of filters per session.
    pub max_filters_per_session: u32,
    /// Maximum number of topic index nodes that matching one publish may visit. A publish that needs more is
    /// refused.
    pub max_match_nodes: u32,
    /// Maximum number of User Properties in one packet.
    pub max_user_properties: u32,
    /// Maximum total bytes of User Properties in one packet.
    pub max_user_property_bytes: u32,
    /// Pending output per socket, in bytes, above which QoS 0 is dropped and QoS 1 and 2 wait in the
    /// session's queue.
    pub out_high_water: usize,
    /// Maximum number of messages queued in memory per connected session. Further ones stay in the log.
    pub queue_messages: usize,
    /// Maximum bytes queued in memory per connected session. Further messages stay in the log.
    pub queue_bytes: usize,
    /// Bytes of retained messages that a single node keeps in memory, in equal shares for its tenants. Others are read from
    /// the store when they are needed.
    pub retained_memory: u64,
    /// How long a clean session's pending output may make no progress before it is disconnected, in
    /// milliseconds.
    pub stall_ms: u64,
    /// Timeout for a store operation, in milliseconds. After it, the outcome counts as unknown.
    pub store_deadline_ms: u64,
    /// Interval at which moved cursors are written, in milliseconds.
    pub cursor_flush_ms: u64,
    /// The durability that a commit must reach before it is acknowledged.
    pub durability: Durability,
    /// Limits on an offline session's backlog.
    pub offline: OfflineLimits,
    /// Log QoS 0 publishes that match a durable subscription, so that an offline or lagging session receives
    /// them later.
    pub keep_qos0: bool,
    /// The most bytes stored for an offline application session.
    pub application_max_bytes: u64,
    /// Client ID patterns, with `*`, of applications whose credential names no type.
    pub application_clients: Vec<Box<str>>,
    /// The QoS 0 messages of all tenants that are stored and queued, even without `keep_qos0`.
    pub queued_qos0: FilterSet,
    /// `$queue/` is a shared subscription, `$exclusive/` is refused, and `$delayed/SECONDS/TOPIC` is a delayed publish.
    pub emqx_prefixes: bool,
    /// The `log_bytes` of a tenant without that limit.
    pub log_bytes: u64,
    /// The most bytes that the store holds.
    pub store_bytes: u64,
    /// The age at which the store deletes a queued message, in milliseconds.
    pub max_age_ms: u64,
    /// Subscribers that ask for origins get them with the user name. A change applies from their next connection on.
    pub show_usernames: bool,
    /// Maximum size of a will's topic, properties and payload, in bytes.
    pub max_will_size: u32,
    /// Longest Will Delay Interval granted, seconds.
    pub will_delay_max: u32,
    /// Time allowed to complete a partly received packet, in milliseconds. Keep alive still applies.
    pub packet_timeout_ms: u64,
    /// Validate payloads whose Payload Format Indicator declares UTF-8.
    pub payload_format_check: bool,
    /// How long an offline group member keeps its unacknowledged QoS 1 messages, in milliseconds.
    pub share_absence_ms: u64,
    /// Maximum number of members in one shared subscription.
    pub max_group_members: u32,
    /// Deliveries, log entries and retained nodes handled in one poll step.
    pub step_budget: u32,
    /// How often `$SYS` is published, milliseconds; 0 = never.
    pub sys_interval_ms: u64,
    /// Tell MQTT 5 clients which rule denied their request.
    pub explain_denials: bool,
    /// Number of distinct denials that a shard keeps per tenant; 0 disables this.
    pub denials_kept: u16,
}

impl Settings {
    /// The delay in seconds that a topic asks for, and the topic without that prefix.
    #[inline]
    #[must_use]
    pub fn split_delay<'a>(&self, topic: &'a str) -> (u32, &'a str) {
        if self.emqx_prefixes { emqx::split_delay(topic).unwrap_or((0, topic)) } else { (0, topic) }
    }

    /// The filter under which a session holds the subscription that a client calls `raw`.
    pub(crate) fn standard_filter<'a>(&self, raw: &'a str) -> Cow<'a, str> {
        if self.emqx_prefixes { emqx::standard_filter(raw) } else { Cow::Borrowed(raw) }
    }

    pub(crate) fn has_same_backlog_limits(&self, other: &Settings) -> bool {
        self.offline == other.offline
            && self.application_max_bytes == other.application_max_bytes
            && self.application_clients == other.application_clients
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            max_packet: 1024 * 1024,
            receive_maximum: 64,
            max_inflight_out: 64,
            max_inflight_clean: 0,
            retained_memory: u64::MAX,
            accept_v3: true,
            accept_v5: true,
            assign_client_id: true,
            max_qos: QoS::ExactlyOnce,
            retain_available: true,
            wildcard_available: true,
            subscription_id_available: true,
            shared_available: true,
            topic_alias_max: 16,
            topic_alias_out_max: 16,
            keep_alive_max: 0,
            keep_alive_strict: false,
            session_expiry_max: 7 * 24 * 3600,
            v3_session_expiry: 7 * 24 * 3600,
            message_expiry_max: 0,
            topic_limits: TopicLimits::default(),
            max_filters_per_subscribe: 65_536,
            max_filters_per_session: 100_000,
            max_match_nodes: 10_000,
            max_user_properties: 64,
            max_user_property_bytes: 8192,
            out_high_water: 256 * 1024,
            queue_messages: 1000,
            queue_bytes: 1024 * 1024,
            stall_ms: 30_000,
            store_deadline_ms: 15_000,
            cursor_flush_ms: 1000,
            durability: Durability::Synced,
            offline: OfflineLimits {
                max_messages: 10_000,
                max_bytes: 64 * 1024 * 1024,
                when_full: WhenFull::DropOldest,
            },
            keep_qos0: false,
            application_max_bytes: 1 << 30,
            application_clients: Vec::new(),
            queued_qos0: FilterSet::default(),
            emqx_prefixes: false,
            log_bytes: u64::MAX,
            store_bytes: u64::MAX,
            max_age_ms: 7 * 24 * 3600 * 1000,
            show_usernames: true,
            max_will_size: 128 * 1024,
            will_delay_max: u32::MAX,
            packet_timeout_ms: 30_000,
            payload_format_check: true,
            share_absence_ms: 30_000,
            max_group_members: 1024,
            step_budget: 4096,
            sys_interval_ms: 10_000,
            explain_denials: false,
            denials_kept: 64,
        }
    }
}
