//! Refills the delivery rates of [`crate::clients::rates`] and counts their limit hits.

use crate::clients::Clients;
use crate::context::Context;
use crate::ids::TenantId;
use crate::quota::Quotas;
use crate::tenant::limits::Row;

impl Quotas {
    /// Schedules a wake-up for sessions that wait for tokens, and requests any leases that are needed.
    pub(crate) fn tokens_missed(&mut self, cx: &mut Context, tenant: TenantId) {
        let now = cx.clients.now.mono;
        let Some(limiter) = cx.clients.rates.get_mut(tenant) else { return };
        let (hits, wait) = (limiter.take_hits(), limiter.next_wait(now));
        if let Some(quota) = self.quota(tenant) {
            for (row, [enforced, observed]) in hits {
                quota.hits.enforced[row as usize] += enforced;
                quota.hits.observed[row as usize] += observed;
            }
        }
        if let Some(wait) = wait {
            self.arm_rates(cx, tenant, wait);
        }
        self.request_leases(cx, tenant);
    }

    /// Resumes the sessions that wait for tokens, and schedules the next turn for those that remain.
    pub(crate) fn wake_deliveries(&mut self, cx: &mut Context, tenant: TenantId) {
        if cx.clients.wake_deliveries(tenant) {
            self.tokens_missed(cx, tenant);
        }
    }
}

/// Delivery limit hits not yet added to the tenant's counters.
pub(super) fn delivery_hits(clients: &Clients, tenant: TenantId) -> impl Iterator<Item = (Row, [u64; 2])> {
    let limiter = clients.rates.get(tenant);
    limiter.into_iter().flat_map(|limiter| limiter.hits())
}
