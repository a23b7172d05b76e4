//! Divides the embedded store's space among tenants.
//!
//! A tenant's *usage* is its messages in the log, or its recent writes if they are more, because those take space until a
//! checkpoint covers them. If the disk is what limits the store, its retained messages count too. A tenant may use nine
//! times the space that is left, not counting one segment that stays free for the others. Small tenants may also use half
//! of the segment that is reserved for a full store. With a single tenant, none of this applies, and neither does it
//! to a restore, which has checked that it fits.

use super::index::{DISK_OVERHEAD, Index};
use super::journal::Journal;
use super::shared::Shared;
use arc_swap::ArcSwap;
use mast_base::shares::{Entitlement, RecentRefusals, StorageRoom, storage_share};
use mast_core::ids::TenantId;
use mast_core::store::port::Append;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A tenant is served until the store is full while it uses at most the used space divided by this, or half a segment.
const MINOR_TENANT: u64 = 12;
/// A tenant is small while it uses at most a segment divided by this.
const SMALL_TENANT: u64 = 8;

/// What the store does not know about the tenants.
#[derive(Debug, Default)]
pub struct Claims {
    /// The entitlements that differ from the default.
    pub entitlements: BTreeMap<TenantId, Entitlement>,
    /// The size of each tenant's retained messages.
    pub retained: BTreeMap<TenantId, u64>,
}

/// The latest measurement of the space, which the maintenance thread updates.
#[derive(Debug)]
pub(super) struct Space {
    /// The store is full when the segment with this number is started.
    full_at_segment: AtomicU64,
    /// No tenant uses more than this many bytes.
    used: AtomicU64,
    /// The bytes that all segments can take.
    capacity: AtomicU64,
    /// The bytes that are reserved for tenants, but not used by them.
    reserved: AtomicU64,
    /// The disk limits the store, rather than its maximum size.
    is_disk_bound: AtomicBool,
    claims: ArcSwap<Claims>,
    refusals: RecentRefusals,
}

impl Default for Space {
    fn default() -> Space {
        let (used, reserved, is_disk_bound, claims, refusals) = Default::default();
        let full_at_segment = AtomicU64::new(u64::MAX);
        let capacity = AtomicU64::new(u64::MAX);
        Space { full_at_segment, capacity, used, reserved, is_disk_bound, claims, refusals }
    }
}

impl Space {
    pub fn set_claims(&self, claims: Claims) {
        self.claims.store(Arc::new(claims));
    }

    pub const fn refusals(&self) -> &RecentRefusals {
        &self.refusals
    }

    pub fn capacity(&self) -> u64 {
        self.capacity.load(Ordering::Relaxed)
    }

    /// Updates the measurement, given the file system's free bytes. Returns true if less than half of the space is left.
    pub fn measure(&self, shared: &Shared, free: u64) -> bool {
        let segment = shared.options.segment_bytes;
        let has_spare = shared.spare().is_some();
        let index = shared.index();
        let claims = self.claims.load();
        let count = index.segments.len() as u64;
        let active = index.segments.keys().next_back().copied().unwrap_or(0);
        let by_size = (shared.options.max_bytes / segment).saturating_sub(count);
        let by_disk = free.saturating_sub(shared.options.min_free_bytes) / segment + u64::from(has_spare);
        self.is_disk_bound.store(by_disk < by_size, Ordering::Relaxed);
        let left = by_size.min(by_disk);
        let unused = claims.entitlements.iter().map(|(tenant, entitlement)| {
            entitlement.reserved_storage.saturating_sub(self.stored_by(&index, *tenant))
        });
        self.capacity.store((count + left).saturating_mul(segment), Ordering::Relaxed);
        let half = (count + left).saturating_mul(segment) / 2;
        self.reserved.store(unused.fold(0, u64::saturating_add).min(half), Ordering::Relaxed);
        self.used.store(count * segment + claims.retained.values().sum::<u64>(), Ordering::Relaxed);
        self.full_at_segment.store(active.saturating_add(left), Ordering::Relaxed);
        left <= count
    }

    fn stored_by(&self, index: &Index, tenant: TenantId) -> u64 {
        let logged = index.tenants.slot_of(tenant).map(|slot| index.tenants.get(slot));
        let retained = self.claims.load().retained.get(&tenant).copied();
        let logged = logged.map_or(0, |logged| logged.bytes + logged.count * DISK_OVERHEAD);
        match retained {
            Some(retained) if self.is_disk_bound.load(Ordering::Relaxed) => logged + retained,
            Some(_) | None => logged,
        }
    }

    /// The bytes that tenants compete for.
    fn contested(&self, journal: &Journal) -> u64 {
        let segments = self.full_at_segment.load(Ordering::Relaxed).saturating_sub(journal.active.id + 1);
        let taken = journal.active.end + journal.buf.len() as u64 + self.reserved.load(Ordering::Relaxed);
        segments.saturating_mul(journal.active.bytes).saturating_sub(taken)
    }
}

/// The writer's account of what each tenant has written while space was short.
#[derive(Debug, Default)]
pub(super) struct RecentWrites {
    since_checkpoint: BTreeMap<TenantId, u64>,
    before_checkpoint: BTreeMap<TenantId, u64>,
}

impl RecentWrites {
    pub fn checkpoint_started(&mut self) {
        self.before_checkpoint = std::mem::take(&mut self.since_checkpoint);
    }

    /// Whether there is space for a message that takes `size` bytes in the journal. If so, it is charged to its tenant.
    pub fn admit(&mut self, shared: &Shared, journal: &Journal, append: &Append, size: u64) -> bool {
        let space = &shared.space;
        let is_full = shared.low_space.load(Ordering::Relaxed);
        let contested = space.contested(journal);
        if !is_full && space.used.load(Ordering::Relaxed) <= storage_share(contested, 1) {
            return true;
        }
        if shared.registry.load().ids().nth(1).is_none() {
            return !is_full;
        }
        let tenant = append.message.tenant;
        let segment = shared.options.segment_bytes;
        let recent =
            [&self.since_checkpoint, &self.before_checkpoint].map(|writes| writes.get(&tenant).unwrap_or(&0));
        let usage = space.stored_by(&shared.index(), tenant).max(recent[0] + recent[1]) + size;
        let entitlement = space.claims.load().entitlements.get(&tenant).copied().unwrap_or_default();
        let fits = |room: StorageRoom| room.admits(usage, entitlement, segment / SMALL_TENANT);
        let is_deletion =
            !append.log && append.spill_readers().is_none() && append.message.payload().is_empty();
        let admitted = if is_full {
            fits(StorageRoom::Reserve) && journal.has_room((size + segment / 2) as usize)
        } else {
            let is_minor = usage <= (space.used.load(Ordering::Relaxed) / MINOR_TENANT).max(segment / 2);
            let is_restored = shared.index().tenants.is_loading(tenant);
            is_deletion || is_minor || is_restored || fits(StorageRoom::Free { contested })
        };
        if admitted {
            *self.since_checkpoint.entry(tenant).or_default() += size;
        } else if let Some(name) = shared.registry.load().name(tenant) {
            let advice = if space.is_disk_bound.load(Ordering::Relaxed) {
                "free disk space, or limit the tenant's log_bytes and retained_bytes"
            } else {
                "raise store.max_bytes, or limit the tenant's log_bytes"
            };
            space.refusals.note(name, advice);
        }
        admitted
    }
}
