//! Offline queues hold the undelivered messages that were trimmed from the log. There is one queue per tenant and filter,
//! so a broadcast is stored once. A queue consists of chunks, each with a small index key and a data key. When a limit
//! deletes a chunk, its index key stays, so that its readers can count the loss.
//!
//! During a trim, the janitor opens [`Queues`], which deletes the chunks that no subscriber needs any more. It then
//! copies each tenant's undelivered (*owed*) messages into new chunks, and applies the age and size limits. Sessions
//! read the queues through [`list`] and [`Chunk::load`].
//!
//! A tenant's *token* stands for it in subjects: its name, plus a suffix if that name was deleted before. The *janitor*
//! is the one edge that currently trims the log. A *floor*, or low-water mark, is the log position up to which messages
//! are no longer needed.

use super::batch::{Fenced, Put};
use super::names::{Names, Streams};
use super::records::{Amount, parse, position};
use super::scan::{Scan, latest};
use super::subscribers::Subscribers;
use super::{Log, pack};
use crate::nats::api::ApiError;
use crate::nats::wire::Stored;
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use mast_core::cluster::records::Owed;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::port::CommittedEntry;
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::time::Wall;
use mast_core::topic::{Shapes, Subscriber, TopicIndex};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

/// The bytes that a chunk's two keys need in addition to its messages.
const CHUNK_OVERHEAD: u64 = 600;
/// Unfinished chunks are written once they exceed this size together.
const BUFFER_BYTES: usize = 32 << 20;
/// Above this number, the deleted chunks of one queue and partition are merged into one.
const MAX_DELETED: usize = 64;

/// The key prefix of a queue. A filter may be too long for a key, so it is hashed.
fn queue_key(token: &str, filter: &str) -> String {
    if filter == ALL_TOPICS {
        return format!("{token}.all");
    }
    let hash = digest(&SHA256, filter.as_bytes());
    format!("{token}.{:032x}", hash.as_ref().first_chunk().copied().map_or(0, u128::from_be_bytes))
}

/// Describes a run of one queue's messages from one partition. It is stored as the value of the chunk's index key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Chunk {
    /// The queue's key prefix.
    queue: String,
    /// The log sequence of the first message.
    first: u64,
    /// The log sequence of the last message.
    last: u64,
    count: u64,
    bytes: u64,
    /// When it was written, in milliseconds since 1970.
    time: u64,
    /// A limit has deleted the messages, and only this record remains.
    deleted: bool,
    /// In a listing: the estimated number of messages before the reader's position, which `count` leaves out.
    #[serde(skip)]
    skipped: u64,
}

impl Chunk {
    pub const fn first(&self) -> Seq {
        Seq(self.first)
    }

    pub const fn last(&self) -> Seq {
        Seq(self.last)
    }

    /// The count and size of its messages; `None` if they were deleted.
    pub fn amount(&self) -> Option<Amount> {
        (!self.deleted).then_some(Amount { bytes: self.bytes, count: self.count })
    }

    /// The number of messages to report as lost if it is deleted. A reader's share of a tenant-wide chunk is unknown, so
    /// that counts as one. A partly read chunk counts in full, because an estimate could hide a loss.
    pub fn lost(&self) -> u64 {
        if self.queue.ends_with(".all") { 1 } else { self.count + self.skipped }
    }

    const fn stored_size(&self) -> u64 {
        self.bytes + self.count * pack::OVERHEAD as u64 + CHUNK_OVERHEAD
    }

    fn subject(&self, names: &Names, kind: &str) -> String {
        names.in_queues(&format!("{}.{kind}.{}.{}", self.queue, self.last().partition().0, self.last))
    }

    /// Its messages as a pack, unless it was deleted.
    pub async fn load(&self, log: &Log) -> Result<Option<Bytes>, ApiError> {
        if self.deleted {
            return Ok(None);
        }
        let (subject, revision) = (self.subject(log.names(), "data"), log.trim.borrow().queues_revision);
        let mut found =
            latest(&log.reads.queues, std::slice::from_ref(&subject), &log.names().queue_writer(), revision)
                .await?;
        Ok(found.remove(&subject).filter(|stored| !stored.is_removal()).map(|stored| stored.body))
    }
}

/// Lists each filter's chunks after its sequence, newest first, and returns the sequence at which the queues end. The count
/// and size of a partly read chunk are reduced in proportion.
pub(super) async fn list(
    log: &Log,
    token: &str,
    partition: Partition,
    filters: &[(&str, Seq)],
) -> Result<(Vec<Chunk>, Seq), ApiError> {
    let (end, revision) = {
        let trim = log.trim.borrow();
        (position(&trim.trimmed).get(partition), trim.queues_revision)
    };
    let starts: BTreeMap<String, u64> = filters
        .iter()
        .filter(|(_, after)| *after < end)
        .map(|(filter, after)| (queue_key(token, filter), after.0))
        .collect();
    let subjects: Vec<String> = starts
        .keys()
        .map(|queue| log.names().in_queues(&format!("{queue}.index.{}.*", partition.0)))
        .collect();
    let found = latest(&log.reads.queues, &subjects, &log.names().queue_writer(), revision).await?;
    let unread = |chunk: Chunk| {
        let after = starts.get(&chunk.queue).filter(|after| **after < chunk.last && chunk.last <= end.0)?;
        let share = ((chunk.last - after) as f64 / (chunk.last - chunk.first + 1) as f64).min(1.0);
        let count = (chunk.count as f64 * share).ceil() as u64;
        Some(Chunk {
            count,
            skipped: chunk.count - count,
            bytes: (chunk.bytes as f64 * share) as u64,
            ..chunk
        })
    };
    let mut chunks: Vec<Chunk> = found.values().filter_map(parse).filter_map(unread).collect();
    chunks.sort_by_key(|chunk| std::cmp::Reverse(chunk.first));
    Ok((chunks, end))
}

/// The highest cap on individual `sizes` that keeps their sum within `budget`; `u64::MAX` if they already fit.
fn fair_cap(sizes: impl Iterator<Item = u64>, mut budget: u64) -> u64 {
    let mut sizes = Vec::from_iter(sizes);
    sizes.sort_unstable();
    // Smallest first: a size within an equal share of the remaining budget is kept whole. The first larger one, and all
    // after it, get that share.
    for (left, size) in (1..=sizes.len() as u64).rev().zip(sizes) {
        if size > budget / left {
            return budget / left;
        }
        budget -= size;
    }
    u64::MAX
}

/// The queues of one tenant's DEVICE or APPLICATION clients, each with its oldest chunk first.
type Class = BTreeMap<String, VecDeque<Chunk>>;

fn size_of_class(class: &Class, size: fn(&Chunk) -> u64) -> u64 {
    class.values().flatten().map(size).sum()
}

/// Removes chunks until a tenant is within `budget`. Each client type keeps at least half of it, and within a type the largest
/// queue loses its oldest chunk.
fn shrink(classes: &mut [Class; 2], budget: u64, size: fn(&Chunk) -> u64) -> Vec<Chunk> {
    let (allowed, mut removed) =
        (fair_cap(classes.iter().map(|class| size_of_class(class, size)), budget), Vec::new());
    for class in classes.iter_mut().filter(|_| allowed < u64::MAX) {
        let (mut total, mut queues) = (size_of_class(class, size), Vec::from_iter(class.values_mut()));
        let mut largest: std::collections::BinaryHeap<(u64, usize)> =
            queues.iter().map(|queue| queue.iter().map(size).sum()).zip(0..).collect();
        while total > allowed
            && let Some((bytes, at)) = largest.pop()
            && let Some(chunk) = queues[at].pop_front()
        {
            total -= size(&chunk);
            largest.push((bytes - size(&chunk), at));
            removed.push(chunk);
        }
    }
    removed
}

/// The index of a filter in a list, as an entry of a topic index.
#[derive(Clone, Copy, Debug)]
struct FilterIx(usize);

impl Subscriber for FilterIx {
    type Key = ();
    fn key(&self) {}
}

/// One tenant's part of a trim.
pub(super) struct Transfer<'a> {
    pub token: &'a str,
    /// For each filter, the messages that its subscribers still need.
    pub filters: &'a BTreeMap<String, Owed>,
    /// The range of one partition that is trimmed: after the first sequence, up to the second.
    pub range: (Seq, Seq),
    /// The size at which a chunk is finished.
    pub chunk_bytes: usize,
    /// The bytes that all tenants' queues may use together. A message is copied once per matching filter, so the queues
    /// can outgrow the log, and this limit is enforced during the copy too.
    pub budget: u64,
}

impl Transfer<'_> {
    /// A few filters that cover all undelivered messages in the range, each with a sequence before its first such message.
    pub fn shapes(&self) -> Vec<(String, Seq)> {
        let ((after, upto), mut owed) = (self.range, Vec::new());
        for (filter, Owed { floor, inflight, .. }) in self.filters {
            let start = inflight
                .range(after..=upto)
                .map(|seq| Seq(seq.0.saturating_sub(1)))
                .fold(floor.get(upto.partition()), Seq::min)
                .max(after);
            owed.extend((start < upto).then_some((if filter == ALL_TOPICS { "#" } else { filter }, start)));
        }
        let start_of = |shape: Shapes| {
            owed.iter()
                .filter(|(filter, _)| shape.covers(filter))
                .map(|(_, start)| *start)
                .min()
                .unwrap_or(after)
        };
        Shapes::from_iter(owed.iter().map(|(filter, _)| filter))
            .iter()
            .map(|shape| (shape.to_owned(), start_of(Shapes::from_iter([shape]))))
            .collect()
    }
}

/// The only writer of the queue bucket.
pub(super) struct Queues {
    bucket: Fenced,
    names: Names,
    now: Wall,
    /// The chunks that hold messages, by tenant token: first the queues of DEVICE clients, then those of APPLICATION
    /// clients.
    tenants: BTreeMap<String, [Class; 2]>,
    /// Bytes copied since the budget was last applied.
    bytes_since_check: usize,
    /// The tenants that lost messages to a size limit.
    limited_tenants: BTreeSet<String>,
}

impl Queues {
    /// Reads the index, and deletes the chunks that no subscriber needs or that an unfinished trim left beyond `trimmed`.
    pub async fn open(
        streams: &Streams,
        bucket: Fenced,
        subscribers: &Subscribers,
        trimmed: &Position,
        now: Wall,
    ) -> Result<Queues, ApiError> {
        let mut queues = Queues {
            bucket,
            names: streams.names.clone(),
            now,
            tenants: BTreeMap::new(),
            bytes_since_check: 0,
            limited_tenants: BTreeSet::new(),
        };
        let (mut scan, mut index) =
            (Scan::keys(&streams.queues, streams.names.in_queues("*.*.index.>")), BTreeMap::new());
        while let Some(page) = scan.next().await? {
            index.extend(page.into_iter().map(|stored| (stored.subject.clone(), parse::<Chunk>(&stored))));
        }
        let mut chunks: Vec<Chunk> = index.into_values().flatten().collect();
        chunks.sort_by_key(|chunk| (chunk.time, chunk.last));
        let (mut owners, mut deleted) = (HashMap::new(), BTreeMap::<_, Vec<Chunk>>::new());
        for (token, filters) in subscribers.iter().filter(|_| !chunks.is_empty()) {
            owners.extend(filters.iter().map(|(filter, owed)| (queue_key(token, filter), (token, owed))));
        }
        for chunk in chunks {
            let partition = chunk.last().partition();
            match owners.get(&chunk.queue).filter(|(_, owed)| {
                owed.includes(chunk.first(), chunk.last()) && trimmed.covers(partition, chunk.last())
            }) {
                None => queues.remove(&chunk).await?,
                Some(_) if chunk.deleted => {
                    deleted.entry((chunk.queue.clone(), partition)).or_default().push(chunk)
                }
                Some((token, owed)) => queues.insert(token, owed, chunk),
            }
        }
        // Merge a long list of deleted chunks into the newest one, so that their index keys do not pile up.
        for mut chunks in deleted.into_values() {
            let Some(mut merged) = (chunks.len() > MAX_DELETED).then(|| chunks.pop()).flatten() else {
                continue;
            };
            for chunk in chunks {
                (merged.first, merged.count) = (merged.first.min(chunk.first), merged.count + chunk.count);
                queues.write_index(&merged).await?;
                queues.remove(&chunk).await?;
            }
        }
        Ok(queues)
    }

    fn insert(&mut self, token: &str, owed: &Owed, chunk: Chunk) {
        self.tenants.entry(token.to_owned()).or_default()[usize::from(owed.application)]
            .entry(chunk.queue.clone())
            .or_default()
            .push_back(chunk);
    }

    async fn write_index(&mut self, chunk: &Chunk) -> Result<(), ApiError> {
        self.bucket.push(Put::json(chunk.subject(&self.names, "index"), chunk)).await
    }

    /// The index key is written first and deleted last, so that no data is left without one.
    async fn remove(&mut self, chunk: &Chunk) -> Result<(), ApiError> {
        for kind in ["data", "index"] {
            self.bucket.push(Put::delete(chunk.subject(&self.names, kind))).await?;
        }
        Ok(())
    }

    async fn write(
        &mut self,
        token: &str,
        (filter, owed): (&String, &Owed),
        (chunk, body): (Chunk, Vec<u8>),
    ) -> Result<(), ApiError> {
        let chunk = Chunk { queue: queue_key(token, filter), time: self.now.0, ..chunk };
        self.write_index(&chunk).await?;
        self.bucket.push(Put::new(chunk.subject(&self.names, "data"), body)).await?;
        self.insert(token, owed, chunk);
        Ok(())
    }

    /// Appends each message of `scan` to the queues whose subscribers still need it.
    pub async fn copy(
        &mut self,
        copy: &Transfer<'_>,
        mut scan: Scan,
        decode: impl Fn(&[Stored]) -> Vec<CommittedEntry>,
    ) -> Result<(), ApiError> {
        if scan.is_done() {
            return Ok(());
        }
        let (filters, mut index, mut lists) =
            (Vec::from_iter(copy.filters), TopicIndex::new(self.now.0), Vec::new());
        // `ALL_TOPICS` is the empty filter, so it has index 0 if present. It matches without the topic index.
        let all_topics = copy.filters.contains_key(ALL_TOPICS).then_some(0);
        for (at, (filter, _)) in filters.iter().enumerate().skip(all_topics.iter().len()) {
            index.insert(filter, FilterIx(at));
        }
        // The unfinished chunk of each filter, with its encoded messages.
        let mut open = BTreeMap::<usize, (Chunk, Vec<u8>)>::new();
        while let Some(page) = scan.next().await? {
            for CommittedEntry { seq, append } in decode(&page) {
                lists.clear();
                index.matches(append.message.topic(), &mut lists);
                let mut matching: Vec<usize> = lists
                    .iter()
                    .flat_map(|list| index.list(*list))
                    .map(|at| at.0)
                    .chain(all_topics)
                    .collect();
                matching.retain(|at| append.log && seq > copy.range.0 && filters[*at].1.includes(seq, seq));
                for at in matching {
                    let size = append.message.size();
                    // A message for specific sessions also stores their IDs, at 8 bytes each.
                    let readers = 8 * append.spill.as_ref().map_or(0, |readers| readers.len());
                    if open.get(&at).is_some_and(|(_, body)| body.len() + size + readers > copy.chunk_bytes)
                        && let Some(full) = open.remove(&at)
                    {
                        self.write(copy.token, filters[at], full).await?;
                    }
                    let (chunk, body) = open
                        .entry(at)
                        .or_insert_with(|| (Chunk { first: seq.0, ..Chunk::default() }, Vec::new()));
                    (chunk.last, chunk.count, chunk.bytes) =
                        (seq.0, chunk.count + 1, chunk.bytes + size as u64);
                    pack::push(body, Some(seq), &append);
                    self.bytes_since_check += size + pack::OVERHEAD;
                }
                // Bound both the memory in use and the amount by which the queues can overshoot their budget.
                if self.bytes_since_check > BUFFER_BYTES.min((copy.budget / 8) as usize) {
                    self.bytes_since_check = 0;
                    for (at, chunk) in std::mem::take(&mut open) {
                        self.write(copy.token, filters[at], chunk).await?;
                    }
                    self.share(copy.budget).await?;
                }
            }
        }
        for (at, chunk) in open {
            self.write(copy.token, filters[at], chunk).await?;
        }
        Ok(())
    }

    /// Deletes the chunks' messages but keeps their index keys, marked as deleted.
    async fn evict(&mut self, chunks: Vec<Chunk>) -> Result<(), ApiError> {
        for chunk in chunks {
            self.bucket.push(Put::delete(chunk.subject(&self.names, "data"))).await?;
            self.write_index(&Chunk { deleted: true, ..chunk }).await?;
        }
        Ok(())
    }

    /// Shrinks a tenant's queues to `budget`. Returns whether it lost messages.
    async fn enforce(&mut self, token: &str, budget: u64, size: fn(&Chunk) -> u64) -> Result<bool, ApiError> {
        let chunks =
            self.tenants.get_mut(token).map(|classes| shrink(classes, budget, size)).unwrap_or_default();
        let any = !chunks.is_empty();
        self.evict(chunks).await.map(|()| any)
    }

    /// Applies the age limit, each tenant's limit and then `budget`, which the largest tenants share equally. Returns the tenants
    /// that lost messages to a size limit.
    pub async fn apply_limits(
        &mut self,
        max_age: Duration,
        limit_of: impl Fn(&str) -> u64,
        budget: u64,
    ) -> Result<BTreeSet<String>, ApiError> {
        let mut expired = Vec::new();
        for queue in self.tenants.values_mut().flatten().flat_map(BTreeMap::values_mut) {
            while let Some(chunk) = queue.pop_front_if(|chunk| {
                Duration::from_millis(self.now.millis_since(Wall(chunk.time))) > max_age
            }) {
                expired.push(chunk);
            }
        }
        self.evict(expired).await?;
        for (token, amount) in &self.amounts() {
            let limit = limit_of(token);
            // Shrink to 95% of the limit, so that the next few messages do not exceed it again.
            if amount.bytes > limit && self.enforce(token, limit - limit / 20, |chunk| chunk.bytes).await? {
                self.limited_tenants.insert(token.clone());
            }
        }
        self.share(budget).await?;
        Ok(std::mem::take(&mut self.limited_tenants))
    }

    /// Cuts the largest tenants to an equal share of `budget`.
    async fn share(&mut self, budget: u64) -> Result<(), ApiError> {
        let share = fair_cap(
            self.tenants
                .values()
                .map(|classes| classes.iter().map(|class| size_of_class(class, Chunk::stored_size)).sum()),
            budget,
        );
        for token in Vec::from_iter(self.tenants.keys().cloned()) {
            if self.enforce(&token, share, Chunk::stored_size).await? {
                tracing::warn!(
                    tenant = super::names::tenant_name(&token),
                    "store: the offline queues are full: removing the oldest messages of the largest; raise cluster.max_bytes, or limit log_bytes"
                );
                self.limited_tenants.insert(token);
            }
        }
        Ok(())
    }

    /// The queued messages by token.
    pub fn amounts(&self) -> BTreeMap<String, Amount> {
        let sum = |classes: &[Class; 2], size| classes.iter().map(|class| size_of_class(class, size)).sum();
        self.tenants
            .iter()
            .map(|(token, classes)| {
                (
                    token.clone(),
                    Amount {
                        bytes: sum(classes, |chunk| chunk.bytes),
                        count: sum(classes, |chunk| chunk.count),
                    },
                )
            })
            .collect()
    }

    /// Stores all changes and returns the bucket's revision.
    pub async fn flush(&mut self) -> Result<u64, ApiError> {
        self.bucket.flush().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(queues: &[u64]) -> Class {
        (0..)
            .zip(queues)
            .map(|(n, chunks)| {
                (
                    format!("{n}"),
                    (0..*chunks).map(|last| Chunk { last, bytes: 10, ..Chunk::default() }).collect(),
                )
            })
            .collect()
    }

    #[test]
    fn device_or_application_queues_within_half_of_the_space_limit_lose_no_messages() {
        for (devices, applications, left) in [
            (&[1; 100][..], &[4][..], [6, 4]),
            (&[4], &[3; 100], [4, 6]),
            (&[50], &[9], [5, 5]),
            (&[9], &[1], [9, 1]),
        ] {
            let mut classes = [class(devices), class(applications)];
            shrink(&mut classes, 100, |chunk| chunk.bytes);
            assert_eq!(classes.map(|class| size_of_class(&class, |_| 1)), left);
        }
    }

    #[test]
    fn over_the_space_limit_the_largest_offline_queue_loses_its_oldest_messages() {
        let mut classes = [class(&[2, 10]), Class::new()];
        assert_eq!(
            Vec::from_iter(shrink(&mut classes, 100, |chunk| chunk.bytes).iter().map(|chunk| chunk.last)),
            [0, 1]
        );
        assert_eq!(classes[0]["0"].len(), 2);
    }
}
