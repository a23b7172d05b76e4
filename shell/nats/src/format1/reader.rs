//! Serves the shards' reads. Messages come from the *ring*, an in-memory cache of the newest ones, if it reaches back
//! far enough. Otherwise they come from a [`Scan`], which pages through the stream.

use super::bound::bound;
use super::scan::{Scan, entry_of, one};
use crate::records;
use crate::shared::Shared;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use mast_base::sync::lock;
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::partitioned::UncountedLoss;
use mast_core::store::port::{LogEntry, LogPage, LogRead, Read, ReadResult, Refusal};
use mast_core::store::position::Seq;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The most concurrent requests for single messages.
const MAX_CONCURRENT_GETS: usize = 16;

/// Performs a read and delivers its result to the shard.
pub async fn serve(shared: Arc<Shared>, shard: ShardIx, op: OpId, read: Read) {
    let result = match read {
        // Waits until the shards have been sent everything that was stored earlier.
        Read::Barrier => shared.barrier().await.map(|at| ReadResult::Barrier { at: Seq(at) }),
        Read::Client { tenant, client, at_least } => {
            let registry = shared.registry.load_full();
            match registry.name(tenant) {
                Some(name) => Some(records::client(&shared, name, &client, at_least.0).await),
                None => None,
            }
        }
        // Only the current format supports these queries.
        Read::Partitioned(_) => None,
        Read::Log(read) => with_read_permit(&shared, read_log(&shared, &read)).await,
        Read::At { seqs, .. } => with_read_permit(&shared, read_at(&shared, &seqs)).await,
        // Finds how many of a backlog's oldest messages must be dropped for it to fit the limits.
        Read::Bound { read, max_count, max_bytes } => {
            with_read_permit(&shared, bound(&shared, &read, max_count, max_bytes)).await
        }
    };
    shared.complete_read(shard, op, result.unwrap_or(ReadResult::Failed(Refusal::Unavailable)));
}

/// Runs `read` within the limit on concurrent reads.
async fn with_read_permit(
    shared: &Shared,
    read: impl Future<Output = Result<ReadResult, Refusal>>,
) -> Option<ReadResult> {
    let _permit = shared.reads.acquire().await.ok()?;
    Some(read.await.unwrap_or_else(ReadResult::Failed))
}

/// Passes the messages that match `read` to `take`, until `take` returns false or `upto` is reached. Returns the last
/// sequence examined.
///
/// # Errors
/// The stream does not respond.
pub async fn walk(
    shared: &Shared,
    read: &LogRead,
    upto: u64,
    take: &mut (dyn FnMut(LogEntry) -> bool + Send),
) -> Result<u64, Refusal> {
    let mut after = read.after.0;
    // `shared.scans` caches unfinished scans. Resume the one that stopped where this read starts, if any.
    let mut scan = lock(&shared.scans).take(read);
    while after < upto {
        let recent = lock(&shared.ring).page(read, after, upto);
        if let Some((entries, covered)) = recent {
            // The ring serves this range, so a scan that stopped before it can no longer be resumed.
            scan = None;
            for entry in entries {
                let seq = entry.seq.0;
                if !take(entry) {
                    return Ok(seq);
                }
            }
            after = covered;
            continue;
        }
        let mut current = match scan.take().filter(|scan| !scan.is_over()) {
            Some(scan) => scan,
            None => Scan::begin(shared, read, after, upto).await?,
        };
        // Passes the scan's next messages to `take`. `more` is false once `take` wants no more.
        let more = current.give(shared, read, take).await?;
        after = current.after();
        if !more {
            if !current.is_over() {
                lock(&shared.scans).put(current);
            }
            return Ok(after);
        }
        scan = Some(current);
    }
    Ok(after)
}

/// Reads one page of matching messages, which ends when it reaches the read's count or byte limit.
async fn read_log(shared: &Shared, read: &LogRead) -> Result<ReadResult, Refusal> {
    let announced = shared.announced();
    let (mut entries, mut bytes) = (Vec::new(), 0u64);
    let max_entries = read.max_entries.max(1) as usize;
    let mut take = |entry: LogEntry| {
        bytes += entry.message.size() as u64;
        entries.push(entry);
        entries.len() < max_entries && bytes <= u64::from(read.max_bytes)
    };
    let upto = walk(shared, read, announced, &mut take).await?;
    let first = Seq(shared.first.load(Ordering::Relaxed));
    Ok(ReadResult::Page(LogPage { entries, lost: Vec::new(), upto: Seq(upto), first }))
}

/// Reads the messages with the given sequences. Omits those that are gone or have not been sent to the shards yet.
async fn read_at(shared: &Shared, seqs: &[Seq]) -> Result<ReadResult, Refusal> {
    let announced = shared.announced();
    let requested: Vec<u64> = seqs.iter().map(|seq| seq.0).filter(|seq| *seq <= announced).collect();
    let found = stream::iter(requested).map(|seq| async move {
        let cached = lock(&shared.ring).get(seq).cloned();
        match cached {
            Some(cached) => Ok(Some(entry_of(cached))),
            // Not in the ring: fetch this one message from the stream.
            None => one(shared, seq).await,
        }
    });
    let found: Vec<Option<LogEntry>> = found.buffered(MAX_CONCURRENT_GETS).try_collect().await?;
    let entries = found.into_iter().flatten().collect();
    let upto = seqs.last().copied().unwrap_or_default();
    Ok(ReadResult::Page(LogPage { entries, lost: Vec::new(), upto, first: UncountedLoss::Nothing.encode() }))
}
