//! Stores a bucket's values again, so that nats-server drops the files that held them.
//!
//! nats-server compacts a file only once less than half of it is in use, and no request reaches the bytes of a value that was
//! replaced or has expired. Any file can hold such bytes, so an [erasure](super::erasing) moves the values of all tenants.
//! Each write is conditional on the revision that was read, so it cannot undo an update.
//!
//! One pass serves all erasures of a round, and has a fixed pace. More erasures or more data therefore make it take longer,
//! but cannot raise the load that other tenants see.

use super::state_moves;
use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::names::{Names, tenant_name};
use crate::log::format::pack::ANY_TENANT;
use crate::log::format::records::Amount;
use crate::log::retained::copier;
use crate::log::streams::batch::{self, MAX_PUTS, Put, is_conflict};
use crate::log::streams::scan::{Scan, retry};
use crate::wire::{Stored, append_of};
use mast_base::sync::lock;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::position::Seq;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A rewrite fails after this many conflicts without progress.
const MAX_CONFLICTS: u32 = 100;
/// The most that a rewrite reads, and therefore writes. It includes the pages that a conflict repeats.
const REWRITE_BYTES_PER_SECOND: u64 = 2 << 20;
/// A smaller value counts as this size, which bounds the values per second.
const MIN_VALUE_BYTES: usize = 1 << 10;
/// A pause lasts at least this many times as long as the work before it, so a busy store gets less work.
const PAUSE_FACTOR: u32 = 4;
/// Longer work was an outage, which the pause does not multiply.
const MAX_WORK_TIME: Duration = Duration::from_secs(5);
/// The least pause, in which the janitor can finish a batch of its own.
const MIN_PAUSE: Duration = Duration::from_millis(250);

/// The time that a page takes at the fixed pace.
fn cost(page: &[Stored]) -> Duration {
    let sizes = page.iter().map(|stored| MIN_VALUE_BYTES.max(stored.subject.len() + stored.body.len()));
    Duration::from_micros(sizes.sum::<usize>() as u64 * 1_000_000 / REWRITE_BYTES_PER_SECOND)
}

/// The longest that values take at the fixed pace: the pauses, and as much work as does not lengthen them.
fn seconds_for(values: Amount) -> u64 {
    let pauses = (values.bytes + values.count * MIN_VALUE_BYTES as u64) / REWRITE_BYTES_PER_SECOND;
    pauses + pauses / u64::from(PAUSE_FACTOR)
}

impl Log {
    /// An estimate of how long an erasure takes to rewrite the buckets, into which it first trims the log.
    pub fn rewrite_seconds(&self) -> u64 {
        let sizes = self.quotas.space.sizes();
        let mut values = sizes.buckets;
        values.bytes += sizes.logged;
        seconds_for(values)
    }
}

/// Whether a chunk or a retained message is about to be removed anyway.
fn is_leaving(log: &Log, stored: &Stored) -> bool {
    let tenant = tenant_name(stored.subject.split('.').nth(2).unwrap_or_default());
    stored.is_removal() || lock(&log.state.deletions).is_ending(tenant)
}

/// Fence keys stay, and so does a history's index, which is searched by revision.
fn move_chunk(log: &Log, stored: &Stored) -> Option<Put> {
    let key = Vec::from_iter(stored.subject.split('.').skip(2));
    match key[..] {
        [_, "history", _, _, _, "data"] | [_, _, "data" | "index", ..] if !is_leaving(log, stored) => {
            Some(Put::new(stored.subject.clone(), stored.body.clone()).after(stored.seq))
        }
        _ => None,
    }
}

fn move_retained(log: &Log, stored: &Stored) -> Option<Put> {
    let topic = Names::retained_topic(&stored.subject)?;
    let append = append_of(stored.head.as_deref()?, ANY_TENANT, &topic, &stored.body)?;
    if is_leaving(log, stored) || append.message.payload().is_empty() {
        return None;
    }
    Some(Put::retained(stored.subject.clone(), Seq(stored.offset), &append, log.now()).after(stored.seq))
}

#[derive(Clone, Copy)]
pub(in crate::log) enum Bucket {
    Queues,
    Retained,
    State,
}

impl Bucket {
    fn scan(self, log: &Log, after: u64, upto: u64) -> Scan {
        match self {
            Bucket::Queues => Scan::new(&log.reads.queues, [(log.names().in_queues(">"), after)], upto),
            Bucket::Retained => {
                let source = log.names().retained("*", ALL_TOPICS).map(|subject| (subject, after));
                Scan::new(&log.reads.retained, source, upto)
            }
            Bucket::State => Scan::new(&log.reads.state, [(log.names().in_state(">"), after)], upto),
        }
    }

    async fn store(self, log: &Log, page: &[Stored]) -> Result<(), ApiError> {
        let puts = match self {
            Bucket::Queues => Vec::from_iter(page.iter().filter_map(|stored| move_chunk(log, stored))),
            Bucket::Retained => Vec::from_iter(page.iter().filter_map(|stored| move_retained(log, stored))),
            Bucket::State => state_moves::puts(log, page).await?,
        };
        if puts.is_empty() {
            return Ok(());
        }
        match self {
            Bucket::Queues => retry(|| batch::send(&log.writes.queues, &puts)).await.map(drop),
            Bucket::Retained => copier::store_again(log, puts).await,
            Bucket::State => retry(|| batch::send(&log.writes.state, &puts)).await.map(drop),
        }
    }

    /// Moves the values up to the revision `upto` to the end of the bucket.
    pub async fn rewrite(self, log: &Log, upto: u64) -> Result<(), ApiError> {
        let mut done = 0;
        let mut conflicts = 0;
        loop {
            let started = Instant::now();
            let mut scan = self.scan(log, done, upto);
            let Some(mut page) = scan.next().await? else { return Ok(()) };
            let pause = cost(&page).max(MIN_PAUSE);
            // A smaller batch is less likely to meet another write.
            page.truncate(MAX_PUTS.checked_shr(conflicts).unwrap_or(0).max(1));
            let reached = match self.store(log, &page).await {
                Ok(()) => page.last().map_or(scan.covered(), |stored| stored.seq),
                Err(error) if is_conflict(&error) && conflicts < MAX_CONFLICTS => {
                    page.first().map_or(done, |stored| stored.seq - 1)
                }
                Err(error) => return Err(error),
            };
            if reached > done {
                done = reached;
                conflicts = 0;
            } else {
                conflicts += 1;
            }
            sleep(pause.max(started.elapsed().min(MAX_WORK_TIME) * PAUSE_FACTOR)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_exceeds_the_pauses_for_small_and_large_values() {
        for size in [1, 1000, 100_000] {
            let value = Stored { body: vec![0_u8; size].into(), ..Stored::default() };
            let estimate = seconds_for(Amount { bytes: 1_000_000 * size as u64, count: 1_000_000 });
            assert!(estimate > (cost(&[value]) * 1_000_000).as_secs(), "{size}");
        }
    }

    #[test]
    fn the_pace_bounds_both_bytes_and_values() {
        let value = |bytes: usize| Stored { body: vec![0_u8; bytes].into(), ..Stored::default() };
        assert_eq!(cost(&[value(4 << 20)]), Duration::from_secs(2));
        assert_eq!(cost(&Vec::from_iter((0..2048).map(|_| value(1)))), Duration::from_secs(1));
    }
}
