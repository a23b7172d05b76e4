//! Barriers on the log. The edge writes an empty fence message to each open partition, and waits until its feeds have
//! read them all back.
//!
//! On a slow link, a fence can be far behind another tenant's messages. A barrier for certain filters then looks up their
//! last messages, and waits only for those.
//!
//! Periodic fences take a feed past the messages that it does not follow. Each is a replicated write, so an idle log gets few.

use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::records::{Generation, position};
use crate::log::streams::batch::Put;
use crate::log::streams::epochs::read_epoch;
use futures_util::future::try_join_all;
use mast_base::shares::{Turn, Turns};
use mast_base::sync::lock;
use mast_core::ids::TenantId;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::position::{Partition, Position, Seq};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

/// The time between fences while the log is in use.
const FENCE_INTERVAL: Duration = Duration::from_secs(5);
/// The same for an idle log, where a fence only shows that the partitions still accept writes.
const IDLE_FENCE_INTERVAL: Duration = Duration::from_secs(30);
/// A leader that does not respond must not delay the fence, whose failure makes the edge unready.
const IDLE_CHECK_TIMEOUT: Duration = Duration::from_millis(300);
/// The feeds lag if they have not read a fence this long after it was stored.
const MAX_FENCE_DELAY: Duration = Duration::from_millis(300);
/// With more filters than this, a barrier waits for all messages of their tenant.
const MAX_FILTERS: usize = 32;
/// The most lookups that the barriers of an edge run at a time. One tenant can have half of them.
const MAX_LOOKUPS: usize = 256;
/// The most lookups that wait or run. Beyond its tenant's share of them, a barrier waits for the fence.
const MAX_QUEUED_LOOKUPS: usize = 16_384;

/// Requests to wait until everything that was acknowledged earlier has been announced here.
pub(in crate::log) struct Barriers {
    waiting: Mutex<Vec<oneshot::Sender<()>>>,
    requested: Notify,
    /// The current fence is overdue.
    lagging: watch::Sender<bool>,
    lookups: Arc<Turns>,
}

impl Default for Barriers {
    fn default() -> Barriers {
        let (waiting, requested, lagging) = Default::default();
        let lookups =
            Turns::new(&Arc::default(), "lookups", (MAX_LOOKUPS, MAX_LOOKUPS / 2), MAX_QUEUED_LOOKUPS);
        Barriers { waiting, requested, lagging, lookups }
    }
}

impl Barriers {
    pub async fn wait(&self) -> Result<(), ApiError> {
        let (sender, passed) = oneshot::channel();
        {
            let mut waiting = lock(&self.waiting);
            // Requests that ended early must not pile up while the feeds lag.
            if waiting.len() == waiting.capacity() {
                waiting.retain(|waiter| !waiter.is_closed());
                let kept = waiting.len();
                waiting.reserve(kept);
            }
            waiting.push(sender);
        }
        self.requested.notify_one();
        passed.await.map_err(|_| ApiError::closed())
    }

    async fn lookup_turn(&self, token: &str) -> Result<Turn, ApiError> {
        self.lookups.wait(token).await.map_err(|_| ApiError::retry("the tenant has too many lookups"))
    }
}

/// The last message of each subject that holds messages of the filters. Fails if the partition is closed, because later
/// messages are then in another one.
async fn last_messages(
    log: &Log,
    partition: Partition,
    token: &str,
    filters: Vec<&str>,
) -> Result<Vec<Seq>, ApiError> {
    // The feed may not have reached the epoch that lists the newest packs.
    let turn = log.barriers.lookup_turn(token).await?;
    let epoch = read_epoch(log, partition).await?;
    let api = &log.reads.partition(partition);
    drop(turn);
    if epoch.closed {
        return Err(ApiError::retry("the partition is closed"));
    }
    let subjects: BTreeSet<String> =
        filters.iter().flat_map(|filter| epoch.subjects(log.names(), partition, token, filter)).collect();
    let look_up = |subject: String| async move {
        let _turn = log.barriers.lookup_turn(token).await?;
        Ok(Seq::through(partition, api.last_sequence_by_relay(&subject).await?))
    };
    try_join_all(subjects.into_iter().map(look_up)).await
}

/// Waits until the feeds lag, and then until they have passed the filters' last messages. `None` if those are unknown.
async fn pass_lagging_feeds(log: &Log, tenant: TenantId, filters: &[Box<str>]) -> Option<()> {
    log.barriers
        .lagging
        .subscribe()
        .wait_for(|lagging| *lagging && log.reads.state.relays_reads())
        .await
        .ok()?;
    let token = log.token(tenant).ok()?;
    let generation = log.commits.writers.generation();
    let filters = if filters.len() > MAX_FILTERS {
        vec![ALL_TOPICS]
    } else {
        filters.iter().map(|filter| &**filter).collect()
    };
    let mut lookups = Vec::new();
    for partition in generation.partitions() {
        let mut held = filters.clone();
        held.retain(|filter| generation.may_hold(partition, &token, filter));
        lookups.extend((!held.is_empty()).then(|| last_messages(log, partition, &token, held)));
    }
    let mut last = Position::start();
    for seq in try_join_all(lookups).await.ok()?.concat() {
        last.raise(seq.partition(), seq);
    }
    // A lookup misses the messages that were trimmed without this edge.
    log.readers.registered().await;
    log.feeds.reach(&last).await;
    Some(())
}

/// Waits until the earlier messages that match the filters have been announced.
pub(in crate::log) async fn wait_for_filters(
    log: &Log,
    tenant: TenantId,
    filters: &[Box<str>],
) -> Result<(), ApiError> {
    tokio::select! {
        biased;
        passed = log.barriers.wait() => passed,
        Some(()) = pass_lagging_feeds(log, tenant, filters) => Ok(()),
    }
}

/// Writes this edge's fence to every partition of a generation, and returns the fences' position.
pub(in crate::log) async fn fence(log: &Log, generation: Generation) -> Result<Position, ApiError> {
    let write = |partition| async move {
        let seq = Put::new(log.names().marker(partition, log.node(), "fence"), "")
            .store(&log.writes.partition(partition))
            .await?;
        log.stored(Seq::through(partition, seq), Vec::new());
        Ok(Seq::through(partition, seq))
    };
    try_join_all(generation.partitions().map(write)).await.map(Position::from_iter)
}

/// Whether a fence would pass nothing but markers, and every partition has a leader.
async fn is_idle(log: &Log) -> bool {
    let announced = &log.feeds.announced();
    // A janitor that has failed may not have marked the end of its range.
    let target = log.catalog.trim.borrow().target.as_deref().map(position);
    let delays_trim = target.is_some_and(|target| !announced.covers_all(&target));
    // On a slow link, the question costs as much as the fence.
    if log.commits.writers.take_was_active() || delays_trim || log.state.is_paced() {
        return false;
    }
    // The partition's last sequence would not do, because the other nodes' fences raise it too.
    let next_batch = |partition: Partition| async move {
        let markers = log.names().marker(partition, "*", "batch");
        log.reads
            .partition(partition)
            .next_from_leader(announced.get(partition).in_stream() + 1, &markers)
            .await
    };
    let batches = try_join_all(log.commits.writers.generation().partitions().map(next_batch));
    matches!(timeout(IDLE_CHECK_TIMEOUT, batches).await, Ok(Ok(found)) if found.iter().all(Option::is_none))
}

/// Waits until a periodic fence is due.
async fn until_fence_is_due(log: &Log) {
    let started = Instant::now();
    sleep(FENCE_INTERVAL).await;
    while started.elapsed() < IDLE_FENCE_INTERVAL && is_idle(log).await {
        sleep(FENCE_INTERVAL).await;
    }
}

/// Completes barrier requests once the feeds have read back a fence that was written after them.
pub(in crate::log) async fn serve(log: Arc<Log>) {
    loop {
        tokio::select! {
            biased;
            () = log.barriers.requested.notified() => {}
            () = until_fence_is_due(&log) => {}
        }
        let waiting = std::mem::take(&mut *lock(&log.barriers.waiting));
        loop {
            let generation = log.commits.writers.generation();
            let fences = log.insist("log fence", || fence(&log, generation)).await;
            if timeout(MAX_FENCE_DELAY, log.feeds.reach(&fences)).await.is_err() {
                log.barriers.lagging.send_replace(true);
                log.feeds.reach(&fences).await;
                log.barriers.lagging.send_replace(false);
            }
            // While one partition is open, no edge writes to the next generation.
            if !generation.is_closed_at(&log.feeds.announced()) {
                break;
            }
            sleep(Duration::from_millis(10)).await;
        }
        waiting.into_iter().for_each(|waiter| waiter.send(()).unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[test]
    fn one_tenants_lookups_do_not_delay_anothers() {
        let barriers = Barriers::default();
        let start = |token| barriers.lookup_turn(token).now_or_never()?.ok();
        let running = Vec::from_iter((0..2 * MAX_LOOKUPS).filter_map(|_| start("noisy")));
        assert_eq!(running.len(), MAX_LOOKUPS / 2);
        assert!(start("quiet").is_some());
    }
}
