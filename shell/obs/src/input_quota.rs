//! Limits the input between two measurements of memory to a part of the headroom. Without it, one tenant could allocate
//! all the headroom before its memory is measured and attributed. Growth thus slows down as it nears the thresholds.
//!
//! Every tenant may read a little regardless, so only those that used up the quota wait.

use mast_core::ids::TenantId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use tokio::sync::Notify;

/// The quota is one in this many bytes of the headroom. Input takes several times its size in indexes and queues, and
/// attributing it takes several measurements.
const HEADROOM_PER_QUOTA: u64 = 64;
/// The smallest quota. Tenants that are within their share can therefore still send at a useful rate.
const MIN_QUOTA_BYTES: u64 = 256 * 1024;
/// What a tenant may read on each shard between two measurements, even if the quota is used up.
const FREE_BYTES: usize = 16 * 1024;

/// The input that all shards together may still read.
#[derive(Debug)]
pub struct InputQuota {
    left: AtomicI64,
    /// Counts the measurements.
    period: AtomicU64,
    used_up: Notify,
}

impl Default for InputQuota {
    fn default() -> InputQuota {
        InputQuota { left: AtomicI64::new(i64::MAX), period: AtomicU64::new(0), used_up: Notify::new() }
    }
}

impl InputQuota {
    /// Starts a period after a measurement. Without a headroom, input is unlimited.
    pub(super) fn renew(&self, headroom: Option<u64>) {
        let quota = headroom.map_or(u64::MAX, |bytes| (bytes / HEADROOM_PER_QUOTA).max(MIN_QUOTA_BYTES));
        self.left.store(i64::try_from(quota).unwrap_or(i64::MAX), Relaxed);
        self.period.fetch_add(1, Relaxed);
    }

    /// Waits until the quota is used up. It may return early once.
    pub(super) async fn used_up(&self) {
        self.used_up.notified().await;
    }
}

/// One shard's reads in the current period.
#[derive(Debug, Default)]
pub struct InputMeter {
    period: u64,
    bytes: BTreeMap<TenantId, usize>,
    /// Bytes that are not deducted from the quota yet, so that small reads do not contend for it.
    undeducted: usize,
}

impl InputMeter {
    pub fn charge(&mut self, quota: &InputQuota, tenant: TenantId, bytes: usize) {
        let period = quota.period.load(Relaxed);
        if std::mem::replace(&mut self.period, period) != period {
            self.bytes.clear();
        }
        *self.bytes.entry(tenant).or_default() += bytes;
        self.undeducted += bytes;
        if self.undeducted >= FREE_BYTES {
            let bytes = std::mem::take(&mut self.undeducted) as i64;
            if (1..=bytes).contains(&quota.left.fetch_sub(bytes, Relaxed)) {
                quota.used_up.notify_one();
            }
        }
    }

    /// Whether the tenant has to wait for the next measurement.
    pub fn must_wait(&self, quota: &InputQuota, tenant: TenantId) -> bool {
        self.bytes.get(&tenant).is_some_and(|bytes| *bytes >= FREE_BYTES)
            && quota.left.load(Relaxed) <= 0
            && quota.period.load(Relaxed) == self.period
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tenant_that_used_up_the_quota_waits_and_only_until_the_next_measurement() {
        let (quota, mut meter) = (InputQuota::default(), InputMeter::default());
        let tenants = [TenantId(0), TenantId(1)];
        quota.renew(Some(HEADROOM_PER_QUOTA << 20));
        meter.charge(&quota, tenants[1], 100);
        meter.charge(&quota, tenants[0], 1 << 19);
        assert_eq!(tenants.map(|tenant| meter.must_wait(&quota, tenant)), [false, false]);
        meter.charge(&quota, tenants[0], 1 << 19);
        assert_eq!(tenants.map(|tenant| meter.must_wait(&quota, tenant)), [true, false]);
        quota.renew(Some(0));
        assert_eq!(tenants.map(|tenant| meter.must_wait(&quota, tenant)), [false, false]);
    }
}
