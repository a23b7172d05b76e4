//! Connects the parts that charge memory and storage to tenants, and reports every tenant's shares as metrics.

use arc_swap::ArcSwap;
use mast_admin::Admin;
use mast_base::shares::{Account, Shares};
use mast_base::ticks::until_tick;
use mast_core::tenant::registry::Registry;
use mast_obs::Metrics;
use mast_obs::memory::Pressure;
use mast_obs::metrics::Samples;
use mast_obs::tenant_memory::Tenancy;
use mast_runtime::driver::metrics::OTHER;
use mast_runtime::store_handle::StoreHandle;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The longest time between two exchanges. They are more frequent while memory is tight.
const INTERVAL: Duration = Duration::from_secs(1);

/// Tells the memory watcher and the store what only the other knows, until the future is dropped.
pub(super) async fn exchange(admin: Arc<Admin>, pressure: Arc<Pressure>) {
    loop {
        let (registry, by_name) = (admin.control.registry(), admin.control.auth.shares().entitlements());
        let entitlements: BTreeMap<_, _> = by_name
            .iter()
            .filter_map(|(name, entitlement)| Some((registry.id(name)?, *entitlement)))
            .collect();
        let mut log_topics = BTreeMap::new();
        match admin.control.store() {
            StoreHandle::Own(store) => {
                store.set_entitlements(entitlements.clone());
                log_topics = store.topic_memory();
            }
            StoreHandle::Shared(store) => store.log().set_entitlements(Arc::clone(&by_name)),
        }
        pressure.tenants().set_tenancy(Tenancy {
            is_shared: registry.ids().nth(1).is_some(),
            entitlements,
            log_topics,
        });
        tokio::time::timeout(until_tick(INTERVAL), pressure.tight()).await.unwrap_or_default();
    }
}

/// Registers the metrics. The `max_tenants` first tenants get their own series.
pub(super) fn register(
    metrics: &Metrics,
    (shares, pressure): (Arc<Shares>, Arc<Pressure>),
    registry: Arc<ArcSwap<Registry>>,
    max_tenants: usize,
) {
    metrics.register(move |out| {
        let registry = registry.load();
        let last = registry.ids().take(max_tenants).last();
        let label = |id| registry.name(id).filter(|_| Some(id) <= last).unwrap_or(OTHER);
        let mut memory: BTreeMap<&str, u64> = BTreeMap::new();
        for (tenant, footprint) in pressure.tenants().footprints().iter() {
            *memory.entry(label(*tenant)).or_default() += footprint.total();
        }
        for (tenant, bytes) in memory {
            let help = "Estimated memory of a tenant's clients, subscriptions and messages.";
            out.gauge("mast_tenant_memory_bytes", help, &[("tenant", tenant)], bytes);
        }
        let mut pools: BTreeMap<&str, (u64, BTreeMap<&str, Account>)> = BTreeMap::new();
        for pool in shares.pools() {
            let (capacity, accounts) = pools.entry(pool.resource()).or_default();
            *capacity = capacity.saturating_add(pool.capacity());
            for (tenant, account) in pool.accounts() {
                let sum = accounts.entry(registry.id(&tenant).map_or(OTHER, label)).or_default();
                (sum.held, sum.refusals) = (sum.held + account.held, sum.refusals + account.refusals);
            }
        }
        pools
            .iter()
            .for_each(|(resource, (capacity, accounts))| pool_samples(out, resource, *capacity, accounts));
    });
}

fn pool_samples(out: &mut Samples, resource: &str, capacity: u64, accounts: &BTreeMap<&str, Account>) {
    out.gauge(
        "mast_share_capacity",
        "The size of a resource that tenants share.",
        &[("resource", resource)],
        capacity,
    );
    for (tenant, account) in accounts {
        let labels = &[("tenant", *tenant), ("resource", resource)];
        out.gauge(
            "mast_tenant_share_held",
            "How much of a shared resource a tenant holds.",
            labels,
            account.held,
        );
        let help = "Requests that were refused because the tenant had its fair share of a resource.";
        out.counter("mast_tenant_share_refusals_total", help, labels, account.refusals);
    }
}
