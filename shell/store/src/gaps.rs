//! Tells readers how many of their messages an age or size limit has deleted. See `index/evicted.rs`.

use crate::reader::select_for;
use crate::shared::{Event, Shared};
use mast_core::ids::ShardIx;
use mast_core::store::notice::StoreNotice;
use mast_core::store::port::Refusal;
use mast_core::store::position::{Partition, Seq};
use mast_core::store::read::{BacklogScope, LogPage, LogRead, Measured, Measurement};

/// How often a count is tried while a sweep removes its messages from the index.
const ATTEMPTS: u32 = 3;

/// The number of a read's messages up to `upto` that have left the index, and whether those are known to be all.
fn evicted_for(scope: BacklogScope, shared: &Shared, read: &LogRead, upto: u64) -> (u64, bool) {
    let index = shared.index();
    index
        .tenants
        .slot_of(read.tenant)
        .map_or((0, true), |slot| index.tenants.get(slot).evicted.count(scope, read, upto))
}

/// Like [`evicted_for`], but with the messages that are still in the index, even if they have expired.
fn count_all(
    scope: BacklogScope,
    shared: &Shared,
    read: &LogRead,
    upto: u64,
) -> Result<(u64, bool), Refusal> {
    let read = read.clone().with_expired();
    for _ in 0..ATTEMPTS {
        let (gone, is_complete) = evicted_for(scope, shared, &read, upto);
        let mut indexed = 0;
        select_for(scope, shared, &read, upto, Some(0), &mut |_| {
            indexed += 1;
            true
        })?;
        if evicted_for(scope, shared, &read, upto).0 == gone {
            return Ok((gone + indexed, is_complete));
        }
    }
    Err(Refusal::Unavailable)
}

/// The number of a backlog's trimmed messages up to `upto`, and the sequence at which they end. They count even if no sweep
/// has removed them from the index yet.
pub(super) fn trimmed_backlog(shared: &Shared, read: &LogRead, upto: u64) -> Result<(u64, Seq), Refusal> {
    let trimmed = {
        let index = shared.index();
        index.tenants.slot_of(read.tenant).map_or(0, |slot| index.tenants.get(slot).mark_for(read))
    };
    let cut = trimmed.min(upto).max(read.after_seq().0);
    Ok((count_all(BacklogScope::All, shared, read, cut)?.0, Seq(cut)))
}

/// Adds the size of the gap before a page. The page stays as it is if there is no gap, or nothing is known of it.
pub(super) fn add_gap(
    shared: &Shared,
    read: &LogRead,
    scope: BacklogScope,
    announced: u64,
    page: LogPage,
) -> Result<LogPage, Refusal> {
    let end = match page.uncounted_upto {
        Some(end) if end > read.after_seq() => end.0.min(announced),
        _ => return Ok(page),
    };
    Ok(match count_all(scope, shared, read, end)? {
        (0, false) => page,
        (0, true) => LogPage { uncounted_upto: None, ..page },
        // The trim may have overtaken the read, so the page's messages are left to the next one.
        (trimmed, _) => LogPage { upto: Seq(end).into(), trimmed, ..LogPage::default() },
    })
}

/// Counts all of the reader's messages before a measurement's cut as drops, including those that are expired, trimmed or
/// ignored by the limit. A purge skips to the end.
pub(super) fn add_skipped(
    shared: &Shared,
    read: &LogRead,
    scope: BacklogScope,
    purpose: Measurement,
    mut measured: Measured,
) -> Result<Measured, Refusal> {
    let cut = if purpose == Measurement::Purge { &measured.upto } else { &measured.floor }.get(Partition(0));
    if cut > read.after_seq() {
        measured.dropped = count_all(scope, shared, read, cut.0)?.0.max(measured.dropped);
    }
    Ok(measured)
}

/// Makes the shards count what their offline sessions and groups have lost, so that the store can forget it. Returns false
/// if nothing was lost.
pub(super) fn announce(shared: &Shared) -> bool {
    let mut trimmed = Vec::new();
    {
        let tenants = &mut shared.index().tenants;
        for slot in 0..tenants.len() as u32 {
            let tenant = tenants.get_mut(slot);
            if tenant.evicted.end_sweep(tenant.trimmed) {
                trimmed.push((Box::from(&*tenant.name), Seq(tenant.trimmed)));
            }
        }
    }
    if trimmed.is_empty() {
        return false;
    }
    trimmed.sort_by_key(|(_, end)| *end);
    let all = Vec::from_iter(trimmed.into_iter().map(|(tenant, end)| StoreNotice::Trimmed { tenant, end }));
    notify(shared, &all);
    true
}

/// Sends notices to every shard.
pub(super) fn notify(shared: &Shared, all: &[StoreNotice]) {
    for mut state in (0..).map_while(|shard| shared.sink(ShardIx(shard))) {
        state.sink.deliver(vec![Event::Notices(all.to_vec())]);
    }
}
