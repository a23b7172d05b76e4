//! Measures the backlog of a session with No Local. The index does not know who published a message, so the messages are
//! read in batches, from the newest back to the cut.

use super::gaps::add_skipped;
use super::reader::{fetch, select_for};
use super::shared::Shared;
use mast_core::store::exempt::Exempt;
use mast_core::store::port::Refusal;
use mast_core::store::position::{Partition, Seq};
use mast_core::store::read::{BacklogScope, LogRead, Measured, Measurement};

const BATCH_MESSAGES: u32 = 1024;
const BATCH_BYTES: u64 = 1 << 20;
/// This many batches before the cut are read too, so that their own messages do not count as dropped. Earlier ones do.
const BATCHES_BEFORE_CUT: u32 = 16;

/// The sequences after which the batches start, ascending.
fn batch_starts(
    shared: &Shared,
    read: &LogRead,
    scope: BacklogScope,
    upto: u64,
) -> Result<Vec<u64>, Refusal> {
    let mut starts = vec![read.after_seq().0];
    let mut count = 0;
    let mut bytes = 0;
    select_for(scope, shared, read, upto, None, &mut |pick| {
        count += 1;
        bytes += u64::from(pick.place.size);
        if count >= BATCH_MESSAGES || bytes >= BATCH_BYTES {
            starts.push(pick.seq);
            count = 0;
            bytes = 0;
        }
        true
    })?;
    Ok(starts)
}

/// Repeats the measurement `with_own` without the reader's own messages.
pub(super) fn measure_without(
    shared: &Shared,
    read: &LogRead,
    reader: BacklogScope,
    measurement: Measurement,
    exempt: &Exempt,
    with_own: Measured,
) -> Result<Measured, Refusal> {
    let scope = measurement.scope(reader);
    let (max_count, max_bytes) = measurement.limits();
    let mut measured = Measured { upto: with_own.upto, ..Measured::default() };
    let mut end = measured.upto.get(Partition(0)).0;
    let mut own_before_cut = 0;
    let mut batches_left = BATCHES_BEFORE_CUT;
    for start in batch_starts(shared, read, scope, end)?.into_iter().rev() {
        if measured.dropped > 0 {
            if batches_left == 0 {
                break;
            }
            batches_left -= 1;
        }
        let batch = LogRead { after: Seq(start).into(), ..read.clone() };
        let mut picks = Vec::new();
        select_for(scope, shared, &batch, end, None, &mut |pick| {
            picks.push(pick);
            true
        })?;
        end = start;
        let (entries, _) = fetch(shared, picks, Some(read.tenant))?;
        for entry in entries.iter().rev() {
            let size = entry.message.size() as u64;
            if exempt.is_own(entry) {
                own_before_cut += u64::from(measured.dropped > 0);
            } else if measured.dropped > 0 {
                measured.dropped += 1;
            } else if exempt.is_oversized(size) {
                measured.has_oversized = true;
            } else if measured.kept < max_count && measured.kept_bytes + size <= max_bytes {
                measured.kept += 1;
                measured.kept_bytes += size;
            } else {
                measured.floor = entry.seq.into();
                measured.dropped = 1;
            }
        }
    }
    let at_least = measured.dropped;
    let mut measured = add_skipped(shared, read, reader, measurement, measured)?;
    measured.dropped = measured.dropped.saturating_sub(own_before_cut).max(at_least);
    Ok(measured)
}
