//! Checks tenant limits: usage must not exceed the active limits, and the shards' counts must match a recount.

use super::World;
use crate::scenario::{Fault, TimedFault};
use mast_core::ids::TenantId;
use mast_core::recording::Recorded;
use mast_core::sys::Usage;
use mast_core::tenant::limits::{Limits, Row};

/// The limits on counts, which usage must not exceed.
const COUNTED: [Row; 4] = [Row::Connections, Row::PersistentSessions, Row::Subscriptions, Row::SharedGroups];
/// The time within which all shards learn of changed limits or restored state.
const SETTLE_US: u64 = 1_000_000;
/// The time within which nodes learn of each other's usage, not counting network delay.
const PROPAGATION_US: u64 = 600_000;

/// The usage that each tenant may have. It can exceed a limit, because lowering a limit disconnects nobody.
#[derive(Debug, Default)]
pub(super) struct LimitCheck {
    /// Usage is not checked before this time.
    from: u64,
    /// The highest allowed usage, by tenant and limit. Empty until the first check, which takes it from the current usage.
    ceilings: Vec<[u64; 4]>,
    /// The state of the cluster check, by tenant and limit.
    overshoot: Vec<[Overshoot; 4]>,
}

/// Tracks one limit in a cluster. Nodes accept clients concurrently, so usage can overshoot until they learn of each
/// other's.
#[derive(Clone, Debug, Default)]
struct Overshoot {
    /// When usage was last below the limit, or a node's usage last fell. Other nodes may see that fall before they learn
    /// that the client has only moved to another node.
    below_at: u64,
    /// The usage of each node at the last check.
    held: Vec<u64>,
    /// The highest usage shortly after `below_at`.
    peak: u64,
    /// Since when usage has exceeded `peak`. A client that moves is counted twice for a moment.
    above_since: Option<u64>,
}

fn usage_of<'a>(shards: impl Iterator<Item = &'a Recorded>, tenant: usize) -> Usage {
    let mut sum = Usage::default();
    for shard in shards {
        if let Some((_, part)) = shard.tenant_usage().nth(tenant) {
            sum.add(&part.usage);
        }
    }
    sum
}

impl World {
    /// The limits that are active now.
    pub(super) fn limits(&self) -> Limits {
        let mut limits = Limits::default();
        for timed in &self.scenario.limits {
            // The edges of a joint run start before the scenario does.
            if self.started + timed.at_ms * 1000 <= self.now.max(self.started) {
                limits.give(TenantId(u32::from(timed.tenant)), timed.limits());
            }
        }
        limits
    }

    /// Suspends the check while changed limits or a new node's state propagate.
    pub(super) fn suspend_limit_check(&mut self) {
        let peers = self.scenario.world.peer_delay_us;
        // A node that had no limits before learns the other nodes' usage only from their next report.
        let settles = if self.nodes.len() > 1 { 3 * SETTLE_US } else { SETTLE_US };
        self.limit_check =
            LimitCheck { from: self.now + settles + 10 * peers, ceilings: Vec::new(), overshoot: Vec::new() };
    }

    fn usage(&self, tenant: usize) -> Usage {
        usage_of(self.nodes.iter().flatten().flat_map(|n| &n.shards), tenant)
    }

    /// Checks that no count exceeds its limit.
    pub(super) fn check_limits(&mut self) {
        if self.scenario.limits.is_empty() || self.now < self.limit_check.from || self.nodes[0].is_none() {
            return;
        }
        let limits = self.limits();
        let first_check = self.limit_check.ceilings.is_empty();
        for tenant in 0..usize::from(self.scenario.topology.tenants) {
            let usage = self.usage(tenant);
            let set = limits.of(TenantId(tenant as u32));
            let used = COUNTED.map(|row| usage.of(row).unwrap_or(0));
            let limit = COUNTED.map(|row| set.get(row).filter(|l| !l.observe).map_or(u64::MAX, |l| l.value));
            if self.nodes.len() > 1 {
                if first_check {
                    self.limit_check.ceilings.push(used);
                    let overshoot = Overshoot { below_at: self.now, ..Overshoot::default() };
                    self.limit_check.overshoot.push([
                        overshoot.clone(),
                        overshoot.clone(),
                        overshoot.clone(),
                        overshoot,
                    ]);
                }
                self.check_cluster_limits(tenant, used, limit);
                continue;
            }
            if first_check {
                self.limit_check.ceilings.push(used);
            }
            for row in 0..COUNTED.len() {
                let ceiling = &mut self.limit_check.ceilings[tenant][row];
                // Usage that is above a lowered limit may only fall.
                *ceiling = limit[row].max((*ceiling).min(used[row]));
                if used[row] > *ceiling {
                    let (name, limit) = (COUNTED[row].name(), limit[row]);
                    let how = format!("tenant {tenant} has {} {name} of {limit}", used[row]);
                    self.fail("no count above its limit", &how);
                    return;
                }
                if limit[row] != u64::MAX && used[row] == limit[row] {
                    self.marks.hit("a tenant is at a limit");
                }
            }
        }
    }

    /// Checks a cluster, where a count may overshoot its limit briefly but must then stop growing.
    fn check_cluster_limits(&mut self, tenant: usize, used: [u64; 4], limit: [u64; 4]) {
        // Other nodes adopt a dead node's sessions regardless of limits. And after the clock is set back, a client may
        // appear to have been connected a moment ago, so it keeps its quota slot.
        let goes_back = |f: &TimedFault| matches!(f.fault, Fault::SetClock { by_ms } if by_ms < 0);
        if self.tracker.crashes > 0 || self.tracker.store_failed || self.scenario.faults.iter().any(goes_back)
        {
            return;
        }
        let propagation = PROPAGATION_US + 10 * self.scenario.world.peer_delay_us;
        let nodes: Vec<Usage> =
            self.nodes.iter().flatten().map(|node| usage_of(node.shards.iter(), tenant)).collect();
        let shards = || self.nodes.iter().flatten().flat_map(|node| &node.shards);
        // Clients that move to another node keep their quota slot, even if another client has taken it by then.
        let movers = || -> u64 {
            let name = shards().next().and_then(|s| s.tenant_usage().nth(tenant)).map(|(name, _)| name);
            name.map_or(0, |name| shards().map(|s| s.movers(name)).sum())
        };
        for row in 0..COUNTED.len() {
            let overshoot = &mut self.limit_check.overshoot[tenant][row];
            let held: Vec<u64> = nodes.iter().map(|usage| usage.of(COUNTED[row]).unwrap_or(0)).collect();
            let fewer = held.iter().zip(&overshoot.held).any(|(now, before)| now < before);
            overshoot.held = held;
            if used[row] < limit[row] || fewer {
                // A client that is moved to another node keeps its quota slot.
                let peak = if self.tracker.moves_clients { overshoot.peak.max(used[row]) } else { used[row] };
                *overshoot = Overshoot {
                    below_at: self.now,
                    held: core::mem::take(&mut overshoot.held),
                    peak,
                    ..Overshoot::default()
                };
                continue;
            }
            self.marks.hit("a tenant is at a limit");
            if self.now < overshoot.below_at + propagation {
                overshoot.peak = overshoot.peak.max(used[row]);
            } else if used[row] <= overshoot.peak
                || COUNTED[row] == Row::Connections && used[row] <= overshoot.peak + movers()
            {
                overshoot.above_since = None;
            } else if self.now > *overshoot.above_since.get_or_insert(self.now) + propagation {
                let (name, limit, peak) = (COUNTED[row].name(), limit[row], overshoot.peak);
                let by_node = &overshoot.held;
                let how = format!(
                    "tenant {tenant} grew from {peak} to {} {name} of {limit}, by node {by_node:?}",
                    used[row]
                );
                self.fail("no count grows above its limit", &how);
                return;
            }
        }
    }

    /// Checks at rest that the shards' usage counters match a recount.
    pub(super) fn check_usage_counters(&mut self) {
        let shards: Vec<_> = self.nodes.iter().flatten().flat_map(|n| &n.shards).collect();
        let (mut hits, mut waits) = (0, 0);
        let mut violation = None;
        for (index, shard) in shards.iter().enumerate() {
            for (name, reported) in shard.tenant_usage() {
                let mut recounted = shard.recount(name);
                if self.joint.is_some() {
                    // A shard caches only some retained messages, so it cannot recount the totals that the store reports.
                    (recounted.retained_messages, recounted.retained_bytes) =
                        (reported.usage.retained_messages, reported.usage.retained_bytes);
                }
                if reported.usage != recounted {
                    violation = Some(format!(
                        "shard {index} counts {:?} for {name}, but a recount gives {recounted:?}",
                        reported.usage
                    ));
                }
                hits += reported.hits.enforced.iter().sum::<u64>();
                let rates = [Row::PublishesPerSecond, Row::PublishBytesPerSecond, Row::DeliveriesPerSecond];
                waits += rates.iter().map(|row| reported.hits.enforced[*row as usize]).sum::<u64>();
            }
        }
        // With active limits, the home shard's quota accounting must equal the sum of the shards' usage.
        let per_node = usize::from(self.scenario.topology.shards);
        let tenants = 0..u32::from(self.scenario.topology.tenants);
        for (tenant, node) in tenants.flat_map(|t| shards.chunks(per_node).map(move |node| (t, node))) {
            for tracker in node.iter().filter_map(|s| s.quota_usage(TenantId(tenant))) {
                let usage = usage_of(node.iter().copied(), tenant as usize);
                let own = COUNTED.map(|row| usage.of(row).unwrap_or(0));
                for (row, (held, own)) in tracker.into_iter().zip(own).enumerate() {
                    if held.is_some_and(|held| held != own) {
                        let name = COUNTED[row].name();
                        violation = Some(format!(
                            "the quota accounting of tenant {tenant} has {held:?} {name}, not {own}"
                        ));
                    }
                }
            }
        }
        self.marks.many("a limit was enforced", hits);
        self.marks.many("a rate limit delayed a message", waits);
        if let Some(how) = violation {
            self.fail("limits equal recomputed truth", &how);
        }
    }
}
