//! Read-only views of a shard, for metrics and for the simulator's checks.

use crate::authz::Denials;
use crate::conn::Conn;
use crate::group::memberships::Place;
use crate::shard::Shard;
use crate::sys::Counters;
use crate::sys::drops::TenantDrops;
use crate::topic;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;

/// The number of objects of each kind in a shard. Timer wheel entries are not counted, because they are never
/// cancelled and expire soon by themselves.
///
/// `gates` counts pending SUBACKs and UNSUBACKs, `tokens` requests that await a response, `scans` scans of
/// retained messages, `work` entries of the fan-out queue, and `absences` the expiry and will deadlines of
/// offline sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is named for what it counts")]
pub struct Census {
    pub connections: usize,
    pub sessions: usize,
    pub operations: usize,
    pub gates: usize,
    pub tokens: usize,
    pub scans: usize,
    pub groups: usize,
    pub work: usize,
    pub absences: usize,
    pub clients: usize,
    pub filters: usize,
    pub connected: u64,
    pub counted_sessions: u64,
    pub subscriptions: u64,
    pub own_interest: usize,
    pub remote_interest: usize,
}

impl Shard {
    /// The driver of a single node passes this to the store with the low-water marks. `None` during a restore. It has no
    /// influence on any output.
    pub fn take_log_needs(&mut self) -> Option<crate::store::needs::LogNeeds> {
        super::log_needs::take(&mut self.cx, &self.groups, &self.discards)
    }

    /// The shard's cumulative counters.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.cx.clients.counters
    }

    /// The number of receipts that this shard has stored, by status.
    #[must_use]
    pub fn receipt_counts(&self) -> alloc::vec::Vec<(&'static str, u64)> {
        self.receipts.counts()
    }

    /// Name and counters of every tenant that was not removed.
    pub fn tenant_counters(&self) -> impl Iterator<Item = (&str, &crate::sys::TenantCounters)> {
        let served = self.cx.tenancy.registry.ids().filter_map(|id| self.cx.tenants.get(id.0 as usize));
        served.map(|t| (&*t.name, &t.counters))
    }

    /// Name and drop statistics of every tenant that was not removed and has dropped messages.
    pub fn dropped(&self) -> impl Iterator<Item = (&str, &TenantDrops)> {
        let ids = self.cx.tenancy.registry.ids();
        ids.filter_map(|id| Some((&*self.cx.tenants.get(id.0 as usize)?.name, self.cx.clients.drops.of(id)?)))
    }

    /// The messages that this shard has dropped since its start.
    #[inline]
    #[must_use]
    pub fn drop_counts(&self) -> crate::sys::drops::DropCounts {
        self.cx.clients.drops.counts()
    }

    /// Name, limits and usage of every tenant that was not removed, as counted by this shard.
    pub fn tenant_usage(&self) -> impl Iterator<Item = (&str, crate::sys::TenantUsage)> {
        let named = |id: crate::ids::TenantId| self.cx.tenants.get(id.0 as usize).map(|t| &*t.name);
        self.cx.tenancy.registry.ids().filter_map(move |id| {
            Some((named(id)?, self.quotas.usage_of(&self.cx.clients, &self.cx.tenants, id)?))
        })
    }

    /// Continues a measurement of the tenants' memory for `rows` connections and sessions. Returns true when it is
    /// complete.
    pub fn measure_memory(&self, sweep: &mut super::MemorySweep, rows: u32) -> bool {
        sweep.step(&self.cx, |from| self.groups.queues_from(from), rows)
    }

    /// The active restrictions.
    #[must_use]
    pub fn restrictions(&self) -> &crate::tenant::memory::Restrictions {
        &self.cx.restrictions
    }

    /// Recomputes a tenant's usage from this shard's connections, sessions, groups and retained index.
    /// [`Shard::tenant_usage`] must agree with it whenever no operation is in flight.
    #[must_use]
    pub fn recount(&self, name: &str) -> crate::sys::Usage {
        let mut usage = crate::sys::Usage::default();
        let Some(id) = self.cx.tenancy.registry.id(name) else { return usage };
        let Some(tenant) = self.cx.tenants.get(id.0 as usize) else { return usage };
        let online = |c: &&Conn| c.tenant() == id && c.is_online();
        let conns = self.cx.clients.conns.iter().filter_map(Option::as_deref).filter(|c| !c.is_connector());
        usage.connections = conns.filter(online).count() as u64;
        for session in self.cx.clients.sessions.of_tenant(id).map(|(_, held)| held.session()) {
            usage.persistent_sessions += u64::from(session.counts_as_persistent());
            usage.subscriptions += session.counted_subscriptions();
        }
        usage.shared_groups = self.groups.count(id) as u64;
        for (_, retained) in tenant.retained.iter().filter(|(topic, _)| crate::tenant_state::counts(topic)) {
            usage.retained_messages += 1;
            usage.retained_bytes += u64::from(retained.size);
        }
        usage
    }

    /// Number of a tenant's connections that carried their quota slot over from another node. The tenant may
    /// exceed its connection limit by this many.
    #[must_use]
    pub fn movers(&self, name: &str) -> u64 {
        let id = self.cx.tenancy.registry.id(name);
        let conns = self.cx.clients.conns.iter().filter_map(Option::as_deref);
        conns.filter(|c| Some(c.tenant()) == id && c.quota().is_moved()).count() as u64
    }

    /// The totals over all shards of a tenant's connections, persistent sessions, subscriptions and groups,
    /// each `None` if it has no limit. Available only on the home shard of a spread tenant with limits.
    #[must_use]
    pub fn quota_usage(&self, tenant: crate::ids::TenantId) -> Option<[Option<u64>; 4]> {
        if !self.cx.is_spread(tenant) || self.cx.home(tenant) != self.cx.me {
            return None;
        }
        self.quotas.totals(tenant)
    }

    /// Counts the shard's objects. Once all sessions have ended, every count must be zero.
    #[must_use]
    pub fn census(&self) -> Census {
        let (groups, joins) = self.groups.census();
        Census {
            connections: self.cx.clients.conns.iter().flatten().count(),
            sessions: self.cx.clients.sessions.len(),
            operations: self.cx.ops.len(),
            gates: self.pending_acks.len(),
            tokens: self.tokens.len()
                + joins
                + self.quotas.pending_requests()
                + self.cluster.as_ref().map_or(0, |c| c.loading().count()),
            scans: self.scans.len(),
            groups,
            work: self.work.len(),
            absences: self.deadlines.len(),
            clients: self.cx.tenants.iter().map(|t| t.clients.len()).sum(),
            filters: self
                .cx
                .tenants
                .iter()
                .map(|t| {
                    t.index().subscriber_count()
                        + t.durable().subscriber_count()
                        + t.away.subscriber_count()
                        + t.full.subscriber_count()
                })
                .sum(),
            connected: self.cx.tenants.iter().map(|t| t.counters.connected).sum(),
            counted_sessions: self.cx.tenants.iter().map(|t| t.counters.sessions).sum(),
            subscriptions: self.cx.tenants.iter().map(|t| t.counters.subscriptions).sum(),
            own_interest: self
                .cx
                .tenants
                .iter()
                .filter(|t| !t.own_live().is_empty() || !t.own_durable().is_empty())
                .count(),
            remote_interest: self
                .cx
                .tenants
                .iter()
                .flat_map(|t| &t.remote)
                .filter(|r| !r.live.is_empty() || !r.durable.is_empty())
                .count(),
        }
    }

    /// The group memberships that this shard's sessions subscribe to or are departing from, each with whether
    /// the session can receive now.
    #[must_use]
    pub fn places_wanted(&self) -> BTreeSet<(Place, bool)> {
        let mut places =
            BTreeSet::from_iter(self.groups.departing_places(&self.cx).map(|place| (place, false)));
        for (_, session) in self.cx.clients.sessions.active() {
            let conn = session.conn().and_then(|id| self.cx.clients.conns.get(id.idx as usize)?.as_deref());
            let online = conn.is_some_and(|conn| conn.is_online());
            for (filter, subscription) in session.subscriptions() {
                let Ok(Some(shared)) = topic::split_share(filter) else { continue };
                let reads = session.check_subscription(filter, subscription.options().qos).allowed;
                let place = Place {
                    tenant: session.tenant(),
                    group: Box::from(shared.group),
                    filter: Box::from(shared.filter),
                    session: session.uid(),
                };
                places.insert((place, online && reads && !crate::declared::is_anchor(session.client_id())));
            }
        }
        places
    }

    /// The memberships in the groups that this shard leads, each with whether the leader assigns messages to
    /// it.
    #[must_use]
    pub fn places_given(&self) -> BTreeSet<(Place, bool)> {
        self.groups.members()
    }

    /// The recorded authorization denials, by tenant.
    pub fn denials(&self) -> impl Iterator<Item = (&str, &Denials)> {
        self.cx.tenants.iter().filter_map(|t| Some((&*t.name, t.denials.as_deref()?)))
    }
}
