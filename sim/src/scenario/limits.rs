//! Adds tenant limits to scenarios. Some tenants get random limits that change during the run. The limits are lifted
//! when faults stop, because every client must then be able to reconnect and finish.

use super::Scenario;
use crate::draw::Draw;
use mast_core::tenant::limits::{Limit, TenantLimits};
use serde::{Deserialize, Serialize};

/// Replaces all limits of one tenant at a given time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimedLimits {
    /// When the limits start to apply.
    pub at_ms: u64,
    /// Index of the tenant.
    pub tenant: u8,
    /// For each limit: its name, its value, and whether it is only observed instead of enforced.
    pub rows: Vec<(String, u64, bool)>,
}

impl TimedLimits {
    /// Converts the limits to their `mast-core` form. An unknown name is skipped, or panics in a debug build.
    #[must_use]
    pub fn limits(&self) -> TenantLimits {
        let mut limits = TenantLimits::default();
        for (name, value, observe) in &self.rows {
            let set = limits.set(name, Some(Limit { value: *value, observe: *observe }));
            debug_assert!(set.is_ok(), "{name}");
        }
        limits
    }
}

/// The limits that a scenario may set, with their smallest and largest values.
const LIMIT_RANGES: [(&str, u64, u64); 11] = [
    ("connections", 1, 5),
    ("persistent_sessions", 1, 5),
    ("subscriptions", 1, 12),
    ("subscriptions_per_client", 1, 5),
    ("shared_groups", 1, 2),
    ("group_members", 1, 3),
    ("connects_per_second", 1, 5),
    ("publishes_per_second", 2, 50),
    ("publish_bytes_per_second", 200, 5_000),
    ("deliveries_per_second", 5, 100),
    ("delivery_bytes_per_second", 500, 10_000),
];

/// Adds random shard placements and tenant limits to some scenarios.
pub(super) fn add(scenario: &mut Scenario, d: &mut Draw) {
    let (placed, limited) = (d.chance(40), d.chance(40));
    if placed {
        scenario.topology.one_shard = (0..scenario.topology.tenants).map(|_| d.chance(60)).collect();
    }
    if !limited {
        return;
    }
    for tenant in 0..scenario.topology.tenants {
        if d.chance(30) {
            continue;
        }
        let changes = d.range(1, 3);
        for change in 0..changes {
            let at_ms = if change == 0 { 0 } else { d.range(1_000, scenario.calm_at_ms) };
            let mut rows = Vec::new();
            for (name, min, max) in LIMIT_RANGES {
                if d.chance(35) {
                    rows.push((name.to_owned(), d.range(min, max), d.chance(20)));
                }
            }
            scenario.limits.push(TimedLimits { at_ms, tenant, rows });
        }
        // Sometimes keep very high limits instead of none, so that quota accounting continues without refusing
        // anything.
        let still_counted = if d.chance(60) { &LIMIT_RANGES[..5] } else { &[] };
        let rows = still_counted.iter().map(|(name, ..)| ((*name).to_owned(), 1_000_000, false)).collect();
        scenario.limits.push(TimedLimits { at_ms: scenario.calm_at_ms, tenant, rows });
    }
    scenario.limits.sort_by_key(|l| l.at_ms);
}
