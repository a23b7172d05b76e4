//! Charges each message, session and subscription to its tenant before it is stored, and decides whether there is room for it.
//!
//! A tenant's *usage* is the sum of its messages in the log, its offline queues, its retained messages, its sessions, and its
//! admitted messages that are not stored yet. [`StorageRoom`] decides by that usage, as on a single node.
//!
//! No backlog is deleted to make room, so the store must be able to hold whatever it admits. A trim can store a message
//! [`MAX_COPIES`] times, so the log counts that often until it is trimmed. Publishers wait for that trim.
//!
//! Other edges' writes are known only after a delay, so the free space can still run out. Very small tenants, those within
//! their reservation, and deletions of retained messages or delayed publishes may then use a part of the reserve.

use super::commit::appends;
use super::session_usage::NEGLIGIBLE_BYTES;
use crate::lane::MESSAGE_OVERHEAD;
use crate::log::Log;
use crate::log::format::names::tenant_name;
use crate::log::format::pack;
use mast_base::shares::{
    DRAINING_WEIGHT, Entitlement, RecentRefusals, STORED_PER_FREE, StorageRoom, storage_share,
};
use mast_base::sync::lock;
use mast_core::SessionGrowth;
use mast_core::connector::DeadLetter;
use mast_core::ids::TenantId;
use mast_core::shard::{cancels_delayed_publishes, moves_delayed_publishes};
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{Append, Expect, Refusal, Write};
use mast_obs::log::RateLimited;
use mast_store::export::Volume;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The most copies of one message in the offline queues.
pub(in crate::log) const MAX_COPIES: usize = 3;
/// A tenant is very small while it uses at most the reserve divided by this.
const SMALL_TENANT: u64 = 16;
/// Publishers are refused once they have waited this long without a trim being completed.
const TRIM_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between warnings about one tenant.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The most tenants that are warned about in one interval.
const MAX_WARNED_TENANTS: usize = 4096;

/// Whether a message may be stored.
pub(in crate::log) enum Admission {
    Granted(Charge),
    /// A trim is about to free enough space, so the publisher should be slowed and the message offered again.
    Wait,
    Refused,
}

/// Counts an admitted message against its tenant. Keep it until the message is stored or has failed.
pub(in crate::log) struct Charge {
    charges: Arc<Mutex<Charges>>,
    token: Arc<str>,
    bytes: u64,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut charges = lock(&self.charges);
        charges.held -= self.bytes;
        if let Some(held) = charges.held_by_tenant.get_mut(&self.token) {
            *held -= self.bytes;
            if *held == 0 {
                charges.held_by_tenant.remove(&self.token);
            }
        }
    }
}

/// What a measurement of the streams means for admission. All values are bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::log) struct Room {
    /// The size of all streams.
    pub used: u64,
    /// The distance to the size limit, including the reserve.
    pub left: u64,
    /// The reserve for keys.
    pub reserve: u64,
    /// What the fullest partition can take, if partitions have limits of their own.
    pub partition_left: u64,
    /// The size of the log.
    pub logged: u64,
    /// A smaller log is not trimmed early.
    pub min_trim: u64,
    /// The streams are measured again once this edge has admitted this much.
    pub remeasure_after: u64,
    /// What is reserved for tenants, but not used by them.
    pub reserved: u64,
}

/// A tenant's usage in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    /// Includes the messages that are admitted but not stored yet.
    logged: u64,
    queued: u64,
    retained: u64,
    /// Includes wills, subscriptions and cursors.
    sessions: u64,
}

impl Usage {
    const fn total(self) -> u64 {
        self.logged + self.queued + self.retained + self.sessions
    }
}

impl Room {
    /// The room after `bytes` more have been written to the log.
    const fn after(self, bytes: u64) -> Room {
        Room {
            used: self.used + bytes,
            left: self.left.saturating_sub(bytes),
            partition_left: self.partition_left.saturating_sub(bytes),
            logged: self.logged + bytes,
            ..self
        }
    }

    /// The most that a trim adds when it copies `logged` bytes of the log. The reserve covers a log that is too small to trim.
    fn growth(self, logged: u64) -> u64 {
        logged.min(self.logged.saturating_sub(self.min_trim)) * (MAX_COPIES as u64 - 1)
    }

    /// The free bytes that tenants compete for.
    fn contested(self) -> u64 {
        self.left.saturating_sub(self.reserve + self.reserved + self.growth(self.logged))
    }

    /// Whether a tenant with this usage may store `cost` more bytes. Its last message may exceed its share.
    fn admits(self, usage: Usage, cost: u64, entitlement: Entitlement) -> bool {
        let room = if self.partition_left == 0 || self.left <= self.reserve / 2 {
            StorageRoom::Exhausted
        } else if self.left <= self.reserve {
            StorageRoom::Reserve
        } else {
            StorageRoom::Free { contested: self.contested() }
        };
        let small = (self.reserve / SMALL_TENANT).saturating_sub(cost);
        room.admits(usage.total() + self.growth(usage.logged) + 1, entitlement, small)
    }

    /// Whether a tenant would be served after a trim that frees the whole log.
    fn admits_after_trim(self, usage: Usage, entitlement: Entitlement) -> bool {
        let contested = (self.left + self.logged).saturating_sub(self.reserve + self.reserved);
        StorageRoom::Free { contested }.admits(usage.total() - usage.logged + 1, entitlement, 0)
    }

    /// The usage of a tenant that has all data, which no tenant exceeds.
    const fn total_usage(self) -> Usage {
        Usage { logged: self.logged, queued: self.used.saturating_sub(self.logged), retained: 0, sessions: 0 }
    }

    /// Whether an append is a deletion that may be stored. One in the log takes space that it does not free by itself.
    fn admits_deletion(self, append: &Append) -> bool {
        let has_room = !append.log || self.partition_left > 0 && self.left > self.reserve / 4;
        has_room && (append.is_retained_deletion() || cancels_delayed_publishes(append))
    }
}

/// Identifies the start of a measurement, and what this edge had stored by then.
#[derive(Clone, Copy)]
pub(in crate::log) struct Mark {
    number: u64,
    released: u64,
}

/// Publishers have been waiting since the last trim.
#[derive(Clone, Copy)]
struct Waiting {
    /// The revision that began that trim.
    trim: u64,
    since: Instant,
    latest: Instant,
}

#[derive(Default)]
struct Charges {
    room: Room,
    /// The sum of all charges so far.
    admitted: u64,
    /// The part of `admitted` that `room` includes.
    measured: u64,
    /// The sum of the charges that are held now.
    held: u64,
    held_by_tenant: BTreeMap<Arc<str>, u64>,
    /// The numbers of the latest measurement that has started, and of the one that `room` comes from.
    measurements: (u64, u64),
    waiting: Option<Waiting>,
    /// A publisher has waited for a trim or was refused since the last [`Admissions::take_demand`].
    needs_trim: bool,
    /// The value of `admitted` at that call.
    reported: u64,
    /// By tenant name, for those that differ from the default.
    entitlements: Arc<BTreeMap<String, Entitlement>>,
}

impl Charges {
    /// Notes that a publisher waits for a trim. Returns false if none has been completed for too long.
    fn wait_for_trim(&mut self, trim: u64) -> bool {
        let now = Instant::now();
        let ongoing =
            self.waiting.filter(|waiting| waiting.trim == trim && now - waiting.latest < TRIM_TIMEOUT);
        let since = ongoing.map_or(now, |waiting| waiting.since);
        self.waiting = Some(Waiting { trim, since, latest: now });
        now - since < TRIM_TIMEOUT
    }
}

/// This edge's view of the space for messages.
pub(in crate::log) struct Admissions {
    charges: Arc<Mutex<Charges>>,
    warnings: RateLimited<Arc<str>>,
    started: Instant,
    refusals: RecentRefusals,
}

impl Admissions {
    pub fn new() -> Admissions {
        let warnings = RateLimited::new(WARNING_INTERVAL, MAX_WARNED_TENANTS);
        Admissions {
            charges: Arc::default(),
            warnings,
            started: Instant::now(),
            refusals: RecentRefusals::default(),
        }
    }

    /// Call it before requesting the size of the streams.
    pub fn measuring(&self) -> Mark {
        let mut charges = lock(&self.charges);
        charges.measurements.0 += 1;
        Mark { number: charges.measurements.0, released: charges.admitted - charges.held }
    }

    /// Applies a measurement, unless a later one has overtaken it.
    pub fn measured(&self, mark: Mark, room: Room) {
        let mut charges = lock(&self.charges);
        if charges.measurements.1 < mark.number {
            charges.measurements.1 = mark.number;
            charges.measured = mark.released;
            charges.room = room;
        }
    }

    /// Whether messages were admitted since the last call, and whether publishers have needed a trim.
    pub fn take_demand(&self) -> (bool, bool) {
        let charges = &mut *lock(&self.charges);
        let has_admitted = std::mem::replace(&mut charges.reported, charges.admitted) != charges.admitted;
        (has_admitted, std::mem::take(&mut charges.needs_trim))
    }
}

impl Log {
    pub const fn refusals(&self) -> &RecentRefusals {
        &self.quotas.admissions.refusals
    }

    pub fn set_entitlements(&self, entitlements: Arc<BTreeMap<String, Entitlement>>) {
        lock(&self.quotas.admissions.charges).entitlements = entitlements;
    }

    /// The bytes that are reserved for tenants, but not used by them.
    pub(in crate::log) fn unused_reservations(&self, room: Room) -> u64 {
        let entitlements = Arc::clone(&lock(&self.quotas.admissions.charges).entitlements);
        let reserving = entitlements.iter().filter(|(_, entitlement)| entitlement.reserved_storage > 0);
        let unused = reserving.map(|(name, entitlement)| {
            let token = lock(&self.catalog.tenants).current(name);
            entitlement.reserved_storage.saturating_sub(self.usage_of(&token, 0, room).total())
        });
        unused.fold(0, u64::saturating_add)
    }

    /// Decides whether a tenant's messages may be stored, and if so charges them to it. `append` is the first one in `writes`.
    pub(in crate::log) fn admit(&self, token: &Arc<str>, append: &Append, writes: &[Write]) -> Admission {
        let message = &append.message;
        // A retained message is stored again in the bucket.
        let cost_of = |append: &Append| {
            (append.message.size() + MESSAGE_OVERHEAD) as u64 * (1 + u64::from(append.retain))
        };
        let cost: u64 = appends(writes).map(cost_of).sum();
        let mut charges = lock(&self.quotas.admissions.charges);
        let unmeasured = charges.admitted - charges.measured;
        let room = charges.room.after(unmeasured);
        // A tenant's own usage matters only near the limit.
        if !(room.admits(room.total_usage(), cost, Entitlement::default())
            || appends(writes).all(|append| room.admits_deletion(append)))
        {
            self.quotas.session_usage.request_count(token, NEGLIGIBLE_BYTES);
            let usage = self.usage_of(token, charges.held_by_tenant.get(token).copied().unwrap_or(0), room);
            let mut entitlement = charges.entitlements.get(tenant_name(token)).copied().unwrap_or_default();
            if DeadLetter::is_queue_topic(message.topic()) || moves_delayed_publishes(writes) {
                entitlement.weight = entitlement.weight.saturating_mul(DRAINING_WEIGHT);
            }
            if !room.admits(usage, cost, entitlement) {
                let trim_helps = (room.logged > room.min_trim || room.partition_left == 0)
                    && charges.room.admits_after_trim(usage, entitlement);
                // A trim also frees the queues that have been drained.
                charges.needs_trim = true;
                let trim = self.catalog.trim.borrow().completed.0;
                let waits = trim_helps && charges.wait_for_trim(trim);
                drop(charges);
                if trim_helps {
                    self.quotas.space.measure_soon();
                }
                if waits {
                    return Admission::Wait;
                }
                let share = storage_share(room.contested(), entitlement.weight);
                self.report_refusal(token, usage, share.max(entitlement.reserved_storage), trim_helps);
                return Admission::Refused;
            }
        }
        charges.admitted += cost;
        charges.held += cost;
        *charges.held_by_tenant.entry(Arc::clone(token)).or_default() += cost;
        drop(charges);
        if unmeasured + cost > room.remeasure_after {
            self.quotas.space.measure_soon();
        }
        let charges = Arc::clone(&self.quotas.admissions.charges);
        Admission::Granted(Charge { charges, token: Arc::clone(token), bytes: cost })
    }

    /// Decides whether the sessions, wills and subscriptions that a commit adds may be stored, and if so charges them to their
    /// tenant.
    pub(in crate::log) fn admit_sessions(&self, writes: &[Write]) -> Result<(), Refusal> {
        // The write of a subscription has no condition, so it may always be new.
        let is_new =
            |key: &Key, expect: Expect| expect == Expect::Absent || key.space() == Some(Space::Filter);
        let Some(growth) = SessionGrowth::of(writes, is_new, |length| (length + MESSAGE_OVERHEAD) as u64)
        else {
            return Ok(());
        };
        let Some(tenant) = self.state.registry.load().id(growth.tenant) else { return Ok(()) };
        let Ok(token) = self.token(tenant) else { return Ok(()) };
        // A restore has checked that it fits.
        if !self.keeps_order_of(tenant) {
            self.check_will_limit(&token, growth)?;
            self.check_session_share(&token, growth)?;
        }
        self.quotas.session_usage.add(&token, growth.bytes);
        let mut charges = lock(&self.quotas.admissions.charges);
        charges.admitted += growth.bytes;
        if charges.admitted - charges.measured > charges.room.remeasure_after {
            self.quotas.space.measure_soon();
        }
        Ok(())
    }

    /// Refuses a large will that exceeds its tenant's `log_bytes`.
    fn check_will_limit(&self, token: &str, growth: SessionGrowth<'_>) -> Result<(), Refusal> {
        let stored = self.quotas.session_usage.live_bytes_of(token);
        let limit = self.limit_of(token);
        // Counting starts early, because the estimate lacks the sessions of other edges and of earlier runs.
        if growth.has_large_will {
            self.quotas.session_usage.request_count(token, limit / 2);
        }
        if growth.exceeds(stored, limit) {
            self.refusals().note(growth.tenant, "its wills have reached its log_bytes; raise that limit");
            return Err(Refusal::Full);
        }
        Ok(())
    }

    /// Refuses sessions and subscriptions that exceed their tenant's share.
    fn check_session_share(&self, token: &Arc<str>, growth: SessionGrowth<'_>) -> Result<(), Refusal> {
        if self.quotas.space.sizes().tight {
            self.quotas.session_usage.request_count(token, NEGLIGIBLE_BYTES);
        }
        let charges = lock(&self.quotas.admissions.charges);
        let room = charges.room.after(charges.admitted - charges.measured);
        if room.admits(room.total_usage(), growth.bytes, Entitlement::default()) {
            return Ok(());
        }
        let held = charges.held_by_tenant.get(token).copied().unwrap_or(0);
        let entitlement = charges.entitlements.get(growth.tenant).copied().unwrap_or_default();
        drop(charges);
        self.quotas.session_usage.request_count(token, NEGLIGIBLE_BYTES);
        let usage = self.usage_of(token, held, room);
        let small = NEGLIGIBLE_BYTES.max(room.reserve / SMALL_TENANT);
        let counted = Usage { sessions: growth.counted(usage.sessions), ..usage };
        if room.admits(counted, 0, entitlement) || growth.is_assured(usage.sessions, usage.total(), small) {
            return Ok(());
        }
        // A trim frees the queues that have been drained.
        lock(&self.quotas.admissions.charges).needs_trim = true;
        let share = storage_share(room.contested(), entitlement.weight);
        self.report_refusal(token, usage, share.max(entitlement.reserved_storage), false);
        Err(Refusal::Full)
    }

    /// The bytes that the store lacks for the contents of a backup, once the data of the `replaced` tenants is gone. `logged`
    /// ends up in the offline queues, and `keyed` in the other buckets.
    pub(in crate::log) fn shortfall(&self, replaced: &[TenantId], logged: Volume, keyed: Volume) -> u64 {
        let room = lock(&self.quotas.admissions.charges).room;
        let tokens = replaced.iter().filter_map(|tenant| self.token(*tenant).ok());
        let usages = Vec::from_iter(tokens.map(|token| self.usage_of(&token, 0, room)));
        let freed = usages.iter().map(|usage| usage.total()).sum::<u64>().min(room.used);
        let queued = logged.with_overhead(pack::OVERHEAD as u64);
        let needed = queued + keyed.with_overhead(MESSAGE_OVERHEAD as u64);
        let free = (room.left + freed).saturating_sub(room.reserve + room.reserved);
        (needed + needed / STORED_PER_FREE).saturating_sub(free)
    }

    /// The usage of a tenant whose unstored messages are charged with `held` bytes.
    fn usage_of(&self, token: &str, held: u64, room: Room) -> Usage {
        let written = self.readers.written_of(self.node(), token);
        let queued = self.catalog.trim.borrow().queued.get(token).copied().unwrap_or_default();
        Usage {
            // Packed messages take less than this estimate.
            logged: (written.bytes + written.count * MESSAGE_OVERHEAD as u64 + held).min(room.logged),
            queued: queued.bytes + queued.count * pack::OVERHEAD as u64,
            retained: self.quotas.retained_usage.stored_bytes(token),
            sessions: self.quotas.session_usage.bytes_of(token),
        }
    }

    fn report_refusal(&self, token: &Arc<str>, usage: Usage, share: u64, trim_is_late: bool) {
        let Admissions { warnings, started, refusals, .. } = &self.quotas.admissions;
        let advice = if trim_is_late {
            "the log is not being trimmed fast enough; check for an unresponsive edge, or raise cluster.max_bytes"
        } else if usage.sessions > usage.total() / 2 {
            "raise cluster.max_bytes, or delete the tenant's unused sessions"
        } else if usage.retained >= usage.logged + usage.queued {
            "raise cluster.max_bytes, or delete the tenant's retained messages and limit its retained_bytes"
        } else {
            "raise cluster.max_bytes, or limit the tenant's log_bytes"
        };
        refusals.note(tenant_name(token), advice);
        let Some(suppressed) = warnings.permit(Arc::clone(token), started.elapsed()) else { return };
        mast_base::warn!(
            tenant = tenant_name(token),
            log_bytes = usage.logged,
            queue_bytes = usage.queued,
            retained_bytes = usage.retained,
            session_bytes = usage.sessions,
            share_bytes = share,
            suppressed,
            "store: refusing the messages of a tenant that has used its share of the store: {advice}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queued(queued: u64) -> Usage {
        Usage { queued, ..Usage::default() }
    }

    fn empty_store() -> Room {
        Room { left: 100_000, reserve: 10_000, partition_left: u64::MAX, ..Room::default() }
    }

    #[test]
    fn each_tenant_that_fills_its_share_leaves_room_for_the_next() {
        let mut room = empty_store();
        let reached = [(); 4].map(|()| {
            let mut usage = 0;
            while room.admits(queued(usage), 1, Entitlement::default()) {
                usage += 1;
                room.left -= 1;
            }
            usage
        });
        // The last one is small enough for the reserve.
        assert_eq!(reached, [81_000, 8_100, 810, 624]);
    }

    #[test]
    fn an_untrimmed_log_leaves_room_for_its_copies() {
        let mut room = empty_store();
        while room.admits(room.total_usage(), 1, Entitlement::default()) {
            room = room.after(1);
        }
        assert_eq!(room.logged * MAX_COPIES as u64, 81_000);
        assert!(room.admits_after_trim(room.total_usage(), Entitlement::default()));
    }

    #[test]
    fn a_reservation_is_left_to_its_tenant() {
        let room = Room {
            left: 30_000,
            reserve: 10_000,
            reserved: 20_000,
            partition_left: u64::MAX,
            ..Room::default()
        };
        assert!(!room.admits(queued(5_000), 1, Entitlement { weight: 9, ..Entitlement::default() }));
        assert!(room.admits(
            queued(5_000),
            1,
            Entitlement { reserved_storage: 25_000, ..Entitlement::default() }
        ));
    }
}
