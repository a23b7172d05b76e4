//! Completes a queue's index from the log, after a load or new appends.

use super::envelope::{Envelope, cancelled_by};
use super::queue::{Entry, MARGIN_MS, Queue};
use super::schedule::{Progress, Step};
use super::{cursor_of, read_page, review};
use crate::ids::TenantId;
use crate::pending::ops::Op;
use crate::shard::Shard;
use crate::store::position::Position;
use crate::store::read::{LogEntry, LogPage, Read};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use crate::time::Wall;

pub(super) fn begin(shard: &mut Shard, tenant: TenantId, queue: &Queue) -> Option<Step> {
    if !shard.cx.is_clustered() {
        return first_page(shard, tenant, queue);
    }
    // An edge can read only the messages that have been announced to it.
    shard.cx.read(Op::DelayedRead { tenant }, Read::Barrier);
    Some(Step::Barrier)
}

pub(super) fn first_page(shard: &mut Shard, tenant: TenantId, queue: &Queue) -> Option<Step> {
    read_page(shard, tenant, queue, &queue.scanned)?;
    Some(Step::Scan(shard.cx.clients.head.clone()))
}

/// Whether a read that began when the log ended at `head` has found all messages.
pub(super) fn is_last(page: &LogPage, head: &Position) -> bool {
    page.entries.is_empty() && page.lost.is_empty() && page.trimmed == 0 && page.upto.covers_all(head)
}

pub(super) fn page_read(
    shard: &mut Shard,
    tenant: TenantId,
    queue: &mut Queue,
    head: Position,
    page: &LogPage,
) -> Progress {
    shard.cx.meter.charge(page.entries.len());
    // A purge can move the cursor during the read.
    let cursor = cursor_of(shard, queue);
    for entry in page.entries.iter().filter(|entry| !cursor.covers(entry.seq.partition(), entry.seq)) {
        add(shard, queue, entry);
    }
    for (reason, count) in [(Drop::LogTrimmed, page.trimmed), (Drop::StoreDamaged, page.lost.len() as u64)] {
        shard.cx.clients.dropped_of(queue.session, Role::Publisher, reason, &Lost::unseen(count, None));
    }
    let has_advanced = !queue.scanned.covers_all(&page.upto);
    queue.scanned.raise_to(&page.upto);
    if is_last(page, &head) {
        (queue.scan_at, queue.unscanned_bytes) = (None, 0);
        return Progress::Done;
    }
    if !has_advanced {
        return Progress::Failed;
    }
    read_page(shard, tenant, queue, &queue.scanned).map(|()| Step::Scan(head)).into()
}

fn add(shard: &Shard, queue: &mut Queue, LogEntry { seq, message, .. }: &LogEntry) {
    let is_waiting =
        |envelope: &Envelope<'_>| envelope.rank > queue.released && !review::is_erased(shard, message);
    let Some(envelope) = Envelope::of(message).filter(is_waiting) else {
        queue.garbage += message.stored_size() as u64;
        return cancelled_by(message).for_each(|rank| queue.discard(rank));
    };
    queue.index.insert(Entry::new(envelope.rank, *seq, message.stored_size()));
    // After a restore, the creator's steady time means nothing. The origin has the system time.
    if !queue.is_open
        && let Some(origin) = message.origin()
    {
        let clients = &shard.cx.clients;
        let age = shard.cx.timeline.least_age(origin.time, clients.system_now);
        let due = clients.now.wall.after_secs(envelope.delay_secs.into()).0 + MARGIN_MS;
        queue.note_due(envelope.rank, Wall(due.saturating_sub(age)));
    }
}
