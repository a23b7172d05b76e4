//! Copies retained updates from the log to the retained bucket, conditionally on the bucket's checkpoint key. See
//! [`crate::log::retained`].

use super::{checkpoint, entry, updates};
use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::names::{Content, Names, Streams, tenant_name};
use crate::log::format::pack::ANY_TENANT;
use crate::log::format::records::numbers;
use crate::log::streams::batch::{Fenced, MAX_PUTS, Put, is_conflict};
use crate::log::streams::scan::retry;
use crate::wire::{Stored, append_of};
use futures_util::TryFutureExt as _;
use mast_base::sync::lock;
use mast_core::store::partitioned::{ALL_TOPICS, RetainedTotals};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::time::Wall;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The delay that collects updates into one copy, and the pause after a conflict with another node's copy.
const COPY_INTERVAL: Duration = Duration::from_millis(200);
/// An estimate is exact up to this many messages and bytes, and extrapolated beyond.
const SAMPLE: (usize, usize) = (256, 256 << 10);

#[derive(Default)]
pub(in crate::log) struct Copier {
    requested: Notify,
    /// Held during a copy, so that this node runs only one at a time.
    running: tokio::sync::Mutex<()>,
}

impl Copier {
    pub fn request(&self) {
        self.requested.notify_one();
    }
}

/// Adds a page of updates to the bucket's batches, and advances the checkpoint `copied`.
async fn store_page(
    log: &Log,
    bucket: &mut Fenced,
    copied: &mut Position,
    partition: Partition,
    page: &[Stored],
) -> Result<(), ApiError> {
    for stored in page {
        let Content::Single { token, topic } = Names::content(&stored.subject) else { continue };
        let append =
            stored.head.as_deref().and_then(|head| append_of(head, ANY_TENANT, &topic, &stored.body));
        let is_ending = lock(&log.state.deletions).is_ending(tenant_name(token));
        if is_ending || !lock(&log.catalog.tenants).is_current(token) {
            continue;
        }
        let subject = log.names().retained(token, &topic);
        let (Some(append), Some(subject)) = (append, subject) else { continue };
        if bucket.is_full() {
            bucket.set_value(json!(numbers(copied)));
        }
        bucket
            .push(Put::retained(subject, Seq::packed(partition, stored.seq, 0), &append, log.now()))
            .await?;
        copied.raise(partition, Seq::through(partition, stored.seq));
    }
    Ok(())
}

/// Copies the updates up to `head`, and returns their number. Fails with a conflict if another node copies at the same
/// time.
async fn copy_upto(log: &Log, head: &Position) -> Result<usize, ApiError> {
    let mut bucket = Fenced::open(&log.writes.retained, log.names().checkpoint()).await?;
    let mut copied = checkpoint(bucket.value());
    let mut count = 0;
    if copied.covers_all(head) {
        return Ok(0);
    }
    for (partition, upto) in head.iter() {
        let mut scan = updates(&log.reads, "*", ALL_TOPICS, &copied, upto);
        let mut next = scan.next().await?;
        while let Some(page) = next {
            count += page.len();
            // The next page is read while this one is written.
            (next, ()) =
                tokio::try_join!(scan.next(), store_page(log, &mut bucket, &mut copied, partition, &page))?;
        }
        copied.raise(partition, upto);
    }
    bucket.set_value(json!(numbers(&copied)));
    log.quotas.retained_usage.bucket_reached(bucket.flush().await?);
    Ok(count)
}

/// Brings the bucket up to what this node has announced. Returns the number of updates.
async fn copy_announced(log: &Log) -> Result<usize, ApiError> {
    let _alone = log.upkeep.copier.running.lock().await;
    let head = log.feeds.announced();
    // Tokens have to be at least as new as the messages.
    log.state_barrier().await?;
    loop {
        match copy_upto(log, &head).await {
            Err(error) if is_conflict(&error) => sleep(COPY_INTERVAL).await,
            result => return result,
        }
    }
}

/// Brings the bucket up to what this node has announced.
pub(in crate::log) async fn copy(log: &Log) -> Result<(), ApiError> {
    copy_announced(log).await.map(drop)
}

/// Stores entries that the bucket already has. The unchanged checkpoint follows them, because readers expect it to be last.
pub(in crate::log) async fn store_again(log: &Log, puts: Vec<Put>) -> Result<(), ApiError> {
    let _alone = log.upkeep.copier.running.lock().await;
    let mut bucket = Fenced::open(&log.writes.retained, log.names().checkpoint()).await?;
    for put in puts {
        bucket.push(put).await?;
    }
    log.quotas.retained_usage.bucket_reached(bucket.flush().await?);
    Ok(())
}

/// The write that stores an estimate of a migrated tenant's totals, which holds until the janitor has counted them.
pub(in crate::log) async fn estimate_totals(
    streams: &Streams,
    token: &str,
    now: Wall,
) -> Result<Put, ApiError> {
    let request = json!({ "seq": 1, "next_by_subj": streams.names.retained(token, ALL_TOPICS), "batch": SAMPLE.0, "max_bytes": SAMPLE.1 });
    let page = retry(|| streams.retained.direct(&request)).await?;
    let sample =
        page.messages.iter().filter_map(|stored| entry(ANY_TENANT, stored)).map(|entry| entry.message);
    let sizes: Vec<u64> = sample
        .filter(|message| !message.payload().is_empty() && !message.is_expired(now))
        .map(|message| message.size() as u64)
        .collect();
    let scale = |sum: u64| sum + sum * page.pending / page.messages.len().max(1) as u64;
    let totals = RetainedTotals { count: scale(sizes.len() as u64), bytes: scale(sizes.iter().sum()) };
    let (key, value) = totals.encode(tenant_name(token));
    let subject = streams.names.state.key(&key).ok_or_else(ApiError::subject_too_long)?;
    Ok(Put::new(subject, value))
}

/// Copies retained updates to the bucket on request, while this node is the janitor. Under an older janitor, each edge
/// copies after its own writes.
pub(in crate::log) async fn run(log: Arc<Log>) {
    let mut behind = false;
    loop {
        if !behind {
            log.upkeep.copier.requested.notified().await;
            sleep(COPY_INTERVAL).await;
        }
        behind = false;
        if !log.is_janitor() {
            continue;
        }
        match log.barriers.wait().and_then(|()| copy_announced(&log)).await {
            // More updates have probably arrived during a long copy, so the next one starts without a hint or a pause.
            Ok(count) => behind = count >= MAX_PUTS,
            Err(error) => {
                mast_base::warn!(%error, "store: failed to copy retained messages to their bucket; they stay in the log");
            }
        }
    }
}
