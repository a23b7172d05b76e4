//! Counters of a shard and its tenants, from which `$SYS` and the metrics are derived.

pub(crate) mod connections;
pub mod discards;
pub mod drops;
pub(crate) mod traffic;
pub(crate) mod tree;

use crate::codec::Reason;
use crate::tenant::limits::{LIMITS, Limit, Row, TenantLimits};

/// Why a message was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Drop {
    /// QoS 0 for an offline session.
    OfflineQos0,
    /// QoS 0 for a client that is too far behind, for example with its output above the high-water mark.
    SlowConsumerQos0,
    /// Message Expiry Interval passed.
    Expired,
    /// Larger than the client's Maximum Packet Size.
    TooLargeForClient,
    /// An offline session's backlog exceeded its limits.
    OfflineLimit,
    /// The log was trimmed by age or size before the session read the message.
    LogTrimmed,
    /// The store failed to commit it.
    StoreRefused,
    /// An authorization rule denied it.
    NotAuthorized,
    /// A group has no member that could take a QoS 0 message.
    GroupUnavailable,
    /// A QoS 0 message or a will whose matching visits too many nodes of the topic index.
    MatchBudget,
    /// The stored message was corrupt.
    StoreDamaged,
    /// QoS 0 for a session whose queue is full because of its tenant's delivery rate.
    RateLimited,
    /// A retained QoS 0 message over its tenant's retained limits.
    RetainedLimit,
    /// A QoS 0 PUBLISH was still unprocessed when its connection was taken over or closed.
    ConnectionClosed,
    /// An operator purged the queue.
    Purged,
}

/// All drop reasons with their labels, in discriminant order.
pub const DROPS: [(Drop, &str); 15] = [
    (Drop::OfflineQos0, "offline_qos0"),
    (Drop::SlowConsumerQos0, "slow_consumer_qos0"),
    (Drop::Expired, "expired"),
    (Drop::TooLargeForClient, "too_large_for_client"),
    (Drop::OfflineLimit, "offline_limit"),
    (Drop::LogTrimmed, "log_trimmed"),
    (Drop::StoreRefused, "store_refused"),
    (Drop::NotAuthorized, "not_authorized"),
    (Drop::GroupUnavailable, "group_unavailable"),
    (Drop::MatchBudget, "match_budget"),
    (Drop::StoreDamaged, "store_damaged"),
    (Drop::RateLimited, "rate_limited"),
    (Drop::RetainedLimit, "retained_limit"),
    (Drop::ConnectionClosed, "connection_closed"),
    (Drop::Purged, "purged"),
];

impl Drop {
    /// The label used in metrics and the admin API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        DROPS[self as usize].1
    }
}

/// Why a QoS 1 or 2 publish was refused. Nothing was stored or delivered, and the publisher is notified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Refused {
    /// Matching its topic visits too many nodes of the topic index.
    MatchBudget,
    /// The backlog of a matching offline session is full.
    OfflineFull,
    /// Its tenant has reached a limit on retained messages.
    RetainedLimit,
}

/// All refusal reasons with their labels, in discriminant order.
pub const REFUSALS: [(Refused, &str); 3] = [
    (Refused::MatchBudget, "match_budget"),
    (Refused::OfflineFull, "offline_full"),
    (Refused::RetainedLimit, "retained_limit"),
];

impl Refused {
    /// The Reason String sent to an MQTT 5 publisher with 0x97.
    pub(crate) const fn why(self) -> &'static str {
        match self {
            Refused::MatchBudget => "too many filters match parts of this topic",
            Refused::OfflineFull => "the queue of an absent subscriber is full",
            Refused::RetainedLimit => "the tenant has all the retained messages that it may have",
        }
    }

    /// The drop reason for a QoS 0 message, whose publisher cannot be notified.
    pub(crate) const fn as_drop(self) -> Drop {
        match self {
            Refused::MatchBudget => Drop::MatchBudget,
            Refused::OfflineFull => Drop::OfflineLimit,
            Refused::RetainedLimit => Drop::RetainedLimit,
        }
    }
}

/// Why the broker disconnected a client that had not violated the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Cut {
    /// One and a half times its keep alive without a packet.
    KeepAlive,
    /// A partly received packet was not completed in time.
    PacketTimeout,
    /// The client read none of its output for too long.
    Stall,
    /// The broker shed load under memory pressure.
    Memory,
    /// The client's credential, such as a token, expired.
    Expired,
}

/// All disconnect reasons with their labels, in discriminant order.
pub const CUTS: [(Cut, &str); 5] = [
    (Cut::KeepAlive, "keep_alive"),
    (Cut::PacketTimeout, "packet_timeout"),
    (Cut::Stall, "stall"),
    (Cut::Memory, "memory"),
    (Cut::Expired, "credential_expired"),
];

/// Why a filter was refused in a SUBACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum FilterRefused {
    /// 0x97: too many in the packet, the session or the group, or the store is full.
    Quota,
    /// 0x8F: malformed, too long, too deep, too many wildcards.
    Invalid,
    /// 0x87: an authorization rule denied it.
    NotAuthorized,
    /// An unsupported feature or a store failure.
    Other,
}

/// All filter refusal reasons with their labels, in discriminant order.
pub const FILTER_REFUSALS: [(FilterRefused, &str); 4] = [
    (FilterRefused::Quota, "quota"),
    (FilterRefused::Invalid, "invalid"),
    (FilterRefused::NotAuthorized, "not_authorized"),
    (FilterRefused::Other, "other"),
];

impl FilterRefused {
    /// Classifies a SUBACK reason code; `None` for success.
    pub(crate) const fn of(code: u8) -> Option<FilterRefused> {
        match Reason(code) {
            Reason(0..=0x7F) => None,
            Reason::QUOTA_EXCEEDED => Some(FilterRefused::Quota),
            Reason::TOPIC_FILTER_INVALID => Some(FilterRefused::Invalid),
            Reason::NOT_AUTHORIZED => Some(FilterRefused::NotAuthorized),
            Reason(_) => Some(FilterRefused::Other),
        }
    }
}

/// Counters of one shard. They are cumulative unless described as current.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// PUBLISH packets received.
    pub publish_in: u64,
    /// PUBLISH packets sent.
    pub publish_out: u64,
    /// Bytes received.
    pub bytes_in: u64,
    /// Bytes that the driver wrote.
    pub bytes_out: u64,
    /// Messages submitted to the store.
    pub appended: u64,
    /// Messages spilled to the log for a slow clean session.
    pub spilled: u64,
    /// Messages read back from the log.
    pub replayed: u64,
    /// Connections admitted.
    pub connects: u64,
    /// Connections ended.
    pub disconnects: u64,
    /// Connections refused by the shard.
    pub refused: u64,
    /// Connections taken over.
    pub takeovers: u64,
    /// Takeovers that interrupted a retained replay.
    pub takeovers_replaying: u64,
    /// Clients redirected to another node.
    pub moved: u64,
    /// Times that a scan of retained messages waited for its client to make room.
    pub scans_parked: u64,
    /// Protocol violations.
    pub violations: u64,
    /// Store operations that were refused or timed out.
    pub store_failures: u64,
    /// Deliveries blocked because the message belonged to another tenant. Must stay 0.
    pub canary: u64,
    /// Topic matches that exceeded the node budget. Includes refused publishes, and messages from other
    /// shards, which are matched in full regardless.
    pub match_over_budget: u64,
    /// Current number of offline sessions whose backlog is full.
    pub offline_full: u64,
    /// Dropped messages by [`Drop`]. See [`drops`] for details per client and topic.
    pub drops: [u64; DROPS.len()],
    /// Refused publishes by [`Refused`].
    pub refusals: [u64; REFUSALS.len()],
    /// Disconnects by [`Cut`].
    pub cuts: [u64; CUTS.len()],
    /// Filters that a SUBACK refused, by [`FilterRefused`].
    pub filters_refused: [u64; FILTER_REFUSALS.len()],
}

/// Counters of one tenant on one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantCounters {
    /// Current connections.
    pub connected: u64,
    /// Current sessions, online or offline.
    pub sessions: u64,
    /// Current subscriptions.
    pub subscriptions: u64,
    /// Current retained messages.
    pub retained: u64,
    /// PUBLISH packets received.
    pub publish_in: u64,
    /// PUBLISH payload bytes received.
    pub publish_bytes_in: u64,
    /// PUBLISH packets sent.
    pub publish_out: u64,
    /// Connections that passed authentication.
    pub connects: u64,
    /// Sessions that expired.
    pub sessions_expired: u64,
    /// PUBLISH payload bytes sent. This field and the following ones are updated once per `$SYS` interval.
    pub publish_bytes_out: u64,
    /// Packets received.
    pub packets_in: u64,
    /// Packets sent other than PUBLISH.
    pub responses_out: u64,
    /// MQTT bytes received.
    pub bytes_in: u64,
    /// MQTT bytes sent.
    pub bytes_out: u64,
    /// Messages dropped.
    pub dropped: u64,
    /// Unacknowledged messages to connected clients.
    pub inflight: u64,
    /// Shared subscription groups.
    pub shared_groups: u64,
    /// Retained messages, and messages queued in memory for connected clients.
    pub stored: u64,
    /// Size of the `stored` messages.
    pub stored_bytes: u64,
}

/// A tenant's usage of limited resources, on one shard or summed over all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is a row of the table of limits")]
pub struct Usage {
    pub connections: u64,
    pub persistent_sessions: u64,
    pub subscriptions: u64,
    pub shared_groups: u64,
    pub retained_messages: u64,
    pub retained_bytes: u64,
}

impl Usage {
    /// The usage of a row; `None` if this type does not count it.
    #[must_use]
    pub const fn of(&self, row: Row) -> Option<u64> {
        Some(match row {
            Row::Connections => self.connections,
            Row::PersistentSessions => self.persistent_sessions,
            Row::Subscriptions => self.subscriptions,
            Row::SharedGroups => self.shared_groups,
            Row::RetainedMessages => self.retained_messages,
            Row::RetainedBytes => self.retained_bytes,
            _ => return None,
        })
    }

    /// Adds another shard's usage.
    pub const fn add(&mut self, other: &Usage) {
        self.connections += other.connections;
        self.persistent_sessions += other.persistent_sessions;
        self.subscriptions += other.subscriptions;
        self.shared_groups += other.shared_groups;
        self.retained_messages += other.retained_messages;
        self.retained_bytes += other.retained_bytes;
    }
}

/// How often each limit was hit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hits {
    /// By row: hits that refused, capped or delayed something.
    pub enforced: [u64; LIMITS.len()],
    /// By row: hits of a limit that is only observed.
    pub observed: [u64; LIMITS.len()],
}

impl Default for Hits {
    fn default() -> Hits {
        Hits { enforced: [0; LIMITS.len()], observed: [0; LIMITS.len()] }
    }
}

impl Hits {
    pub(crate) fn count(&mut self, row: Row, observe: bool) {
        let counts = if observe { &mut self.observed } else { &mut self.enforced };
        counts[row as usize] += 1;
    }

    /// Adds another shard's hits.
    pub fn add(&mut self, other: &Hits) {
        for (mine, theirs) in self.enforced.iter_mut().zip(other.enforced) {
            *mine += theirs;
        }
        for (mine, theirs) in self.observed.iter_mut().zip(other.observed) {
            *mine += theirs;
        }
    }
}

/// A snapshot of a tenant's limits and usage on one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantUsage {
    /// The configured limits.
    pub limits: TenantLimits,
    /// The current usage.
    pub usage: Usage,
    /// How often the limits were hit.
    pub hits: Hits,
}

impl TenantUsage {
    /// Adds another shard's figures for the same tenant.
    pub fn add(&mut self, other: &TenantUsage) {
        self.limits.clone_from(&other.limits);
        self.usage.add(&other.usage);
        self.hits.add(&other.hits);
    }

    /// Whether the tenant has a limit or has hit one.
    #[must_use]
    pub fn is_limited(&self) -> bool {
        !self.limits.is_empty() || self.hits != Hits::default()
    }

    /// The limit of a row.
    #[must_use]
    pub fn limit(&self, row: Row) -> Option<Limit> {
        self.limits.get(row)
    }
}

/// Whether a filter is served by each node alone, as `$SYS` topics are.
pub(crate) fn is_local(filter: &str) -> bool {
    filter.starts_with("$SYS/")
}
