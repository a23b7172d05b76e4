//! Limits the growth of output buffers between two measurements of memory. A large fan-out multiplies its input, and
//! can fill the budget faster than memory is measured and attributed. Each shard therefore restricts such a tenant by
//! itself, until the measurements have caught up.

use mast_core::ids::TenantId;
use mast_core::tenant::memory::Restrictions;
use mast_core::time::Mono;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

/// The quota is one in this many bytes of the headroom. Shards notice only after a step that it is used up.
const HEADROOM_PER_QUOTA: u64 = 3;
/// A tenant's growth is summed over this time, and its restriction lasts as long.
const WINDOW_MICROS: u64 = 1_000_000;
/// What a tenant's buffers may grow by on each shard in one window, even if the quota is used up.
const FREE_BYTES: usize = 1 << 20;

/// What the output buffers of all shards together may still grow by.
#[derive(Debug)]
pub(crate) struct OutputQuota {
    left: AtomicI64,
}

impl Default for OutputQuota {
    fn default() -> OutputQuota {
        OutputQuota { left: AtomicI64::new(i64::MAX) }
    }
}

impl OutputQuota {
    /// Starts a period after a measurement. Without a headroom, growth is unlimited.
    pub(super) fn renew(&self, headroom: Option<u64>) {
        let quota = headroom.and_then(|bytes| i64::try_from(bytes / HEADROOM_PER_QUOTA).ok());
        self.left.store(quota.unwrap_or(i64::MAX), Relaxed);
    }
}

/// The part of one output buffer that has been charged.
#[derive(Debug, Default)]
pub(crate) struct BufferSize {
    /// The most that it has held. Pages become resident when they are first used, and stay so until the buffer is freed.
    used: u32,
    capacity: u32,
}

impl BufferSize {
    /// Returns the bytes that have become resident since the last call.
    pub fn grow(&mut self, len: usize, capacity: usize) -> usize {
        // A buffer with another capacity is a new allocation, and the old one stays resident for a while.
        if std::mem::replace(&mut self.capacity, capacity as u32) != capacity as u32 {
            self.used = 0;
        }
        let growth = (len as u32).saturating_sub(self.used);
        self.used += growth;
        growth as usize
    }
}

/// The growth of one shard's output buffers.
#[derive(Debug, Default)]
pub(crate) struct OutputMeter {
    window_start: Mono,
    growth: BTreeMap<TenantId, usize>,
    restricted_since: BTreeMap<TenantId, Mono>,
}

impl OutputMeter {
    /// Charges the bytes by which a buffer grew. Returns true if that restricts the tenant.
    pub fn charge(&mut self, quota: &OutputQuota, tenant: TenantId, bytes: usize, now: Mono) -> bool {
        if now.micros_since(self.window_start) >= WINDOW_MICROS {
            self.window_start = now;
            self.growth.clear();
        }
        let growth = self.growth.entry(tenant).or_default();
        *growth += bytes;
        let is_used_up = quota.left.fetch_sub(bytes as i64, Relaxed) < bytes as i64;
        is_used_up && *growth > FREE_BYTES && self.restricted_since.insert(tenant, now).is_none()
    }

    /// Adds this shard's own restrictions to the node's.
    pub fn add_restrictions(&mut self, restrictions: &mut Restrictions, now: Mono) {
        self.restricted_since.retain(|_, since| now.micros_since(*since) < WINDOW_MICROS);
        for tenant in self.restricted_since.keys() {
            let mut restriction = restrictions.of(*tenant).unwrap_or_default();
            restriction.output = true;
            restrictions.insert(*tenant, restriction);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_charged_for_new_pages_and_for_copies() {
        let mut size = BufferSize::default();
        let states = [(600, 1024), (100, 1024), (1000, 1024), (1100, 2048), (0, 0), (50, 64)];
        assert_eq!(states.map(|(len, capacity)| size.grow(len, capacity)), [600, 0, 400, 1100, 0, 50]);
    }

    #[test]
    fn only_the_tenant_that_used_up_the_quota_is_restricted_and_only_for_a_window() {
        let (quota, mut meter, now) = (OutputQuota::default(), OutputMeter::default(), Mono::default());
        let tenants = [TenantId(0), TenantId(1)];
        quota.renew(Some(HEADROOM_PER_QUOTA * (4 << 20)));
        assert!(!meter.charge(&quota, tenants[0], 3 << 20, now));
        assert!(meter.charge(&quota, tenants[0], 3 << 20, now));
        assert!(!meter.charge(&quota, tenants[1], 256 << 10, now));
        let mut restricted_at = |now| {
            let mut restrictions = Restrictions::default();
            meter.add_restrictions(&mut restrictions, now);
            tenants.map(|tenant| restrictions.of(tenant).is_some_and(|restriction| restriction.output))
        };
        assert_eq!(restricted_at(now), [true, false]);
        assert_eq!(restricted_at(now.after_micros(WINDOW_MICROS)), [false, false]);
    }
}
