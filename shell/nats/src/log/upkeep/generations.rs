//! Opens and closes partitions. Raising their number closes all current ones and opens a new generation. An edge uses the
//! new one only after it has announced the previous one to its end, so each topic keeps its order.

use super::setup;
use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::records::{DEFAULT_KEY_LEVELS, Generation, Layout, parse};
use crate::log::read::barriers::fence;
use crate::log::read::feed;
use crate::log::streams::batch::{Put, is_conflict};
use crate::log::streams::epochs::{change_epoch, read_epoch};
use crate::log::streams::placement;
use crate::log::streams::scan::{last_of, retry};
use crate::log::write::writer;
use futures_util::future::try_join_all;
use mast_core::store::position::Partition;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A new stream waits for an election if JetStream has chosen a core node that is down as its first leader.
const CREATION_TIMEOUT: Duration = Duration::from_secs(25);

/// Why the number of partitions was not raised.
#[derive(Debug, thiserror::Error)]
pub enum GrowError {
    #[error("the log already has {0} partitions, and their number cannot be lowered")]
    Lower(u16),
    #[error("only {0} more partitions can be created in this cluster")]
    Exhausted(u16),
    #[error(transparent)]
    Store(#[from] ApiError),
}

async fn close(log: &Log, partitions: impl Iterator<Item = Partition>) -> Result<(), ApiError> {
    try_join_all(partitions.map(|partition| change_epoch(log, partition, |epoch| epoch.closed = true)))
        .await
        .map(drop)
}

/// Positions a starting edge at the head of the log.
pub(in crate::log) async fn join(log: &Log) -> Result<Generation, ApiError> {
    let generation = log.catalog.layout.borrow().newest();
    close(log, (1..generation.first).map(Partition)).await?;
    let mut head = fence(log, generation).await?;
    try_join_all(generation.partitions().map(|partition| read_epoch(log, partition))).await?;
    for partition in
        log.catalog.layout.borrow().partitions().filter(|partition| log.feeds.epoch(*partition).closed)
    {
        head.raise(partition, partition.end());
    }
    log.start_at(head);
    log.commits.writers.switch(generation);
    Ok(generation)
}

/// Runs the feeds and writers of one generation after another. Every edge helps to close a superseded one.
pub(in crate::log) async fn run(log: Arc<Log>, mut generation: Generation) {
    let mut layout = log.catalog.layout.subscribe();
    loop {
        let mut tasks = tokio::task::JoinSet::new();
        for partition in generation.partitions() {
            tasks.spawn(feed::run(Arc::clone(&log), generation, partition));
            tasks.spawn(writer::run(Arc::clone(&log), partition));
        }
        let following = Partition(generation.first + generation.count);
        let Ok(next) = layout
            .wait_for(|layout| layout.newest() != generation)
            .await
            .map(|layout| layout.generation_of(following))
        else {
            return;
        };
        log.insist("partitions", || {
            try_join_all(next.partitions().map(|partition| read_epoch(&log, partition)))
        })
        .await;
        log.insist("partitions", || close(&log, generation.partitions())).await;
        log.commits.writers.wake_all();
        tasks.join_all().await;
        mast_base::info!(
            partitions = next.count,
            levels = next.key_levels(),
            "store: switched to new log partitions"
        );
        log.commits.writers.switch(next);
        generation = next;
    }
}

impl Log {
    /// Raises the number of partitions, or changes how many topic levels select one. The request can be repeated.
    pub async fn set_partitions(&self, count: u16, levels: Option<u8>) -> Result<(), GrowError> {
        let newest = loop {
            let subject = self.names().control("layout");
            let stored = last_of(&self.reads.state, &subject).await?.unwrap_or_default();
            let mut layout: Layout =
                parse(&stored).ok_or_else(|| ApiError::local("the layout record is unreadable"))?;
            let current = layout.newest().count;
            let first = layout.newest().first + layout.newest().count;
            let levels = levels.or(layout.newest().levels).filter(|levels| *levels != DEFAULT_KEY_LEVELS);
            match Partition::LAST.0 + 1 - first {
                _ if count == current && levels == layout.newest().levels => break layout.newest(),
                _ if count < current => return Err(GrowError::Lower(current)),
                left if count > left => return Err(GrowError::Exhausted(left)),
                _ => layout.generations.push(Generation { first, count, levels }),
            }
            let creation = retry(|| setup::create_partitions(&self.writes, layout.newest()));
            timeout(CREATION_TIMEOUT, creation).await.unwrap_or(Err(ApiError::Silence))?;
            placement::spread_leaders(&self.writes, layout.newest()).await;
            match Put::json(subject, &layout).after(stored.seq).store(&self.writes.state).await {
                Err(error) if !is_conflict(&error) => return Err(error.into()),
                _ => {}
            }
        };
        while self.commits.writers.generation().first < newest.first {
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }
}
