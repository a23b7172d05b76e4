//! Charges each message to its tenant before it is stored, and decides whether there is room for it.
//!
//! A tenant's *usage* is the sum of its messages in the log, its offline queues, its retained messages, and its admitted
//! messages that are not stored yet. Its *share* is [`SHARE`] times its weight times the free space, which excludes the
//! reserve for keys and other tenants' reservations. A
//! message is admitted while the usage is below the share. One tenant can therefore fill 8/9 of the space, the largest
//! tenants are refused first, and each leaves room for the next.
//!
//! Other edges' writes are known only after a delay, so the free space can still run out. Very small tenants and deletions of
//! retained messages may then use a part of the reserve.

use crate::lane::MESSAGE_OVERHEAD;
use crate::log::Log;
use crate::log::format::names::tenant_name;
use crate::log::format::pack;
use mast_base::shares::{Entitlement, RecentRefusals};
use mast_base::sync::lock;
use mast_core::ids::TenantId;
use mast_core::store::port::Append;
use mast_obs::log::RateLimited;
use mast_store::export::Volume;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// A tenant may use this many times the free space.
const SHARE: u64 = 8;
/// A tenant is very small while it uses at most the reserve divided by this.
const SMALL_TENANT: u64 = 16;
/// A deletion with more bytes of properties than this counts as an ordinary message.
const MAX_DELETION_PROPS: usize = 1024;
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
    /// The amount by which the offline queues exceed their budget, until the current or next trim ends.
    pub evictable: u64,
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
}

impl Usage {
    const fn total(self) -> u64 {
        self.logged + self.queued + self.retained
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

    /// The usage up to which a tenant is served.
    fn share(self, entitlement: Entitlement) -> u64 {
        let free = self.left.saturating_sub(self.reserve);
        let by_weight = match free.saturating_sub(self.reserved) {
            0 => 0,
            free => free.saturating_add(self.evictable).saturating_mul(SHARE * u64::from(entitlement.weight)),
        };
        if free == 0 { 0 } else { by_weight.max(entitlement.reserved_storage) }
    }

    /// Whether a tenant with this usage may store `cost` more bytes.
    fn admits(self, usage: u64, cost: u64, entitlement: Entitlement) -> bool {
        let is_small = usage + cost <= self.reserve / SMALL_TENANT;
        self.partition_left > 0
            && (usage < self.share(entitlement) || is_small && self.left > self.reserve / 2)
    }

    /// Whether a deletion may be stored. One that offline sessions need takes space that it does not free by itself.
    const fn admits_deletion(self, append: &Append) -> bool {
        !append.log || self.partition_left > 0 && self.left > self.reserve / 4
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
    /// A publisher has needed a trim since the last [`Admissions::take_demand`].
    needs_trim: bool,
    /// The value of `admitted` at that call.
    reported: u64,
    /// By tenant name, for those that differ from the default.
    entitlements: Arc<BTreeMap<String, Entitlement>>,
}

impl Charges {
    /// Notes that a publisher needs a trim. Returns false if none has been completed for too long.
    fn wait_for_trim(&mut self, trim: u64) -> bool {
        let now = Instant::now();
        let ongoing =
            self.waiting.filter(|waiting| waiting.trim == trim && now - waiting.latest < TRIM_TIMEOUT);
        let since = ongoing.map_or(now, |waiting| waiting.since);
        self.waiting = Some(Waiting { trim, since, latest: now });
        self.needs_trim = true;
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

    /// Decides whether a tenant's message may be stored, and if so charges it to the tenant.
    pub(in crate::log) fn admit(&self, token: &Arc<str>, append: &Append) -> Admission {
        let message = &append.message;
        // A retained message is stored again in the bucket.
        let cost = (message.size() + MESSAGE_OVERHEAD) as u64 * (1 + u64::from(append.retain));
        let mut charges = lock(&self.quotas.admissions.charges);
        let unmeasured = charges.admitted - charges.measured;
        let room = charges.room.after(unmeasured);
        let is_deletion = (append.retain || !append.log)
            && append.spill.is_none()
            && message.payload().is_empty()
            && message.props().len() <= MAX_DELETION_PROPS;
        // No tenant uses more than all do, so its usage matters only near the limit.
        if !(room.admits(room.used, cost, Entitlement::default())
            || is_deletion && room.admits_deletion(append))
        {
            let usage = self.usage_of(token, charges.held_by_tenant.get(token).copied().unwrap_or(0), room);
            let entitlement = charges.entitlements.get(tenant_name(token)).copied().unwrap_or_default();
            if !room.admits(usage.total(), cost, entitlement) {
                let free_after_trim = (charges.room.left + charges.room.logged + room.evictable)
                    .saturating_sub(room.reserve + room.reserved);
                let trim_helps = (room.logged > room.min_trim || room.partition_left == 0)
                    && usage.queued + usage.retained
                        < free_after_trim.saturating_mul(SHARE * u64::from(entitlement.weight));
                let trim = self.catalog.trim.borrow().completed.0;
                let waits = trim_helps && charges.wait_for_trim(trim);
                drop(charges);
                if trim_helps {
                    self.quotas.space.measure_soon();
                }
                if waits {
                    return Admission::Wait;
                }
                self.report_refusal(token, usage, room.share(entitlement), trim_helps);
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
        let retained = usages.iter().map(|usage| usage.retained).sum::<u64>();
        let evicted = queued.saturating_sub(self.quotas.space.sizes().queue_budget + retained);
        (needed + needed / SHARE).saturating_sub(free).max(evicted)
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
        }
    }

    fn report_refusal(&self, token: &Arc<str>, usage: Usage, share: u64, trim_is_late: bool) {
        let Admissions { warnings, started, refusals, .. } = &self.quotas.admissions;
        let advice = if trim_is_late {
            "the log is not being trimmed fast enough; check for an unresponsive edge, or raise cluster.max_bytes"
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
            share_bytes = share,
            suppressed,
            "store: refusing the messages of a tenant that has used its share of the store: {advice}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tenant_that_fills_its_share_leaves_room_for_the_next() {
        let mut room = Room { left: 100_000, reserve: 10_000, partition_left: u64::MAX, ..Room::default() };
        let reached = [(); 4].map(|()| {
            let mut usage = 0;
            while room.admits(usage, 1, Entitlement::default()) {
                (usage, room) = (usage + 1, room.after(1));
            }
            usage
        });
        // The last one is small enough for the reserve.
        assert_eq!(reached, [80_000, 8_889, 988, 625]);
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
        assert!(!room.admits(5_000, 1, Entitlement { weight: 9, ..Entitlement::default() }));
        assert!(room.admits(5_000, 1, Entitlement { reserved_storage: 25_000, ..Entitlement::default() }));
    }
}
