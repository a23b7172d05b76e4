//! The table of all tenant limits. Configuration, enforcement, metrics and the reference (`docs/limits.md`)
//! are derived from it.

/// The unit of a limit, which determines its notation and its valid range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A number of objects.
    Count,
    /// A total size in bytes.
    Bytes,
    /// Events per second, with a burst of one second's worth.
    PerSecond,
    /// Bytes per second, with a burst of one second's worth.
    BytesPerSecond,
    /// Bytes of one packet.
    PacketBytes,
    /// Bytes of one topic name or filter.
    TopicBytes,
    /// Levels of one topic name or filter.
    Levels,
    /// A quality of service.
    Qos,
    /// A duration in seconds.
    Seconds,
    /// A keep alive in seconds.
    KeepAlive,
    /// A non-zero 16-bit number.
    Window,
    /// A 16-bit number.
    Aliases,
    /// 0 = off, 1 = on.
    Switch,
}

impl Unit {
    /// The minimum and maximum value, inclusive.
    #[must_use]
    pub const fn range(self) -> (u64, u64) {
        match self {
            Unit::Count | Unit::Bytes => (0, 1 << 60),
            Unit::PerSecond | Unit::BytesPerSecond => (1, 1 << 40),
            Unit::PacketBytes => (64, 268_435_460),
            Unit::TopicBytes => (1, 65_535),
            Unit::Levels => (1, 65_535),
            Unit::Qos => (0, 2),
            Unit::Seconds => (0, 4_294_967_294),
            Unit::KeepAlive | Unit::Window => (1, 65_535),
            Unit::Aliases => (0, 65_535),
            Unit::Switch => (0, 1),
        }
    }

    /// The unit's name in the limits reference.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Unit::Count => "count",
            Unit::Bytes | Unit::PacketBytes | Unit::TopicBytes => "bytes",
            Unit::PerSecond => "per second",
            Unit::BytesPerSecond => "bytes per second",
            Unit::Levels => "levels",
            Unit::Qos => "0, 1 or 2",
            Unit::Seconds | Unit::KeepAlive => "time",
            Unit::Window | Unit::Aliases => "number",
            Unit::Switch => "true or false",
        }
    }
}

/// The highest value of [`Row::Weight`].
pub const MAX_WEIGHT: u64 = 1000;

/// The definition of one limit: a row of the table.
#[derive(Clone, Copy, Debug)]
pub struct LimitDef {
    /// Identifies the limit, and is its index in the table.
    pub row: Row,
    /// Its name in configuration, metrics and the admin API.
    pub name: &'static str,
    /// The unit of its value.
    pub unit: Unit,
    /// The minimum and maximum value, inclusive.
    pub range: (u64, u64),
    /// A description of what it limits.
    pub meaning: &'static str,
    /// Whether it is an absolute bound or a fair share.
    pub kind: LimitKind,
}

/// How a limit constrains a tenant.
#[derive(Clone, Copy, Debug)]
pub enum LimitKind {
    /// A bound that the shards or the store enforce.
    Absolute {
        /// The setting that applies if the limit is not set, or `none`.
        default: &'static str,
        /// What an MQTT 5 client sees at the limit.
        v5: &'static str,
        /// What a 3.1 or 3.1.1 client sees at the limit.
        v3: &'static str,
        /// Usage is counted, and shown by `mast_tenant_usage`.
        usage: bool,
    },
    /// A share relative to other tenants. It has no default for all tenants, cannot be observed, raises no alarm and
    /// does not reach the shards.
    Share,
}

macro_rules! limits {
    (
        $($row:ident $name:literal $unit:ident $default:literal $usage:literal $meaning:literal v5 $v5:literal v3 $v3:literal;)+
        @shares
        $($share:ident $share_name:literal $share_unit:ident ($range:expr) $share_meaning:literal;)+
    ) => {
        /// Identifies a limit.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        #[expect(missing_docs, reason = "each is described in its row of the table")]
        pub enum Row { $($row,)+ $($share,)+ }

        /// The number of absolute limits. They come first in [`LIMITS`].
        pub const ABSOLUTE_LIMITS: usize = [$(Row::$row),+].len();

        /// The definitions of all limits, indexed by row.
        pub const LIMITS: [LimitDef; ABSOLUTE_LIMITS + [$(Row::$share),+].len()] = [
            $(LimitDef {
                row: Row::$row, name: $name, unit: Unit::$unit, range: Unit::$unit.range(), meaning: $meaning,
                kind: LimitKind::Absolute { default: $default, v5: $v5, v3: $v3, usage: $usage },
            },)+
            $(LimitDef {
                row: Row::$share, name: $share_name, unit: Unit::$share_unit, range: $range, meaning: $share_meaning,
                kind: LimitKind::Share,
            },)+
        ];
    };
}

limits! {
    Connections "connections" Count "none" true
        "Connected clients. One that takes over its own session's connection takes its place."
        v5 "CONNACK 0x97." v3 "CONNACK 0x03.";
    ConnectsPerSecond "connects_per_second" PerSecond "none" false
        "Authenticated CONNECT packets, whether accepted or not."
        v5 "CONNACK 0x9F." v3 "CONNACK 0x03.";
    PersistentSessions "persistent_sessions" Count "none" true
        "Sessions that outlive their connection, connected or not. One that comes back counts once."
        v5 "CONNACK 0x97 for a new session with an expiry interval." v3 "CONNACK 0x03 for a new session with clean session 0.";
    Subscriptions "subscriptions" Count "none" true
        "Filters of all sessions together. A SUBSCRIBE that replaces a filter takes nothing."
        v5 "SUBACK 0x97." v3 "SUBACK 0x80.";
    SubscriptionsPerClient "subscriptions_per_client" Count "limits.max_subscriptions_per_session" false
        "Filters of one session."
        v5 "SUBACK 0x97." v3 "SUBACK 0x80.";
    SharedGroups "shared_groups" Count "none" true
        "Shared subscriptions: pairs of a group's name and a filter that have members."
        v5 "SUBACK 0x97." v3 "SUBACK 0x80.";
    GroupMembers "group_members" Count "limits.max_group_members" false
        "Members of one shared subscription."
        v5 "SUBACK 0x97." v3 "SUBACK 0x80.";
    PublishesPerSecond "publishes_per_second" PerSecond "none" false
        "PUBLISH packets from clients. Beyond it connections are not read; nothing is dropped."
        v5 "Acknowledgements come later." v3 "Acknowledgements come later.";
    PublishBytesPerSecond "publish_bytes_per_second" BytesPerSecond "none" false
        "Bytes of PUBLISH packets from clients. A packet larger than a second's worth passes, and those behind it wait the longer."
        v5 "Acknowledgements come later." v3 "Acknowledgements come later.";
    DeliveriesPerSecond "deliveries_per_second" PerSecond "none" false
        "PUBLISH packets to clients. What is beyond it waits in the session's queue; QoS 0 that finds the queue full is dropped and counted as `rate_limited`."
        v5 "Messages come later." v3 "Messages come later.";
    DeliveryBytesPerSecond "delivery_bytes_per_second" BytesPerSecond "none" false
        "Bytes of topics, properties and payloads to clients, as above."
        v5 "Messages come later." v3 "Messages come later.";
    RetainedMessages "retained_messages" Count "none" true
        "Topics with a retained message. A will beyond it is delivered and not retained."
        v5 "PUBACK or PUBREC 0x97; QoS 0 is dropped and counted." v3 "The connection ends; QoS 0 is dropped and counted.";
    RetainedBytes "retained_bytes" Bytes "none" true
        "Topics, properties and payloads of retained messages. Replacing a message counts the difference."
        v5 "PUBACK or PUBREC 0x97; QoS 0 is dropped and counted." v3 "The connection ends; QoS 0 is dropped and counted.";
    OfflineMessages "offline_messages" Count "offline.max_messages" false
        "Messages stored for one offline session; what happens beyond is `offline.when_full`."
        v5 "The oldest are missing on return; with `refuse-new` its publishers get 0x97." v3 "The oldest are missing on return; with `refuse-new` its publishers are disconnected.";
    OfflineBytes "offline_bytes" Bytes "offline.max_bytes" false
        "Bytes stored for one offline session, as above."
        v5 "The oldest are missing on return; with `refuse-new` its publishers get 0x97." v3 "The oldest are missing on return; with `refuse-new` its publishers are disconnected.";
    LogBytes "log_bytes" Bytes "limits.max_offline_bytes_per_tenant" true
        "Bytes of the tenant's messages in the log. Above it the largest queues lose their oldest messages."
        v5 "The oldest of a large queue are missing on return." v3 "The oldest of a large queue are missing on return.";
    PacketSize "packet_size" PacketBytes "mqtt.max_packet_size" false
        "Bytes of one packet from a client, for connections made from now on."
        v5 "Maximum Packet Size in CONNACK; DISCONNECT 0x95." v3 "The connection ends.";
    TopicBytes "topic_bytes" TopicBytes "mqtt.max_topic_bytes" false
        "Bytes of a topic name or filter."
        v5 "DISCONNECT 0x90; for a filter SUBACK 0x8F; for a will CONNACK 0x90." v3 "The connection ends; for a filter SUBACK 0x80.";
    TopicLevels "topic_levels" Levels "mqtt.max_topic_levels" false
        "Levels of a topic name or filter."
        v5 "DISCONNECT 0x90; for a filter SUBACK 0x8F; for a will CONNACK 0x90." v3 "The connection ends; for a filter SUBACK 0x80.";
    MaxQos "max_qos" Qos "mqtt.max_qos" false
        "Highest QoS of a publish, a will and a granted subscription."
        v5 "Maximum QoS in CONNACK; DISCONNECT 0x9B; for a will CONNACK 0x9B; a lower QoS in SUBACK." v3 "The connection ends; a lower QoS in SUBACK.";
    SessionExpiry "session_expiry" Seconds "mqtt.session_expiry_max" false
        "Longest time that a session outlives its connection."
        v5 "Session Expiry Interval in CONNACK." v3 "Session present 0 on a late return.";
    KeepAliveMin "keep_alive_min" KeepAlive "none" false
        "Shortest keep alive; a shorter one counts as this."
        v5 "Server Keep Alive in CONNACK." v3 "The connection is closed later than it asked for.";
    KeepAliveMax "keep_alive_max" KeepAlive "mqtt.keep_alive_max" false
        "Longest keep alive; a longer one, or none, counts as this."
        v5 "Server Keep Alive in CONNACK." v3 "The connection is closed after one and a half times this without a packet.";
    ReceiveMaximum "receive_maximum" Window "mqtt.receive_maximum" false
        "Unacknowledged publishes of QoS 1 and 2 of one client, for connections made from now on."
        v5 "Receive Maximum in CONNACK; DISCONNECT 0x93." v3 "Acknowledgements come later: further packets are not read.";
    TopicAliasMaximum "topic_alias_maximum" Aliases "mqtt.topic_alias_max" false
        "Topic aliases that a client may use, for connections made from now on."
        v5 "Topic Alias Maximum in CONNACK; DISCONNECT 0x94." v3 "Nothing: there are no aliases.";
    Wildcards "wildcards" Switch "mqtt.wildcard_available" false
        "Filters with wildcards are allowed."
        v5 "Wildcard Subscription Available 0 in CONNACK; SUBACK 0xA2." v3 "SUBACK 0x80.";
    SharedSubscriptions "shared_subscriptions" Switch "mqtt.shared_available" false
        "Shared subscriptions are allowed."
        v5 "Shared Subscription Available 0 in CONNACK; SUBACK 0x9E." v3 "SUBACK 0x80.";
    Retain "retain" Switch "mqtt.retain_available" false
        "Retained messages are allowed."
        v5 "Retain Available 0 in CONNACK; DISCONNECT 0x9A; for a will CONNACK 0x9A." v3 "The connection ends.";
    ApplicationBytes "application_bytes" Bytes "offline.application_max_bytes" false
        "Bytes stored for one offline application session. `offline_messages` and `offline_bytes` apply only to devices."
        v5 "As for `offline_bytes`." v3 "As for `offline_bytes`.";

    @shares
    Weight "weight" Count ((1, MAX_WEIGHT))
        "The tenant's share of a contended resource, relative to other tenants: 1 (the default) to 1000.";
    ReservedMemory "reserved_memory" Bytes (Unit::Bytes.range())
        "Bytes of each node's memory budget that other tenants must leave to this one.";
    ReservedStorage "reserved_storage" Bytes (Unit::Bytes.range())
        "Bytes of the store that other tenants must leave to this one.";
}
