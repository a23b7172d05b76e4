//! The memory that a tenant holds on a shard, and the restrictions that the driver imposes when memory is short.

use crate::ids::TenantId;
use alloc::collections::BTreeMap;

/// An estimate of a tenant's memory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Connections, sessions and wills.
    pub clients: u64,
    /// Subscriptions and shared groups, with their indexes.
    pub subscriptions: u64,
    /// The index of retained messages, and their cached payloads.
    pub retained: u64,
    /// Received bytes that are not processed yet.
    pub input: u64,
    /// Queued, unacknowledged and unsent messages.
    pub output: u64,
}

impl Footprint {
    /// The sum of the parts.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.clients + self.subscriptions + self.retained + self.input + self.output
    }

    /// Adds another shard's figures.
    pub const fn add(&mut self, other: &Footprint) {
        self.clients += other.clients;
        self.subscriptions += other.subscriptions;
        self.retained += other.retained;
        self.input += other.input;
        self.output += other.output;
    }
}

/// What a shard does to stop one tenant's memory from growing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restriction {
    /// Refuse new subscriptions, and long bursts of unreleased QoS 2 messages.
    pub subscriptions: bool,
    /// Refuse retained messages, other than deletions.
    pub retained: bool,
    /// Drop QoS 0 messages for a consumer as soon as a little output is pending.
    pub output: bool,
    /// When load is shed, disconnect clients with much unprocessed input.
    pub shed_input: bool,
    /// When load is shed, disconnect consumers with much pending output that have only QoS 0 subscriptions.
    pub shed_qos0: bool,
    /// Likewise, whatever their subscriptions.
    pub shed_consumers: bool,
}

/// The memory that receivers may use for QoS 0 messages while their socket buffer is full.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Qos0Allowance {
    /// The bytes for one receiver.
    pub bytes: usize,
    /// The tenants whose receivers get more.
    pub spared: BTreeMap<TenantId, usize>,
}

/// What a shard does to stay within the memory budget.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restrictions {
    /// The tenants that are above their share. While there are none, shedding load affects all tenants.
    tenants: BTreeMap<TenantId, Restriction>,
    /// It shrinks when memory is tight.
    pub qos0: Qos0Allowance,
}

crate::field::fields! {
    Restriction { subscriptions, retained, output, shed_input, shed_qos0, shed_consumers }
    Qos0Allowance { bytes, spared }
    Restrictions { tenants, qos0 }
}

impl Restrictions {
    /// Restricts a tenant.
    pub fn insert(&mut self, tenant: TenantId, restriction: Restriction) {
        self.tenants.insert(tenant, restriction);
    }

    /// A tenant's restriction; `None` if it is within its share.
    #[must_use]
    pub fn of(&self, tenant: TenantId) -> Option<Restriction> {
        self.tenants.get(&tenant).copied()
    }

    /// Whether no tenant is restricted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tenants.is_empty()
    }

    pub(crate) fn qos0_backlog_bytes(&self, tenant: TenantId) -> usize {
        self.qos0.spared.get(&tenant).copied().unwrap_or(self.qos0.bytes)
    }
}

/// The pending output, in bytes, from which memory pressure affects a consumer.
pub(crate) const SHED_MIN_BYTES: usize = 16 * 1024;

/// The Reason String of a refusal.
pub const OVER_SHARE: &str = "the tenant is using its share of the memory budget (limits.memory_budget)";

/// The estimated memory of one subscription. A filter is kept by its session and in up to three indexes, and one with
/// wildcards takes an index node for each level.
pub(crate) fn subscription_bytes(filter: &str) -> u32 {
    let levels = if crate::topic::filter::has_wildcard(filter) { filter.split('/').count() } else { 0 };
    (300 + 3 * filter.len() + 100 * levels) as u32
}

/// The estimated memory of one unreleased QoS 2 packet ID of a persistent session. Its key contains the client ID.
pub(crate) const fn unreleased_id_bytes(client_id_len: usize) -> usize {
    128 + client_id_len
}

/// How many unreleased QoS 2 packet IDs a persistent MQTT 3.x session may hold. That is every ID, unless the client ID has
/// over 256 bytes or the tenant may not add session state.
pub(crate) fn max_unreleased_v3(client_id_len: usize, restriction: Option<Restriction>) -> usize {
    const ASSURED_IDS: usize = 1024;
    const MAX_BYTES: usize = 65_536 * unreleased_id_bytes(256);
    if restriction.is_some_and(|restriction| restriction.subscriptions) {
        return ASSURED_IDS;
    }
    (MAX_BYTES / unreleased_id_bytes(client_id_len)).max(ASSURED_IDS)
}

/// The Reason String of a filter that exceeds [`max_subscription_bytes`].
pub(crate) const SESSION_TOO_LARGE: &str =
    "the session's filters are too long or too deep in total (limits.max_subscriptions_per_session)";

/// The most [`subscription_bytes`] of a session that may have `max_filters`, on a node with several tenants. It bounds the
/// steps that visit all of a session's filters, such as resuming it. The count does not, because a deep wildcard filter
/// takes a hundred times the work of an ordinary one.
pub(crate) fn max_subscription_bytes(max_filters: u32) -> u64 {
    (u64::from(max_filters) * 512).max(16 << 20)
}

#[cfg(test)]
mod tests {
    use super::{Restriction, max_unreleased_v3};

    #[test]
    fn only_a_huge_client_id_or_a_tenant_over_its_share_limits_unreleased_ids() {
        assert!(max_unreleased_v3(256, None) >= 65_535);
        assert_eq!(max_unreleased_v3(65_535, None), 1024);
        let over_share = Restriction { subscriptions: true, ..Restriction::default() };
        assert_eq!(max_unreleased_v3(8, Some(over_share)), 1024);
    }
}
