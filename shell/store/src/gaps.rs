//! Tells readers how many of their messages an age or size limit has deleted. See `index/evicted.rs`.

use crate::reader::select_for;
use crate::shared::{Event, Shared};
use mast_core::ids::ShardIx;
use mast_core::origin::is_history_only;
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

/// Adds the number of messages that a page has skipped, and ends it at the reader's last cut or trim mark. The page stays as it
/// is if it has skipped none, or nothing is known of them. `read` must include expired messages.
pub(super) fn add_gap(
    shared: &Shared,
    read: &LogRead,
    scope: BacklogScope,
    announced: u64,
    mut page: LogPage,
) -> Result<LogPage, Refusal> {
    let end = match page.uncounted_upto {
        Some(end) if end > read.after_seq() => end.min(Seq(announced)).min(page.upto.get(Partition(0))),
        _ => return Ok(page),
    };
    let (total, is_complete) = count_all(scope, shared, read, end.0)?;
    // The page has messages up to `end` if their queue has no cut there, or if a trim has overtaken the read.
    let entries = page.entries.partition_point(|entry| entry.seq <= end);
    let damaged = page.lost.partition_point(|seq| *seq <= end);
    let in_scope = page.entries[..entries]
        .iter()
        .filter(|entry| scope.includes_history_only() || !is_history_only(entry.message.stored_props()))
        .count();
    Ok(match (total.saturating_sub((in_scope + damaged) as u64), is_complete) {
        (0, false) => page,
        (0, true) => LogPage { uncounted_upto: None, ..page },
        (trimmed, _) => {
            page.entries.truncate(entries);
            page.lost.truncate(damaged);
            LogPage { upto: end.into(), trimmed, uncounted_upto: None, ..page }
        }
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
