//! Reads the history of streams, and evicts it by age and size. See `index/streams.rs`.

use super::index::DISK_OVERHEAD;
use super::index::select::Pick;
use super::reader;
use super::shared::Shared;
use mast_core::history::is_since;
use mast_core::ids::TenantId;
use mast_core::store::partitioned::Response;
use mast_core::store::port::{LogEntry, LogFilter, LogRead, Refusal};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::time::Wall;

/// Size limits delete down to this percentage, so that each eviction is worth its sweep.
const EVICT_TO_PERCENT: u64 = 99;
/// History is evicted while live messages take more than this percentage of the space.
const MAX_LIVE_PERCENT: u64 = 70;

/// A read of one filter's messages after a sequence, without those that were stored for particular sessions.
pub(super) fn read_of(tenant: TenantId, filter: &str, after: u64) -> LogRead {
    LogRead {
        tenant,
        filters: [LogFilter { filter: filter.into(), start: Position::start() }].into(),
        spill_of: None,
        partition: Partition(0),
        after: Seq(after),
        max_entries: 4096,
        max_bytes: 1 << 20,
        now: Wall(0),
    }
}

/// The messages of one page, the sequence at which it ends, and how many were evicted or damaged. A gap in what had been
/// delivered counts as one.
pub(super) fn page(
    shared: &Shared,
    read: &LogRead,
    since: Wall,
    upto: u64,
) -> Result<(Vec<LogEntry>, u64, u64), Refusal> {
    let after = read.after.0.max(shared.index().seq_before(since)).min(upto.max(read.after.0));
    let oldest = || {
        let index = shared.index();
        let tenant = index.tenants.get(index.tenants.slot_of(read.tenant)?);
        let stream = read.filters.first().and_then(|own| tenant.stream_of(&own.filter));
        Some(stream.map_or((tenant.trimmed, Wall(u64::MAX)), |at| {
            (tenant.streams[at].mark, tenant.streams[at].evicted)
        }))
    };
    let floor = oldest().ok_or(Refusal::Unavailable)?.0;
    let (mut entries, lost, end) =
        reader::page(shared, &LogRead { after: Seq(after), ..read.clone() }, upto, Some(floor))?;
    entries.retain(|entry| is_since(&entry.message, since));
    // Afterwards, because an eviction may have overtaken the read.
    let has_gap = oldest().is_some_and(|(mark, evicted)| after < mark && since < evicted);
    // A group's backlog can be older than the stream.
    let evicted = if after < floor {
        super::gaps::evicted(shared, &LogRead { after: Seq(after), ..read.clone() }, end).0
    } else {
        0
    };
    let is_wanted = has_gap || since == Wall(0);
    Ok((entries, end, lost.len() as u64 + if is_wanted { evicted.max(has_gap.into()) } else { 0 }))
}

/// Responds to `Query::History`.
pub(super) fn respond(
    shared: &Shared,
    read: &LogRead,
    since: Wall,
    announced: u64,
) -> Result<Response, Refusal> {
    let (entries, end, trimmed) = page(shared, read, since, announced)?;
    Ok(Response::Log { entries, upto: Position::from_iter([Seq(end)]), trimmed })
}

/// Responds to `Query::Seek`.
pub(super) fn seek(shared: &Shared, read: &LogRead, since: Wall) -> Response {
    let index = shared.index();
    let tenant = index.tenants.slot_of(read.tenant).map(|slot| index.tenants.get(slot));
    let mark =
        tenant.and_then(|tenant| Some(tenant.streams[tenant.stream_of(&read.filters.first()?.filter)?].mark));
    let upto = Position::from_iter([Seq(index.seq_before(since).max(mark.unwrap_or(0)))]);
    Response::Log { entries: Vec::new(), upto, trimmed: 0 }
}

/// The bytes of history that each tenant with streams must give up, by slot: for its own limit, and for a store that is
/// filling up.
fn excesses(shared: &Shared) -> Vec<(u32, u64, u64)> {
    let index = shared.index();
    let history_of = |slot| index.tenants.get(slot).streams.iter().map(|stream| stream.bytes).sum::<u64>();
    let slots = (0..index.tenants.len() as u32).filter(|slot| !index.tenants.get(*slot).streams.is_empty());
    let live: u64 = index.tenants.iter().map(|tenant| tenant.bytes + tenant.count * DISK_OVERHEAD).sum();
    let space = shared.space.capacity().saturating_sub(2 * shared.options.segment_bytes);
    let (largest, crowding) = (
        slots.clone().max_by_key(|slot| history_of(*slot)),
        live.saturating_sub(space / 100 * MAX_LIVE_PERCENT),
    );
    let excess_of = |slot| {
        let tenant = index.tenants.get(slot);
        let own = above(tenant.bytes, tenant.enforced_limit(&shared.options.trim));
        (slot, own, if Some(slot) == largest { crowding } else { 0 })
    };
    slots.map(excess_of).collect()
}

const fn above(bytes: u64, limit: u64) -> u64 {
    if bytes > limit { bytes - limit / 100 * EVICT_TO_PERCENT } else { 0 }
}

/// Finds the oldest messages of `read` up to `upto` that make up `excess` bytes. Returns their size, and the sequence and
/// receive time of the last.
fn oldest(shared: &Shared, read: &LogRead, upto: u64, excess: u64) -> Option<(u64, u64, Wall)> {
    let (mut freed, mut last) = (0, None);
    let mut take = |pick: Pick| {
        freed += u64::from(pick.place.size);
        last = Some(pick);
        freed < excess
    };
    reader::select(shared, read, upto, Some(0), &mut take).ok()?;
    let last = last?;
    let (seq, (entries, _)) = (last.seq, reader::fetch(shared, vec![last], Some(read.tenant)).ok()?);
    Some((
        freed,
        seq,
        entries.first().and_then(|entry| entry.message.origin()).map_or(Wall(0), |origin| origin.time),
    ))
}

/// Raises the marks of the streams as far as their limits require and the sessions allow.
pub(super) fn evict(shared: &Shared, now: Wall, head: u64) {
    for (slot, own_excess, crowding) in excesses(shared) {
        let (id, trimmed, streams) = {
            let index = shared.index();
            let tenant = index.tenants.get(slot);
            (tenant.id, tenant.trimmed, tenant.streams.clone())
        };
        let (total, mut freed) = (streams.iter().map(|stream| stream.bytes).sum::<u64>().max(1), 0);
        for stream in streams {
            let upto = stream.unneeded_upto().max(trimmed).min(head);
            let share =
                (u128::from(own_excess.max(crowding)) * u128::from(stream.bytes)).div_ceil(total.into());
            let excess = above(stream.bytes, stream.max_bytes).max(share as u64);
            let read = id.filter(|_| excess > 0).map(|id| read_of(id, &stream.filter, stream.mark));
            let (bytes, seq, time) =
                read.and_then(|read| oldest(shared, &read, upto, excess)).unwrap_or_default();
            freed += bytes;
            let (mut index, expiry) = (shared.index(), Wall(now.0.saturating_sub(stream.keep_ms)));
            let expired = index.seq_before(expiry).min(upto);
            // The streams may have been replaced meanwhile.
            let current = index.tenants.get_mut(slot).streams.iter_mut().find(|other| other.is(&stream));
            let Some(current) = current.filter(|current| seq.max(expired) > current.mark) else { continue };
            let time = if expired > current.mark { time.max(expiry) } else { time };
            (current.mark, current.evicted) = (seq.max(expired), current.evicted.max(time));
            index.needs_sweep = true;
        }
        let mut index = shared.index();
        let tenant = index.tenants.get_mut(slot);
        tenant.history_stuck = (own_excess > 0 && freed == 0).then(|| tenant.history_stuck.unwrap_or(now));
    }
}
