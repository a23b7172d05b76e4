//! Reads the history of streams, and evicts it by age and size. See `index/streams.rs`.

use super::index::holds::Holds;
use super::index::select::Pick;
use super::index::streams::Stream;
use super::index::tenants::Tenant;
use super::index::{DISK_OVERHEAD, Index};
use super::reader;
use super::shared::Shared;
use mast_core::ids::TenantId;
use mast_core::store::port::Refusal;
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{BacklogScope, LogEntry, LogFilter, LogPage, LogRead, SeekResult, Since};
use mast_core::time::Wall;
use mast_core::timeline::Timeline;
use mast_core::topic::covers;

/// Size limits delete down to this percentage, so that each eviction is worth its sweep.
const EVICT_TO_PERCENT: u64 = 99;
/// History is evicted while live messages take more than this percentage of the space.
const MAX_LIVE_PERCENT: u64 = 70;
/// A stream's mark overtakes the groups of at most this many filters, because each takes a row in the checkpoint.
const MAX_OVERTAKEN_FILTERS: usize = 1024;

/// Outside a stream, the receive time of a trimmed message is unknown, so it counts as later than any reader's start.
const UNKNOWN_RECEIVE_TIME: Wall = Wall(u64::MAX);

/// A read of one filter's messages after a sequence, without those that were stored for particular sessions.
pub(super) fn read_of(tenant: TenantId, filter: &str, after: u64) -> LogRead {
    LogRead {
        tenant,
        filters: [LogFilter { filter: filter.into(), start: Position::start() }].into(),
        spill_of: None,
        after: Seq(after).into(),
        max_entries: 4096,
        max_bytes: 1 << 20,
        now: LogRead::WITH_EXPIRED,
    }
}

fn tenant_of(index: &Index, tenant: TenantId) -> Option<&Tenant> {
    index.tenants.slot_of(tenant).map(|slot| index.tenants.get(slot))
}

fn stream_of<'a>(tenant: &'a Tenant, filter: &str) -> Option<&'a Stream> {
    tenant.streams.get(tenant.stream_of(filter)?)
}

/// The sequence after which the stream of a read has all its messages, and the stream's `evicted`.
fn start_of(tenant: &Tenant, read: &LogRead) -> Option<(u64, Wall)> {
    let filter = &read.filters.first()?.filter;
    let stream = stream_of(tenant, filter)?;
    Some((stream.intact_after(filter, tenant.mark_for(read)), stream.evicted))
}

/// The sequence after which the stream of a read was created; 0 if that is unknown.
fn created_after(index: &Index, read: &LogRead) -> u64 {
    let stream =
        tenant_of(index, read.tenant).and_then(|tenant| stream_of(tenant, &read.filters.first()?.filter));
    stream.map_or(0, |stream| stream.created_after)
}

/// The sequence after which the history of a stream begins. A read also finds earlier messages that a group still holds.
pub(super) fn begins_after(index: &Index, tenant: TenantId, filter: &str) -> Option<u64> {
    let stream = stream_of(tenant_of(index, tenant)?, filter)?;
    Some(stream.mark.max(stream.created_after))
}

/// Whether a read from `since` would have returned the evicted message with this receive time.
fn is_evicted_since(timeline: &Timeline, evicted: Wall, since: Wall) -> bool {
    since != evicted && timeline.is_since(evicted, since)
}

/// Like [`start_of`], but also for a read outside the streams.
fn floor_of(tenant: &Tenant, read: &LogRead) -> (u64, Wall) {
    start_of(tenant, read).unwrap_or_else(|| (tenant.mark_for(read), UNKNOWN_RECEIVE_TIME))
}

/// A page whose evicted messages have yet to be counted. A sweep can run at any time before that.
struct UncountedPage {
    entries: Vec<LogEntry>,
    lost: Vec<Seq>,
    /// The sequence at which the page ends.
    end: u64,
    /// The reader wants the messages after this sequence.
    after: u64,
    /// The page skips the messages up to this sequence.
    floor: u64,
}

impl UncountedPage {
    fn read(shared: &Shared, read: &LogRead, since: Since, upto: u64) -> Result<UncountedPage, Refusal> {
        let timeline = shared.clock().timeline();
        let time = since.earliest();
        let after = read
            .after_seq()
            .0
            .max(shared.index().seq_before(timeline.moment_of(time)))
            .min(upto.max(read.after_seq().0));
        let floor = floor_of(tenant_of(&shared.index(), read.tenant).ok_or(Refusal::Unavailable)?, read).0;
        let (mut entries, lost, end) =
            reader::page(shared, &LogRead { after: Seq(after).into(), ..read.clone() }, upto, Some(floor))?;
        entries.retain(|entry| {
            since == Since::Start
                || entry.message.origin().is_some_and(|origin| timeline.is_since(origin.time, time))
        });
        Ok(UncountedPage { entries, lost, end, after, floor })
    }

    fn count(self, shared: &Shared, read: &LogRead, since: Since) -> Result<LogPage, Refusal> {
        let UncountedPage { mut entries, mut lost, end, after, floor } = self;
        let timeline = shared.clock().timeline();
        let time = since.earliest();
        let mut rest = LogRead { after: Seq(after).into(), ..read.clone() };
        let mut skipped = 0;
        // A group or a replay also loses the messages up to its cut that stay in the log for other readers.
        if after < floor && read.spill_of.is_some() {
            let (count, cut) = super::gaps::trimmed_backlog(shared, &rest, floor.min(end))?;
            skipped = count;
            rest.after = cut.into();
        }

        // Under one lock, a swept copy is either in the page or in the count.
        let index = shared.index();
        let tenant = tenant_of(&index, read.tenant).ok_or(Refusal::Unavailable)?;
        if read.spill_of.is_some() {
            entries.retain(|entry| !entry.spilled || index.blocks.get(entry.seq.0).is_some());
            lost.retain(|seq| index.blocks.get(seq.0).is_some());
        }
        // Once the clock is set back, evictions no longer raise `evicted`. A reader that began at that time has read
        // past the mark of then, so its position shows whether it was overtaken.
        let is_judged_by_position =
            timeline.was_set_before(time) && read.after_seq().0 > created_after(&index, read);
        // An eviction may have overtaken the read.
        let (mark, evicted) = floor_of(tenant, read);
        let has_gap = after < mark
            && (is_evicted_since(&timeline, evicted, time) || (is_judged_by_position && evicted == time));
        let has_lost_history = after < floor && (has_gap || since == Since::Start);
        // No stream keeps what was stored for this reader only, such as a restored backlog, so it can be missing from an
        // intact history.
        let copies = LogRead { filters: Default::default(), ..read.clone() };
        let evicted_upto = |end: u64| {
            let count = |read: &LogRead| tenant.evicted.count(BacklogScope::All, read, end).0;
            let history = if has_lost_history { skipped + count(&rest) } else { 0 };
            history.max(count(&copies)).max(u64::from(has_gap && after < end))
        };

        let trimmed = evicted_upto(end);
        Ok(LogPage { entries, lost, upto: Seq(end).into(), trimmed, uncounted_upto: None })
    }
}

/// One page, with the number of messages up to its end that were evicted. A gap in what had been delivered counts as one.
pub(super) fn page(shared: &Shared, read: &LogRead, since: Since, upto: u64) -> Result<LogPage, Refusal> {
    UncountedPage::read(shared, read, since, upto)?.count(shared, read, since)
}

/// Responds to `Read::Seek`.
pub(super) fn seek(shared: &Shared, read: &LogRead, since: Wall) -> SeekResult {
    let timeline = shared.clock().timeline();
    let index = shared.index();
    let tenant = tenant_of(&index, read.tenant);
    let mark = tenant.and_then(|tenant| Some(stream_of(tenant, &read.filters.first()?.filter)?.mark));
    let start = read.filters.first().map_or(0, |filter| filter.start.get(Partition(0)).0);
    let after = start.max(created_after(&index, read)).max(index.seq_before(timeline.moment_of(since)));
    let has_gap = tenant
        .and_then(|tenant| start_of(tenant, read))
        .is_some_and(|(intact, evicted)| after < intact && is_evicted_since(&timeline, evicted, since));
    SeekResult { position: Position::from_iter([Seq(after.max(mark.unwrap_or(0)))]), has_gap }
}

/// The bytes of history that each tenant with streams must give up, by slot: `factor` times its excess over its own limit,
/// or, at the first attempt, enough for a store that is filling up.
fn excesses(shared: &Shared, factor: u64) -> Vec<(u32, u64)> {
    let index = shared.index();
    let history_of =
        |slot| index.tenants.get(slot).streams.iter().map(|stream| stream.history().0).sum::<u64>();
    let slots = (0..index.tenants.len() as u32).filter(|slot| !index.tenants.get(*slot).streams.is_empty());
    let live: u64 = index.tenants.iter().map(|tenant| tenant.bytes + tenant.count * DISK_OVERHEAD).sum();
    let space = shared.space.capacity().saturating_sub(2 * shared.options.segment_bytes);
    let largest = slots.clone().max_by_key(|slot| history_of(*slot));
    let crowding = live.saturating_sub(space / 100 * MAX_LIVE_PERCENT);
    let excess_of = |slot| {
        let own =
            above(index.charged_bytes(slot), index.tenants.get(slot).enforced_limit(&shared.options.trim));
        (
            slot,
            own.saturating_mul(factor).max(if Some(slot) == largest && factor == 1 { crowding } else { 0 }),
        )
    };
    slots.map(excess_of).filter(|(_, excess)| factor == 0 || *excess > 0).collect()
}

const fn above(bytes: u64, limit: u64) -> u64 {
    if bytes > limit { bytes - limit / 100 * EVICT_TO_PERCENT } else { 0 }
}

/// The oldest messages of a history.
#[derive(Default)]
struct Oldest {
    bytes: u64,
    count: u64,
    /// The sequence and receive time of the last.
    seq: u64,
    time: Wall,
}

/// Finds the messages of `read` up to `expired`, and further ones up to `upto` until they make up `excess` bytes.
fn oldest(shared: &Shared, read: &LogRead, expired: u64, upto: u64, excess: u64) -> Option<Oldest> {
    let upto = if excess == 0 { upto.min(expired) } else { upto };
    if upto <= read.after_seq().0 {
        return None;
    }
    let mut found = Oldest::default();
    let mut last = None;
    let mut take = |pick: Pick| {
        let is_due = pick.seq <= expired || found.bytes < excess;
        if is_due {
            found.bytes += u64::from(pick.place.size);
            found.count += 1;
            found.seq = pick.seq;
            last = Some(pick);
        }
        is_due
    };
    reader::select(shared, read, upto, Some(0), &mut take).ok()?;
    if let Some(last) = last {
        let (entries, _) = reader::fetch(shared, vec![last], Some(read.tenant)).ok()?;
        found.time =
            entries.first().and_then(|entry| entry.message.origin()).map_or(Wall(0), |origin| origin.time);
    }
    found.seq = found.seq.max(expired.min(upto));
    Some(found)
}

/// Raises the marks of the streams for their own limits, and for `factor` times their tenant's excess. Returns true if
/// messages have left a history.
pub(super) fn evict(shared: &Shared, holds: &Holds<'_>, now: Wall, factor: u64) -> bool {
    let mut has_evicted = false;
    for (slot, tenant_excess) in excesses(shared, factor) {
        let (id, trimmed, streams) = {
            let index = shared.index();
            let tenant = index.tenants.get(slot);
            (tenant.loaded_id(), tenant.trimmed, tenant.streams.clone())
        };
        let Some(id) = id else { continue };
        let total = streams.iter().map(|stream| stream.history().0).sum::<u64>().max(1);
        for stream in streams {
            let mut groups = Vec::from_iter(
                holds
                    .of(id)
                    .groups()
                    .filter(|(filter, _)| covers(&stream.filter, filter))
                    .map(|(filter, after)| (filter, after.max(trimmed))),
            );
            groups.sort_unstable_by_key(|(_, after)| *after);
            let upto =
                groups.get(MAX_OVERTAKEN_FILTERS).map_or(u64::MAX, |(_, after)| *after).min(holds.head());

            let bytes = stream.history().0;
            let share = (u128::from(tenant_excess) * u128::from(bytes)).div_ceil(total.into());
            let excess = above(bytes, stream.max_bytes).max(share as u64);
            let expired = shared.index().seq_before(Wall(now.0.saturating_sub(stream.keep_ms)));
            let found = oldest(shared, &read_of(id, &stream.filter, stream.mark), expired, upto, excess)
                .unwrap_or_default();
            has_evicted |= found.count > 0;
            // The streams may have been replaced meanwhile.
            let mut index = shared.index();
            if let Some(current) =
                index.tenants.get_mut(slot).streams.iter_mut().find(|other| other.is(&stream))
            {
                current.advance(found.seq.max(stream.mark), found.bytes, found.count, &groups);
                current.evicted = current.evicted.max(found.time);
            }
        }
    }
    has_evicted
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::fault::FaultFiles;
    use crate::inline::open_parts;
    use crate::record::RECORD_HEADER;
    use crate::{Event, Sink, StoreClient, StoreOptions};
    use mast_base::model::declared::StreamObject;
    use mast_core::ids::{OpId, SessionUid, ShardIx};
    use mast_core::message::{Message, MessageParts, QoS};
    use mast_core::store::port::{Append, Durability, Write};
    use mast_core::tenant::registry::Registry;
    use std::collections::VecDeque;
    use std::sync::Arc;

    const TENANT: TenantId = TenantId(0);
    const GROUP: SessionUid = SessionUid(7);

    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Stored {
        Intact,
        Damaged,
        GroupCopy,
    }
    use Stored::{Damaged, GroupCopy, Intact};

    struct Discard;

    impl Sink for Discard {
        fn deliver(&mut self, _: Vec<Event>) {}
    }

    fn append(stored: Stored) -> Write {
        let message = Message::new(&MessageParts {
            tenant: TENANT,
            qos: QoS::AtLeastOnce,
            retain: false,
            expires: None,
            publisher: SessionUid(1),
            topic: "m/1",
            props: &[],
            payload: b"reading",
        });
        let spill: Option<Arc<[SessionUid]>> = (stored == GroupCopy).then(|| Arc::from([GROUP]));
        Write::Append(Append { message, partition: Partition(0), log: true, retain: false, spill })
    }

    /// A store with one stream, and with these messages from sequence 1 on.
    fn store_with(log: &[Stored]) -> Arc<Shared> {
        let files = FaultFiles::new(64 << 20);
        let mut options = StoreOptions::new(Arc::new(|| Wall(1_000_000)), 1);
        options.segment_bytes = 64 << 10;
        options.max_commit_bytes = 32 << 10;
        options.batch_bytes = 16 << 10;
        options.ring_bytes = 0;
        options.min_free_bytes = 0;
        let registry = Registry::new(&["acme"]).expect("a valid name");
        let sinks: Vec<Box<dyn Sink>> = vec![Box::new(Discard)];
        let mut parts = open_parts(options, Arc::new(files.clone()), &mut |_| Ok(registry.clone()), sinks)
            .expect("the store opens");
        let client = StoreClient::new(Arc::clone(&parts.shared));
        let stream = StreamObject { tenant: "acme".into(), filter: "m/#".into(), ..StreamObject::default() };
        client.set_streams(&[stream]);

        let writes = log.iter().copied().map(append).collect();
        client.commit(ShardIx(0), OpId { idx: 1, generation: 1 }, writes, Durability::Synced).expect("room");
        let mut requests = VecDeque::new();
        parts.shared.queue.take(&mut requests);
        parts.engine.turn(&mut requests);
        for (seq, stored) in (1..).zip(log) {
            let place = parts.shared.index().blocks.get(seq).expect("the message is stored");
            if *stored == Damaged {
                let body = u64::from(place.offset) + RECORD_HEADER as u64;
                files.flip(&crate::segment::name(place.segment), body, 0).expect("a byte");
            }
        }
        parts.shared
    }

    /// Evicts the copies. The stream keeps the other messages.
    fn trim(shared: &Shared, upto: u64) {
        let mut index = shared.index();
        let slot = index.tenants.slot_of(TENANT).expect("the tenant exists");
        index.tenants.get_mut(slot).trimmed = upto;
        assert_eq!(index.sweep(0, u32::MAX), None);
    }

    fn group_read(after: u64) -> LogRead {
        LogRead { spill_of: Some(GROUP), ..read_of(TENANT, "m/#", after) }
    }

    /// Trims the log and reads it to its end. Returns the numbers of intact, damaged and evicted messages.
    fn read_trimmed(log: &[Stored]) -> (usize, usize, u64) {
        let shared = store_with(log);
        let end = log.len() as u64;
        trim(&shared, end);
        let mut intact = 0;
        let mut damaged = 0;
        let mut evicted = 0;
        let mut after = 0;
        while after < end {
            let page = page(&shared, &group_read(after), Since::Start, end).expect("a page");
            intact += page.entries.len();
            damaged += page.lost.len();
            evicted += page.trimmed;
            let next = page.upto.get(Partition(0));
            assert!(next.0 > after, "the read stays at {after}");
            after = next.0;
        }
        (intact, damaged, evicted)
    }

    #[test]
    fn a_group_gets_past_damage_that_precedes_an_evicted_copy() {
        assert_eq!(read_trimmed(&[Damaged, GroupCopy, Intact]), (1, 1, 1));
    }

    #[test]
    fn evictions_on_both_sides_of_damage_count_once() {
        let log = [GroupCopy, Intact, Damaged, Damaged, GroupCopy, GroupCopy, Damaged, Intact];
        assert_eq!(read_trimmed(&log), (2, 3, 3));
    }

    #[test]
    fn a_replay_counts_the_messages_up_to_its_cut_that_stay_for_another_reader() {
        let shared = store_with(&[Intact, Intact, Intact]);
        let mut index = shared.index();
        let slot = index.tenants.slot_of(TENANT).expect("the tenant exists");
        let tenant = index.tenants.get_mut(slot);
        tenant.streams[0].advance(3, 0, 0, &[("m/#", 0)]);
        tenant.streams[0].evicted = Wall(1_000_000);
        tenant.cuts.set("m/#", 2);
        let topic = index.tenants.find(slot, "m/1").expect("the topic has messages");
        assert!(index.remove_oldest(topic, 1, 0));
        drop(index);
        for since in [Since::Start, Since::Time(Wall(1))] {
            assert_eq!(page(&shared, &group_read(0), since, 3).expect("a page").trimmed, 2, "{since:?}");
        }
    }

    #[test]
    fn a_copy_that_is_swept_during_a_read_is_counted_instead_of_returned() {
        let shared = store_with(&[GroupCopy, Intact, GroupCopy]);
        let read = group_read(0);
        let uncounted = UncountedPage::read(&shared, &read, Since::Start, 3).expect("a page");
        assert_eq!(uncounted.entries.len(), 3);
        trim(&shared, 2);
        let page = uncounted.count(&shared, &read, Since::Start).expect("a count");
        assert_eq!(Vec::from_iter(page.entries.iter().map(|entry| entry.seq)), [Seq(2), Seq(3)]);
        assert_eq!(page.trimmed, 1);
    }
}
