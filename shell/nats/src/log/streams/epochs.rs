//! Reads and rewrites a partition's epoch record.

use super::batch::{Put, is_conflict};
use super::scan::{last_of, retry};
use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::records::Epoch;
use mast_core::store::position::Partition;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Reads a partition's epoch record (its writers, packed filters and whether it is closed) from the leader, and caches
/// it.
pub(in crate::log) async fn read_epoch(log: &Log, partition: Partition) -> Result<Arc<Epoch>, ApiError> {
    let stored = last_of(&log.reads.partition(partition), &log.names().epoch(partition)).await?;
    log.feeds.set_epoch(partition, Epoch::read(stored.as_ref())?);
    Ok(log.feeds.epoch(partition))
}

/// Rewrites the epoch of a partition, unless it is closed. Batches in transit then fail and are sent again.
pub(in crate::log) async fn change_epoch(
    log: &Log,
    partition: Partition,
    change: impl Fn(&mut Epoch),
) -> Result<(), ApiError> {
    loop {
        let mut epoch = Epoch::clone(&*read_epoch(log, partition).await?);
        if epoch.closed {
            return Ok(());
        }
        let before = epoch.writers.clone();
        let api = log.writes.partition(partition);
        change(&mut epoch);
        // Each writer's batches are conditional on its guard message. The current writers' guards directly follow the
        // record, as `Epoch::guard_of` expects. Those of removed writers are rewritten too, so that their batches fail.
        let guards = epoch
            .writers
            .iter()
            .chain(before.difference(&epoch.writers))
            .map(|node| Put::new(log.names().guard(partition, node), ""));
        let puts: Vec<Put> = [Put::json(log.names().epoch(partition), &epoch).after(epoch.seq)]
            .into_iter()
            .chain(guards)
            .collect();
        match retry(|| super::batch::send(&api, &puts)).await.map(|last| last + 1 - puts.len() as u64) {
            Err(error) if is_conflict(&error) => sleep(Duration::from_millis(5)).await,
            result => return result.map(|seq| log.feeds.set_epoch(partition, Epoch { seq, ..epoch })),
        }
    }
}
