//! Divides the embedded store's space among tenants.
//!
//! A tenant's *usage* is its messages in the log and its part of the checkpoint: retained messages, sessions, wills and
//! subscriptions. If its recent writes are more, they count instead, because those take space until a checkpoint covers them. A
//! tenant may use nine times the space that is left, not counting one segment that stays free for the others. Small tenants may
//! also use half of the segment that is reserved for a full store. Shares do not apply to a single tenant, or to a restore, which
//! has checked that it fits.
//!
//! Only [`NewData`] is refused. Progress and deletions may use the reserve, because they are what frees space.

use super::checkpoint_usage::{Amounts, CheckpointUsage, entry_bytes, retained_bytes};
use super::index::{DISK_OVERHEAD, Index};
use super::journal::Journal;
use super::shared::Shared;
use arc_swap::ArcSwap;
use mast_base::shares::{DRAINING_WEIGHT, Entitlement, RecentRefusals, StorageRoom, storage_share};
use mast_core::SessionGrowth;
use mast_core::connector::DeadLetter;
use mast_core::ids::TenantId;
use mast_core::shard::{cancels_delayed_publishes, moves_delayed_publishes};
use mast_core::store::key::Key;
use mast_core::store::port::{Append, Write};
use mast_core::tenant::registry::Registry;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A tenant is served until the store is full while it uses at most the used space divided by this, or half a segment.
const MINOR_TENANT: u64 = 12;
/// A tenant is small while it uses at most a segment divided by this.
const SMALL_TENANT: u64 = 8;
/// The sessions of a full store may exceed its maximum size by this many segments.
const SESSION_RESERVE_SEGMENTS: u64 = 2;

/// What a commit adds to the store.
pub(super) struct NewData<'a> {
    tenant: TenantId,
    name: &'a str,
    writes: &'a [Write],
    has_message: bool,
    /// Each of its messages is a dead letter, without which a connector cannot drain its backlog.
    is_dead_letter: bool,
    sessions: Option<SessionGrowth<'a>>,
    /// The part that the checkpoint stores again.
    checkpointed: Amounts,
}

/// Whether an append only removes a retained message or delayed publishes.
fn is_deletion(append: &Append) -> bool {
    append.is_retained_deletion() && !append.log || cancels_delayed_publishes(append)
}

impl<'a> NewData<'a> {
    /// Returns `None` if the commit adds nothing.
    pub fn of(
        writes: &'a [Write],
        registry: &'a Registry,
        exists: impl Fn(&Key) -> bool,
    ) -> Option<NewData<'a>> {
        let sessions = SessionGrowth::of(writes, |key, _| !exists(key), entry_bytes);
        let mut checkpointed = Amounts { sessions: sessions.map_or(0, |growth| growth.bytes), retained: 0 };
        let mut publisher = None;
        let mut is_dead_letter = true;
        for write in writes {
            if let Write::Append(append) = write
                && !is_deletion(append)
            {
                publisher = publisher.or(Some(append.message.tenant));
                is_dead_letter = is_dead_letter && DeadLetter::is_queue_topic(append.message.topic());
                checkpointed.retained += if append.retain { retained_bytes(&append.message) } else { 0 };
            }
        }
        let tenant = publisher.or_else(|| registry.id(sessions?.tenant))?;
        let name = registry.name(tenant)?;
        let has_message = publisher.is_some();
        is_dead_letter &= has_message;
        Some(NewData { tenant, name, writes, has_message, is_dead_letter, sessions, checkpointed })
    }

    /// Whether it has a will that exceeds the tenant's `log_bytes`. If so, this counts as a hit of that limit.
    fn hits_limit(&self, shared: &Shared) -> bool {
        let Some(growth) = self.sessions else { return false };
        let stored = shared.space.checkpoint.of(self.name).sessions;
        let tenants = &mut shared.index().tenants;
        let Some(slot) = tenants.slot_of(self.tenant) else { return false };
        if tenants.is_loading(self.tenant) {
            return false;
        }
        let tenant = tenants.get_mut(slot);
        let is_over = growth.exceeds(stored, tenant.enforced_limit(&shared.options.trim));
        tenant.hits.0 += u64::from(is_over && tenant.limit.is_some_and(|limit| !limit.observe));
        is_over
    }

    /// Whether it has only sessions and subscriptions, which may use the reserve.
    fn fits_reserve(&self, shared: &Shared) -> bool {
        let Some(growth) = self.sessions.filter(|_| !self.has_message) else { return false };
        let space = &shared.space;
        let stored = space.checkpoint.of(self.name);
        let (logged, is_restored) = {
            let index = shared.index();
            (logged_by(&index, self.tenant), index.tenants.is_loading(self.tenant))
        };
        let small = shared.options.segment_bytes / SMALL_TENANT;
        let has_room = space.unmeasured() + growth.bytes <= space.session_reserve.load(Ordering::Relaxed);
        is_restored || has_room && growth.is_assured(stored.sessions, logged + stored.total(), small)
    }

    /// Whether it only moves delayed publishes, and its `size` bytes fit. The journal must be able to reach its next segment,
    /// because only a sealed one is freed.
    fn fits_as_move(&self, shared: &Shared, size: u64) -> bool {
        let space = &shared.space;
        if !self.has_message || !moves_delayed_publishes(self.writes) {
            return false;
        }
        if !has_several_tenants(shared) {
            return space.has_room_for_moves.load(Ordering::Relaxed);
        }
        let logged: u64 =
            shared.index().tenants.iter().map(|tenant| tenant.bytes + tenant.count * DISK_OVERHEAD).sum();
        let needed = logged + space.unmeasured() + space.reserved.load(Ordering::Relaxed) + size;
        // The reserved segment stays free, and so does half of the one for the other tenants.
        let segment = shared.options.segment_bytes;
        !shared.low_space.load(Ordering::Relaxed) && needed + segment + segment / 2 <= space.capacity()
    }
}

fn logged_by(index: &Index, tenant: TenantId) -> u64 {
    let logged = index.tenants.slot_of(tenant).map(|slot| index.tenants.get(slot));
    logged.map_or(0, |logged| logged.bytes + logged.count * DISK_OVERHEAD)
}

/// The latest measurement of the space, which the maintenance thread updates.
#[derive(Debug)]
pub(super) struct Space {
    pub checkpoint: Arc<CheckpointUsage>,
    /// The part of [`CheckpointUsage::charged`] that the measurement includes.
    measured: AtomicU64,
    /// The store is full when the segment with this number is started.
    full_at_segment: AtomicU64,
    /// The size of the segments and the checkpoint.
    used: AtomicU64,
    /// The bytes that all segments can take.
    capacity: AtomicU64,
    /// The bytes that are reserved for tenants, but not used by them.
    reserved: AtomicU64,
    /// The bytes that sessions can take even if the store is full.
    session_reserve: AtomicU64,
    /// The store has not exceeded its limits by a segment yet, and the disk has room for the next one.
    has_room_for_moves: AtomicBool,
    /// The disk limits the store, rather than its maximum size.
    is_disk_bound: AtomicBool,
    /// Data was refused for which a checkpoint may find room.
    wants_checkpoint: AtomicBool,
    /// Those that differ from the default.
    entitlements: ArcSwap<BTreeMap<TenantId, Entitlement>>,
    refusals: RecentRefusals,
}

impl Space {
    pub fn new(checkpoint: Arc<CheckpointUsage>) -> Space {
        Space {
            checkpoint,
            measured: AtomicU64::new(0),
            full_at_segment: AtomicU64::new(u64::MAX),
            used: AtomicU64::new(0),
            capacity: AtomicU64::new(u64::MAX),
            reserved: AtomicU64::new(0),
            session_reserve: AtomicU64::new(u64::MAX),
            has_room_for_moves: AtomicBool::new(false),
            is_disk_bound: AtomicBool::new(false),
            wants_checkpoint: AtomicBool::new(false),
            entitlements: ArcSwap::default(),
            refusals: RecentRefusals::default(),
        }
    }

    pub fn set_entitlements(&self, entitlements: BTreeMap<TenantId, Entitlement>) {
        self.entitlements.store(Arc::new(entitlements));
    }

    pub const fn refusals(&self) -> &RecentRefusals {
        &self.refusals
    }

    pub fn capacity(&self) -> u64 {
        self.capacity.load(Ordering::Relaxed)
    }

    /// The bytes that the checkpoint may grow by after the measurement.
    pub fn unmeasured(&self) -> u64 {
        self.checkpoint.charged().saturating_sub(self.measured.load(Ordering::Relaxed))
    }

    /// Whether a refusal since the last call makes a checkpoint worthwhile.
    pub fn take_checkpoint_request(&self) -> bool {
        self.wants_checkpoint.swap(false, Ordering::Relaxed)
    }

    /// Updates the measurement, given the file system's free bytes. Returns true if less than half of the space is left.
    pub fn measure(&self, shared: &Shared, free: u64) -> bool {
        let segment = shared.options.segment_bytes;
        let has_spare = shared.spare().is_some();
        let written = self.checkpoint.written();
        let registry = shared.registry.load();
        let entitlements = self.entitlements.load();
        let index = shared.index();
        let count = index.segments.len() as u64;
        let active = index.segments.keys().next_back().copied().unwrap_or(0);
        // The checkpoint counts in whole segments.
        let taken = count + written.bytes / segment;
        let by_size = (shared.options.max_bytes / segment).saturating_sub(taken);
        let by_disk = free.saturating_sub(shared.options.min_free_bytes) / segment + u64::from(has_spare);
        self.is_disk_bound.store(by_disk < by_size, Ordering::Relaxed);
        let left = by_size.min(by_disk);
        let unused = entitlements.iter().map(|(tenant, entitlement)| {
            let checkpointed = registry.name(*tenant).map_or(0, |name| self.checkpoint.of(name).total());
            entitlement.reserved_storage.saturating_sub(logged_by(&index, *tenant) + checkpointed)
        });
        self.capacity.store((count + left).saturating_mul(segment), Ordering::Relaxed);
        let half = (taken + left).saturating_mul(segment) / 2;
        self.reserved.store(unused.fold(0, u64::saturating_add).min(half), Ordering::Relaxed);
        let used = count * segment + written.bytes;
        self.used.store(used, Ordering::Relaxed);
        let overfull = shared.options.max_bytes.saturating_add(SESSION_RESERVE_SEGMENTS * segment);
        // Half a segment stays free for checkpoints and the next start.
        let session_reserve = overfull.saturating_sub(used).min(free.saturating_sub(segment / 2));
        self.session_reserve.store(session_reserve, Ordering::Relaxed);
        let disk_has_room = free.saturating_add(segment) >= shared.options.min_free_bytes
            && free.saturating_add(u64::from(has_spare) * segment) >= segment + segment / 2;
        let is_within_size = taken <= shared.options.max_bytes / segment;
        self.has_room_for_moves.store(disk_has_room && is_within_size, Ordering::Relaxed);
        self.full_at_segment.store(active.saturating_add(left), Ordering::Relaxed);
        self.measured.store(written.charged, Ordering::Relaxed);
        left <= taken
    }

    /// The bytes that are left until the store is full, once the checkpoint has what was admitted.
    fn left(&self, journal: &Journal, segment: u64) -> u64 {
        let segments = self.full_at_segment.load(Ordering::Relaxed).saturating_sub(journal.active.id);
        let taken = journal.active.end + journal.buf.len() as u64 + self.unmeasured();
        segments.saturating_mul(segment).saturating_sub(taken)
    }

    /// What makes room for a tenant that has used its share.
    fn advice(&self, shared: &Shared, new: &NewData<'_>) -> &'static str {
        let stored = self.checkpoint.of(new.name);
        let is_mostly_sessions = stored.sessions > stored.retained + logged_by(&shared.index(), new.tenant);
        match (self.is_disk_bound.load(Ordering::Relaxed), is_mostly_sessions) {
            (true, true) => "free disk space, or delete the tenant's unused sessions",
            (true, false) => "free disk space, or limit the tenant's log_bytes and retained_bytes",
            (false, true) => "raise store.max_bytes, or delete the tenant's unused sessions",
            (false, false) => "raise store.max_bytes, or limit the tenant's log_bytes and retained_bytes",
        }
    }
}

fn has_several_tenants(shared: &Shared) -> bool {
    shared.registry.load().ids().nth(1).is_some()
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

    /// Whether there is space for new data that takes `size` bytes in the journal. If so, it is charged to its tenant.
    pub fn admit(&mut self, shared: &Shared, journal: &Journal, new: &NewData<'_>, size: u64) -> bool {
        let space = &shared.space;
        if new.hits_limit(shared) {
            space.refusals.note(new.name, "its wills have reached its log_bytes; raise that limit");
        } else if self.take_room(shared, journal, new, size)
            || new.fits_reserve(shared)
            || new.fits_as_move(shared, size)
        {
            space.checkpoint.charge(new.name, new.checkpointed);
            return true;
        } else if has_several_tenants(shared) || !shared.low_space.load(Ordering::Relaxed) {
            // Otherwise the store's health has the cause.
            space.refusals.note(new.name, space.advice(shared, new));
        }
        // Only a checkpoint finds out what was replaced or deleted.
        if new.checkpointed.total() > 0 || space.checkpoint.written().bytes >= shared.options.segment_bytes {
            space.wants_checkpoint.store(true, Ordering::Relaxed);
        }
        false
    }

    /// Whether the data is within its tenant's share. If so, it counts as a recent write.
    fn take_room(&mut self, shared: &Shared, journal: &Journal, new: &NewData<'_>, size: u64) -> bool {
        let space = &shared.space;
        let segment = shared.options.segment_bytes;
        let is_full = shared.low_space.load(Ordering::Relaxed);
        let left = space.left(journal, segment);
        let contested = left.saturating_sub(segment + space.reserved.load(Ordering::Relaxed));
        let used = space.used.load(Ordering::Relaxed) + space.unmeasured();
        if !is_full && used <= storage_share(contested, 1) {
            return true;
        }
        let has_room_for_copy = new.checkpointed.total() == 0 || size + new.checkpointed.total() <= left;
        let has_reserve = journal.has_room((size + segment / 2) as usize);
        if !has_several_tenants(shared) {
            return if is_full { new.is_dead_letter && has_reserve } else { has_room_for_copy };
        }
        let (logged, is_restored) = {
            let index = shared.index();
            (logged_by(&index, new.tenant), index.tenants.is_loading(new.tenant))
        };
        let stored = space.checkpoint.of(new.name);
        let sessions = new.sessions.map_or(stored.sessions, |growth| growth.counted(stored.sessions));
        let recent = [&self.since_checkpoint, &self.before_checkpoint]
            .map(|writes| writes.get(&new.tenant).copied().unwrap_or(0));
        let usage = (logged + stored.retained + sessions).max(recent[0] + recent[1]) + size;
        let mut entitlement = space.entitlements.load().get(&new.tenant).copied().unwrap_or_default();
        if new.is_dead_letter {
            entitlement.weight = entitlement.weight.saturating_mul(DRAINING_WEIGHT);
        }
        let fits = |room: StorageRoom| room.admits(usage, entitlement, segment / SMALL_TENANT);
        let admitted = if is_full {
            fits(StorageRoom::Reserve) && has_reserve
        } else {
            let is_minor = has_room_for_copy && usage <= (used / MINOR_TENANT).max(segment / 2);
            is_minor || is_restored || fits(StorageRoom::Free { contested })
        };
        if admitted {
            *self.since_checkpoint.entry(new.tenant).or_default() += size;
        }
        admitted
    }
}
