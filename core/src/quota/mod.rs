//! Tracks tenant usage and enforces the active limits. A tenant on one shard is counted locally. For a tenant spread over
//! several shards, its home shard does the accounting.
//!
//! Each kind of limit is a `Row` of the table in `tenant/limits/table.rs`. A *counted* row limits how many of
//! something exist, such as connections; a *rate* is a token bucket. Exceeding a limit is a *hit*. An
//! *enforced* limit then refuses or delays the operation, while an *observed* one only counts the hit.

pub mod nodes;

pub(crate) mod accounting;
mod backlog;
pub(crate) mod caps;
pub(crate) mod connect;
mod deliver;
mod loading;
mod packet;
pub(crate) mod retained;

use crate::clients::Clients;
use crate::codec::Reason;
use crate::conn::handshake::Admission;
use crate::context::Context;
use crate::ids::{ConnId, ShardIx, TenantId};
use crate::peer::quota::QuotaMsg;
use crate::peer::{GroupJoin, PeerMsg};
use crate::pending::timer::Timer;
use crate::quota::accounting::Accounting;
use crate::rate::Rate;
use crate::sys::Hits;
use crate::tenant::limits::{Limit, Row, TenantLimits};
use crate::tenant::slots::TenantSlots;
use crate::tenant_state::Tenants;
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// The limits of one tenant on one shard. Not allocated for a tenant that has never had a limit.
#[derive(Debug)]
pub(crate) struct Quota {
    pub limits: TenantLimits,
    pub hits: Hits,
    /// The CONNECT rate, counted on the home shard.
    pub connects: Option<Rate>,
    pub publishes: Option<Rate>,
    pub publish_bytes: Option<Rate>,
    /// Connections paused until there are tokens for their next packet, with its size in bytes, in arrival order.
    pub waiting: VecDeque<(ConnId, u64)>,
    /// When the rate timer fires.
    pub armed: Option<Mono>,
    /// Usage per shard. Used on the home shard of a spread tenant.
    pub accounting: Accounting,
    /// Usage on other nodes. Used on the home shard in a cluster.
    pub nodes: nodes::Nodes,
    /// Retained messages that are being committed, by topic.
    pub retaining: BTreeMap<Box<str>, retained::Retaining>,
    /// The number of topics and bytes that `retaining` adds.
    pub retaining_total: (u64, u64),
    /// Responses to requests from before this era are outdated, because the shard has since reported its full usage.
    pub first_era: u64,
    /// At least one limit applies to individual client packets.
    pub packets: bool,
}

impl Quota {
    fn new() -> Quota {
        Quota {
            limits: TenantLimits::default(),
            hits: Hits::default(),
            connects: None,
            publishes: None,
            publish_bytes: None,
            waiting: VecDeque::new(),
            armed: None,
            accounting: Accounting::default(),
            nodes: nodes::Nodes::default(),
            retaining: BTreeMap::new(),
            retaining_total: (0, 0),
            first_era: Default::default(),
            packets: false,
        }
    }

    /// Counts a hit if `value` exceeds a row's limit. Returns true only if it does and the limit is enforced.
    pub fn over(&mut self, row: Row, value: u64) -> bool {
        match self.limits.get(row) {
            Some(limit) if value > limit.value => self.hit(row, limit.observe),
            Some(_) | None => false,
        }
    }

    /// The totals over all shards of the counted rows that have a limit.
    pub fn held(&self) -> [Option<u64>; 4] {
        let mut held = self.accounting.totals().map(Some);
        for (held, row) in held.iter_mut().zip(accounting::COUNTED) {
            *held = held.filter(|_| self.limits.get(row).is_some());
        }
        held
    }

    /// Counts a limit hit. Returns true if the limit is enforced.
    pub fn hit(&mut self, row: Row, observe: bool) -> bool {
        self.hits.count(row, observe);
        !observe
    }

    /// Applies new limits and adjusts the token buckets to them. `leased` is true for a spread tenant, whose
    /// shards get their publish tokens from the home shard.
    fn take_limits(&mut self, limits: TenantLimits, leased: bool, now: Mono) {
        self.limits = limits;
        let limits = &self.limits;
        let renew = |rate: &mut Option<Rate>, row, leased: bool| {
            let Some(Limit { value, observe }) = limits.get(row) else {
                *rate = None;
                return;
            };
            match rate {
                Some(rate) => rate.change(value, observe, now),
                None if leased => *rate = Some(Rate::leased(value, observe, now)),
                None => *rate = Some(Rate::new(value, observe, now)),
            }
        };
        renew(&mut self.connects, Row::ConnectsPerSecond, false);
        renew(&mut self.publishes, Row::PublishesPerSecond, leased);
        renew(&mut self.publish_bytes, Row::PublishBytesPerSecond, leased);
        for (index, row) in accounting::LEASED.into_iter().enumerate() {
            if leased {
                renew(&mut self.accounting.masters[index], row, false);
            }
        }
        let packet_rows = [
            Row::Subscriptions,
            Row::SubscriptionsPerClient,
            Row::PublishesPerSecond,
            Row::PublishBytesPerSecond,
            Row::RetainedMessages,
            Row::RetainedBytes,
            Row::PacketSize,
            Row::TopicBytes,
            Row::TopicLevels,
            Row::MaxQos,
            Row::ReceiveMaximum,
            Row::TopicAliasMaximum,
            Row::Wildcards,
            Row::SharedSubscriptions,
            Row::Retain,
        ];
        self.packets = packet_rows.into_iter().any(|row| limits.get(row).is_some());
    }
}

/// An operation that is waiting for a home shard's response.
#[derive(Debug)]
pub(crate) enum PendingRequest {
    Connect { conn: ConnId, admission: Box<Admission> },
    Filters { conn: ConnId },
    Group { from: ShardIx, join: Box<GroupJoin> },
    Retain { conn: ConnId, tenant: TenantId, topic: Box<str>, size: u64 },
}

/// Tenant limits on one shard, and the requests that wait for a tenant's home shard.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    /// A tenant that has never had a limit has no entry.
    tenants: TenantSlots<Quota>,
    pending: BTreeMap<u64, PendingRequest>,
    /// `Some` while a starting edge loads its offline sessions.
    loading: Option<loading::HeldRequests>,
}

crate::field::fields! { Quotas { tenants, pending, loading } }

/// Work that a response from a home shard has unblocked.
#[derive(Debug)]
#[must_use]
pub(crate) enum Unblocked {
    /// A CONNECT is over a limit.
    Refuse(ConnId, Reason),
    /// A join that creates a group. Unless the response is `current`, the request must be repeated.
    Join { from: ShardIx, join: Box<GroupJoin>, granted: bool, current: bool },
    /// Publish tokens have arrived.
    Publishers(TenantId),
}

impl Quotas {
    fn quota_ref(&self, tenant: TenantId) -> Option<&Quota> {
        self.tenants.get(tenant)
    }

    /// Whether the tenant has a limit that is checked for each packet.
    pub(crate) fn limits_packets(&self, tenant: TenantId) -> bool {
        self.quota_ref(tenant).is_some_and(|quota| quota.packets)
            || self.awaits_loading(tenant, Row::SharedGroups)
    }

    /// The totals over all shards of the counted rows that have a limit.
    pub(crate) fn totals(&self, tenant: TenantId) -> Option<[Option<u64>; 4]> {
        self.quota_ref(tenant).map(Quota::held)
    }

    pub(crate) fn pending_requests(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn forget_tenant(&mut self, tenant: TenantId) {
        self.tenants.remove(tenant);
    }

    /// Applies the limits of all tenants.
    pub(crate) fn apply_limits(&mut self, cx: &mut Context) {
        let all = Vec::from_iter(cx.tenants.ids_from(0));
        self.apply_limits_of(cx, &all);
    }

    /// Applies the limits of these tenants, which must have state on this shard.
    pub(crate) fn apply_limits_of(&mut self, cx: &mut Context, changed: &[TenantId]) {
        let may_have_connections = changed.iter().any(|id| id.0 < self.tenants.end());
        let now = cx.clients.now.mono;
        self.tenants.extend_to(cx.tenants.len() as u32);
        for &id in changed {
            let Some(tenant) = cx.tenants.get(id.0 as usize) else { continue };
            let limits = cx.tenancy.limits.of(id);
            let leased = cx.is_spread(id);
            cx.clients.take_delivery_limits(id, &limits, leased);
            if self.tenants.get(id).is_none() && (limits.is_empty() || tenant.name.is_empty()) {
                continue;
            }
            let quota = self.tenants.get_or_insert_with(id, Quota::new);
            quota.take_limits(limits, leased, now);
            if !self.pending.is_empty() {
                quota.first_era = cx.rules_version;
            }
            self.report_usage(cx, id);
            // Recheck waiting work: the limit may have been changed or removed.
            self.arm_rates(cx, id, 1);
        }
        if !may_have_connections {
            return;
        }
        for conn in cx.clients.conns.iter_mut().flatten() {
            let packets = self.limits_packets(conn.tenant());
            let session = cx.clients.sessions.get(conn.session().idx, conn.session().generation);
            let deliveries = cx.clients.rates.get(conn.tenant()).is_some()
                && !session.is_some_and(|session| crate::identity::is_exempt_session(session.client_id()));
            conn.quota_mut().apply_limits(packets, deliveries);
        }
    }

    fn quota(&mut self, tenant: TenantId) -> Option<&mut Quota> {
        self.tenants.get_mut(tenant)
    }

    /// The limit of a row, if the tenant has one.
    pub(crate) fn limit(&self, tenant: TenantId, row: Row) -> Option<Limit> {
        self.quota_ref(tenant)?.limits.get(row)
    }

    /// Counts a hit if `value` exceeds the tenant's limit for `row`. Returns true only if it does and the
    /// limit is enforced.
    pub(crate) fn over(&mut self, tenant: TenantId, row: Row, value: u64) -> bool {
        self.quota(tenant).is_some_and(|q| q.over(row, value))
    }

    /// Checks locally whether one more unit of a counted row is allowed. Returns false if the limit refuses it.
    pub(crate) fn acquire_local(&mut self, tenants: &Tenants, tenant: TenantId, row: Row) -> bool {
        let used = tenants.usage(tenant).of(row).unwrap_or(0);
        let elsewhere = self.quota(tenant).map_or(0, |q| q.used_on_other_nodes(row));
        !self.over(tenant, row, used + elsewhere + 1)
    }

    /// Schedules a recheck of work that is waiting for tokens, after `micros` microseconds.
    fn arm_rates(&mut self, cx: &mut Context, tenant: TenantId, micros: u64) {
        // Waking for every token would cost more than allowing a small burst.
        let at = cx.clients.now.mono.after_micros(micros.clamp(5_000, 1_000_000));
        let Some(quota) = self.quota(tenant) else { return };
        if quota.armed.is_none_or(|armed| at < armed) {
            quota.armed = Some(at);
            cx.set_timer(at, Timer::Rates(tenant));
        }
    }

    /// Handles the rate timer. Returns false if it is outdated.
    pub(crate) fn refill(&mut self, cx: &mut Context, tenant: TenantId) -> bool {
        let now = cx.clients.now.mono;
        let due = self.quota(tenant).is_some_and(|quota| quota.armed.take_if(|at| *at <= now).is_some());
        if due {
            self.serve_leases(cx, tenant);
        }
        due
    }

    /// The limits, usage and limit hits of one tenant on this shard.
    pub(crate) fn usage_of(
        &self,
        clients: &Clients,
        tenants: &Tenants,
        id: crate::ids::TenantId,
    ) -> Option<crate::sys::TenantUsage> {
        if id.0 >= self.tenants.end() {
            return None;
        }
        let quota = self.tenants.get(id);
        let mut hits = quota.map(|q| q.hits.clone()).unwrap_or_default();
        for (row, [enforced, observed]) in deliver::delivery_hits(clients, id) {
            hits.enforced[row as usize] += enforced;
            hits.observed[row as usize] += observed;
        }
        let limits = quota.as_ref().map(|q| q.limits.clone()).unwrap_or_default();
        Some(crate::sys::TenantUsage { limits, usage: tenants.usage(id), hits })
    }
}

/// Sends a message to a tenant's home shard.
fn send_home(cx: &mut Context, tenant: TenantId, msg: QuotaMsg) {
    let home = cx.home(tenant);
    cx.send(home, PeerMsg::Quota(Box::new(msg)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::fixture::*;

    fn limited(shards: u16, name: &str, limit: Limit) -> (Quotas, Context) {
        let (mut quotas, mut cx, mut limits) = (Quotas::default(), context(shards), TenantLimits::default());
        limits.set(name, Some(limit)).unwrap();
        cx.tenancy.limits.give(TENANT, limits);
        quotas.apply_limits(&mut cx);
        (quotas, cx)
    }

    #[test]
    fn an_observe_only_limit_counts_violations_without_refusing() {
        for observe in [false, true] {
            let (mut quotas, mut cx) = limited(1, "connections", Limit { value: 1, observe });
            assert!(quotas.acquire_local(&cx.tenants, TENANT, Row::Connections));
            cx.tenants[0].usage.connections = 1;
            assert_eq!(quotas.acquire_local(&cx.tenants, TENANT, Row::Connections), observe);
            assert_eq!(
                quotas.usage_of(&cx.clients, &cx.tenants, TENANT).unwrap().hits.observed
                    [Row::Connections as usize],
                u64::from(observe)
            );
        }
    }

    #[test]
    fn a_shards_quota_usage_report_replaces_only_that_shards_share_of_the_total() {
        let (mut quotas, mut cx) = limited(8, "connections", Limit { value: 9, observe: false });
        let took = |n| QuotaMsg::Took { tenant: TENANT, row: Row::Connections, n };
        for (shard, msg) in
            [(1, took(3)), (2, took(4)), (1, QuotaMsg::Use { tenant: TENANT, used: [1, 0, 0, 0] })]
        {
            assert!(quotas.receive(&mut cx, ShardIx(shard), msg).is_none());
        }
        assert_eq!(quotas.totals(TENANT), Some([Some(5), None, None, None]));
    }

    #[test]
    fn a_retained_message_releases_its_reserved_quota_when_its_commit_fails() {
        let (mut quotas, mut cx) = limited(1, "retained_messages", Limit { value: 1, observe: false });
        assert_eq!(quotas.hold_retained(&mut cx.tenants, TENANT, "a", 1), (true, false));
        assert_eq!(quotas.hold_retained(&mut cx.tenants, TENANT, "b", 1), (false, true));
        quotas.retain_failed(&mut cx, TENANT, "a");
        assert_eq!(quotas.hold_retained(&mut cx.tenants, TENANT, "b", 1), (true, false));
    }
}
