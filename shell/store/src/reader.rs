//! Serves reads of the log. Messages are selected in short steps under the index lock, and their bodies are read from
//! the segments without it. However long a read takes, commits wait less than a millisecond.
//!
//! Selection yields a `Pick` for each message: its sequence, its *place* (segment, offset and size) and, if the
//! *ring* (the in-memory cache of the newest messages) has it, the message itself. The other picks are sorted by place,
//! and each *run* of neighbouring records is fetched with one disk read.
//!
//! A spilled message is either the overflow of a slow consumer, or part of an imported queue. An export skips the former,
//! and includes the latter with its *recipients*.

use super::export::Logged;
use super::files::File;
use super::index::select::{Pick, Slice, Wanted};
use super::record::{RECORD_HEADER, Record, body_of, claimed_len, decode};
use super::shared::{Event, ReadRequest, Shared};
use super::stats::add;
use mast_core::ids::{SessionUid, TenantId};
use mast_core::message::Message;
use mast_core::store::exempt::Exempt;
use mast_core::store::port::Refusal;
use mast_core::store::position::Seq;
use mast_core::store::read::{
    BacklogScope, LogEntry, LogPage, LogRead, Measured, Measurement, Read, ReadResult,
};
use mast_core::time::Wall;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// Selection steps per acquisition of the index lock. Each takes about 100 ns.
const STEPS_PER_LOCK: u32 = 4096;
/// Extra bytes fetched with a record's body, enough for its header, tenant name and a short spill list.
const RECORD_MARGIN_BYTES: usize = 256;
/// Neighbouring records are fetched together up to this many bytes.
const RUN_BYTES: usize = 256 << 10;
/// The largest gap between two records that are fetched together.
const RUN_GAP_BYTES: u64 = 16 << 10;
/// How often [`bound_backlog`] is tried while concurrent trims invalidate its result. After that the read fails, and
/// the session keeps its whole backlog.
const BOUND_ATTEMPTS: u32 = 3;

/// Serves one read and delivers the result.
pub fn serve(shared: &Shared, request: ReadRequest) {
    let ReadRequest { shard, op, read } = request;
    // A read must not return messages that have not yet been announced to this shard.
    let announced = shared.sink(shard).map_or(0, |state| state.announced);
    let result = match read {
        Read::Log { read, scope, .. } => read_log(shared, &read, announced)
            .and_then(|page| super::gaps::add_gap(shared, &read, scope, announced, page))
            .map(ReadResult::Page),
        Read::At { seqs, .. } => read_sequences(shared, &seqs).map(ReadResult::Page),
        Read::Bound { read, scope, measurement, exempt } => {
            measure(shared, &read, scope, announced, measurement, &exempt).map(ReadResult::Bound)
        }
        Read::History { read, since, .. } => {
            super::history::page(shared, &read, since, announced).map(ReadResult::Page)
        }
        Read::Seek { read, since } => Ok(ReadResult::Seek(super::history::seek(shared, &read, since))),
        Read::Payloads { tenant, wanted } => super::retained::read(shared, tenant, &wanted),
        // Only the cluster store supports these reads.
        Read::Client { .. }
        | Read::Session { .. }
        | Read::Owned { .. }
        | Read::Retained { .. }
        | Read::LowWater { .. }
        | Read::Barrier
        | Read::FilterBarrier { .. } => Err(Refusal::Unavailable),
    };
    // If the index has lost entries, a page of the log could be missing messages.
    let complete = !shared.index().has_failed()
        || matches!(result, Ok(ReadResult::Retained { .. } | ReadResult::Seek(_)));
    let result = if complete { result } else { Err(Refusal::Unavailable) }.unwrap_or_else(ReadResult::Failed);
    add(&shared.counters.reads, 1);
    shared.deliver(shard, vec![Event::ReadDone { op, result }]);
}

/// Calls `take` for each message up to `upto` that `read` selects. Returns the sequence at which `take` stopped, or
/// `None` if it reached the end. `floor` replaces the tenant's trim mark and the cuts of the reader's queues.
pub(super) fn select(
    shared: &Shared,
    read: &LogRead,
    upto: u64,
    floor: Option<u64>,
    take: &mut dyn FnMut(Pick) -> bool,
) -> Result<Option<u64>, Refusal> {
    select_for(BacklogScope::All, shared, read, upto, floor, take)
}

/// Like [`select`], but only with the messages in `scope`.
pub(super) fn select_for(
    scope: BacklogScope,
    shared: &Shared,
    read: &LogRead,
    upto: u64,
    floor: Option<u64>,
    take: &mut dyn FnMut(Pick) -> bool,
) -> Result<Option<u64>, Refusal> {
    let slot = shared.index().tenants.slot_of(read.tenant).ok_or(Refusal::Unavailable)?;
    // If the tenant is deleted while the lock is released, its slot can pass to another.
    let lock_index = || {
        let index = shared.index();
        if index.tenants.slot_of(read.tenant) == Some(slot) { Ok(index) } else { Err(Refusal::Unavailable) }
    };
    let mut wanted = Wanted::new(slot, read).above(floor);
    // First resolve the read's filters against the index, then walk the messages. Both loops release the lock
    // regularly.
    let mut from = Some(0);
    while let Some(i) = from {
        from = wanted.resolve(&*lock_index()?, read, i, STEPS_PER_LOCK as usize);
    }
    let mut after = read.after_seq().0;
    loop {
        let index = lock_index()?;
        let mut on_pick = |seq: u64, place: &super::index::blocks::Place| {
            if !scope.includes_history_only() && index.blocks.is_history_only(seq) {
                return true;
            }
            take(Pick { seq, place: *place, message: index.ring.get(seq) })
        };
        match wanted.slice(&index, after, upto, read.now, STEPS_PER_LOCK, &mut on_pick) {
            Slice::Exhausted => return Ok(None),
            Slice::Enough(seq) => return Ok(Some(seq)),
            Slice::Budget(seq) => after = seq,
        }
    }
}

/// Reads one page up to the sequence `upto`. Returns its messages, the damaged ones, and the sequence at which it ends.
pub(super) fn page(
    shared: &Shared,
    read: &LogRead,
    upto: u64,
    floor: Option<u64>,
) -> Result<(Vec<LogEntry>, Vec<Seq>, u64), Refusal> {
    let mut picks: Vec<Pick> = Vec::new();
    let mut bytes = 0u64;
    let max_entries = read.max_entries.max(1) as usize;
    let mut take = |pick: Pick| {
        bytes += u64::from(pick.place.size);
        picks.push(pick);
        picks.len() < max_entries && bytes <= u64::from(read.max_bytes)
    };
    let stopped = select(shared, read, upto, floor, &mut take)?;
    let (entries, lost) = fetch(shared, picks, Some(read.tenant))?;
    debug_assert!(
        entries.iter().all(|entry| read.after_seq() < entry.seq
            && entry.seq.0 <= stopped.unwrap_or(upto)
            && entry.message.tenant == read.tenant),
        "a page holds only its range and tenant"
    );
    // The caller can be ahead of the last announcement, because commits without messages are not announced.
    Ok((entries, lost, stopped.unwrap_or(upto).max(read.after_seq().0)))
}

/// Reads the next page of a session's or group's backlog, up to the sequence `announced`.
fn read_log(shared: &Shared, read: &LogRead, announced: u64) -> Result<LogPage, Refusal> {
    let (entries, lost, upto) = page(shared, read, announced, None)?;
    let index = shared.index();
    let uncounted_upto =
        index.tenants.slot_of(read.tenant).map(|slot| Seq(index.tenants.get(slot).mark_for(read)));
    Ok(LogPage { entries, lost, upto: Seq(upto).into(), trimmed: 0, uncounted_upto })
}

/// Reads one page of a tenant's log for an export: the messages after `after` and up to `upto`, whatever their topic or
/// session. Also returns the sequence at which the page ends, which the caller passes as the next `after`.
pub(super) fn everything(
    shared: &Shared,
    tenant: TenantId,
    after: Seq,
    upto: Seq,
) -> Result<(Vec<Logged>, Seq), Refusal> {
    let mut picks = Vec::new();
    let mut bytes = 0;
    let index = shared.index();
    let mut wanted = Wanted::everything(&index, index.tenants.slot_of(tenant).ok_or(Refusal::Unavailable)?);
    let mut take = |seq, place: &super::index::blocks::Place| {
        // Always read from disk, because the ring does not hold a message's recipients.
        picks.push(Pick { seq, place: *place, message: None });
        bytes += place.size as usize + RECORD_MARGIN_BYTES;
        bytes < 2 * RUN_BYTES
    };
    let end = match wanted.slice(&index, after.0, upto.0, Wall(0), STEPS_PER_LOCK, &mut take) {
        Slice::Exhausted => upto,
        Slice::Enough(seq) | Slice::Budget(seq) => Seq(seq),
    };
    if index.has_failed() {
        return Err(Refusal::Unavailable);
    }
    drop(index);
    let Fetched { found, lost, mut recipients } = fetch_all(shared, picks, Some(tenant))?;
    let messages = found.into_values().filter_map(|LogEntry { seq, message, spilled }| {
        // Skip a slow consumer's overflow. It has no stored recipients, because it ends with the session's connection.
        let only = if spilled { Some(recipients.remove(&seq.0)?) } else { None };
        Some(Logged::Message(seq, message, only))
    });
    Ok((messages.chain((!lost.is_empty()).then_some(Logged::Lost(lost.len() as u64))).collect(), end))
}

/// Reads the messages with the given sequences, omitting those that are no longer in the log.
fn read_sequences(shared: &Shared, seqs: &[Seq]) -> Result<LogPage, Refusal> {
    let mut picks = Vec::with_capacity(seqs.len());
    for chunk in seqs.chunks(STEPS_PER_LOCK as usize) {
        let index = shared.index();
        picks.extend(chunk.iter().filter_map(|seq| {
            let place = index.blocks.get(seq.0)?;
            Some(Pick { seq: seq.0, place, message: index.ring.get(seq.0) })
        }));
    }
    let (entries, lost) = fetch(shared, picks, None)?;
    let upto = seqs.last().copied().unwrap_or_default();
    Ok(LogPage { entries, lost, upto: upto.into(), ..LogPage::default() })
}

/// Measures a backlog up to the sequence `announced`.
fn measure(
    shared: &Shared,
    read: &LogRead,
    reader: BacklogScope,
    announced: u64,
    measurement: Measurement,
    exempt: &Exempt,
) -> Result<Measured, Refusal> {
    let measured = (0..BOUND_ATTEMPTS)
        .find_map(|_| bound_backlog(shared, read, reader, announced, measurement, exempt).transpose())
        .unwrap_or(Err(Refusal::Unavailable))?;
    // A backlog that fits with the reader's own messages also fits without them, so it need not be read.
    let needs_messages = measured.dropped > 0 || measurement == Measurement::Size;
    if exempt.own.is_some() && needs_messages {
        return super::own_messages::measure_without(shared, read, reader, measurement, exempt, measured);
    }
    super::gaps::add_skipped(shared, read, reader, measurement, measured)
}

/// Finds how many of the oldest messages to drop so that a backlog fits the limits. Returns `None` if a concurrent trim
/// invalidated the result.
fn bound_backlog(
    shared: &Shared,
    read: &LogRead,
    reader: BacklogScope,
    announced: u64,
    measurement: Measurement,
    exempt: &Exempt,
) -> Result<Option<Measured>, Refusal> {
    let marks = || {
        let index = shared.index();
        index.tenants.slot_of(read.tenant).map(|slot| index.tenants.get(slot).marks_for(read))
    };
    let scope = measurement.scope(reader);
    let (max_count, max_bytes) = measurement.limits();
    let before = marks();
    // Two passes, so that memory does not grow with the backlog. The first counts messages (`left`) and bytes
    // (`total`). The second subtracts the oldest ones until the rest fits; `floor` is the last sequence that it drops.
    let mut left = 0u64;
    let mut total = 0u64;
    let mut has_oversized = false;
    select_for(scope, shared, read, announced, None, &mut |pick| {
        if exempt.is_oversized(pick.place.size.into()) {
            has_oversized = true;
        } else {
            left += 1;
            total += u64::from(pick.place.size);
        }
        true
    })?;
    let mut floor = 0;
    let mut dropped = 0;
    let is_over = |left, total| left > max_count || total > max_bytes;
    if is_over(left, total) {
        select_for(scope, shared, read, announced, None, &mut |Pick { seq, place, .. }| {
            if exempt.is_oversized(place.size.into()) {
                return true;
            }
            left -= 1;
            total = total.saturating_sub(place.size.into());
            floor = seq;
            dropped += 1;
            is_over(left, total) && left > 0
        })?;
        // Trimming between the passes would move the cut beyond what the limit requires.
        if marks() != before {
            return Ok(None);
        }
    }
    Ok(Some(Measured {
        floor: Seq(floor).into(),
        dropped,
        kept: left,
        kept_bytes: total,
        has_oversized,
        upto: Seq(announced).into(),
    }))
}

/// The messages that were loaded, and the sequences that were damaged.
#[derive(Default)]
struct Fetched {
    found: BTreeMap<u64, LogEntry>,
    lost: Vec<Seq>,
    /// The recipients of each message from disk that belongs to an imported queue, by sequence.
    recipients: BTreeMap<u64, Recipients>,
}

/// The sessions for which a message was stored.
type Recipients = Arc<[SessionUid]>;

/// Loads the selected messages in sequence order. Messages that were trimmed meanwhile are omitted.
pub(super) fn fetch(
    shared: &Shared,
    picks: Vec<Pick>,
    tenant: Option<TenantId>,
) -> Result<(Vec<LogEntry>, Vec<Seq>), Refusal> {
    fetch_all(shared, picks, tenant).map(|fetched| (fetched.found.into_values().collect(), fetched.lost))
}

/// Like [`fetch`], but also returns the recipients. With `tenant`, a record of another tenant counts as damaged.
fn fetch_all(shared: &Shared, picks: Vec<Pick>, tenant: Option<TenantId>) -> Result<Fetched, Refusal> {
    let mut fetched = Fetched::default();
    let mut on_disk: Vec<Pick> = Vec::new();
    for pick in picks {
        match pick.message {
            Some(message) => {
                let spilled = pick.place.spilled;
                fetched.found.insert(pick.seq, LogEntry { seq: Seq(pick.seq), message, spilled });
            }
            None => on_disk.push(pick),
        }
    }
    add(&shared.counters.read_from_disk, on_disk.len() as u64);
    on_disk.sort_unstable_by_key(|p| (p.place.segment, p.place.offset));
    let mut rest = &on_disk[..];
    while !rest.is_empty() {
        let run = run_length(rest);
        fetch_run(shared, &rest[..run], tenant, &mut fetched)?;
        rest = &rest[run..];
    }
    add(&shared.counters.read_entries, fetched.found.len() as u64);
    fetched.lost.sort_unstable();
    Ok(fetched)
}

/// How many of the leading picks, which are sorted by location, are close enough to be read at once.
fn run_length(picks: &[Pick]) -> usize {
    let first = picks[0].place;
    let mut end = u64::from(first.offset);
    for (i, pick) in picks.iter().enumerate() {
        let at = u64::from(pick.place.offset);
        let stop = at + u64::from(pick.place.size) + RECORD_MARGIN_BYTES as u64;
        let near = pick.place.segment == first.segment
            && at <= end + RUN_GAP_BYTES
            && stop <= u64::from(first.offset) + RUN_BYTES as u64;
        if i > 0 && !near {
            return i;
        }
        end = stop;
    }
    picks.len()
}

/// Loads neighbouring records of one segment with a single read, and adds them to `fetched`.
fn fetch_run(
    shared: &Shared,
    run: &[Pick],
    tenant: Option<TenantId>,
    fetched: &mut Fetched,
) -> Result<(), Refusal> {
    let segment = run[0].place.segment;
    let start = u64::from(run[0].place.offset);
    let last = run[run.len() - 1].place;
    let end = u64::from(last.offset) + u64::from(last.size) + RECORD_MARGIN_BYTES as u64;
    let open = shared.index().segments.get(&segment).map(|s| (s.file.clone(), s.salt));
    let Some((file, salt)) = open else { return fetch_moved(shared, run, tenant, fetched) };
    let raw = match read_up_to(&*file, start, (end - start) as usize) {
        Ok(raw) => raw,
        // Retry each record separately, so that one bad sector does not lose its neighbours.
        Err(_) if run.len() > 1 => {
            return run.iter().try_for_each(|p| fetch_run(shared, std::slice::from_ref(p), tenant, fetched));
        }
        Err(error) => return handle_read_error(shared, &run[0], &error, fetched),
    };
    for pick in run {
        let offset = u64::from(pick.place.offset);
        let part = raw.get((offset - start) as usize..).unwrap_or_default();
        match read_record(&*file, part, salt, offset, shared, tenant) {
            Ok(Some((message, recipients))) => {
                fetched.recipients.extend(recipients.map(|sessions| (pick.seq, sessions)));
                let spilled = pick.place.spilled;
                fetched.found.insert(pick.seq, LogEntry { seq: Seq(pick.seq), message, spilled });
            }
            // Trimmed or moved since it was chosen, or damaged.
            Ok(None) => {
                let now = shared.index().blocks.get(pick.seq);
                match now {
                    None => {}
                    Some(place) if place.segment != segment => {
                        fetch_moved(shared, std::slice::from_ref(pick), tenant, fetched)?;
                    }
                    Some(_) => skip_damaged(shared, pick, fetched),
                }
            }
            Err(error) => handle_read_error(shared, pick, &error, fetched)?,
        }
    }
    Ok(())
}

/// Fetches messages from their current location, after their segment was freed during the read.
fn fetch_moved(
    shared: &Shared,
    run: &[Pick],
    tenant: Option<TenantId>,
    fetched: &mut Fetched,
) -> Result<(), Refusal> {
    for pick in run {
        let Some(place) = shared.index().blocks.get(pick.seq) else { continue };
        if place.segment == pick.place.segment {
            skip_damaged(shared, pick, fetched);
            continue;
        }
        let moved = Pick { place, ..pick.clone() };
        fetch_run(shared, std::slice::from_ref(&moved), tenant, fetched)?;
    }
    Ok(())
}

/// Reports a damaged record as lost. Reading continues, because the index locates the next record independently.
fn skip_damaged(shared: &Shared, pick: &Pick, fetched: &mut Fetched) {
    shared.report_damage(
        pick.place.segment,
        u64::from(pick.place.offset),
        "a record does not match its checksum",
    );
    fetched.lost.push(Seq(pick.seq));
}

/// Handles an I/O error. The read fails so that the caller retries, until the location counts as damaged and the
/// message as lost.
fn handle_read_error(
    shared: &Shared,
    pick: &Pick,
    error: &io::Error,
    fetched: &mut Fetched,
) -> Result<(), Refusal> {
    if !shared.record_read_failure(pick.place.segment, u64::from(pick.place.offset), error) {
        return Err(Refusal::Unavailable);
    }
    fetched.lost.push(Seq(pick.seq));
    Ok(())
}

/// Reads `len` bytes, or fewer at the end of the file.
fn read_up_to(file: &dyn File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let len = (file.len()?.saturating_sub(offset) as usize).min(len);
    let mut raw = vec![0u8; len];
    file.read_at(&mut raw, offset)?;
    Ok(raw)
}

/// Decodes the record at `offset` into its message and, for an imported queue, its recipients; `None` if it is not
/// intact. `part` holds the bytes already read from `offset` on. A longer record is read again in full.
fn read_record(
    file: &dyn File,
    part: &[u8],
    salt: u64,
    offset: u64,
    shared: &Shared,
    tenant: Option<TenantId>,
) -> io::Result<Option<(Arc<Message>, Option<Recipients>)>> {
    let Some(len) = claimed_len(part) else { return Ok(None) };
    let more;
    let raw = if len <= part.len() {
        part
    } else {
        if len as u64 > shared.options.segment_bytes + RECORD_HEADER as u64 {
            return Ok(None);
        }
        more = read_up_to(file, offset, len)?;
        &more[..]
    };
    let Some(Record::Append(view)) = body_of(raw, salt, offset).and_then(decode) else { return Ok(None) };
    let Some(id) = shared.registry.load().id(view.tenant) else { return Ok(None) };
    // If the record's tenant differs from the one in the index, treat it as damaged.
    if tenant.is_some_and(|t| t != id) {
        return Ok(None);
    }
    let has_recipients = view.spill.is_some() && !view.log;
    Ok(Some((view.to_message(id), has_recipients.then(|| view.spill_uids().collect()))))
}

/// Runs the reader thread until shutdown.
pub fn run(shared: &Shared) {
    let _guard = super::shared::PanicGuard(shared);
    while let Some(request) = shared.reads.wait() {
        serve(shared, request);
    }
}
