//! Removes the content of [erased messages](mast_core::erasure) from a cluster's store.
//!
//! A trim moves them out of the log, and their chunks are then rewritten with blanks. nats-server keeps a removed message's bytes
//! until it compacts their file, which it does not do while it appends to that file. Writing *filler* makes it start a new
//! one, and also shorten its Raft log. A [rewrite](super::rewrite) then empties the earlier files.

use super::rewrite::Bucket;
use crate::api::{Api, ApiError};
use crate::log::Log;
use crate::log::format::pack::{self, ANY_TENANT};
use crate::log::streams::batch::{Put, is_conflict};
use crate::log::streams::scan::{Scan, last_of, retry};
use crate::wire::Stored;
use mast_base::model::erasure::ErasureObject;
use mast_base::sync::lock;
use mast_core::erasure::{Erasure, erase};
use mast_core::store::position::Seq;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Exceeds nats-server's block size, and the size at which it compacts a Raft log.
const FILLER_BYTES: u64 = (8 << 20) + (256 << 10);
const FILLER_MESSAGE_BYTES: usize = 64 << 10;
/// Filler takes at most this part of the store's size limit.
const FILLER_DIVISOR: u64 = 8;
/// nats-server compacts files and Raft logs at least every three minutes.
const COMPACTION_TIME: Duration = Duration::from_secs(200);
const TRIM_TIMEOUT: Duration = Duration::from_secs(3600);
/// Each concurrent erasure writes a chunk at most twice.
const BLANK_ATTEMPTS: u32 = 16;

/// Returns the sequence of the last message.
async fn write_filler(api: &Api, subject: &str, bytes: u64) -> Result<u64, ApiError> {
    // Zeros would be compressed.
    let mut body = vec![0; FILLER_MESSAGE_BYTES.min(pack::max_bytes(api))];
    aws_lc_rs::rand::fill(&mut body).map_err(ApiError::local)?;
    let mut last = 0;
    for _ in 0..bytes / body.len() as u64 {
        last = Put::new(subject.to_owned(), body.clone()).store(api).await?;
    }
    Ok(last)
}

/// Makes a bucket start a new file. Returns a revision that no value in the earlier files exceeds.
async fn start_file(api: &Api, key: String) -> Result<u64, ApiError> {
    let revision = write_filler(api, &key, FILLER_BYTES).await?;
    let request = json!({ "filter": key });
    retry(|| api.stream_request("STREAM.PURGE", &request)).await?;
    Ok(revision)
}

/// A chunk with blanks in place of the erased messages. `None` if it has none.
fn blanked(chunk: &[u8], erasures: &[Erasure]) -> Option<Vec<u8>> {
    let mut result = Vec::new();
    let mut has_erased = false;
    for mut entry in pack::unpack(chunk, ANY_TENANT, Seq(0)) {
        has_erased |= erase(erasures, &mut entry.append.message);
        pack::push(&mut result, Some(entry.seq), &entry.append);
    }
    has_erased.then_some(result)
}

/// Blanks the erased messages of a chunk, even if another edge moves it or blanks other messages meanwhile.
async fn blank_chunk(api: &Api, mut stored: Stored, erasures: &[Erasure]) -> Result<(), ApiError> {
    for _ in 0..BLANK_ATTEMPTS {
        let Some(chunk) = blanked(&stored.body, erasures) else { return Ok(()) };
        match Put::new(stored.subject.clone(), chunk).after(stored.seq).store(api).await {
            Err(error) if is_conflict(&error) => {}
            result => return result.map(drop),
        }
        let Some(current) = last_of(api, &stored.subject).await? else { return Ok(()) };
        stored = current;
    }
    Err(ApiError::local("a chunk with erased messages keeps changing"))
}

impl Log {
    /// Drops the messages that this edge has cached, because some are being erased.
    pub fn clear_cache(&self) {
        self.feeds.clear_rings();
    }

    /// Their sessions and retained messages must have been deleted. Any edge may run this, even beside another.
    pub async fn erase(&self, objects: &[ErasureObject]) -> Result<(), ApiError> {
        // The tokens are resolved first, because a name can pass to a new tenant while the trim is awaited.
        let mut erasures = BTreeMap::<_, Vec<_>>::new();
        for object in objects {
            let tenants = lock(&self.catalog.tenants);
            erasures.entry(tenants.current(&object.tenant)).or_default().push(object.erasure());
        }
        // This precedes the trim, during which each edge reports that it has read the keys that are going to move.
        let state_revision = start_file(&self.writes.state, self.names().in_state("filler._sys")).await?;
        let generation = self.commits.writers.generation();
        let share = self.state.options.max_bytes / FILLER_DIVISOR / u64::from(generation.count);
        for partition in generation.partitions() {
            let subject = self.names().in_partition(partition, "filler");
            write_filler(&self.writes.partition(partition), &subject, FILLER_BYTES.min(share)).await?;
        }
        self.barriers.wait().await?;
        let head = self.feeds.announced();
        let mut trims = self.catalog.trim.subscribe();
        while !head.iter().all(|(partition, seq)| partition.0 == 0 || self.trimmed().covers(partition, seq)) {
            let changed = timeout(TRIM_TIMEOUT, trims.changed()).await;
            changed.map_err(|_| ApiError::local("the log is not being trimmed"))?.map_err(ApiError::local)?;
        }
        for (token, erasures) in erasures {
            self.blank_chunks(&token, &erasures).await?;
        }
        let revision = start_file(&self.writes.queues, self.names().in_queues("_sys.filler")).await?;
        Bucket::Queues.rewrite(self, revision).await?;
        let revision = start_file(&self.writes.retained, self.names().checkpoint() + "-filler").await?;
        Bucket::Retained.rewrite(self, revision).await?;
        Bucket::State.rewrite(self, state_revision).await?;
        sleep(COMPACTION_TIME).await;
        Ok(())
    }

    async fn blank_chunks(&self, token: &str, erasures: &[Erasure]) -> Result<(), ApiError> {
        for keys in ["*.data.>", "history.*.*.*.data"] {
            // Another edge's rewrite may move a chunk to the end meanwhile.
            let mut scan = Scan::keys(&self.reads.queues, self.names().in_queues(&format!("{token}.{keys}")));
            while let Some(page) = scan.next().await? {
                for stored in page {
                    blank_chunk(&self.writes.queues, stored, erasures).await?;
                }
            }
        }
        Ok(())
    }
}
