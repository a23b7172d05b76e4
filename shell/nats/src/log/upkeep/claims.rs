//! Lets one edge at a time do a job that only some edges are configured for, such as a backup into a bucket.
//!
//! A claim ends when its edge releases it or stops running. An edge that is cut off can still be working then, so the job must
//! be safe if two edges do it at once.

use crate::NatsClient;
use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::records::parse;
use crate::log::streams::batch::{Put, is_conflict};
use crate::log::streams::scan::last_of;
use serde::{Deserialize, Serialize};
use std::io;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Ends a claim whose release was lost, if its edge keeps running but no longer does the job.
const MAX_AGE: Duration = Duration::from_secs(6 * 3600);

#[derive(Serialize, Deserialize)]
struct Holder {
    node: String,
    /// Milliseconds since the epoch.
    since: u64,
}

/// Dropping it releases the claim, which blocks.
pub struct Claim<'a> {
    client: &'a NatsClient,
    subject: String,
    revision: u64,
}

async fn in_time<T>(work: impl Future<Output = Result<T, ApiError>>) -> io::Result<T> {
    let result = tokio::time::timeout(TIMEOUT, work).await.unwrap_or(Err(ApiError::Silence));
    result.map_err(|error| io::Error::other(format!("cannot coordinate with the other edges: {error}")))
}

/// Returns the revision of the new claim, or `None` if another edge has it.
async fn acquire(log: &Log, subject: &str) -> Result<Option<u64>, ApiError> {
    let stored = last_of(&log.reads.state, subject).await?;
    if let Some(holder) = stored.as_ref().and_then(parse::<Holder>) {
        // The holder may have started only just now.
        log.state_barrier().await?;
        let age = Duration::from_millis(log.now().0.abs_diff(holder.since));
        if age < MAX_AGE && log.other_edges().contains(&holder.node) {
            return Ok(None);
        }
    }
    let holder = Holder { node: log.node().to_owned(), since: log.now().0 };
    let put = Put::json(subject.to_owned(), &holder).after(stored.map_or(0, |stored| stored.seq));
    match put.store(&log.writes.state).await {
        Err(error) if is_conflict(&error) => Ok(None),
        result => result.map(Some),
    }
}

impl NatsClient {
    /// Claims a job, unless another edge is doing it. The call blocks.
    pub fn claim(&self, job: &str) -> io::Result<Option<Claim<'_>>> {
        self.run(async |log| {
            let subject = log.names().control(&format!("claim.{:08x}", crc32fast::hash(job.as_bytes())));
            let revision = in_time(acquire(log, &subject)).await?;
            Ok(revision.map(|revision| Claim { client: self, subject, revision }))
        })
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let release = Put::new(self.subject.clone(), "").after(self.revision);
        if let Err(error) = self.client.run(async |log| in_time(release.store(&log.writes.state)).await) {
            mast_base::warn!(%error, "failed to release a claim; other edges may leave the job to this one");
        }
    }
}
