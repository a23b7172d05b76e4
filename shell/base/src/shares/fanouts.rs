//! How many deliveries one message of a tenant causes on all shards together. The shard that reads a message does not know
//! that, so each shard reports what it has seen.

use arc_swap::ArcSwap;
use mast_core::ids::{ShardIx, TenantId};
use mast_core::time::Mono;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// A report counts for this long, so that a tenant gains nothing by alternating cheap and expensive messages.
const LIFETIME_MICROS: u64 = 30_000_000;

/// A shard's latest report about a tenant.
#[derive(Clone, Copy, Debug)]
struct Report {
    deliveries: usize,
    at: Mono,
}

impl Report {
    fn is_younger_than(self, micros: u64, now: Mono) -> bool {
        now.0.saturating_sub(self.at.0) < micros
    }
}

/// One tenant's reports.
#[derive(Debug, Default)]
struct Reports(Mutex<BTreeMap<ShardIx, Report>>);

impl Reports {
    /// A tenant without reports is just being added.
    fn have_expired(&self, now: Mono) -> bool {
        let reports = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        !reports.is_empty() && !reports.values().any(|report| report.is_younger_than(LIFETIME_MICROS, now))
    }
}

#[derive(Debug, Default)]
pub struct Fanouts {
    /// A tenant is added at its first expensive message, which also removes those whose reports have expired.
    by_tenant: ArcSwap<BTreeMap<TenantId, Arc<Reports>>>,
}

impl Fanouts {
    /// Notes that a message has caused `deliveries` on one shard.
    pub fn report(&self, tenant: TenantId, shard: ShardIx, deliveries: usize, now: Mono) {
        if !self.by_tenant.load().contains_key(&tenant) {
            self.by_tenant.rcu(|all| {
                let mut all = BTreeMap::clone(all);
                all.retain(|_, reports| !reports.have_expired(now));
                all.entry(tenant).or_default();
                all
            });
        }
        if let Some(reports) = self.by_tenant.load().get(&tenant) {
            let mut reports = reports.0.lock().unwrap_or_else(PoisonError::into_inner);
            let is_outdone =
                |old: &Report| old.deliveries > deliveries && old.is_younger_than(LIFETIME_MICROS, now);
            if !reports.get(&shard).is_some_and(is_outdone) {
                reports.insert(shard, Report { deliveries, at: now });
            }
        }
    }

    /// The deliveries of the tenant's most expensive recent message. At least 1.
    pub fn of(&self, tenant: TenantId, now: Mono) -> usize {
        let all = self.by_tenant.load();
        let Some(reports) = all.get(&tenant) else { return 1 };
        let reports = reports.0.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = reports.values().filter(|report| report.is_younger_than(LIFETIME_MICROS, now));
        recent.map(|report| report.deliveries).sum::<usize>().max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_recent_reports_of_all_shards_add_up() {
        let (fanouts, tenant) = (Fanouts::default(), TenantId(3));
        fanouts.report(tenant, ShardIx(0), 100, Mono(0));
        fanouts.report(tenant, ShardIx(0), 5, Mono(1));
        fanouts.report(tenant, ShardIx(1), 20, Mono(10));
        assert_eq!((fanouts.of(tenant, Mono(10)), fanouts.of(TenantId(4), Mono(10))), (120, 1));
        assert_eq!(fanouts.of(tenant, Mono(LIFETIME_MICROS)), 20);
        assert_eq!(fanouts.of(tenant, Mono(2 * LIFETIME_MICROS)), 1);
    }

    #[test]
    fn tenants_without_recent_reports_are_forgotten() {
        let fanouts = Fanouts::default();
        for id in 0..100 {
            fanouts.report(TenantId(id), ShardIx(0), 100, Mono(u64::from(id) * LIFETIME_MICROS / 2));
        }
        assert_eq!(Vec::from_iter(fanouts.by_tenant.load().keys().copied()), [TenantId(98), TenantId(99)]);
    }
}
