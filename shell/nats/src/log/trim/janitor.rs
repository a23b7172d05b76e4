//! Trims the log. One node at a time, the janitor, copies undelivered messages to the offline queues and then purges the
//! partitions. Every step is conditional, so another node can take over if it stalls or dies. [`super::duty`] chooses it.
//!
//! A trim goes as follows:
//!
//! 1. Choose the oldest part of the log.
//! 2. Rewrite the trim record and wait until all edges (the readers) acknowledge it, reporting what they still need.
//! 3. Copy that part's retained updates, undelivered messages and history to their buckets, and apply the limits. The
//!    undelivered messages are [divided by partition](super::division).
//! 4. Store the new trim position in the record, and wait for the edges again.
//! 5. Purge the partitions up to that position.

use super::division::{self, Division};
use super::queues::{Queues, Transfer};
use super::subscriber_table::SubscriberTable;
use super::subscribers::{self, Subscribers};
use super::{archive, readers};
use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::names::tenant_name;
use crate::log::format::pack;
use crate::log::format::records::{Trim, largest, numbers, position};
use crate::log::format::slice::Slice;
use crate::log::read::{backlog, sessions};
use crate::log::retained::{copier, retained_usage};
use crate::log::streams::batch::{Fenced, Put, is_conflict};
use crate::log::streams::scan::retry;
use crate::log::streams::{epochs, placement, rollups};
use crate::log::write::{outbox, space};
use futures_util::future::try_join_all;
use mast_base::sync::lock;
use mast_core::cluster::records::Owed;
use mast_core::planted::ClusterBug;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::position::{Partition, Position, Seq};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// How often a node checks whether it should trim, unless a measurement wakes it.
const TICK: Duration = Duration::from_millis(250);
/// The shortest pause between trims.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// An outbox entry that is older than this is forwarded by the janitor.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// How long a trim waits for an unreachable edge, unless space runs out.
const READER_TIMEOUT: Duration = Duration::from_secs(600);
/// The shortest time between trims that a tenant's limit or a refused message can cause.
const LIMIT_INTERVAL: Duration = Duration::from_secs(2);
/// How often the partitions' leaders are spread over the core nodes.
const BALANCE_INTERVAL: Duration = Duration::from_secs(300);
/// After a worker has failed, the janitor copies all partitions by itself for this long.
const UNDIVIDED_TIME: Duration = Duration::from_secs(60);

/// Reasons to trim before the next interval.
#[derive(Default)]
pub(in crate::log) struct Triggers {
    measured: Notify,
    /// Publishers wait for a trim, or are refused.
    requested: AtomicBool,
}

impl Triggers {
    /// Makes the janitor check a new measurement.
    pub fn wake(&self) {
        self.measured.notify_one();
    }

    pub fn request_trim(&self) {
        self.requested.store(true, Ordering::Relaxed);
    }
}

/// The time that a trim has spent waiting for edges.
#[derive(Default)]
struct Waited(Duration);

impl Waited {
    async fn during<T>(&mut self, wait: impl Future<Output = T>) -> T {
        let started = Instant::now();
        let result = wait.await;
        self.0 += started.elapsed();
        result
    }
}

/// Why a trim did not complete.
#[derive(Debug, thiserror::Error)]
enum TrimError {
    #[error(transparent)]
    Store(#[from] ApiError),
    #[error(transparent)]
    Worker(ApiError),
}

/// Replaces the trim record and waits until every reader has acknowledged it.
async fn publish(log: &Log, trim: &mut Trim) -> Result<(), ApiError> {
    trim.revision =
        Put::json(log.names().control("trim"), trim).after(trim.revision).store(&log.writes.state).await?;
    log.state_barrier().await?;
    let mut changes = log.readers.changes();
    loop {
        let mut waiting = log.readers.all();
        waiting.retain(|_, seen| !seen.report.stopped && seen.report.acknowledged < trim.revision);
        if waiting.is_empty() {
            return Ok(());
        }
        for (node, seen) in waiting {
            let silence = seen.at.elapsed();
            if silence > READER_TIMEOUT || silence > readers::EXPIRY && log.quotas.space.sizes().large {
                mast_base::warn!(
                    edge = node,
                    "store: trimming the log without an edge that does not respond"
                );
                readers::remove(log, &node, seen.revision).await?;
            }
        }
        drop(timeout(TICK, changes.changed()).await);
    }
}

/// Writes a marker after each range, which takes idle edges past it without a round trip of their own.
async fn mark_ends(log: &Log, ranges: &[(Seq, Seq)]) -> Result<(), ApiError> {
    let open = ranges
        .iter()
        .map(|(_, upto)| upto.partition())
        .filter(|partition| !log.feeds.epoch(*partition).closed);
    let write = |partition| async move {
        Put::new(log.names().trim_marker(partition), "").store(&log.writes.partition(partition)).await
    };
    try_join_all(open.map(write)).await.map(drop)
}

/// The ranges that make up the oldest `share` of the log. A generation is trimmed only after all earlier ones.
fn choose(log: &Log, trimmed: &Position, share: f64) -> Vec<(Seq, Seq)> {
    let layout = log.catalog.layout.borrow().clone();
    let mut ranges = backlog::ranges(trimmed, &log.feeds.announced());
    let mut first_unfinished_generation = u16::MAX;
    ranges.retain_mut(|(after, upto)| {
        let partition = upto.partition();
        let generation = layout.generation_of(upto.partition()).first;
        // A closed partition ends with its final epoch record.
        let last = if *upto == partition.end() { log.feeds.epoch(partition).seq } else { upto.in_stream() };
        let end = after.in_stream() + (last.saturating_sub(after.in_stream()) as f64 * share).ceil() as u64;
        if end < last {
            *upto = Seq::through(partition, end);
            first_unfinished_generation = first_unfinished_generation.min(generation);
        }
        generation <= first_unfinished_generation
    });
    ranges
}

/// A slice's subscribers by token, and the lagging ones that the edges have reported.
async fn find_subscribers(
    log: &Log,
    table: &mut SubscriberTable,
    slice: &mut Slice,
) -> Result<Subscribers, ApiError> {
    let reports = log.readers.all();
    let stored = table.load(log, slice).await?;
    let mut all: Subscribers = stored
        .into_iter()
        .map(|(name, filters)| (lock(&log.catalog.tenants).current(&name), filters))
        .collect();
    for (key, floor) in
        reports.values().filter(|seen| !seen.report.stopped).flat_map(|seen| &seen.report.floors)
    {
        let (token, filter) = key.split_once(' ').unwrap_or((key, ALL_TOPICS));
        subscribers::add(&mut all, token, filter, Owed { floor: position(floor), ..Owed::default() });
    }
    Ok(all)
}

/// Copies the undelivered messages of one slice's `subscribers` to the offline queues.
async fn copy(
    log: &Log,
    queues: &mut Queues,
    division: &mut Division,
    subscribers: &Subscribers,
    mut transfers: Vec<Transfer<'_>>,
) -> Result<(), TrimError> {
    transfers.retain(|transfer| !division.assign(log, transfer));
    if division.has_jobs() {
        // Workers may reuse the keys of an unfinished trim, so those have to be deleted first.
        queues.flush().await?;
        let changed = division.run(log).await.map_err(TrimError::Worker)?;
        for (token, filters) in subscribers {
            if changed.contains(token) {
                queues.reload(token, filters).await?;
            }
        }
    }
    for transfer in &transfers {
        let subjects = transfer.subjects(log.names(), &log.feeds.epoch(transfer.range.1.partition()));
        queues.copy_from_log(&log.reads, transfer, subjects).await?;
    }
    Ok(())
}

/// Deletes the trimmed messages, including any that an earlier janitor left.
async fn purge(log: &Log, trimmed: &Position, waited: &mut Waited) -> Result<(), ApiError> {
    debug_assert!(
        ClusterBug::PurgeBeforeCopy.is_injected() || log.trimmed().covers_all(trimmed),
        "only what was copied and published is purged"
    );
    let ranges = backlog::ranges(&Position::at(Partition(0), Partition(0).end()), trimmed);
    // Only tokens that were listed before the barrier can be judged. A later one may belong to a new tenant that this node
    // does not know yet, and its packs would become unreadable.
    let mut deleted_tokens = BTreeSet::new();
    for (after, _) in &ranges {
        deleted_tokens.extend(log.feeds.epoch(after.partition()).packed.keys().cloned());
    }
    let revision = log.state_barrier().await?;
    deleted_tokens.retain(|token: &String| !lock(&log.catalog.tenants).is_current(token));
    // Receipts go too. Their outbox entries have to be gone, and a new epoch stops edges that still hold one.
    waited.during(outbox::sweep(log, 0, revision)).await?;
    for (after, upto) in ranges {
        let partition = after.partition();
        // The new epoch record is beyond the purged range. It also drops the writers that are no longer registered.
        let readers = log.readers.all();
        epochs::change_epoch(log, partition, |epoch| {
            epoch.writers.retain(|node| readers.contains_key(node));
            epoch.packed.retain(|token, _| !deleted_tokens.contains(token));
        })
        .await?;
        let api = log.writes.partition(partition);
        let request = json!({ "seq": log.feeds.epoch(partition).seq.min(upto.in_stream() + 1) });
        // A sequence of 1 would purge everything.
        if request["seq"].as_u64() > Some(1) {
            retry(|| api.stream_request("STREAM.PURGE", &request)).await?;
        }
    }
    Ok(())
}

/// One trim. The order of its steps matters, because another node may take over after any of them.
async fn trim(
    log: &Log,
    table: &mut SubscriberTable,
    may_divide: bool,
    waited: &mut Waited,
) -> Result<(), TrimError> {
    // The bucket's fence is read before the trim record is replaced, so the writer of the older record cannot fence that of
    // the newer one.
    let mut bucket = Fenced::open(&log.writes.queues, log.names().queue_writer()).await?;
    let (sizes, ..) =
        tokio::try_join!(retry(|| space::measure(log)), log.state_barrier(), log.barriers.wait())?;
    let mut trim = log.catalog.trim.borrow().clone();
    let readers = log.readers.all();
    let mut trimmed = position(&trim.trimmed);
    let ranges = choose(log, &trimmed, sizes.step);

    // The ranges are chosen first, so every edge that acknowledges this revision has read past them. Its subscriptions that
    // start inside them are stored by then, or reported as low-water marks.
    // Partition 0 holds migrated messages, and has no feed.
    let earlier = trimmed.iter().filter(|(partition, _)| partition.0 > 0).map(|(_, seq)| seq);
    let mut target: Position = earlier.collect();
    ranges.iter().for_each(|(_, upto)| target.raise(upto.partition(), *upto));
    trim.target = Some(numbers(&target));
    waited.during(async { tokio::try_join!(mark_ends(log, &ranges), publish(log, &mut trim)) }).await?;
    // From here on, the writes of an earlier janitor and its workers to the queues fail.
    division::fence_workers(log, &mut bucket, trim.revision, &trimmed).await?;
    bucket.flush().await?;

    // Save what is still needed: retained updates go to their bucket, and undelivered messages to the offline queues.
    copier::copy(log).await?;
    // The copies are charged to their tenants before the log entries stop being charged.
    retained_usage::count_new(log).await?;
    let now = log.now();
    let mut queues = Queues::new(&log.reads, bucket, now);
    let mut next = Some(Slice::default());
    if ClusterBug::PurgeBeforeCopy.is_injected() {
        purge(log, &ranges.iter().map(|(_, upto)| *upto).collect(), waited).await?;
    }
    let timeline = log.timeline();
    let uptime_ms = u64::try_from(log.max_age().as_millis()).unwrap_or(u64::MAX);
    let max_age_of = |token: &str| {
        Duration::from_millis(timeline.downtime().of_tenant(tenant_name(token)).age_after(uptime_ms, now))
    };
    let mut division = if may_divide {
        Division::plan(log, trim.revision, &ranges, sizes).await?
    } else {
        Division::default()
    };
    while let Some(mut slice) = next {
        let mut subscribers = find_subscribers(log, table, &mut slice).await?;
        queues.open(&mut slice, &mut subscribers, &trimmed).await?;
        let mut transfers = Vec::new();
        for range in ranges.iter().copied() {
            for (token, filters) in &subscribers {
                // Limits delete whole chunks, so a chunk is a small share of its tenant's limit.
                let chunk_bytes =
                    (pack::max_bytes(&log.writes.queues) as u64).min(log.limit_of(token) / 20) as usize;
                transfers.push(Transfer {
                    token,
                    filters,
                    range,
                    chunk_bytes,
                    limit: log.limit_of(token),
                    max_age: max_age_of(token),
                });
            }
        }
        copy(log, &mut queues, &mut division, &subscribers, transfers).await?;
        next = slice.next();
    }
    ranges.iter().for_each(|(_, upto)| trimmed.raise(upto.partition(), *upto));
    for token in queues.apply_limits(max_age_of, |token| log.limit_of(token)).await? {
        *trim.enforced.entry(token).or_default() += 1;
    }
    trim.enforced.retain(|token, _| lock(&log.catalog.tenants).is_current(token));

    let (mut queued, (mut bucket, queue_bytes)) = (queues.amounts(), queues.finish());
    if trim.has_history || !log.catalog.streams.all().is_empty() {
        let budget = sizes.history_ceiling.saturating_sub(queue_bytes);
        trim.has_history = archive::run(log, &mut bucket, &ranges, &mut queued, budget).await?;
    }

    // The commit point. Once every edge has acknowledged it, all of them read the trimmed range from the queues, and only
    // then may the log lose it.
    trim = Trim {
        trimmed: numbers(&trimmed),
        queues_revision: bucket.flush().await?,
        completed: (trim.revision, sizes.step),
        queued: largest(&queued, &log.writes.state),
        ..trim
    };
    waited.during(publish(log, &mut trim)).await?;
    purge(log, &trimmed, waited).await?;
    retry(|| space::measure(log)).await?;

    // A stopped edge stays registered until the messages that it counted are trimmed. If no edge runs, its report also
    // holds the time at which the outage began.
    let is_up = !log.readers.running().is_empty();
    for (node, seen) in readers {
        if seen.report.stopped && is_up {
            readers::remove(log, &node, seen.revision).await?;
        }
    }
    Ok(sessions::forget_departed(log).await?)
}

fn has_queued_messages(log: &Log) -> bool {
    log.catalog.trim.borrow().queued.values().any(|amount| amount.count > 0)
}

async fn trim_when_due(log: &Log) {
    let mut ended = Instant::now();
    let mut worked = Duration::ZERO;
    let mut was_janitor = false;
    let mut undivided_until = Instant::now();
    let mut table = SubscriberTable::new(log);
    loop {
        sleep(MIN_PAUSE).await;
        timeout(TICK, log.upkeep.triggers.measured.notified()).await.unwrap_or_default();
        let is_janitor = log.is_janitor();
        if is_janitor && !was_janitor {
            // The previous janitor may have left hints unhandled.
            log.upkeep.copier.request();
        }
        if is_janitor != was_janitor {
            table = SubscriberTable::new(log);
        }
        table.keep_current(log).await;
        was_janitor = is_janitor;
        // Unless space runs out, trimming takes a bounded share of the time: the pause lasts 4 times as long as the
        // previous trim worked (up to 4 minutes), or 9 times for a trim that only a tenant's limit or a refusal calls for.
        let interval =
            log.settings.load().trim_interval.min(log.max_age() / 8).max(4 * worked.min(READER_TIMEOUT / 10));
        let sizes = log.quotas.space.sizes();
        let is_requested = log.upkeep.triggers.requested.load(Ordering::Relaxed);
        // Only a trim finds that a queue has been drained, or that its session has ended.
        let may_free_queues = is_requested && has_queued_messages(log);
        if !is_janitor
            || !(sizes.large
                || sizes.worth_trimming && is_requested
                || ended.elapsed() > interval.max(TICK)
                || ended.elapsed() > LIMIT_INTERVAL.max(9 * worked)
                    && (may_free_queues || log.over_limit().next().is_some()))
        {
            continue;
        }
        log.upkeep.triggers.requested.store(false, Ordering::Relaxed);
        let started = Instant::now();
        let mut waited = Waited::default();
        let mut result = trim(log, &mut table, started >= undivided_until, &mut waited).await;
        if let Err(TrimError::Worker(error)) = &result {
            mast_base::warn!(%error, "store: another node failed to copy a partition; trimming without it");
            undivided_until = Instant::now() + UNDIVIDED_TIME;
            result = trim(log, &mut table, false, &mut waited).await;
        }
        worked = started.elapsed().saturating_sub(waited.0);
        match result {
            Ok(()) => mast_base::debug!(elapsed = ?started.elapsed(), ?worked, "store: log trimmed"),
            Err(TrimError::Store(error)) if is_conflict(&error) => {
                mast_base::debug!("store: another node is trimming the log");
                sleep(TICK).await;
            }
            Err(error) => {
                mast_base::warn!(%error, "store: failed to trim the log; will retry");
                sleep(SWEEP_INTERVAL).await;
            }
        }
        ended = Instant::now();
    }
}

/// Periodically forwards the outbox entries that their edges have left behind.
async fn sweep_outbox(log: &Log) {
    let mut swept = 0;
    loop {
        let upto = log.state.announced();
        sleep(SWEEP_INTERVAL).await;
        if log.is_janitor() && outbox::sweep(log, swept, upto).await.is_ok() {
            swept = upto;
        }
    }
}

/// Periodically spreads the partitions' leaders over the core nodes.
async fn balance(log: &Log) {
    loop {
        sleep(BALANCE_INTERVAL).await;
        if log.is_janitor() {
            placement::spread_leaders(&log.writes, log.commits.writers.generation()).await;
        }
    }
}

/// Runs the janitor's jobs. Every node runs this, but the jobs act only while it is the janitor.
pub(in crate::log) async fn run(log: Arc<Log>) {
    tokio::join!(trim_when_due(&log), sweep_outbox(&log), balance(&log), rollups::purge_surplus(&log));
}
