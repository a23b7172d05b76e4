//! The part of a trim that copies the messages of streams to their [history](crate::log::read::history), and applies its limits. It runs
//! after the offline queues have taken what they need, so history is always deleted first.
//!
//! A stream's state key is written after its chunks. If a janitor stops in between, the next one writes the same chunks
//! again. Chunks are purged only after the state lists them as evicted.

use super::eviction::fair_cap;
use crate::api::{Api, ApiError};
use crate::log::Log;
use crate::log::format::pack::{self, ANY_TENANT};
use crate::log::format::records::{Amount, parse};
use crate::log::read::history::{self, Entry, Keys, Part, State};
use crate::log::streams::batch::{Fenced, Put};
use crate::log::streams::scan::{Scan, retry};
use futures_util::{StreamExt as _, TryStreamExt as _};
use mast_base::model::declared::StreamObject;
use mast_base::sync::lock;
use mast_core::store::port::CommittedEntry;
use mast_core::store::position::{Partition, Seq};
use mast_core::topic;
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Limits delete whole chunks, so a chunk is at most a stream's size divided by this.
const MIN_CHUNKS: u64 = 20;
/// A receive time that is further ahead of the janitor's clock does not keep later chunks from expiring.
const MAX_CLOCK_LEAD_MS: u64 = 3_600_000;
/// The percentages of what the offline queues leave of a tenant's limit, and of the space that they share with it, that history may
/// use. The rest is for their growth until the next trim.
const TENANT_PERCENT: u64 = 90;
const BUDGET_PERCENT: u64 = 75;
const CONCURRENT_LOOKUPS: usize = 16;

/// One stream during a trim.
struct History {
    stream: Arc<StreamObject>,
    token: String,
    keys: Keys,
    state: State,
    /// The size that it may keep.
    cap: u64,
}

/// The chunk that is being filled.
struct OpenChunk {
    body: Vec<u8>,
    index: Entry,
}

impl History {
    /// Adds a message to the open chunk.
    fn push(&self, open: &mut OpenChunk, entry: &CommittedEntry, latest_ms: u64) {
        let OpenChunk { body, index: chunk } = open;
        let message = &entry.append.message;
        let Some(origin) = message.origin().filter(|origin| origin.time.0 >= self.stream.created) else {
            return;
        };
        if body.is_empty() {
            chunk.first = entry.seq.0;
            chunk.amount = Amount::default();
        }
        pack::push(body, Some(entry.seq), &entry.append);
        let added = Amount { bytes: message.size() as u64, count: 1 };
        (chunk.last, chunk.newest) = (entry.seq.0, chunk.newest.max(origin.time.0.min(latest_ms)));
        chunk.amount.add(added);
        chunk.total.add(added);
    }

    async fn write(&mut self, bucket: &mut Fenced, open: &mut OpenChunk) -> Result<(), ApiError> {
        let OpenChunk { body, index: chunk } = open;
        if body.is_empty() {
            return Ok(());
        }
        bucket.push(Put::new(self.keys.of_chunk(chunk.first, "data"), std::mem::take(body))).await?;
        bucket.push(Put::json(self.keys.of_chunk(chunk.first, "index"), chunk)).await?;
        let new = Part { first: chunk.first, ..Part::default() };
        let part = self.state.parts.entry(Seq(chunk.first).partition().0).or_insert(new);
        if part.written == part.evicted {
            part.oldest = chunk.newest;
        }
        part.written = *chunk;
        Ok(())
    }

    /// Appends the stream's messages in a range of one partition.
    async fn copy(&mut self, log: &Log, bucket: &mut Fenced, after: Seq, upto: Seq) -> Result<(), ApiError> {
        let partition = upto.partition();
        let written = self.state.parts.get(&partition.0).map(|part| part.written).unwrap_or_default();
        let after = after.max(Seq(written.last)).max(self.stream.start_position().get(partition));
        let filter = self.stream.filter.clone();
        let subjects = log.feeds.epoch(partition).subjects(log.names(), partition, &self.token, &filter);
        let sources = subjects.into_iter().map(|subject| (subject, after.in_stream().saturating_sub(1)));
        let mut scan = Scan::new(&log.reads.partition(partition), sources, upto.in_stream());
        let limit = self.stream.max_bytes.min(log.limit_of(&self.token));
        let chunk_bytes = (pack::max_bytes(&log.writes.queues) as u64).min(limit / MIN_CHUNKS) as usize;
        let mut open = OpenChunk { body: Vec::new(), index: written };
        let latest_ms = log.now().0 + MAX_CLOCK_LEAD_MS;
        while let Some(page) = scan.next().await? {
            for entry in pack::decode_all(partition, &page, ANY_TENANT) {
                let append = &entry.append;
                if entry.seq > after
                    && append.log
                    && append.spill.is_none()
                    && topic::matches(&filter, append.message.topic())
                {
                    if open.body.len() + append.message.stored_size() >= chunk_bytes {
                        self.write(bucket, &mut open).await?;
                    }
                    self.push(&mut open, &entry, latest_ms);
                }
            }
        }
        self.write(bucket, &mut open).await
    }

    /// Marks the oldest chunks as evicted until the rest is within the limits. Returns each partition that has lost some,
    /// with the bucket revision of the last. Adds their data keys to `evicted`.
    async fn evict(&mut self, log: &Log, evicted: &mut Vec<String>) -> Result<BTreeMap<u16, u64>, ApiError> {
        let expiry = log.now().0.saturating_sub(self.stream.keep_ms);
        let (mut indexes, mut purges) =
            (BTreeMap::<u16, (Scan, VecDeque<(u64, Entry)>)>::new(), BTreeMap::new());
        loop {
            let is_over = self.state.amount().bytes > self.cap;
            let parts = self.state.parts.iter_mut().filter(|(_, part)| part.written != part.evicted);
            let Some((number, part)) =
                parts.min_by_key(|(_, part)| part.oldest).filter(|(_, part)| is_over || part.oldest < expiry)
            else {
                return Ok(purges);
            };
            let open =
                || (Scan::keys(&log.reads.queues, self.keys.index(Partition(*number))), VecDeque::new());
            let (scan, entries) = indexes.entry(*number).or_insert_with(open);
            // The second entry has the next value of `oldest`.
            while entries.len() < 2
                && let Some(page) = scan.next().await?
            {
                let listed = page.iter().filter_map(|stored| Some((stored.seq, parse::<Entry>(stored)?)));
                entries.extend(listed.filter(|(_, entry)| entry.last > part.evicted.last));
            }
            let Some((revision, entry)) = entries.pop_front() else {
                part.evicted = part.written;
                continue;
            };
            part.evicted = if entry.last < part.written.last { entry } else { part.written };
            part.oldest = entries.front().map_or(part.written.newest, |(_, next)| next.newest);
            purges.insert(*number, revision);
            evicted.push(self.keys.of_chunk(entry.first, "data"));
        }
    }
}

async fn purge(queues: &Api, request: serde_json::Value) -> Result<(), ApiError> {
    retry(|| queues.stream_request("STREAM.PURGE", &request)).await.map(drop)
}

/// Lowers the caps so that each tenant stays within its limit, and all together within `budget`. The largest lose first.
fn share(log: &Log, histories: &mut [History], queued: &BTreeMap<String, Amount>, budget: u64) {
    // A message's framing and origin count towards the budget, but not towards the limits.
    let overhead = |history: &History| {
        let Amount { bytes, count } = history.state.amount();
        1.0 + (count * 2 * pack::OVERHEAD as u64) as f64 / bytes.max(1) as f64
    };
    let kept = |history: &History| history.state.amount().bytes.min(history.cap);
    let stored = |history: &History| (kept(history) as f64 * overhead(history)) as u64;
    let same_tenant = |a: &History, b: &History| a.token == b.token;
    for own in histories.chunk_by_mut(same_tenant) {
        let queued = queued.get(&own[0].token).map_or(0, |amount| amount.bytes);
        let cap = fair_cap(
            own.iter().map(kept),
            log.limit_of(&own[0].token).saturating_sub(queued) / 100 * TENANT_PERCENT,
        );
        own.iter_mut().for_each(|history| history.cap = history.cap.min(cap));
    }
    let tenant_cap =
        fair_cap(histories.chunk_by(same_tenant).map(|own| own.iter().map(stored).sum()), budget);
    if tenant_cap == u64::MAX {
        return;
    }
    for own in histories.chunk_by_mut(same_tenant) {
        let cap = fair_cap(own.iter().map(stored), tenant_cap);
        own.iter_mut()
            .for_each(|history| history.cap = history.cap.min((cap as f64 / overhead(history)) as u64));
    }
}

/// Archives the `ranges`, and adds each tenant's history to `queued`. `budget` is the space that the offline queues leave.
/// Returns whether there is any stream.
pub(in crate::log) async fn run(
    log: &Log,
    bucket: &mut Fenced,
    ranges: &[(Seq, Seq)],
    queued: &mut BTreeMap<String, Amount>,
    budget: u64,
) -> Result<bool, ApiError> {
    let mut stored = history::states(&log.reads).await?;
    let mut histories = Vec::new();
    for stream in log.catalog.streams.all() {
        let token = lock(&log.catalog.tenants).current(&stream.tenant);
        let keys = Keys::new(log.names(), &token, &stream.id);
        if !stored.contains_key(&keys) {
            // Without it, no janitor would find the chunks of a stream that is deleted meanwhile.
            bucket.push(Put::json(keys.state(), &State::default())).await?;
        }
        let state = stored.remove(&keys).unwrap_or_default();
        histories.push((state.clone(), History { cap: stream.max_bytes, stream, token, keys, state }));
    }
    // This fails if another janitor has taken over, which may know of newer streams.
    bucket.flush().await?;
    for deleted in stored.keys() {
        purge(&log.writes.queues, json!({ "filter": deleted.all(None) })).await?;
    }
    let (before, mut histories): (Vec<State>, Vec<History>) = histories.into_iter().unzip();
    for history in &mut histories {
        for &(after, upto) in ranges.iter().filter(|(_, upto)| upto.partition().0 > 0) {
            history.copy(log, bucket, after, upto).await?;
        }
    }
    bucket.flush().await?;
    share(log, &mut histories, queued, budget / 100 * BUDGET_PERCENT);
    let mut purges = Vec::new();
    let mut evicted = Vec::new();
    for (history, before) in histories.iter_mut().zip(before) {
        for (partition, revision) in history.evict(log, &mut evicted).await? {
            purges
                .push(json!({ "filter": history.keys.all(Some(Partition(partition))), "seq": revision + 1 }));
        }
        if history.state != before {
            bucket.push(Put::json(history.keys.state(), &history.state)).await?;
        }
        queued.entry(history.token.clone()).or_default().add(history.state.amount());
    }
    bucket.flush().await?;
    for request in purges {
        purge(&log.writes.queues, request).await?;
    }
    // A chunk that an erasure has rewritten has a later revision than its index key.
    let purge_rewritten = |key: String| async move {
        match crate::log::streams::scan::last_of(&log.writes.queues, &key).await? {
            Some(_) => purge(&log.writes.queues, json!({ "filter": key })).await,
            None => Ok(()),
        }
    };
    futures_util::stream::iter(evicted)
        .map(Ok)
        .try_for_each_concurrent(CONCURRENT_LOOKUPS, purge_rewritten)
        .await?;
    Ok(!histories.is_empty())
}
