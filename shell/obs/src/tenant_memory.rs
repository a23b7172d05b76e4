//! Attributes memory to tenants, and decides whom memory pressure affects.
//!
//! The shards report estimates, which serve only to compare tenants; the thresholds apply to the measured memory of the
//! process. A tenant is *protected* from them while it holds less than its reservation, or less than half of its weighted
//! part of what all tenants hold.

use arc_swap::{ArcSwap, ArcSwapOption};
use mast_base::shares::{Entitlement, is_within_share};
use mast_base::sync::lock;
use mast_core::ids::{ShardIx, TenantId};
use mast_core::tenant::memory::{Footprint, Restriction, Restrictions};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A kind of memory is a cause of pressure if it is at least one in this many bytes of its tenant's.
const MAJOR_PART: u64 = 4;
/// It must also be at least one in this many bytes of the budget.
const NOTABLE_PART: u64 = 64;
/// Small tenants together may count on one in this many bytes of the budget being free, even if larger ones took it all.
const LAST_FREE_PART: u64 = 32;
/// That amount shrinks by one byte for this many above the budget, so it is gone at 125 %.
const LAST_FREE_DECLINE: u64 = 8;
/// Clients that were paused inside a large packet for this long are disconnected, because nothing else frees that memory.
const MAX_INPUT_PAUSE: Duration = Duration::from_secs(5);

/// One measurement of the process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measurement {
    pub used: u64,
    pub budget: u64,
    /// The number of thresholds that are reached.
    pub level: u8,
    /// How long publishers have been paused.
    pub paused_for: Duration,
}

/// What the shards do not know about the tenants.
#[derive(Debug, Default)]
pub struct Tenancy {
    /// The broker has more than one tenant.
    pub is_shared: bool,
    /// The entitlements that differ from the default.
    pub entitlements: BTreeMap<TenantId, Entitlement>,
    /// The bytes of each tenant's topics in the index of the embedded store.
    pub log_topics: BTreeMap<TenantId, u64>,
}

impl Tenancy {
    fn entitlement_of(&self, tenant: TenantId) -> Entitlement {
        self.entitlements.get(&tenant).copied().unwrap_or_default()
    }

    /// `totals` is the result of [`Tenancy::totals`].
    fn is_small(&self, tenant: TenantId, held: u64, totals: (u64, u64)) -> bool {
        let (total, weights) = totals;
        let entitlement = self.entitlement_of(tenant);
        held < entitlement.reserved_memory.max(total / weights * u64::from(entitlement.weight) / 2)
    }

    /// The sum of these tenants' memory, and of their weights.
    fn totals(&self, footprints: &BTreeMap<TenantId, Footprint>) -> (u64, u64) {
        let weights = footprints.keys().map(|tenant| u64::from(self.entitlement_of(*tenant).weight));
        (footprints.values().map(Footprint::total).sum(), weights.sum())
    }
}

#[derive(Debug, Default)]
struct Reports {
    by_shard: BTreeMap<ShardIx, BTreeMap<TenantId, Footprint>>,
    /// The bytes of each [`RestoreCharge`].
    restores: BTreeMap<TenantId, u64>,
    /// The sum over all shards, until one reports again.
    sum: Option<Arc<BTreeMap<TenantId, Footprint>>>,
}

/// Attributes the memory of a running restore to its tenant, until it is dropped.
#[derive(Debug)]
pub struct RestoreCharge<'a> {
    memory: &'a TenantMemory,
    tenant: TenantId,
}

impl Drop for RestoreCharge<'_> {
    fn drop(&mut self) {
        let mut reports = lock(&self.memory.reports);
        reports.restores.remove(&self.tenant);
        reports.sum = None;
    }
}

/// The tenants' memory, and the restrictions that follow from it.
#[derive(Debug, Default)]
pub struct TenantMemory {
    reports: Mutex<Reports>,
    tenancy: ArcSwap<Tenancy>,
    /// `None` without pressure, or if no tenant is known to hold anything.
    restrictions: ArcSwapOption<Restrictions>,
}

impl TenantMemory {
    /// Replaces a shard's estimates.
    pub fn report(&self, shard: ShardIx, footprints: BTreeMap<TenantId, Footprint>) {
        let mut reports = lock(&self.reports);
        reports.by_shard.insert(shard, footprints);
        reports.sum = None;
    }

    /// No shard reports the sessions that a restore is loading. Without a charge, their pressure would affect the other tenants.
    #[must_use]
    pub fn charge_restore(&self, tenant: TenantId, bytes: u64) -> RestoreCharge<'_> {
        let mut reports = lock(&self.reports);
        reports.restores.insert(tenant, bytes);
        reports.sum = None;
        RestoreCharge { memory: self, tenant }
    }

    pub fn set_tenancy(&self, tenancy: Tenancy) {
        self.tenancy.store(Arc::new(tenancy));
        lock(&self.reports).sum = None;
    }

    /// The estimates for the tenants that hold anything.
    pub fn footprints(&self) -> Arc<BTreeMap<TenantId, Footprint>> {
        let Reports { by_shard, restores, sum } = &mut *lock(&self.reports);
        Arc::clone(sum.get_or_insert_with(|| {
            let mut sum: BTreeMap<TenantId, Footprint> = BTreeMap::new();
            for (tenant, footprint) in by_shard.values().flatten() {
                sum.entry(*tenant).or_default().add(footprint);
            }
            for (tenant, bytes) in &*restores {
                sum.entry(*tenant).or_default().clients += bytes;
            }
            for (tenant, bytes) in &self.tenancy.load().log_topics {
                sum.entry(*tenant).or_default().output += bytes;
            }
            Arc::new(sum)
        }))
    }

    /// The `count` tenants that hold the most, largest first.
    pub fn largest(&self, count: usize) -> Vec<(TenantId, Footprint)> {
        let mut all =
            Vec::from_iter(self.footprints().iter().map(|(tenant, footprint)| (*tenant, *footprint)));
        all.sort_by_key(|(_, footprint)| std::cmp::Reverse(footprint.total()));
        all.truncate(count);
        all
    }

    /// The restrictions for the shards.
    pub fn restrictions(&self) -> Arc<Restrictions> {
        self.restrictions.load_full().unwrap_or_default()
    }

    /// Whether the current pressure leaves a tenant alone.
    pub fn protects(&self, tenant: TenantId) -> bool {
        let restrictions = self.restrictions.load();
        self.tenancy.load().is_shared && restrictions.as_ref().is_some_and(|all| all.of(tenant).is_none())
    }

    /// Whether a tenant holds less than its reservation, or less than half of its weighted part of what all tenants hold.
    pub fn is_small(&self, tenant: TenantId) -> bool {
        let (tenancy, footprints) = (self.tenancy.load(), self.footprints());
        let Some(held) = footprints.get(&tenant).map(Footprint::total) else { return false };
        tenancy.is_small(tenant, held, tenancy.totals(&footprints))
    }

    /// The tenants for which [`TenantMemory::is_small`] holds.
    pub(super) fn small_tenants(&self) -> Vec<TenantId> {
        let tenancy = self.tenancy.load();
        let footprints = self.footprints();
        let totals = tenancy.totals(&footprints);
        let small = footprints
            .iter()
            .filter(|(tenant, footprint)| tenancy.is_small(**tenant, footprint.total(), totals));
        small.map(|(tenant, _)| *tenant).collect()
    }

    /// The reserved memory that its tenants do not use. Others must leave it free, up to half of the budget.
    pub(super) fn unused_reservations(&self, budget: u64) -> u64 {
        let tenancy = self.tenancy.load();
        if tenancy.entitlements.is_empty() {
            return 0;
        }
        let footprints = self.footprints();
        let unused = tenancy.entitlements.iter().map(|(tenant, entitlement)| {
            entitlement.reserved_memory.saturating_sub(footprints.get(tenant).map_or(0, Footprint::total))
        });
        unused.fold(0, u64::saturating_add).min(budget / 2)
    }

    /// Updates the restrictions. Returns true if the shards should shed load.
    pub(super) fn restrict(&self, measurement: Measurement) -> bool {
        let Measurement { used, budget, level, .. } = measurement;
        if level == 0 {
            self.restrictions.store(None);
            return false;
        }
        let (tenancy, footprints) = (self.tenancy.load(), self.footprints());
        let (total, weights) = tenancy.totals(&footprints);
        let (mut restrictions, mut sheds) = (Restrictions::default(), level == 3);
        let last_free =
            (budget / LAST_FREE_PART).saturating_sub(used.saturating_sub(budget) / LAST_FREE_DECLINE);
        let free = budget.saturating_sub(used).max(last_free / weights.max(1));
        for (tenant, footprint) in footprints.iter() {
            let (Entitlement { weight, reserved_memory, .. }, held) =
                (tenancy.entitlement_of(*tenant), footprint.total());
            let is_small =
                held < total / weights * u64::from(weight) / 2 && is_within_share(held, free, weight);
            if !(is_small || held <= reserved_memory && used < budget) {
                let restriction = restriction_of(footprint, measurement, footprints.len() > 1);
                sheds |= restriction.shed_input;
                restrictions.insert(*tenant, restriction);
            }
        }
        let has_room = self.unused_reservations(budget) > 0 && used < budget;
        self.restrictions.store((has_room || !restrictions.is_empty()).then(|| Arc::new(restrictions)));
        sheds
    }
}

/// The restriction of a tenant that is not protected. It loses QoS 1 and 2 messages in flight only for the
/// sake of other tenants.
fn restriction_of(footprint: &Footprint, measurement: Measurement, has_neighbours: bool) -> Restriction {
    let Measurement { budget, level, paused_for, .. } = measurement;
    let is_cause =
        |bytes: u64| bytes >= footprint.total() / MAJOR_PART && (level > 1 || bytes >= budget / NOTABLE_PART);
    Restriction {
        subscriptions: is_cause(footprint.subscriptions),
        retained: is_cause(footprint.retained),
        output: is_cause(footprint.output),
        shed_input: is_cause(footprint.input) && (level == 3 || paused_for >= MAX_INPUT_PAUSE),
        shed_qos0: level == 3,
        shed_consumers: level == 3 && has_neighbours,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const TENANTS: [TenantId; 3] = [TenantId(0), TenantId(1), TenantId(2)];

    /// Tenants with these MiB of retained messages, and the second with the given entitlement.
    fn holding(mib: &[u64], second: Entitlement) -> TenantMemory {
        let memory = TenantMemory::default();
        let footprints = TENANTS.iter().zip(mib).map(|(tenant, mib)| {
            let footprint = Footprint { retained: mib * MIB, ..Footprint::default() };
            (*tenant, footprint)
        });
        memory.report(ShardIx(0), footprints.collect());
        memory.set_tenancy(Tenancy {
            is_shared: true,
            entitlements: [(TENANTS[1], second)].into(),
            ..Tenancy::default()
        });
        memory
    }

    fn protected(memory: &TenantMemory, used_mib: u64) -> [bool; 3] {
        memory.restrict(Measurement {
            used: used_mib * MIB,
            budget: 100 * MIB,
            level: 1,
            paused_for: Duration::ZERO,
        });
        TENANTS.map(|tenant| memory.protects(tenant))
    }

    #[test]
    fn pressure_spares_small_and_new_tenants() {
        let memory = holding(&[60, 10], Entitlement::default());
        assert!(!memory.is_small(TENANTS[0]) && memory.is_small(TENANTS[1]));
        assert_eq!(protected(&memory, 81), [false, true, true]);
        assert!(
            memory.restrictions().of(TENANTS[0]).is_some_and(|large| large.retained && !large.subscriptions)
        );
        // A small tenant cannot take all that is left either.
        assert_eq!(protected(&memory, 98), [false, false, true]);
    }

    #[test]
    fn a_very_small_tenant_is_spared_when_a_large_one_has_exceeded_the_budget() {
        let memory = holding(&[90, 1], Entitlement::default());
        assert_eq!(protected(&memory, 105), [false, true, true]);
        assert_eq!(protected(&memory, 125), [false, false, true]);
    }

    #[test]
    fn the_pressure_of_a_restore_spares_the_only_tenant_with_clients() {
        let memory = holding(&[1], Entitlement::default());
        let charge = memory.charge_restore(TENANTS[1], 25 * MIB);
        assert_eq!(protected(&memory, 91), [true, false, true]);
        drop(charge);
        assert_eq!(protected(&memory, 91), [false, true, true]);
    }

    #[test]
    fn equal_tenants_are_all_restricted() {
        assert_eq!(protected(&holding(&[20, 21, 22], Entitlement::default()), 81), [false; 3]);
    }

    #[test]
    fn a_weight_or_a_reservation_protects_a_larger_tenant() {
        let (default, held) = (Entitlement::default(), [45, 25]);
        assert_eq!(protected(&holding(&held, default), 81), [false, false, true]);
        assert_eq!(protected(&holding(&held, Entitlement { weight: 4, ..default }), 81), [false, true, true]);
        let reserved = holding(&held, Entitlement { reserved_memory: 30 * MIB, ..default });
        assert_eq!(protected(&reserved, 81), [false, true, true]);
        assert_eq!(reserved.unused_reservations(100 * MIB), 5 * MIB);
    }

    #[test]
    fn nobody_is_spared_if_the_memory_belongs_to_no_tenant() {
        assert_eq!(protected(&holding(&[], Entitlement::default()), 81), [false; 3]);
    }
}
