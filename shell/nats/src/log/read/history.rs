//! The stored form of the history of streams, and how a reader finds its part. [`crate::log::trim::archive`] writes it.
//!
//! Each trim appends a stream's messages to the queue bucket, in chunks that do not overlap. A chunk has a data key and an
//! index key. They are written in the order of their partition and never changed, so a binary search over the bucket's
//! revisions finds a time or position, however long the history is.

use super::backlog;
use super::chunk::Chunk;
use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::names::{self, Names};
use crate::log::format::records::{Amount, parse, position};
use crate::log::streams::scan::{Scan, last_of, latest, retry};
use crate::wire::Stored;
use mast_base::model::declared::{HistoryUse, StreamObject};
use mast_base::model::records::{Object, decode, parts_of};
use mast_base::sync::lock;
use mast_core::store::key::Key;
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{LogRead, SeekResult};
use mast_core::time::Wall;
use mast_core::topic;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The search ends when this few revisions are left, because one request lists them all.
const SEARCH_PRECISION: u64 = 256;

/// The value of an index key, and the state of a partition's history after that chunk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::log) struct Entry {
    /// The log sequence of the chunk's first message.
    pub first: u64,
    /// That of its last.
    pub last: u64,
    /// The latest receive time in this chunk and all earlier ones, in milliseconds since 1970.
    pub newest: u64,
    pub amount: Amount,
    /// The sum of `amount` over this chunk and all earlier ones.
    pub total: Amount,
}

/// A stream's history in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::log) struct Part {
    /// The log sequence of the first message that it ever had.
    pub first: u64,
    /// The newest chunk.
    pub written: Entry,
    /// The newest chunk that was deleted.
    pub evicted: Entry,
    /// The `newest` of the oldest chunk that is left.
    pub oldest: u64,
}

/// The value of a stream's state key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::log) struct State {
    pub parts: BTreeMap<u16, Part>,
}

impl State {
    pub fn amount(&self) -> Amount {
        let left = |field: fn(Amount) -> u64| {
            self.parts
                .values()
                .map(|part| field(part.written.total).saturating_sub(field(part.evicted.total)))
                .sum()
        };
        Amount { bytes: left(|amount| amount.bytes), count: left(|amount| amount.count) }
    }
}

/// Builds the subjects of one stream's history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::log) struct Keys(String);

impl Keys {
    pub fn new(names: &Names, token: &str, id: &str) -> Keys {
        Keys(names.in_queues(&format!("{token}.history.{id}")))
    }

    pub fn state(&self) -> String {
        format!("{}.state", self.0)
    }

    /// `kind` is `data` or `index`. A batch is stored in the order of its subjects, hence the padding.
    pub fn of_chunk(&self, first: u64, kind: &str) -> String {
        format!("{}.{}.{first:020}.{kind}", self.0, Seq(first).partition().0)
    }

    pub fn index(&self, partition: Partition) -> String {
        format!("{}.{}.*.index", self.0, partition.0)
    }

    /// All keys, or those of one partition.
    pub fn all(&self, partition: Option<Partition>) -> String {
        format!("{}.{}>", self.0, partition.map(|partition| format!("{}.", partition.0)).unwrap_or_default())
    }

    fn id(&self) -> &str {
        self.0.rsplit('.').next().unwrap_or_default()
    }
}

/// The states of all histories in the bucket.
pub(in crate::log) async fn states(reads: &names::Streams) -> Result<BTreeMap<Keys, State>, ApiError> {
    let found = Scan::keys(&reads.queues, Keys::new(&reads.names, "*", "*").state()).collect().await?;
    let state_of =
        |stored: &Stored| Some((Keys(stored.subject.strip_suffix(".state")?.to_owned()), parse(stored)?));
    Ok(found.iter().filter_map(state_of).collect())
}

type Usage = Arc<BTreeMap<String, HistoryUse>>;

/// The streams that the admin records declare. The janitor needs them on a core too, which has no admin layer.
#[derive(Default)]
pub(in crate::log) struct Streams {
    /// By tenant and name.
    declared: Mutex<BTreeMap<Vec<String>, Arc<StreamObject>>>,
    /// With the revision of the queue bucket at which it was read.
    usage: Mutex<(u64, Usage)>,
}

impl Streams {
    pub fn record_seen(&self, key: &Key, stored: &Stored) {
        let Some((StreamObject::KIND, name)) = parts_of(key) else { return };
        match decode(&stored.body) {
            Ok(stream) if !stored.is_removal() => lock(&self.declared).insert(name, Arc::new(stream)),
            _ => lock(&self.declared).remove(&name),
        };
    }

    pub fn all(&self) -> Vec<Arc<StreamObject>> {
        lock(&self.declared).values().cloned().collect()
    }

    fn of_tenant(&self, tenant: &str) -> Vec<Arc<StreamObject>> {
        let range = vec![tenant.to_owned()]..vec![format!("{tenant}\0")];
        lock(&self.declared).range(range).map(|(_, stream)| Arc::clone(stream)).collect()
    }
}

/// The history that a reader includes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::log) struct Selection {
    streams: Vec<Arc<StreamObject>>,
    /// Earlier messages are skipped.
    pub since: Wall,
    /// Set for a reader that has no backlog.
    pub skips_offline_queues: bool,
}

impl Selection {
    /// The streams that overlap the filters of `read`.
    pub fn new(log: &Log, read: &LogRead, since: Wall, skips_offline_queues: bool) -> Selection {
        let registry = log.state.registry.load();
        let mut streams = log.catalog.streams.of_tenant(registry.name(read.tenant).unwrap_or_default());
        streams.retain(|stream| read.filters.iter().any(|own| topic::overlap(&stream.filter, &own.filter)));
        Selection { streams, since, skips_offline_queues }
    }

    pub const fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// `from`, but not before the start of a restored history.
    pub fn start(&self, from: &Position) -> Position {
        let mut start = from.clone();
        self.streams.iter().for_each(|stream| start.raise_to(&stream.start_position()));
        start
    }

    /// Adds the chunks with messages after `after` and up to `end` to those of the offline queues, newest first.
    pub async fn extend(
        &self,
        log: &Log,
        token: &str,
        after: Seq,
        end: Seq,
        chunks: &mut Vec<Chunk>,
    ) -> Result<(), ApiError> {
        for stream in &self.streams {
            let keys = Keys::new(log.names(), token, &stream.id);
            let Some((part, entries)) = list(log, &keys, after, self.since).await? else { continue };
            // A backlog has lost nothing that the history still has.
            chunks.retain(|chunk| {
                chunk.amount().is_some() || chunk.first().0 < part.first.max(part.evicted.last + 1)
            });
            let is_queued = chunks.iter().any(|chunk| chunk.first().0 <= part.evicted.last);
            // A trim evicts before it announces its end. What follows `end` is still read from the log.
            let gap_end = Seq(part.evicted.last).min(end);
            if after < gap_end && self.since.0 < part.evicted.newest && !is_queued {
                chunks.push(Chunk::gap(gap_end));
            }
            let entries =
                entries.into_iter().filter(|entry| entry.first <= end.0 && entry.last > part.evicted.last);
            chunks.extend(entries.map(|entry| {
                Chunk::of_history(
                    keys.of_chunk(entry.first, "data"),
                    Seq(entry.first),
                    Seq(entry.last),
                    entry.amount,
                )
            }));
        }
        chunks.sort_by_key(|chunk| std::cmp::Reverse(chunk.first()));
        Ok(())
    }
}

/// The state of the history in the partition of `after`, and its chunks that can hold later messages from `since` on.
async fn list(
    log: &Log,
    keys: &Keys,
    after: Seq,
    since: Wall,
) -> Result<Option<(Part, Vec<Entry>)>, ApiError> {
    let api = &log.reads.queues;
    let revision = log.catalog.trim.borrow().queues_revision;
    let partition = after.partition();
    let found = latest(api, &[keys.state()], &log.names().queue_writer(), revision).await?;
    let state = found.get(&keys.state()).and_then(parse::<State>).unwrap_or_default();
    let Some(part) = state.parts.get(&partition.0).copied() else { return Ok(None) };
    let is_wanted = |entry: &Entry| entry.last > after.0 && entry.newest >= since.0;
    if !is_wanted(&part.written) {
        return Ok(Some((part, Vec::new())));
    }
    // No entry up to the revision `low` is wanted, and all after `high` are.
    let subject = keys.index(partition);
    let mut low = 0;
    let mut high = if is_wanted(&part.evicted) { 0 } else { revision };
    while low + SEARCH_PRECISION < high {
        let middle = u64::midpoint(low, high);
        match retry(|| api.next_from_leader(middle, &subject)).await? {
            Some(stored) if parse(&stored).is_some_and(|entry| !is_wanted(&entry)) => low = stored.seq,
            _ => high = middle,
        }
    }
    let found = Scan::new(api, [(subject, low)], u64::MAX).collect().await?;
    // A trim may have purged index keys that `part` does not list as evicted. It writes the state before it purges, so
    // the leader's state accounts for every key that the scan has missed.
    let state = last_of(api, &keys.state()).await?.as_ref().and_then(parse::<State>).unwrap_or_default();
    let part = state.parts.get(&partition.0).copied().unwrap_or(part);
    Ok(Some((part, found.iter().filter_map(parse).filter(is_wanted).collect())))
}

/// Responds to `Read::Seek`.
pub(in crate::log) async fn seek(log: &Log, read: &LogRead, since: Wall) -> Result<SeekResult, ApiError> {
    let token = log.token(read.tenant)?;
    let selection = Selection::new(log, read, since, true);
    let mut upto = log.head();
    let trimmed = position(&log.catalog.trim.borrow().trimmed);
    let mut from = read.filters.first().map(|filter| filter.start.clone()).unwrap_or_default();
    // Partition 0 holds no message with a time.
    from.raise(Partition(0), Partition(0).end());
    let mut has_gap = false;
    for (start, _) in backlog::ranges(&from, &log.head()) {
        let end = trimmed.get(start.partition()).max(start);
        let mut chunks = Vec::new();
        if end > start {
            selection.extend(log, &token, start, end, &mut chunks).await?;
        }
        has_gap |= chunks.iter().any(|chunk| chunk.amount().is_none());
        let first = chunks.iter().rfind(|chunk| chunk.amount().is_some());
        upto.lower(start.partition(), first.map_or(end, |chunk| Seq(chunk.first().0 - 1)));
    }
    Ok(SeekResult { position: selection.start(&upto), has_gap })
}

impl Log {
    /// What the latest trim has left of each stream, by ID.
    pub async fn history_use(&self) -> Result<Usage, ApiError> {
        let (revision, (read_at, usage)) =
            (self.catalog.trim.borrow().queues_revision, lock(&self.catalog.streams.usage).clone());
        if revision == read_at {
            return Ok(usage);
        }
        let use_of = |(keys, state): (Keys, State)| {
            let evicted = state.parts.values().map(|part| part.evicted.newest).max().unwrap_or(0);
            let Amount { bytes, count } = state.amount();
            (keys.id().to_owned(), HistoryUse { messages: count, bytes, evicted: Wall(evicted) })
        };
        let usage: Usage = Arc::new(states(&self.reads).await?.into_iter().map(use_of).collect());
        *lock(&self.catalog.streams.usage) = (revision, Arc::clone(&usage));
        Ok(usage)
    }
}
