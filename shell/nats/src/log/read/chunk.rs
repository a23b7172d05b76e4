//! The stored form of the offline queues, and how a reader lists and loads it.
//!
//! A *chunk* is a run of messages from one partition. It has one data key, and one small index key in each queue that
//! needs it. Before format level 4, that is always a single queue. When a limit deletes a chunk, its index keys stay, so
//! that its readers can count the loss.

use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::names::Names;
use crate::log::format::pack;
use crate::log::format::records::{Amount, parse, position};
use crate::log::streams::lookups::Lookup;
use crate::log::streams::scan::latest;
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::position::{Partition, Seq};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The bytes that each further index key of a shared chunk needs.
pub(in crate::log) const INDEX_KEY_BYTES: u64 = 400;
/// The most chunks that one request loads.
const LOAD_CHUNKS: usize = 64;
/// The most bytes that one request loads, unless a single chunk is larger.
const LOAD_BYTES: u64 = 256 << 10;

fn hash(text: &str) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    format!("{:032x}", hash.as_ref().first_chunk().copied().map_or(0, u128::from_be_bytes))
}

/// The key prefix of a queue. A filter may be too long for a key, so it is hashed.
pub(in crate::log) fn queue_key(token: &str, filter: &str) -> String {
    if filter == ALL_TOPICS { format!("{token}.all") } else { format!("{token}.{}", hash(filter)) }
}

/// A chunk that several queues share, as a whole. Requires format level 4.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::log) struct SharedChunk {
    /// The end of its data key.
    pub id: String,
    pub count: u64,
    pub bytes: u64,
}

/// The value of an index key: one queue's messages in a chunk.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::log) struct IndexEntry {
    /// The queue's key prefix.
    pub queue: String,
    /// The log sequence of the first message.
    pub first: u64,
    /// The log sequence of the last message.
    pub last: u64,
    pub count: u64,
    pub bytes: u64,
    /// When it was written, in milliseconds since 1970.
    pub time: u64,
    /// A limit has deleted the messages, and only this record remains.
    pub deleted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared: Option<SharedChunk>,
}

impl IndexEntry {
    pub const fn partition(&self) -> Partition {
        Seq(self.last).partition()
    }

    pub fn token(&self) -> &str {
        self.queue.split('.').next().unwrap_or_default()
    }

    /// All messages of the chunk, including those that only other queues need.
    pub fn whole(&self) -> Amount {
        let (bytes, count) =
            self.shared.as_ref().map_or((self.bytes, self.count), |all| (all.bytes, all.count));
        Amount { bytes, count }
    }

    pub fn subject(&self, names: &Names) -> String {
        names.in_queues(&format!("{}.index.{}.{}", self.queue, self.partition().0, self.last))
    }

    /// The subject of the data key, which identifies the chunk.
    pub fn data_subject(&self, names: &Names) -> String {
        names.in_queues(&match &self.shared {
            Some(shared) => format!("{}.shared.data.{}", self.token(), shared.id),
            None => format!("{}.data.{}.{}", self.queue, self.partition().0, self.last),
        })
    }

    /// Adds an older deleted entry of the same queue to this deleted one. Queues that merge the same chunks arrive at the
    /// same ID, so their reader still counts the loss once.
    pub fn absorb(&mut self, older: &IndexEntry) {
        self.shared = self.shared.take().zip(older.shared.as_ref()).map(|(own, older)| SharedChunk {
            id: hash(&format!("{} {}", own.id, older.id)),
            count: own.count + older.count,
            bytes: own.bytes + older.bytes,
        });
        self.first = self.first.min(older.first);
        self.count += older.count;
    }
}

/// A chunk that a reader has not finished, combined from its index keys in all of the reader's queues.
#[derive(Debug)]
pub(in crate::log) struct Chunk {
    data_subject: String,
    first: Seq,
    last: Seq,
    deleted: bool,
    whole: Amount,
    /// The largest unread share of any of the queues' messages, from 0 to 1.
    unread: f64,
    /// The queues' messages. One that is in several queues counts several times.
    listed: Amount,
    /// The same for [`Chunk::lost`].
    listed_as_lost: u64,
}

impl Chunk {
    fn new(data_subject: String, entry: &IndexEntry) -> Chunk {
        Chunk {
            data_subject,
            first: Seq(entry.first),
            last: Seq(entry.last),
            deleted: false,
            whole: entry.whole(),
            unread: 0.0,
            listed: Amount::default(),
            listed_as_lost: 0,
        }
    }

    /// A chunk of a stream's history. If it is evicted before it is loaded, that counts as one lost message.
    pub const fn of_history(data_subject: String, first: Seq, last: Seq, whole: Amount) -> Chunk {
        Chunk {
            data_subject,
            first,
            last,
            deleted: false,
            whole,
            unread: 1.0,
            listed: whole,
            listed_as_lost: 1,
        }
    }

    /// Stands for the history that was evicted up to `last`.
    pub fn gap(last: Seq) -> Chunk {
        Chunk { deleted: true, ..Chunk::of_history(String::new(), last, last, Amount { bytes: 0, count: 1 }) }
    }

    /// Adds the entry of a queue that is read after the sequence `after`.
    fn add(&mut self, entry: &IndexEntry, after: u64) {
        (self.first, self.last) = (self.first.min(Seq(entry.first)), self.last.max(Seq(entry.last)));
        self.deleted |= entry.deleted;
        self.unread =
            self.unread.max((entry.last - after) as f64 / (entry.last - entry.first + 1) as f64).min(1.0);
        self.listed.add(Amount { bytes: entry.bytes, count: entry.count });
        self.listed_as_lost += if entry.queue.ends_with(".all") { 1 } else { entry.count };
    }

    pub const fn first(&self) -> Seq {
        self.first
    }

    pub const fn last(&self) -> Seq {
        self.last
    }

    /// The count and size of the reader's messages, reduced in proportion if it has read some; `None` if they were deleted.
    pub fn amount(&self) -> Option<Amount> {
        (!self.deleted).then(|| Amount {
            bytes: (self.listed.bytes.min(self.whole.bytes) as f64 * self.unread) as u64,
            count: (self.listed.count.min(self.whole.count) as f64 * self.unread).ceil() as u64,
        })
    }

    /// The number of messages to report as lost if it is deleted. A reader's share of a tenant-wide chunk is unknown, so
    /// that counts as one. A partly read chunk counts in full, because an estimate could hide a loss.
    pub fn lost(&self) -> u64 {
        self.listed_as_lost.min(self.whole.count)
    }

    const fn bytes_to_load(&self) -> u64 {
        if self.deleted { 0 } else { self.whole.bytes + self.whole.count * pack::OVERHEAD as u64 }
    }
}

/// Lists the chunks that hold each filter's messages after its sequence, newest first, and returns the sequence at which
/// the queues end.
pub(in crate::log) async fn list(
    log: &Log,
    token: &str,
    partition: Partition,
    filters: &[(&str, Seq)],
) -> Result<(Vec<Chunk>, Seq), ApiError> {
    let (end, revision) = {
        let trim = log.catalog.trim.borrow();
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
    let anchor = &log.names().queue_writer();
    let api = &log.reads.queues;
    let request = Lookup { api, tenant: token, subjects: &subjects, anchor, after: 0, min_seq: revision };
    let found = log.queries.lookups.latest(request).await?;
    let mut chunks = BTreeMap::new();
    for entry in found.values().filter_map(parse::<IndexEntry>) {
        if let Some(after) =
            starts.get(&entry.queue).filter(|after| **after < entry.last && entry.last <= end.0)
        {
            chunks
                .entry(entry.data_subject(log.names()))
                .or_insert_with_key(|subject| Chunk::new(subject.clone(), &entry))
                .add(&entry, *after);
        }
    }
    let mut chunks = Vec::from_iter(chunks.into_values());
    chunks.sort_by_key(|chunk| std::cmp::Reverse(chunk.first));
    Ok((chunks, end))
}

/// Takes the oldest chunks from the result of [`list`], as many as one request loads. Each comes with its messages as a
/// pack, unless it was deleted.
pub(in crate::log) async fn load_next(
    log: &Log,
    chunks: &mut Vec<Chunk>,
) -> Result<Vec<(Chunk, Option<Bytes>)>, ApiError> {
    let mut next = Vec::new();
    let mut bytes = 0;
    while next.len() < LOAD_CHUNKS
        && let Some(chunk) = chunks.pop_if(|chunk| bytes == 0 || bytes + chunk.bytes_to_load() <= LOAD_BYTES)
    {
        bytes += chunk.bytes_to_load();
        next.push(chunk);
    }
    let subjects =
        Vec::from_iter(next.iter().filter(|chunk| !chunk.deleted).map(|chunk| chunk.data_subject.clone()));
    let revision = log.catalog.trim.borrow().queues_revision;
    let mut found = latest(&log.reads.queues, &subjects, &log.names().queue_writer(), revision).await?;
    let with_body = |chunk: Chunk| {
        let stored = found.remove(&chunk.data_subject).filter(|stored| !stored.is_removal());
        (chunk, stored.map(|stored| stored.body))
    };
    Ok(next.into_iter().map(with_body).collect())
}
