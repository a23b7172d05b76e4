//! Limits the growth of output buffers between two measurements of memory. A large fan-out multiplies its input, and
//! can fill the budget faster than memory is measured and attributed. Each shard therefore restricts such a tenant by
//! itself, until the measurements have caught up. A reserve is left for tenants that hold little memory compared with the others.

use mast_core::ids::TenantId;
use mast_core::tenant::memory::Restrictions;
use mast_core::time::Mono;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

/// The quota is one in this many bytes of the headroom. Shards notice only after a step that it is used up.
const HEADROOM_PER_QUOTA: u64 = 3;
/// The reserve is one in this many bytes of the free memory.
const FREE_PER_RESERVE: u64 = 4;
/// A tenant's growth is summed over this time, and its restriction lasts as long.
const WINDOW_MICROS: u64 = 1_000_000;
/// What a tenant's buffers may grow by on each shard in one window, even if the quota is used up.
const FREE_BYTES: usize = 1 << 20;

/// What the output buffers of all shards together may still grow by.
#[derive(Debug)]
pub struct OutputQuota {
    left: AtomicI64,
    /// What small tenants together may still use beyond the quota.
    reserve_left: AtomicI64,
    /// The whole reserve, which is also the most that one tenant may grow by on a shard in a window.
    reserve: AtomicU64,
}

impl Default for OutputQuota {
    fn default() -> OutputQuota {
        OutputQuota { left: i64::MAX.into(), reserve_left: 0.into(), reserve: 0.into() }
    }
}

impl OutputQuota {
    /// Starts a period after a measurement. `headroom` is the distance to the first threshold; without one, growth is
    /// unlimited. `free` is the distance to the budget.
    pub(super) fn renew(&self, headroom: Option<u64>, free: u64) {
        let quota = headroom.and_then(|bytes| i64::try_from(bytes / HEADROOM_PER_QUOTA).ok());
        self.left.store(quota.unwrap_or(i64::MAX), Relaxed);
        self.reserve.store(free / FREE_PER_RESERVE, Relaxed);
        self.reserve_left.store((free / FREE_PER_RESERVE) as i64, Relaxed);
    }
}

/// Subtracts `bytes`, and returns whether that much was left.
fn take(left: &AtomicI64, bytes: usize) -> bool {
    left.fetch_sub(bytes as i64, Relaxed) >= bytes as i64
}

/// The part of one output buffer that has been charged.
#[derive(Debug, Default)]
pub struct BufferSize {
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
pub struct OutputMeter {
    window_start: Mono,
    /// The bytes in this window, and whether the tenant is small, once that has mattered.
    growth: BTreeMap<TenantId, (usize, Option<bool>)>,
    restricted_since: BTreeMap<TenantId, Mono>,
}

impl OutputMeter {
    /// Charges the bytes by which a buffer grew. Returns true if that restricts the tenant. `is_small` tells whether the
    /// tenant may use the reserve, and is called at most once per window.
    pub fn charge(
        &mut self,
        quota: &OutputQuota,
        (tenant, is_small): (TenantId, impl FnOnce() -> bool),
        bytes: usize,
        now: Mono,
    ) -> bool {
        if now.micros_since(self.window_start) >= WINDOW_MICROS {
            self.window_start = now;
            self.growth.clear();
        }
        let (growth, small) = self.growth.entry(tenant).or_default();
        *growth += bytes;
        let is_allowed = take(&quota.left, bytes)
            || *growth <= FREE_BYTES
            || *growth as u64 <= quota.reserve.load(Relaxed)
                && *small.get_or_insert_with(is_small)
                && take(&quota.reserve_left, bytes);
        !is_allowed && self.restricted_since.insert(tenant, now).is_none()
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
        quota.renew(Some(HEADROOM_PER_QUOTA * (4 << 20)), 0);
        assert!(!meter.charge(&quota, (tenants[0], || false), 3 << 20, now));
        assert!(meter.charge(&quota, (tenants[0], || false), 3 << 20, now));
        assert!(!meter.charge(&quota, (tenants[1], || false), 256 << 10, now));
        let mut restricted_at = |now| {
            let mut restrictions = Restrictions::default();
            meter.add_restrictions(&mut restrictions, now);
            tenants.map(|tenant| restrictions.of(tenant).is_some_and(|restriction| restriction.output))
        };
        assert_eq!(restricted_at(now), [true, false]);
        assert_eq!(restricted_at(now.after_micros(WINDOW_MICROS)), [false, false]);
    }

    #[test]
    fn small_busy_tenants_share_a_reserve_after_a_large_one_has_used_up_the_quota() {
        let (quota, mut meter) = (OutputQuota::default(), OutputMeter::default());
        quota.renew(Some(0), FREE_PER_RESERVE * (10 << 20));
        let restricted = [(0, false), (1, true), (2, true), (3, true)].map(|(id, is_small)| {
            meter.charge(&quota, (TenantId(id), || is_small), 4 << 20, Mono::default())
        });
        assert_eq!(restricted, [true, false, false, true]);
    }
}
