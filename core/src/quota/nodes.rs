//! Tenant limits across the nodes of a cluster. Each node broadcasts its usage and admits clients up to what
//! the other nodes leave. It takes the part of a rate that the others do not use, and never less than an
//! equal share.
//!
//! A [`Row`] names one limit. `COUNTED` lists the limits on a count, such as connections. `LEASED` lists the rates for which a
//! tenant's *home shard* keeps the node's token bucket and hands out (leases) batches of tokens to the other shards.
//!
//! Other nodes learn of new usage after `REPORT_INTERVAL_MS` plus the network delay. A count can exceed its limit only
//! by what several nodes admit within that time, and a rate only until the nodes have received each other's
//! reports.

use crate::peer::quota::Used;

use crate::context::Context;
use crate::effect::Effect;
use crate::ids::{NodeId, TenantId};
use crate::invariant::DebugExpect;
use crate::peer::broadcast::Broadcast;
use crate::pending::timer::Timer;
use crate::quota::accounting::{COUNTED, LEASED};
use crate::quota::{Quota, Quotas};
use crate::rate::Rate;
use crate::tenant::limits::Row;
use crate::time::Mono;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// Interval at which nodes report changed usage, in ms.
const REPORT_INTERVAL_MS: u64 = 250;
/// Interval at which unchanged usage is repeated, in µs. A node without a report counts as using nothing.
const REPEAT_MICROS: u64 = 2_000_000;
/// A report that is not repeated expires after this many µs.
const REPORT_TTL_MICROS: u64 = 5_000_000;
/// Maximum number of tenants in one broadcast.
const TENANTS_PER_REPORT: usize = 512;

/// A tenant's usage as reported by the other nodes, and this node's last report.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    others: BTreeMap<NodeId, (Mono, Used)>,
    reported: Used,
    reported_at: Mono,
}

crate::field::fields! { Nodes { others, reported, reported_at } }

impl Quota {
    /// The other nodes' total usage of a limit in `COUNTED`; 0 for any other limit.
    pub fn used_on_other_nodes(&self, row: Row) -> u64 {
        let index = COUNTED.iter().position(|r| *r == row);
        index.map_or(0, |index| self.nodes.others.values().map(|(_, used)| used.counted[index]).sum())
    }
}

impl Quotas {
    /// The bucket that enforces a rate for this whole node.
    fn master_rate<'a>(
        &'a mut self,
        cx: &'a mut Context,
        tenant: TenantId,
        row: Row,
    ) -> Option<&'a mut Rate> {
        let leased = LEASED.iter().position(|r| *r == row);
        let spread = cx.is_spread(tenant);
        // A spread tenant runs on several shards, and `masters` holds the buckets that they lease from. Any other tenant runs
        // only on this shard, so this shard's buckets are the node's.
        match (row, leased) {
            (Row::ConnectsPerSecond, _) => self.quota(tenant)?.connects.as_mut(),
            (_, Some(index)) if spread => self.quota(tenant)?.accounting.masters[index].as_mut(),
            (Row::DeliveriesPerSecond | Row::DeliveryBytesPerSecond, _) => {
                cx.clients.delivery_rate(tenant, row)
            }
            _ => self.publish_rate(tenant, row),
        }
    }

    /// Broadcasts this node's usage, and adjusts its rates to what the other nodes leave.
    pub(crate) fn report_due(&mut self, cx: &mut Context) {
        let now = cx.clients.now.mono;
        let Some(membership) = cx.membership.as_ref().debug_expect("only a cluster node reports its usage")
        else {
            return;
        };
        let nodes = (membership.nodes().len() as u64).max(1);
        let mut reported = Vec::new();
        for tenant in Vec::from_iter(self.tenants.ids_from(0)) {
            if cx.home(tenant) != cx.me {
                continue;
            }
            if let Some(used) = self.share_limits(cx, tenant, nodes, now) {
                reported.push((tenant, used));
            }
        }
        if nodes > 1 {
            for part in reported.chunks(TENANTS_PER_REPORT) {
                cx.effects.push(Effect::Broadcast(Broadcast::Used(part.to_vec())));
            }
        }
        schedule_report(cx);
    }

    /// Adjusts one tenant's rates. Returns its usage if a report is due.
    fn share_limits(&mut self, cx: &mut Context, tenant: TenantId, nodes: u64, now: Mono) -> Option<Used> {
        let mut used = Used::default();
        for (index, row) in core::iter::once(Row::ConnectsPerSecond).chain(LEASED).enumerate() {
            let Some(limit) = self.limit(tenant, row) else { continue };
            let others = self.quota(tenant).map_or(0, |quota| {
                quota.nodes.others.values().map(|(_, used)| used.rates[index]).sum::<u64>()
            });
            let Some(rate) = self.master_rate(cx, tenant, row) else { continue };
            used.rates[index] = rate.spent(now);
            let part = limit.value.div_ceil(nodes).max(limit.value.saturating_sub(others));
            rate.change(part, limit.observe, now);
        }
        let spread = cx.is_spread(tenant);
        let usage = cx.tenants.usage(tenant);
        let quota = self.quota(tenant)?;
        if COUNTED.into_iter().any(|row| quota.limits.get(row).is_some()) {
            used.counted = if spread {
                quota.accounting.totals()
            } else {
                COUNTED.map(|row| usage.of(row).unwrap_or(0))
            };
        }
        quota.nodes.others.retain(|_, (received_at, _)| now.micros_since(*received_at) < REPORT_TTL_MICROS);
        let again = used != Used::default() && now.micros_since(quota.nodes.reported_at) >= REPEAT_MICROS;
        if used == quota.nodes.reported && !again {
            return None;
        }
        (quota.nodes.reported, quota.nodes.reported_at) = (used, now);
        Some(used)
    }

    /// Records another node's usage report.
    pub(crate) fn usage_reported(&mut self, cx: &mut Context, from: NodeId, reported: &[(TenantId, Used)]) {
        let now = cx.clients.now.mono;
        for (tenant, used) in reported {
            if cx.home(*tenant) == cx.me
                && let Some(quota) = self.quota(*tenant)
            {
                quota.nodes.others.insert(from, (now, *used));
            }
        }
    }

    /// A node has joined: the next report includes usage that has not changed.
    pub(crate) fn repeat_usage(&mut self) {
        self.tenants.update_all(|_, quota| {
            // No real usage has this value, so `share_limits` sees a change and reports.
            quota.nodes.reported.counted = [u64::MAX; 4];
        });
    }

    /// Discards the usage of a departed node.
    pub(crate) fn forget_node(&mut self, node: NodeId) {
        self.tenants.update_all(|_, quota| {
            quota.nodes.others.remove(&node);
        });
    }
}

/// Schedules the next usage report.
pub(crate) fn schedule_report(cx: &mut Context) {
    cx.set_timer(cx.clients.now.mono.after_millis(REPORT_INTERVAL_MS), Timer::UsageReport);
}
