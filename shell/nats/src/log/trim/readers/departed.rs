//! Deletes the lane markers and the fence of each edge that has left, so that tenant deletions no longer have to fence it.
//!
//! This is safe even if the edge was only cut off. Its batches are conditional on those markers, so they fail, and a lane
//! that finds no marker behaves as if it had been fenced.

use crate::api::ApiError;
use crate::deletions::replaced_by_fence;
use crate::log::Log;
use crate::log::streams::scan::Scan;
use crate::wire::Stored;
use mast_base::sync::lock;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time between searches for unregistered edges. A starting edge has at least this long to register.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);

/// The edges among the owners of `markers` that have written none of them after `revision`.
fn idle_since(markers: &[Stored], revision: u64) -> Vec<&str> {
    let mut is_active = BTreeMap::<&str, bool>::new();
    for marker in markers {
        // The name follows `$KV.<bucket>.<kind>._sys`. That of a core's janitor has a slash.
        if let Some(node) = marker.subject.split('.').nth(4).filter(|node| !node.contains('/')) {
            *is_active.entry(node).or_default() |=
                marker.revision() > revision && replaced_by_fence(marker).is_none();
        }
    }
    is_active.into_iter().filter(|(_, is_active)| !is_active).map(|(node, _)| node).collect()
}

/// Deletes an edge's keys up to `revision`. Later ones may belong to its next process.
async fn forget(log: &Log, node: &str, revision: u64) -> Result<(), ApiError> {
    debug_assert!(revision > 0, "a sequence of 1 would purge everything");
    let subjects = &log.names().state;
    for filter in [subjects.begin("lane", &[node]) + ".*", subjects.fence(node)] {
        let request = json!({ "filter": filter, "seq": revision + 1 });
        log.writes.state.stream_request("STREAM.PURGE", &request).await?;
    }
    Ok(())
}

/// Forgets the edges that have reported their stop after `revision`. Returns the revision to continue from.
async fn forget_stopped(log: &Log, revision: u64) -> Result<u64, ApiError> {
    let mut newest = revision;
    for (node, seen) in log.readers.all() {
        if seen.report.stopped && seen.revision > revision {
            forget(log, &node, seen.revision).await?;
            newest = newest.max(seen.revision);
        }
    }
    Ok(newest)
}

/// Forgets the unregistered edges that have been idle since `revision`. Returns the revision to continue from.
async fn forget_unregistered(log: &Log, revision: u64) -> Result<u64, ApiError> {
    let upto = log.state_barrier().await?;
    let filters = ["lane", "fence"].map(|kind| (log.names().state.all_of(kind), 0));
    let markers = Scan::new(&log.reads.state, filters, upto).collect().await?;
    for node in idle_since(&markers, revision) {
        let is_registered = lock(&log.readers.all).contains_key(node);
        if !is_registered {
            forget(log, node, upto).await?;
        }
    }
    Ok(upto)
}

impl Log {
    /// Runs on every edge, but acts only on the one whose name sorts first.
    pub(crate) async fn forget_departed_edges(&self) {
        let mut last_stop = 0;
        let mut swept = self.state.announced();
        let mut swept_at = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let is_first = self.readers.first().is_some_and(|(name, _)| name == self.node());
            if !is_first {
                continue;
            }
            let result = if swept_at.elapsed() < SWEEP_INTERVAL {
                forget_stopped(self, last_stop).await.map(|revision| last_stop = revision)
            } else {
                // An edge that has only now become the first has an old revision, which spares more edges, not fewer.
                let result = forget_unregistered(self, swept).await;
                swept_at = Instant::now();
                result.map(|revision| swept = revision)
            };
            if let Err(error) = result {
                mast_base::debug!(%error, "store: cannot delete the keys of a departed edge; will retry");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subjects::Subjects;

    #[test]
    fn only_its_own_writes_keep_an_unregistered_edge_from_being_forgotten() {
        let subjects = Subjects::in_bucket("mast", 1000);
        let stored = |subject: String, seq: u64, body: &'static str| Stored {
            subject,
            seq,
            body: body.into(),
            ..Stored::default()
        };
        let markers = [
            stored(subjects.fence("core/one"), 1, "open"),
            stored(subjects.fence("gone"), 2, "open"),
            stored(subjects.fence("starting"), 3, "open"),
            stored(subjects.lane("gone", 0), 11, "fenced 4 open"),
            stored(subjects.lane("starting", 0), 12, "open"),
        ];
        assert_eq!(idle_since(&markers, 10), ["gone"]);
    }
}
