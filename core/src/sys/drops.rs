//! Drop statistics per tenant. Totals by reason and QoS are exact. Details by reason, client and topic use
//! bounded memory, and are sampled at high drop rates. A drop is therefore cheap, and a noisy topic cannot
//! hide a rare one.

use super::discards::{Cause, TenantDiscards};
use super::{Counters, DROPS, Drop};
use crate::field::{put_skipped, take_default};
use crate::ids::TenantId;
use crate::message::{Message, MessageParts, QoS};
use crate::recent_events::{RecentEvents, beginning};
use crate::rng::Rng;
use crate::tenant::slots::TenantSlots;
use crate::time::{Now, Wall};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Maximum number of entries per tenant on one shard.
const ENTRIES: usize = 64;
/// Drops per tenant, reason and second that are all recorded in detail. Beyond that, one in [`SAMPLED`] is.
const UNSAMPLED_PER_SECOND: u32 = 1000;
/// The average distance between samples.
const SAMPLED: u64 = 16;

/// A client's relation to a dropped message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// The client did not receive it.
    Receiver,
    /// The client published it, and it was not delivered.
    Publisher,
    /// A shared subscription rather than a client: no member received it.
    Group,
}

impl Role {
    /// The label used in the admin API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Role::Receiver => "receiver",
            Role::Publisher => "publisher",
            Role::Group => "group",
        }
    }
}

/// The client or group to which a drop is attributed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Party<'a> {
    pub tenant: TenantId,
    pub role: Role,
    /// The client ID or ShareName.
    pub name: &'a str,
}

/// One or more dropped messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lost<'a> {
    /// The message's tenant, if known.
    tenant: Option<TenantId>,
    /// Empty if unknown.
    topic: &'a str,
    qos: Option<QoS>,
    count: u64,
    /// Payload bytes, as far as known.
    bytes: u64,
}

impl<'a> Lost<'a> {
    /// A message that would have been delivered with this QoS.
    #[inline]
    pub fn parts(parts: &MessageParts<'a>, qos: QoS) -> Lost<'a> {
        Lost { tenant: Some(parts.tenant), ..Lost::packet(parts.topic, qos, parts.payload) }
    }

    /// Like `parts`, for a shared message.
    pub fn message(message: &'a Message, qos: QoS) -> Lost<'a> {
        Lost { tenant: Some(message.tenant), ..Lost::packet(message.topic(), qos, message.payload()) }
    }

    /// A publish or will that was dropped before it became a message.
    #[inline]
    pub fn packet(topic: &'a str, qos: QoS, payload: &[u8]) -> Lost<'a> {
        Lost { tenant: None, topic, qos: Some(qos), count: 1, bytes: payload.len() as u64 }
    }

    /// A number of messages whose content is not available.
    pub const fn unseen(count: u64, qos: Option<QoS>) -> Lost<'a> {
        Lost { tenant: None, topic: "", qos, count, bytes: 0 }
    }
}

/// The drops that have the same reason, client and topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dropped {
    /// Why the messages were dropped.
    pub reason: Drop,
    /// The client's relation to the messages.
    pub role: Role,
    /// The client ID, or the ShareName of a group. Truncated if it is long.
    pub client: Box<str>,
    /// The topic, truncated if it is long. Empty if there are several or it is unknown.
    pub topic: Box<str>,
    /// The QoS of the delivery; `None` if unknown.
    pub qos: Option<QoS>,
    /// Number of messages. An estimate at high drop rates, but never above the total for the reason.
    pub count: u64,
    /// Payload bytes, as far as known.
    pub bytes: u64,
    /// When the entry was created.
    pub first: Wall,
    /// When the latest drop was recorded.
    pub last: Wall,
}

crate::field::fields! { Dropped { reason, role, client, topic, qos, count, bytes, first, last } }

/// Columns of [`DropTotals`]: QoS 0, 1, 2 and unknown.
pub const QOS_COLUMNS: usize = 4;

/// Numbers of dropped messages, by [`Drop`] and QoS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DropTotals(pub [[u64; QOS_COLUMNS]; DROPS.len()]);

crate::field::newtypes!(DropTotals);

impl DropTotals {
    /// The total for one reason.
    #[must_use]
    pub fn of(&self, reason: Drop) -> u64 {
        self.0[reason as usize].iter().sum()
    }

    /// The total for all reasons.
    #[must_use]
    pub fn sum(&self) -> u64 {
        self.0.as_flattened().iter().sum()
    }

    /// Adds another shard's totals.
    pub fn add(&mut self, other: &DropTotals) {
        for (mine, theirs) in self.0.as_flattened_mut().iter_mut().zip(other.0.as_flattened()) {
            *mine += theirs;
        }
    }
}

/// The sampling state for one reason in the current second.
#[derive(Clone, Copy, Debug, Default)]
struct Sampling {
    second: u64,
    seen: u32,
    /// Number of drops to skip before the next sample.
    skip: u32,
    /// Skipped messages, which are attributed to the next sample.
    count: u64,
    bytes: u64,
}

crate::field::fields! { Sampling { second, seen, skip, count, bytes } }

/// One tenant's drop statistics on one shard.
#[derive(Clone, Debug)]
pub struct TenantDrops {
    totals: DropTotals,
    sampling: [Sampling; DROPS.len()],
    kinds: RecentEvents<Dropped>,
    rng: Rng,
    /// In a snapshot, an `Option` or the empty list of follow-ups comes next.
    discards: TenantDiscards,
}

crate::field::fields! { TenantDrops { totals, sampling, kinds, rng, discards } }

impl TenantDrops {
    fn new(seed: u64) -> TenantDrops {
        TenantDrops {
            totals: DropTotals::default(),
            sampling: Default::default(),
            kinds: RecentEvents::new(seed),
            rng: Rng::new(seed),
            discards: Default::default(),
        }
    }

    /// The exact totals.
    #[must_use]
    pub const fn totals(&self) -> &DropTotals {
        &self.totals
    }

    /// The discarded backlogs, which the other totals and entries exclude.
    #[must_use]
    pub fn discards(&self) -> &TenantDiscards {
        &self.discards
    }

    /// The number of dropped and discarded messages.
    pub(crate) fn sum(&self) -> u64 {
        self.totals.sum() + self.discards.sum()
    }

    /// The detailed entries, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &Dropped> {
        self.kinds.iter()
    }

    fn note(&mut self, now: Wall, reason: Drop, party: &Party<'_>, lost: &Lost<'_>) {
        self.totals.0[reason as usize][lost.qos.map_or(QOS_COLUMNS - 1, |qos| qos as usize)] += lost.count;
        let mark_in = |kinds: &RecentEvents<Dropped>| {
            kinds.mark(reason as u8, (party.role, party.name), (lost.topic, lost.qos))
        };
        // Acknowledged messages are sampled only if each could need a new entry.
        let is_exact = lost.qos != Some(QoS::AtMostOnce)
            && (lost.topic.is_empty() || self.kinds.again(&mark_in(&self.kinds)).is_some());
        let amount = if is_exact { Some((lost.count, lost.bytes)) } else { self.sample(now, reason, lost) };
        let Some((count, bytes)) = amount else { return };
        let mark = mark_in(&self.kinds);
        if let Some(entry) = self.kinds.again(&mark) {
            entry.count += count;
            entry.bytes += bytes;
            entry.last = now;
            return;
        }
        let entry = Dropped {
            reason,
            role: party.role,
            client: Box::from(beginning(party.name)),
            topic: Box::from(beginning(lost.topic)),
            qos: lost.qos,
            count,
            bytes,
            first: now,
            last: now,
        };
        self.kinds.add(ENTRIES, mark, entry);
    }

    /// If this drop is sampled, returns the number of messages and bytes that it represents. Sample distances
    /// are random, because a fixed one could pick the same client of a fan-out every time.
    fn sample(&mut self, now: Wall, reason: Drop, lost: &Lost<'_>) -> Option<(u64, u64)> {
        let sampling = &mut self.sampling[reason as usize];
        let second = now.0 / 1000;
        if sampling.second != second {
            // Drops skipped at the end of the previous second remain only in the totals.
            *sampling = Sampling { second, ..Sampling::default() };
        }
        sampling.count += lost.count;
        sampling.bytes += lost.bytes;
        if sampling.seen < UNSAMPLED_PER_SECOND {
            sampling.seen += 1;
        } else if sampling.skip > 0 {
            sampling.skip -= 1;
            return None;
        } else {
            sampling.skip = self.rng.below(2 * SAMPLED - 1) as u32;
        }
        Some((core::mem::take(&mut sampling.count), core::mem::take(&mut sampling.bytes)))
    }
}

/// A shard's running sums over all tenants, from which its driver learns of new drops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DropCounts {
    /// Messages of backlogs that were discarded or cut at a reconnect, which is stored without waiting for a flush.
    pub backlogs: u64,
    /// All other dropped messages.
    pub others: u64,
}

/// One shard's drop statistics, indexed by tenant ID.
#[derive(Debug)]
pub(crate) struct DropStats {
    seed: u64,
    tenants: TenantSlots<TenantDrops>,
    counts: DropCounts,
}

crate::field::fields! { DropStats { seed, tenants; counts(put_skipped, take_default) } }

impl DropStats {
    pub fn new(seed: u64) -> DropStats {
        DropStats { seed, tenants: TenantSlots::default(), counts: DropCounts::default() }
    }

    pub const fn counts(&self) -> DropCounts {
        self.counts
    }

    /// Counts a drop. Only this updates the shard's drop counters, so they always agree with the tenants'
    /// totals.
    pub fn note(
        &mut self,
        (counters, now): (&mut Counters, Now),
        reason: Drop,
        party: &Party<'_>,
        lost: &Lost<'_>,
    ) {
        if lost.count == 0 {
            return;
        }
        if lost.tenant.is_some_and(|tenant| tenant != party.tenant) {
            // Impossible, as in delivery. If it happens anyway, no tenant may see the details.
            counters.canary += 1;
            return;
        }
        counters.drops[reason as usize] += lost.count;
        if reason == Drop::OfflineLimit && party.role == Role::Receiver {
            self.counts.backlogs += lost.count;
        } else {
            self.counts.others += lost.count;
        }
        self.of_mut(party.tenant).note(now.wall, reason, party, lost);
    }

    /// Counts messages of a discarded backlog.
    pub fn note_discarded(&mut self, now: Wall, cause: Cause, party: &Party<'_>, count: u64) {
        self.counts.backlogs += count;
        self.of_mut(party.tenant).discards.note(now, cause, party, count);
    }

    fn of_mut(&mut self, tenant: TenantId) -> &mut TenantDrops {
        self.tenants.get_or_insert_with(tenant, || TenantDrops::new(self.seed))
    }

    /// A tenant's statistics; `None` if nothing was dropped.
    pub fn of(&self, tenant: TenantId) -> Option<&TenantDrops> {
        self.tenants.get(tenant)
    }

    /// The number of dropped messages per tenant.
    pub fn sums(&self) -> impl Iterator<Item = (TenantId, u64)> {
        self.tenants.iter().map(|(id, own)| (id, own.sum()))
    }

    /// Discards the statistics of a deleted tenant.
    pub fn forget(&mut self, tenant: TenantId) {
        self.tenants.remove(tenant);
    }

    /// Discards the drops that were noted after their tenant's deletion.
    pub fn forget_deleted(&mut self, is_deleted: impl Fn(TenantId) -> bool) {
        for tenant in Vec::from_iter(self.tenants.ids_from(0).filter(|tenant| is_deleted(*tenant))) {
            self.forget(tenant);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{DropStats, Lost, Party, Role};
    use crate::ids::TenantId;
    use crate::message::QoS;
    use crate::sys::{Counters, Drop};
    use crate::time::{Mono, Now, Wall};
    use alloc::format;

    fn at(millis: u64) -> Now {
        Now { mono: Mono(0), wall: Wall(millis) }
    }

    fn receiver(tenant: u32, name: &str) -> Party<'_> {
        Party { tenant: TenantId(tenant), role: Role::Receiver, name }
    }

    #[test]
    fn equal_drops_share_one_entry_with_count_bytes_and_times() {
        let (mut stats, mut counters) = (DropStats::new(1), Counters::default());
        for n in 0..5 {
            let lost = Lost::packet("t", QoS::AtMostOnce, b"abc");
            stats.note((&mut counters, at(10 + n)), Drop::Expired, &receiver(2, "c"), &lost);
        }
        let many = Lost::unseen(7, None);
        stats.note((&mut counters, at(20)), Drop::OfflineLimit, &receiver(2, "c"), &many);
        stats.note((&mut counters, at(20)), Drop::OfflineLimit, &receiver(1, "c"), &Lost::unseen(0, None));
        let own = stats.of(TenantId(2)).expect("drops");
        let entry = own.iter().find(|d| d.reason == Drop::Expired).expect("an entry");
        assert_eq!((entry.count, entry.bytes, entry.first, entry.last), (5, 15, Wall(10), Wall(14)));
        assert_eq!((own.iter().count(), own.totals().sum()), (2, 12));
        assert_eq!(own.totals().0[Drop::Expired as usize], [5, 0, 0, 0]);
        assert_eq!(own.totals().0[Drop::OfflineLimit as usize], [0, 0, 0, 7]);
        assert_eq!(counters.drops[Drop::OfflineLimit as usize], 7);
        assert_eq!(stats.counts(), super::DropCounts { backlogs: 7, others: 5 });
        assert!(stats.of(TenantId(1)).is_none());
        stats.forget(TenantId(2));
        assert!(stats.of(TenantId(2)).is_none());
    }

    #[test]
    fn at_high_drop_rates_totals_are_exact_and_entries_are_approximate() {
        let (mut stats, mut counters) = (DropStats::new(1), Counters::default());
        let rare = Lost::packet("rare", QoS::AtLeastOnce, b"");
        stats.note((&mut counters, at(0)), Drop::SlowConsumerQos0, &receiver(0, "rare"), &rare);
        let names: [_; 16] = core::array::from_fn(|n| format!("c{n}"));
        for n in 0..160_000 {
            let lost = Lost::packet("loud", QoS::AtMostOnce, b"x");
            let party = receiver(0, &names[n % 16]);
            stats.note((&mut counters, at(n as u64 / 100)), Drop::SlowConsumerQos0, &party, &lost);
        }
        for n in 0..10_000 {
            let topic = format!("other{n}");
            let lost = Lost::packet(&topic, QoS::AtMostOnce, b"x");
            stats.note((&mut counters, at(n)), Drop::SlowConsumerQos0, &receiver(0, "noisy"), &lost);
        }
        let own = stats.of(TenantId(0)).expect("drops");
        assert_eq!(own.totals().of(Drop::SlowConsumerQos0), 170_001);
        assert_eq!(own.iter().count(), super::ENTRIES);
        assert!(own.iter().any(|d| &*d.topic == "rare"), "a rare topic keeps its entry");
        assert!(own.iter().map(|d| d.count).sum::<u64>() <= 170_001);
        for entry in own.iter().filter(|d| &*d.topic == "loud") {
            assert!(
                (5_000..20_000).contains(&entry.count),
                "every receiver of a fan-out is sampled: {entry:?}"
            );
        }
    }

    #[test]
    fn entries_of_acknowledged_messages_stay_exact_at_high_drop_rates() {
        let mut stats = DropStats::new(1);
        let mut counters = Counters::default();
        let mut note =
            |client, lost| stats.note((&mut counters, at(0)), Drop::Purged, &receiver(0, client), &lost);
        for _ in 0..5000 {
            note("single", Lost::packet("t", QoS::AtLeastOnce, b"x"));
        }
        note("bulk", Lost::unseen(700, None));
        let entries = stats.of(TenantId(0)).expect("drops").iter();
        assert!(entries.map(|entry| (&*entry.client, entry.count)).eq([("single", 5000), ("bulk", 700)]));
    }

    #[test]
    fn a_drop_of_another_tenants_message_is_not_recorded() {
        let (mut stats, mut counters) = (DropStats::new(1), Counters::default());
        let lost = Lost { tenant: Some(TenantId(1)), ..Lost::packet("t", QoS::AtMostOnce, b"") };
        stats.note((&mut counters, at(0)), Drop::Expired, &receiver(2, "c"), &lost);
        assert!(stats.of(TenantId(1)).is_none() && stats.of(TenantId(2)).is_none());
        assert_eq!((counters.canary, counters.drops.iter().sum::<u64>()), (1, 0));
    }

    #[test]
    fn drops_that_follow_a_tenants_deletion_are_forgotten() {
        let mut stats = DropStats::new(1);
        for id in 0..3 {
            stats.of_mut(TenantId(id));
        }
        stats.forget_deleted(|tenant| tenant != TenantId(1));
        assert!(stats.sums().eq([(TenantId(1), 0)]));
    }
}
