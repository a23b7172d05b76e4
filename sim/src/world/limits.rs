//! Limits of tenants in the world: what is in force, that no count is ever above it, and that what the shards count is
//! what there is.

use super::World;
use crate::scenario::{Fault, TimedFault};
use mast_core::ids::TenantId;
use mast_core::recording::Recorded;
use mast_core::sys::Usage;
use mast_core::tenant::limits::{Limits, Row};

/// Rows whose count may never be above its limit.
const COUNTED: [Row; 4] = [Row::Connections, Row::PersistentSessions, Row::Subscriptions, Row::SharedGroups];
/// Time that a change, or what was restored, takes to be known to all shards, µs.
const SETTLES: u64 = 1_000_000;
/// Time after which nodes know what others have let in, µs, beside the way there.
const KNOWN: u64 = 600_000;

/// How much of each counted row a tenant may have, given that nobody is cut when a limit sinks.
#[derive(Debug, Default)]
pub(super) struct Allowed {
    /// Until then everything is allowed.
    from: u64,
    /// By tenant and row; empty = to be looked up.
    most: Vec<[u64; 4]>,
    /// The same for several nodes.
    met: Vec<[Met; 4]>,
}

/// How a limit was met by several nodes, which let clients in at once until they know of each other.
#[derive(Clone, Debug, Default)]
struct Met {
    /// The count was below the limit, or a node had fewer than before: the others may know of that first, and hear later
    /// that its client is on another one.
    below_at: u64,
    /// By node.
    held: Vec<u64>,
    /// The most that it was soon after.
    most: u64,
    /// Since when it is more. A client that moves is counted twice for a moment.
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
    /// The limits of this time.
    pub(super) fn limits(&self) -> Limits {
        let mut limits = Limits::default();
        for timed in &self.scenario.limits {
            if self.started + timed.at_ms * 1000 <= self.now {
                limits.give(TenantId(u32::from(timed.tenant)), timed.limits());
            }
        }
        limits
    }

    /// Limits or shards are new.
    pub(super) fn limits_unsettled(&mut self) {
        let peers = self.scenario.world.peer_delay_us;
        // A node that had no limits before hears of the others when they tell again.
        let settles = if self.nodes.len() > 1 { 3 * SETTLES } else { SETTLES };
        self.allowed = Allowed { from: self.now + settles + 10 * peers, most: Vec::new(), met: Vec::new() };
    }

    fn usage(&self, tenant: usize) -> Usage {
        usage_of(self.nodes.iter().flatten().flat_map(|n| &n.shards), tenant)
    }

    /// No count is above its limit.
    pub(super) fn watch_limits(&mut self) {
        if self.scenario.limits.is_empty() || self.now < self.allowed.from || self.nodes[0].is_none() {
            return;
        }
        let limits = self.limits();
        let fresh = self.allowed.most.is_empty();
        for tenant in 0..usize::from(self.scenario.topology.tenants) {
            let usage = self.usage(tenant);
            let set = limits.of(TenantId(tenant as u32));
            let used = COUNTED.map(|row| usage.of(row).unwrap_or(0));
            let limit = COUNTED.map(|row| set.get(row).filter(|l| !l.observe).map_or(u64::MAX, |l| l.value));
            if self.nodes.len() > 1 {
                if fresh {
                    self.allowed.most.push(used);
                    let met = Met { below_at: self.now, ..Met::default() };
                    self.allowed.met.push([met.clone(), met.clone(), met.clone(), met]);
                }
                self.watch_over_admission(tenant, used, limit);
                continue;
            }
            if fresh {
                self.allowed.most.push(used);
            }
            for row in 0..COUNTED.len() {
                let most = &mut self.allowed.most[tenant][row];
                // What there was too much of may only sink.
                *most = limit[row].max((*most).min(used[row]));
                if used[row] > *most {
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

    /// In a cluster a count may grow above its limit for a moment, and then no more.
    fn watch_over_admission(&mut self, tenant: usize, used: [u64; 4], limit: [u64; 4]) {
        // Sessions of a node that died come to others whatever there is. And by a clock that was set back a client may have been
        // there a moment ago, and takes its place along.
        let goes_back = |f: &TimedFault| matches!(f.fault, Fault::SetClock { by_ms } if by_ms < 0);
        if self.ledger.crashes > 0 || self.ledger.store_harmed || self.scenario.faults.iter().any(goes_back) {
            return;
        }
        let known = KNOWN + 10 * self.scenario.world.peer_delay_us;
        let nodes: Vec<Usage> =
            self.nodes.iter().flatten().map(|node| usage_of(node.shards.iter(), tenant)).collect();
        let shards = || self.nodes.iter().flatten().flat_map(|node| &node.shards);
        // They take their place along, and somebody else may have it by then.
        let movers = || -> u64 {
            let name = shards().next().and_then(|s| s.tenant_usage().nth(tenant)).map(|(name, _)| name);
            name.map_or(0, |name| shards().map(|s| s.movers(name)).sum())
        };
        for row in 0..COUNTED.len() {
            let met = &mut self.allowed.met[tenant][row];
            let held: Vec<u64> = nodes.iter().map(|usage| usage.of(COUNTED[row]).unwrap_or(0)).collect();
            let fewer = held.iter().zip(&met.held).any(|(now, before)| now < before);
            met.held = held;
            if used[row] < limit[row] || fewer {
                // Who is sent away takes its place along.
                let most = if self.ledger.sends_away { met.most.max(used[row]) } else { used[row] };
                *met =
                    Met { below_at: self.now, held: core::mem::take(&mut met.held), most, ..Met::default() };
                continue;
            }
            self.marks.hit("a tenant is at a limit");
            if self.now < met.below_at + known {
                met.most = met.most.max(used[row]);
            } else if used[row] <= met.most
                || COUNTED[row] == Row::Connections && used[row] <= met.most + movers()
            {
                met.above_since = None;
            } else if self.now > *met.above_since.get_or_insert(self.now) + known {
                let (name, limit, most) = (COUNTED[row].name(), limit[row], met.most);
                let by_node = &met.held;
                let how = format!(
                    "tenant {tenant} came from {most} to {} {name} of {limit}, by node {by_node:?}",
                    used[row]
                );
                self.fail("no count grows above its limit", &how);
                return;
            }
        }
    }

    /// Everything is at rest: what is counted is what there is.
    pub(super) fn recount(&mut self) {
        let shards: Vec<_> = self.nodes.iter().flatten().flat_map(|n| &n.shards).collect();
        let (mut hits, mut waits) = (0, 0);
        let mut broken = None;
        for (index, shard) in shards.iter().enumerate() {
            for (name, told) in shard.tenant_usage() {
                let mut truth = shard.recount(name);
                if self.joint.is_some() {
                    // A shard caches only some retained messages, so it cannot recount the totals that the store reports.
                    (truth.retained_messages, truth.retained_bytes) =
                        (told.usage.retained_messages, told.usage.retained_bytes);
                }
                if told.usage != truth {
                    broken =
                        Some(format!("shard {index} counts {:?} for {name}, there is {truth:?}", told.usage));
                }
                hits += told.hits.enforced.iter().sum::<u64>();
                let rates = [Row::PublishesPerSecond, Row::PublishBytesPerSecond, Row::DeliveriesPerSecond];
                waits += rates.iter().map(|row| told.hits.enforced[*row as usize]).sum::<u64>();
            }
        }
        // With limits in force, the home shard's ledger is the sum of what the shards have.
        let per_node = usize::from(self.scenario.topology.shards);
        let tenants = 0..u32::from(self.scenario.topology.tenants);
        for (tenant, node) in tenants.flat_map(|t| shards.chunks(per_node).map(move |node| (t, node))) {
            for ledger in node.iter().filter_map(|s| s.ledger(TenantId(tenant))) {
                let usage = usage_of(node.iter().copied(), tenant as usize);
                let own = COUNTED.map(|row| usage.of(row).unwrap_or(0));
                for (row, (held, own)) in ledger.into_iter().zip(own).enumerate() {
                    if held.is_some_and(|held| held != own) {
                        let name = COUNTED[row].name();
                        broken =
                            Some(format!("the ledger of tenant {tenant} has {held:?} {name}, not {own}"));
                    }
                }
            }
        }
        self.marks.many("a limit was met", hits);
        self.marks.many("something waited for a tenant's rate", waits);
        if let Some(how) = broken {
            self.fail("limits equal recomputed truth", &how);
        }
    }
}
