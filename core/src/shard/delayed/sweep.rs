//! Moves a queue's cursor, so that the log can discard what is no longer needed.
//!
//! The cursor stops at the oldest waiting message. That one is appended again if it holds back too many others, or before
//! `offline.max_age` would delete it. The copy has the same rank, so it does no harm if the original is read once more.

use super::envelope::Envelope;
use super::queue::Queue;
use super::schedule::{self, Progress, Step};
use super::{cursor_of, read_page, record, review, with_tenant};
use crate::ids::TenantId;
use crate::pending::ops::Op;
use crate::shard::Shard;
use crate::store::port::Write;
use crate::store::position::{Position, Seq};
use crate::store::read::LogPage;
use crate::sys::Drop;
use crate::sys::drops::{Lost, Role};
use alloc::vec::Vec;

const MAX_INTERVAL_MS: u64 = 60_000;
/// Collects the releases of this time into one sweep.
const AFTER_RELEASE_MS: u64 = 1000;

/// The time between two sweeps of a queue in which nothing happens.
pub(super) fn interval_ms(shard: &Shard) -> u64 {
    (shard.cx.clients.settings.max_age_ms / 8).min(MAX_INTERVAL_MS)
}

pub(super) fn request(shard: &Shard, queue: &mut Queue) {
    queue.sweep_at = queue.sweep_at.min(shard.cx.clients.now.mono.after_millis(AFTER_RELEASE_MS));
}

/// Sweeps all queues now, because their next sweeps were planned for the former age.
pub(in crate::shard) fn max_age_lowered(shard: &mut Shard) {
    let now = shard.cx.clients.now.mono;
    let tenants = Vec::from_iter(shard.delays.tenants.keys().copied());
    for tenant in tenants {
        with_tenant(shard, tenant, |shard, own| {
            for queue in &mut own.queues {
                queue.sweep_at = now;
            }
            schedule::wake_soon(shard, tenant, own);
        });
    }
}

pub(super) fn begin(shard: &mut Shard, tenant: TenantId, queue: &mut Queue) -> Progress {
    let now = shard.cx.clients.now.mono;
    if queue.prune_at <= now {
        queue.prune_at = now.after_millis(interval_ms(shard));
        // A limit has deleted these.
        let cursor = cursor_of(shard, queue);
        let lost = Lost::unseen(queue.index.remove_at(|seq| cursor.covers(seq.partition(), seq)), None);
        shard.cx.clients.dropped_of(queue.session, Role::Publisher, Drop::LogTrimmed, &lost);
    }
    if !queue.index.is_empty() {
        return read_page(shard, tenant, queue, &Position::start()).map(|()| Step::Sweep).into();
    }
    if shard.cx.clients.session(queue.session).is_some_and(|session| session.is_busy()) {
        return Progress::Failed;
    }
    record::end(shard, queue);
    Progress::Done
}

pub(super) fn page_read(shard: &mut Shard, tenant: TenantId, queue: &mut Queue, page: &LogPage) -> Progress {
    shard.cx.meter.charge(page.entries.len());
    let now = shard.cx.clients.now;
    let renewal_age_ms = shard.cx.clients.settings.max_age_ms / 4;
    let mut copies = Vec::new();
    let mut passed = 0;
    for entry in &page.entries {
        let (message, partition) = (&entry.message, entry.seq.partition());
        let is_indexed =
            |envelope: &Envelope<'_>| queue.index.get(envelope.rank).is_some_and(|own| own.seq == entry.seq);
        let waiting = Envelope::of(message).filter(is_indexed).filter(|_| !review::is_erased(shard, message));
        if waiting.is_some() && queue.garbage > queue.index.bytes() / 2 {
            (queue.compact_upto, queue.garbage) = (queue.scanned.clone(), 0);
        }
        let is_compacted = queue.compact_upto.covers(partition, entry.seq);
        match waiting {
            _ if !queue.scanned.covers(partition, entry.seq) => break,
            Some(envelope) if is_compacted || now.wall.0.abs_diff(envelope.stored_at.0) >= renewal_age_ms => {
                copies.push(envelope.append_again(message, now.wall));
            }
            Some(_) => break,
            None if is_compacted => {}
            None => queue.garbage = queue.garbage.saturating_sub(message.stored_size() as u64),
        }
        passed += 1;
    }
    let mut upto = page.upto.clone();
    upto.lower_to(&queue.scanned);
    for entry in &page.entries[passed..] {
        upto.lower(entry.seq.partition(), Seq(entry.seq.0 - 1));
    }
    // Only a scan can find a message that a commit has added after its timeout.
    if page.entries.iter().any(|entry| !queue.scanned.covers(entry.seq.partition(), entry.seq)) {
        queue.expect_message(0, now.mono);
    }
    let may_continue = passed > 0 && passed == page.entries.len();
    queue.sweep_at = now.mono.after_millis(if may_continue { 0 } else { interval_ms(shard) });
    if copies.is_empty() {
        return move_cursor(shard, queue, &upto);
    }
    queue.expect_message(0, now.mono);
    let left = copies.len() as u32;
    let durability = shard.cx.durability();
    for copy in copies {
        shard.cx.commit(Op::DelayedCommit { tenant }, alloc::vec![Write::Append(copy)], durability);
    }
    Progress::Awaits(Step::Copies { left, has_failed: false, upto })
}

/// Continues once the store has responded to all copies.
pub(super) fn copies_stored(
    shard: &mut Shard,
    queue: &mut Queue,
    has_failed: bool,
    upto: &Position,
) -> Progress {
    if has_failed {
        request(shard, queue);
        return Progress::Failed;
    }
    move_cursor(shard, queue, upto)
}

fn move_cursor(shard: &mut Shard, queue: &mut Queue, upto: &Position) -> Progress {
    if let Some(session) = shard.cx.clients.session(queue.session)
        && !session.feed().read_pos().covers_all(upto)
    {
        session.feed_mut().skip_to(upto);
        queue.change.get_or_insert_default();
    }
    Progress::Done
}
