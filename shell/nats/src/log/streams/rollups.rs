//! Keeps deleted keys deleted when nats-server rebuilds a bucket from its files after a crash.
//!
//! The server does not record on disk that a subject's limit has removed a value, but it does record the expiry of the tombstone
//! that replaced the value. A rebuild then finds the value alone. A rollup is recorded, so every write to a bucket is one. It takes
//! effect only if the limit has not removed the value first, so the limit is raised where no Raft log corrects the files.

use super::placement;
use super::scan::{Scan, retry};
use crate::api::{Api, ApiError};
use crate::log::Log;
use mast_base::sync::lock;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

pub(in crate::log) const LIMIT_SETTING: &str = "max_msgs_per_subject";
/// The longest history that a KV bucket may have.
const RAISED_LIMIT: u64 = 64;
/// A bucket has this metadata while its files may hold values whose removal was not recorded.
const UNRECORDED_KEY: &str = "mast.unrecorded";
/// A write in progress also looks like a surplus value, until it is seen again after this time.
const WRITE_TIME: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// After a search for surplus values, the pause lasts this many times as long as the search.
const PAUSE_FACTOR: u32 = 4;

/// Whether the buckets depend on their files alone. External servers may not sync the Raft log that would correct them.
fn are_needed(replicas: &Value, is_external: bool) -> bool {
    is_external || *replicas == 1
}

/// The number of values that a bucket may keep for each subject.
pub(in crate::log) fn subject_limit(replicas: &Value, is_external: bool) -> u64 {
    if are_needed(replicas, is_external) { RAISED_LIMIT } else { 1 }
}

/// The number of values in a bucket that a later one has replaced.
fn surplus(info: &Value) -> u64 {
    let values = info["state"]["messages"].as_u64().unwrap_or(0);
    values.saturating_sub(info["state"]["num_subjects"].as_u64().unwrap_or(values))
}

/// The buckets' files still hold values whose removal was not recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a crash of nats-server can still bring deleted keys back; this ends by itself when the buckets have been rewritten"
)]
pub struct RevivalRisk;

/// What the latest measurement of the buckets calls for.
#[derive(Default)]
pub(in crate::log) struct Rollups {
    risk: Mutex<Option<RevivalRisk>>,
    conversion_due: Notify,
    surplus_seen: Notify,
}

impl Rollups {
    /// Takes the descriptions of the three buckets, starting with the state bucket.
    pub fn measured(&self, buckets: [&Value; 3], is_external: bool) {
        let state = &buckets[0]["config"];
        let limit = subject_limit(&state["num_replicas"], is_external);
        let is_converted = |info: &&Value| {
            info["config"][LIMIT_SETTING] == limit && info["config"]["metadata"][UNRECORDED_KEY].is_null()
        };
        let are_converted = buckets.iter().all(is_converted);
        let is_at_risk = !are_converted && are_needed(&state["num_replicas"], is_external);
        *lock(&self.risk) = is_at_risk.then_some(RevivalRisk);
        if !are_converted {
            self.conversion_due.notify_one();
        }
        if buckets.into_iter().any(|info| surplus(info) > 0) {
            self.surplus_seen.notify_one();
        }
    }
}

impl Log {
    /// `None` if deleted keys stay deleted.
    pub fn revival_risk(&self) -> Option<RevivalRisk> {
        *lock(&self.upkeep.rollups.risk)
    }
}

async fn describe(bucket: &Api) -> Result<Value, ApiError> {
    retry(|| bucket.stream_request("STREAM.INFO", &Value::Null)).await
}

async fn update(bucket: &Api, config: &Value) -> Result<(), ApiError> {
    placement::check_not_paused(config)?;
    retry(|| bucket.stream_request("STREAM.UPDATE", config)).await.map(drop)
}

/// Gives the buckets the limit that they need, and then drops the values that their files still hold.
async fn convert(log: &Log) -> Result<(), ApiError> {
    let state = describe(&log.writes.state).await?["config"].take();
    let limit = subject_limit(&state["num_replicas"], log.state.options.external.is_some());
    let buckets = log.writes.all(std::iter::empty());
    let mut has_unrecorded = false;
    for bucket in &buckets {
        let mut config = describe(bucket).await?["config"].take();
        if config[LIMIT_SETTING] != limit {
            config[LIMIT_SETTING] = json!(limit);
            if limit == RAISED_LIMIT {
                config["metadata"][UNRECORDED_KEY] = json!("true");
            }
            update(bucket, &config).await?;
        }
        has_unrecorded |= !config["metadata"][UNRECORDED_KEY].is_null();
    }
    if !has_unrecorded {
        return Ok(());
    }
    mast_base::info!("store: rewriting the buckets once, so that deleted keys cannot return");
    // An erasure of nothing still empties the earlier files.
    log.erase(&[]).await?;
    for bucket in &buckets {
        let mut config = describe(bucket).await?["config"].take();
        if config["metadata"].as_object_mut().and_then(|metadata| metadata.remove(UNRECORDED_KEY)).is_some() {
            update(bucket, &config).await?;
        }
    }
    mast_base::info!("store: the buckets have been rewritten");
    Ok(())
}

/// Runs on each edge. The one whose name sorts first converts the buckets after a migration, or after a change of their replicas.
pub(in crate::log) async fn keep_converted(log: Arc<Log>) {
    loop {
        log.upkeep.rollups.conversion_due.notified().await;
        let is_first = log.readers.first().is_some_and(|(name, _)| name == log.node());
        if is_first && let Err(error) = convert(&log).await {
            mast_base::warn!(%error, "store: failed to protect the buckets' deletions from a crash; will retry");
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Purges the values of a bucket that a later one has replaced.
async fn purge_replaced(reads: &Api, writes: &Api) -> Result<(), ApiError> {
    let info = describe(reads).await?;
    match surplus(&info) {
        0 => return Ok(()),
        // The server writes one value at a time. On a busy bucket, a later measurement finds a surplus of two.
        1 => {
            sleep(WRITE_TIME).await;
            let later = describe(reads).await?;
            if surplus(&later) == 0
                || surplus(&later) == 1 && later["state"]["last_seq"] != info["state"]["last_seq"]
            {
                return Ok(());
            }
        }
        _ => {}
    }
    let all = info["config"]["subjects"][0].as_str().unwrap_or_default().to_owned();
    let mut scan = Scan::new(reads, [(all, 0)], info["state"]["last_seq"].as_u64().unwrap_or(0));
    // A collision only costs a purge of nothing.
    let mut seen = HashSet::new();
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let mut keys = 0_u64;
    while let Some(page) = scan.next().await? {
        for stored in page {
            if !seen.insert(hasher.hash_one(&stored.subject)) {
                let request = json!({ "filter": stored.subject, "seq": stored.seq });
                retry(|| writes.stream_request("STREAM.PURGE", &request)).await?;
                keys += 1;
            }
        }
    }
    mast_base::info!(bucket = reads.stream(), keys, "store: purged replaced values that a crash had left");
    Ok(())
}

/// A crash between a write and its rollup leaves both values. The janitor purges the older before the newer can expire.
pub(in crate::log) async fn purge_surplus(log: &Log) {
    loop {
        log.upkeep.rollups.surplus_seen.notified().await;
        if !log.is_janitor() {
            continue;
        }
        let started = Instant::now();
        let buckets = log.reads.all(std::iter::empty());
        for (reads, writes) in buckets.iter().zip(log.writes.all(std::iter::empty())) {
            if let Err(error) = purge_replaced(reads, &writes).await {
                mast_base::warn!(%error, bucket = reads.stream(), "store: failed to purge replaced values; will retry");
            }
        }
        sleep(started.elapsed() * PAUSE_FACTOR).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn risk(replicas: u64, is_external: bool, retained: Value) -> Option<RevivalRisk> {
        let limit = subject_limit(&json!(replicas), is_external);
        let bucket = json!({ "config": { LIMIT_SETTING: limit, "num_replicas": replicas } });
        let retained = if retained.is_null() { bucket.clone() } else { json!({ "config": retained }) };
        let rollups = Rollups::default();
        rollups.measured([&bucket, &retained, &bucket], is_external);
        *lock(&rollups.risk)
    }

    #[test]
    fn one_replica_and_external_nats_are_at_risk_until_every_bucket_is_converted() {
        for (replicas, is_external) in [(1, false), (1, true), (3, true)] {
            let risk = |retained| risk(replicas, is_external, retained);
            assert_eq!(risk(json!({ LIMIT_SETTING: 1 })), Some(RevivalRisk));
            let marked = json!({ LIMIT_SETTING: RAISED_LIMIT, "metadata": { UNRECORDED_KEY: "true" } });
            assert_eq!(risk(marked), Some(RevivalRisk));
            assert_eq!(risk(Value::Null), None);
        }
        assert_eq!(risk(3, false, Value::Null), None);
    }
}
