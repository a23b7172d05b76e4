//! Copies one partition's undelivered messages to the offline queues, on behalf of the janitor ([`super::division`]). Every
//! core node and every edge is such a *worker*.
//!
//! A worker only adds chunks, and keeps no state between jobs. Its writes are conditional on the partition's writer key,
//! which every trim rewrites, so a job that outlives its trim cannot write any more.

use super::queues::{Queues, Transfer};
use crate::api::ApiError;
use crate::cluster_record::{NEWEST, OLDEST};
use crate::log::format::names::Streams;
use crate::log::streams::batch::Fenced;
use async_nats::Message;
use futures_util::StreamExt as _;
use mast_core::cluster::records::Owed;
use mast_core::store::position::{Position, Seq};
use mast_core::time::Wall;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// How often a worker reports that its job is still running.
pub(in crate::log) const HEARTBEAT: Duration = Duration::from_secs(1);
/// A job that takes longer fails.
const MAX_JOB_TIME: Duration = Duration::from_secs(300);

/// The subject on which the core node with this server name receives jobs.
pub(in crate::log) fn core_subject(server: &str) -> String {
    format!("mast.core.copy.{server}")
}

/// The same for an edge's process. Edges are already permitted to use it.
pub(in crate::log) fn edge_subject(root: &str, run: &str) -> String {
    format!("{root}.node.copy-{run}")
}

/// One tenant's part of a job.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::log) struct TenantCopy {
    pub token: String,
    /// The size at which a chunk is finished.
    pub chunk_bytes: usize,
    /// The subjects to read, each after its stream sequence.
    pub subjects: BTreeMap<String, u64>,
    /// For each filter: the sequence after which all messages are needed, and the earlier ones that are in flight.
    pub filters: BTreeMap<String, (u64, Vec<u64>)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::log) struct Job {
    /// The revision that began the trim. The partition's writer key must hold it.
    pub trim: u64,
    /// The range of one partition: after the first sequence, up to the second.
    pub range: (u64, u64),
    /// The time of the new chunks, in milliseconds since 1970.
    pub time: u64,
    /// The job fails instead of storing more bytes than this.
    pub max_bytes: u64,
    pub tenants: Vec<TenantCopy>,
}

/// A job with the cluster's format level. Raising the level does not check the core nodes, and an older one would skip the
/// messages that it cannot decode. It must fail instead.
#[derive(Serialize, Deserialize)]
struct AtLevel<J> {
    level: u64,
    job: J,
}

impl Job {
    pub fn encode(&self, level: u64) -> Result<Vec<u8>, ApiError> {
        serde_json::to_vec(&AtLevel { level, job: self }).map_err(ApiError::local)
    }

    fn decode(request: &[u8]) -> Result<Job, ApiError> {
        let AtLevel { level, job } = serde_json::from_slice(request).map_err(ApiError::local)?;
        if (OLDEST..=NEWEST).contains(&level) {
            Ok(job)
        } else {
            Err(ApiError::local(format!(
                "it does not support format level {level}; finish upgrading the nodes"
            )))
        }
    }
}

/// A worker's response.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::log) enum Status {
    Running,
    /// The tokens of the tenants that have new chunks, and the bytes stored.
    Done(Vec<String>, u64),
    Failed(String),
}

async fn execute(writes: &Streams, reads: &Streams, request: &[u8]) -> Result<Status, ApiError> {
    let job = Job::decode(request)?;
    let range = (Seq(job.range.0), Seq(job.range.1));
    let partition = range.1.partition();
    let bucket = Fenced::open(&writes.queues, writes.names.partition_writer(partition)).await?;
    if bucket.value().as_u64() != Some(job.trim) {
        return Err(ApiError::local("another trim has begun"));
    }
    let mut queues = Queues::new(reads, bucket, Wall(job.time)).adding_at_most(job.max_bytes);
    for TenantCopy { token, chunk_bytes, subjects, filters } in job.tenants {
        let filters = filters.into_iter().map(|(filter, (floor, inflight))| {
            let floor = Position::at(partition, Seq(floor));
            let inflight = inflight.into_iter().map(Seq).collect();
            (filter, Owed { floor, inflight, application: false })
        });
        let transfer = Transfer {
            token: &token,
            filters: &filters.collect(),
            range,
            chunk_bytes,
            // The janitor applies the limits, because they span the partitions.
            limit: u64::MAX,
            max_age: Duration::MAX,
        };
        queues.copy_from_log(reads, &transfer, subjects).await?;
    }
    let (tokens, (mut bucket, bytes)) = (queues.amounts().into_keys().collect(), queues.finish());
    if bytes > 0 {
        bucket.flush().await?;
    }
    Ok(Status::Done(tokens, bytes))
}

/// Executes a job, and reports its status until it ends.
async fn respond(writes: &Streams, reads: &Streams, request: Message) {
    let Some(reply) = &request.reply else { return };
    let mut job = std::pin::pin!(timeout(MAX_JOB_TIME, execute(writes, reads, &request.payload)));
    loop {
        let status = match timeout(HEARTBEAT, &mut job).await {
            Ok(Ok(result)) => result.unwrap_or_else(|error| Status::Failed(error.to_string())),
            Ok(Err(_)) => Status::Failed("the copy took too long".to_owned()),
            Err(_) => Status::Running,
        };
        let sent =
            writes.state.connection().publish(reply.to_string(), json!(status).to_string().into()).await;
        if sent.is_err() || !matches!(status, Status::Running) {
            return;
        }
    }
}

/// Executes the jobs that arrive on `subject`, until the connection closes. A janitor sends a worker one job at a time, so a
/// new one cancels its predecessor.
pub(in crate::log) async fn serve(writes: Streams, reads: Streams, subject: String) {
    let mut requests = match reads.state.connection().subscribe(subject).await {
        Ok(requests) => requests,
        Err(error) => return mast_base::warn!(%error, "store: this node cannot help to trim the log"),
    };
    let mut next = requests.next().await;
    while let Some(request) = next {
        next = tokio::select! {
            biased;
            () = respond(&writes, &reads, request) => requests.next().await,
            newer = requests.next() => newer,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_takes_only_jobs_of_the_format_levels_that_it_supports() {
        let job = Job { trim: 7, range: (1, 2), time: 3, max_bytes: 4, tenants: Vec::new() };
        for level in OLDEST - 1..=NEWEST + 1 {
            let request = job.encode(level).unwrap();
            let is_supported = (OLDEST..=NEWEST).contains(&level);
            assert_eq!(Job::decode(&request).ok().map(|job| job.trim), is_supported.then_some(7));
        }
    }
}
