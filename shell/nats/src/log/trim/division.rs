//! Divides a trim's copying by partition. The janitor, the node that trims, sends each partition's part as
//! [jobs](super::copy_job) to the core node that leads the partition, or to one of the best-connected edges.
//!
//! Only the janitor sees all of a tenant's queues, so it copies by itself wherever a limit may have to delete messages.

use super::copy_job::{self, HEARTBEAT, Job, Status, TenantCopy};
use super::queues::Transfer;
use crate::api::{Api, ApiError};
use crate::log::streams::batch::Fenced;
use crate::log::streams::scan::retry;
use crate::log::write::space::Sizes;
use crate::log::{Catalog, Log};
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use mast_core::store::position::{Partition, Position, Seq};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;

/// A worker that is silent for this long has failed.
const WORKER_TIMEOUT: Duration = HEARTBEAT.saturating_mul(4);
/// A trim is divided if the queues have room for this multiple of it: three copies of a message, and their index keys.
const ROOM_FACTOR: f64 = 4.0;

fn is_one_of_several(catalog: &Catalog, partition: Partition) -> bool {
    catalog.layout.borrow().generation_of(partition).count > 1
}

/// Adds the writes that admit the workers of the trim with the revision `trim`, and stop all earlier ones.
pub(in crate::log) async fn fence_workers(
    log: &Log,
    bucket: &mut Fenced,
    trim: u64,
    trimmed: &Position,
) -> Result<(), ApiError> {
    let partitions = log.catalog.layout.borrow().partitions();
    for partition in partitions {
        if is_one_of_several(&log.catalog, partition) && !trimmed.covers(partition, partition.end()) {
            bucket.push(Fenced::takeover(log.names().partition_writer(partition), &json!(trim))).await?;
        }
    }
    Ok(())
}

/// One partition's part of the trim.
struct Part {
    /// The subject of its worker.
    worker: String,
    range: (Seq, Seq),
    /// The bytes that it may still add to the queues.
    room: u64,
    /// The tenants of each job that has not been sent, and their encoded size.
    jobs: Vec<(Vec<TenantCopy>, usize)>,
}

/// The work that one trim leaves to workers. The default leaves them nothing.
#[derive(Default)]
pub(in crate::log) struct Division {
    /// The revision that began the trim.
    trim: u64,
    parts: BTreeMap<Partition, Part>,
    /// The tokens of the tenants that exceed their `log_bytes`.
    over_limit: BTreeSet<String>,
}

impl Division {
    /// Chooses a worker for each range, if the queues have room.
    pub async fn plan(
        log: &Log,
        trim: u64,
        ranges: &[(Seq, Seq)],
        sizes: Sizes,
    ) -> Result<Division, ApiError> {
        let mut division = Division { trim, parts: BTreeMap::new(), over_limit: log.over_limit().collect() };
        if ROOM_FACTOR * sizes.step * sizes.logged as f64 > sizes.queue_room as f64 {
            return Ok(division);
        }
        let ranges = Vec::from_iter(
            ranges.iter().filter(|(_, upto)| is_one_of_several(&log.catalog, upto.partition())),
        );
        let apis = Vec::from_iter(ranges.iter().map(|(_, upto)| log.reads.partition(upto.partition())));
        let requests =
            Vec::from_iter(apis.iter().map(|api| retry(|| api.stream_request("STREAM.INFO", &Value::Null))));
        let infos = try_join_all(requests).await?;
        let bytes = |info: &Value| info["state"]["bytes"].as_f64().unwrap_or(0.0);
        let total = infos.iter().map(bytes).sum::<f64>();
        let mut edges = log.readers.best_connected().into_iter().cycle();
        for (&range, info) in ranges.into_iter().zip(&infos) {
            let worker = if log.upkeep.duty.is_core() {
                info["cluster"]["leader"].as_str().map(copy_job::core_subject)
            } else {
                edges.next().map(|(_, run)| copy_job::edge_subject(&log.state.options.root, &run))
            };
            let room = (sizes.queue_room as f64 * bytes(info) / total) as u64;
            division.parts.extend(
                worker.map(|worker| (range.1.partition(), Part { worker, range, room, jobs: Vec::new() })),
            );
        }
        Ok(division)
    }

    /// Adds a transfer to its partition's jobs. Returns false if the janitor has to perform it.
    pub fn assign(&mut self, log: &Log, transfer: &Transfer<'_>) -> bool {
        let (token, (after, upto), partition) =
            (transfer.token, transfer.range, transfer.range.1.partition());
        let Some(part) = self.parts.get_mut(&partition) else { return false };
        if self.over_limit.contains(token) {
            return false;
        }
        let generation = log.catalog.layout.borrow().generation_of(partition);
        let filters = transfer.filters.iter().filter_map(|(filter, owed)| {
            let floor = owed.floor.get(partition);
            let inflight = Vec::from_iter(owed.inflight.range(after..=upto).map(|seq| seq.0));
            ((floor < upto || !inflight.is_empty()) && generation.may_hold(partition, token, filter))
                .then(|| (filter.clone(), (floor.0, inflight)))
        });
        let filters = BTreeMap::from_iter(filters);
        if filters.is_empty() {
            return true;
        }
        let copy = TenantCopy {
            token: token.to_owned(),
            chunk_bytes: transfer.chunk_bytes,
            subjects: transfer.subjects(log.names(), &log.feeds.epoch(partition)),
            filters,
        };
        let size = serde_json::to_vec(&copy).map_or(usize::MAX, |encoded| encoded.len());
        let max_size = log.writes.state.connection().max_payload() / 8 * 7;
        match part.jobs.last_mut() {
            _ if size > max_size => return false,
            Some((tenants, total)) if *total + size <= max_size => {
                tenants.push(copy);
                *total += size;
            }
            _ => part.jobs.push((vec![copy], size)),
        }
        true
    }

    pub fn has_jobs(&self) -> bool {
        self.parts.values().any(|part| !part.jobs.is_empty())
    }

    /// Runs the assigned jobs, and returns the tokens of the tenants that have new chunks. After an error, workers may
    /// go on writing until the next trim begins.
    pub async fn run(&mut self, log: &Log) -> Result<BTreeSet<String>, ApiError> {
        let mut by_worker = BTreeMap::<String, Vec<&mut Part>>::new();
        for part in self.parts.values_mut() {
            by_worker.entry(part.worker.clone()).or_default().push(part);
        }
        let workers = Vec::from_iter(by_worker.into_values().map(|parts| run_in_turn(log, self.trim, parts)));
        Ok(try_join_all(workers).await?.into_iter().flatten().collect())
    }
}

/// Runs the jobs of one worker.
async fn run_in_turn(log: &Log, trim: u64, parts: Vec<&mut Part>) -> Result<Vec<String>, ApiError> {
    let mut changed = Vec::new();
    for Part { worker, range, room, jobs } in parts {
        for (tenants, _) in std::mem::take(jobs) {
            let job =
                Job { trim, range: (range.0.0, range.1.0), time: log.now().0, max_bytes: *room, tenants };
            let (tokens, bytes) = send(&log.reads.state, worker, job.encode(log.level())?)
                .await
                .map_err(|error| ApiError::local(format!("{worker}: {error}")))?;
            *room = room.saturating_sub(bytes);
            changed.extend(tokens);
        }
    }
    Ok(changed)
}

/// Sends an encoded job once, and waits for its end.
async fn send(api: &Api, worker: &str, request: Vec<u8>) -> Result<(Vec<String>, u64), ApiError> {
    let mut responses = api.ask_directly(worker.to_owned(), request.into()).await?;
    loop {
        let response = timeout(WORKER_TIMEOUT, responses.next()).await.ok().flatten();
        // "No responders" has no body.
        match response
            .and_then(|response| serde_json::from_slice(&response.payload).ok())
            .ok_or(ApiError::Silence)?
        {
            Status::Running => {}
            Status::Done(tokens, bytes) => return Ok((tokens, bytes)),
            Status::Failed(cause) => return Err(ApiError::local(cause)),
        }
    }
}
