//! Limits of tenants over the nodes of a cluster. Each node tells the others what its clients use, and lets in what the
//! others leave; of a rate it takes what the others do not use, and never less than its part.
//!
//! What a node lets in is known to the others after [`TELL_MS`] and the way there. So much longer than its limit, and no
//! more, a count may become while several nodes let clients in at once; and a rate until they know of each other.

use crate::cluster::cast::Cast;
use crate::ids::{NodeId, TenantId};
use crate::quota::Quota;
use crate::quota::ledger::{COUNTED, LEASED};
use crate::quota::rate::Rate;
use crate::shard::Shard;
use crate::shard::input::Effect;
use crate::shard::timers::Timer;
use crate::tenant::limits::Row;
use crate::time::Mono;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// How often nodes tell what changed, ms.
const TELL_MS: u64 = 250;
/// How often they tell it again, µs: one who says nothing has nothing.
const AGAIN: u64 = 2_000_000;
/// What was not repeated for so long is over, µs.
const FORGET: u64 = 5_000_000;
/// Tenants that one cast tells of.
const AT_ONCE: usize = 512;
/// Rates that nodes share: CONNECTs, and those that a ledger leases.
const RATES: usize = 5;

/// What the clients of one tenant use on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Used {
    /// Connections, persistent sessions, subscriptions and shared groups.
    pub counted: [u64; 4],
    /// CONNECTs, publishes, their bytes, deliveries and theirs, per second.
    pub rates: [u64; RATES],
}

/// What is known of a tenant's use on the other nodes.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    others: BTreeMap<NodeId, (Mono, Used)>,
    told: Used,
    told_at: Mono,
}

crate::field::fields! { Nodes { others, told, told_at } }

impl Quota {
    /// How much of a counted row there is on the other nodes.
    pub fn elsewhere(&self, row: Row) -> u64 {
        let index = COUNTED.iter().position(|r| *r == row);
        index.map_or(0, |index| self.nodes.others.values().map(|(_, used)| used.counted[index]).sum())
    }
}

impl Shard {
    /// Nodes begin to tell each other.
    pub(crate) fn begin_sharing(&mut self) {
        self.at(self.plane.now.mono.after_millis(TELL_MS), Timer::Sharing);
    }

    /// The rate that decides for this node.
    fn master_rate(&mut self, tenant: TenantId, row: Row) -> Option<&mut Rate> {
        let leased = LEASED.iter().position(|r| *r == row);
        let spread = self.is_ledgered(tenant);
        match (row, leased) {
            (Row::ConnectsPerSecond, _) => self.quota(tenant)?.connects.as_mut(),
            (_, Some(index)) if spread => self.quota(tenant)?.ledger.masters[index].as_mut(),
            (Row::DeliveriesPerSecond | Row::DeliveryBytesPerSecond, _) => {
                self.plane.delivery_rate(tenant, row)
            }
            _ => self.publish_rate(tenant, row),
        }
    }

    /// Tells what the clients here use, and takes what the others leave.
    pub(crate) fn sharing_due(&mut self) {
        let now = self.plane.now.mono;
        let Some(cluster) = &self.cluster else { return };
        let nodes = (cluster.nodes.len() as u64).max(1);
        let mut told = Vec::new();
        for number in 0..self.tenants.len() as u32 {
            let tenant = TenantId(number);
            if self.quota(tenant).is_none() || self.home(tenant) != self.me {
                continue;
            }
            if let Some(used) = self.share_limits(tenant, nodes, now) {
                told.push((tenant, used));
            }
        }
        if nodes > 1 {
            for part in told.chunks(AT_ONCE) {
                self.effects.push(Effect::Cast(Cast::Used(part.to_vec())));
            }
        }
        self.begin_sharing();
    }

    /// The same for one tenant. `Some` = what there is to tell.
    fn share_limits(&mut self, tenant: TenantId, nodes: u64, now: Mono) -> Option<Used> {
        let mut used = Used::default();
        for (index, row) in core::iter::once(Row::ConnectsPerSecond).chain(LEASED).enumerate() {
            let Some(limit) = self.limit(tenant, row) else { continue };
            let others = self.quota(tenant).map_or(0, |quota| {
                quota.nodes.others.values().map(|(_, used)| used.rates[index]).sum::<u64>()
            });
            let Some(rate) = self.master_rate(tenant, row) else { continue };
            used.rates[index] = rate.spent(now);
            let part = limit.value.div_ceil(nodes).max(limit.value.saturating_sub(others));
            rate.change(part, limit.observe, now);
        }
        let ledgered = self.is_ledgered(tenant);
        let usage = self.usage(tenant);
        let quota = self.quota(tenant)?;
        if COUNTED.into_iter().any(|row| quota.limits.get(row).is_some()) {
            used.counted =
                if ledgered { quota.ledger.totals() } else { COUNTED.map(|row| usage.of(row).unwrap_or(0)) };
        }
        quota.nodes.others.retain(|_, (heard, _)| now.micros_since(*heard) < FORGET);
        let again = used != Used::default() && now.micros_since(quota.nodes.told_at) >= AGAIN;
        if used == quota.nodes.told && !again {
            return None;
        }
        (quota.nodes.told, quota.nodes.told_at) = (used, now);
        Some(used)
    }

    /// Another node has told.
    pub(crate) fn used_elsewhere(&mut self, from: NodeId, told: &[(TenantId, Used)]) {
        let now = self.plane.now.mono;
        for (tenant, used) in told {
            if self.home(*tenant) == self.me
                && let Some(quota) = self.quota(*tenant)
            {
                quota.nodes.others.insert(from, (now, *used));
            }
        }
    }

    /// A node has joined: the next report includes usage that has not changed.
    pub(crate) fn repeat_usage(&mut self) {
        for quota in self.tenants.iter_mut().filter_map(|t| t.quota.as_mut()) {
            quota.nodes.told.counted = [u64::MAX; 4];
        }
    }

    /// A node is gone, and its connections with it.
    pub(crate) fn uses_nothing(&mut self, node: NodeId) {
        for quota in self.tenants.iter_mut().filter_map(|t| t.quota.as_mut()) {
            quota.nodes.others.remove(&node);
        }
    }
}
