//! Reads a session's or group's backlog from memory, from its offline queues or from the partitions.
//!
//! A [`Reader`] goes through one partition and picks a source for each stretch. The trimmed part comes from the offline
//! queues, in chunks of messages. The rest comes from the feed's in-memory cache if that holds it, and
//! otherwise from a [`Scan`] of the partition's stream. A source usually yields more than one page, so the reader is
//! then kept in [`Paused`] for the session's next request.

use super::chunk::{self, Chunk};
use super::history::Selection;
use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::pack;
use crate::log::streams::lookups::Lookup;
use crate::log::streams::scan::{Concurrency, Scan, retry};
use crate::ring::CachedMessage;
use futures_util::future::try_join_all;
use mast_base::sync::lock;
use mast_core::history::is_since;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::port::CommittedEntry;
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{LogEntry, LogPage, LogRead};
use mast_core::time::Wall;
use mast_core::topic::Shapes;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// More filters than this are merged into a few wider ones (shapes), because each subject costs requests.
const MAX_SUBJECTS: usize = 256;
/// The most readers that are kept between two pages.
const PAUSED_READERS: usize = 256;
/// The most bytes that those readers may have read ahead, together.
const PAUSED_BYTES: usize = 32 << 20;
/// A reader whose next page is not requested within this time is dropped.
const PAUSED_TIME: Duration = Duration::from_secs(10);

/// The most concurrent requests for single messages.
const MAX_SINGLE_REQUESTS: usize = 16;
/// How often in a row the chunks are listed again. After that, a missing one counts as lost.
const MAX_RELISTS: u32 = 4;
/// The pause before the next listing grows by this, because its replica may lag.
const RELIST_PAUSE: Duration = Duration::from_millis(100);

/// One step of a read: a message, a count of lost messages, or both.
#[derive(Default)]
pub(in crate::log) struct Found {
    pub entry: Option<LogEntry>,
    /// The sessions that the message is restricted to, if any.
    pub only: Option<Arc<[mast_core::ids::SessionUid]>>,
    /// The number of messages that a limit deleted from the offline queues at this point of the backlog.
    pub trimmed: u64,
}

/// Where a reader gets its next messages.
enum Source {
    /// No source is open; the next [`Reader::fill`] chooses one.
    None,
    /// The unread chunks, newest first, and the sequence at which the queues end.
    Queues(Vec<Chunk>, Seq),
    Stream(Box<Scan>),
}

/// Reads one partition in order.
pub(in crate::log) struct Reader {
    token: Arc<str>,
    read: LogRead,
    /// The filters that can match in this partition, each with the sequence after which its messages are wanted.
    filters: Vec<(Box<str>, Seq)>,
    /// The reader has a stored cursor, so its filters have queues.
    stored: bool,
    history: Selection,
    /// The caller matches the messages itself.
    is_unfiltered: bool,
    /// Everything up to this sequence has been returned to the caller.
    position: Seq,
    /// Everything up to this sequence has been read from the sources.
    covered: Seq,
    /// What has been read but not returned. Overlapping queues can add entries beyond `covered`, which have to wait.
    found: BTreeMap<Seq, Found>,
    source: Source,
    relists: u32,
}

impl Reader {
    /// Starts after `after`, which names the partition.
    pub fn new(log: &Log, read: &LogRead, after: Seq, stored: bool) -> Result<Reader, ApiError> {
        let token = log.token(read.tenant)?;
        let partition = after.partition();
        let generation = log.catalog.layout.borrow().generation_of(partition);
        let filters = read.filters.iter().filter(|f| generation.may_hold(partition, &token, &f.filter));
        let filters: Vec<_> =
            filters.map(|f| (f.filter.clone(), f.start.get(partition).max(after))).collect();
        let covered = filters.iter().map(|(_, start)| *start).min().unwrap_or(partition.end());
        Ok(Reader {
            token,
            read: LogRead { after: Position::start(), ..read.clone() },
            filters,
            stored,
            history: Selection::default(),
            is_unfiltered: false,
            position: after,
            covered,
            found: BTreeMap::new(),
            source: Source::None,
            relists: 0,
        })
    }

    /// Includes the history of streams.
    pub fn with_history(self, history: Selection) -> Reader {
        Reader { history, ..self }
    }

    /// Returns all messages of the chunks that it loads, for a caller that has an index of its many filters.
    pub fn unfiltered(self) -> Reader {
        Reader { is_unfiltered: true, ..self }
    }

    /// The stream subjects to read, each with the stream sequence before its first message.
    pub fn subjects(&self, log: &Log, after: Seq) -> BTreeMap<String, u64> {
        let partition = after.partition();
        let mut subjects = BTreeMap::new();
        let mut merged = Vec::new();
        if self.filters.len() > MAX_SUBJECTS {
            merged.extend(
                Shapes::from_iter(self.filters.iter().map(|(filter, _)| filter))
                    .iter()
                    .map(|shape| (Box::from(shape), self.covered)),
            );
        }
        for (filter, start) in if merged.is_empty() { &self.filters } else { &merged } {
            // A position can be inside a pack, so start before the stream message that holds the next MQTT message.
            let before = Seq((after.max(*start).0 + 1).min(partition.end().0)).in_stream().saturating_sub(1);
            for subject in log.feeds.epoch(partition).subjects(log.names(), partition, &self.token, filter) {
                subjects.entry(subject).and_modify(|known| *known = before.min(*known)).or_insert(before);
            }
        }
        subjects
    }

    /// The unread chunks of the offline queues, and where the queues end.
    pub async fn chunks(&self, log: &Log) -> Result<(Vec<Chunk>, Seq), ApiError> {
        let mut filters: Vec<(&str, Seq)> =
            self.filters.iter().map(|(filter, start)| (&**filter, self.covered.max(*start))).collect();
        // A reader without a stored cursor may have its messages in the tenant-wide queue.
        filters.extend((!self.stored).then_some((ALL_TOPICS, self.covered)));
        filters.retain(|_| !self.history.skips_offline_queues);
        let (mut chunks, end) = chunk::list(log, &self.token, self.position.partition(), &filters).await?;
        self.history.extend(log, &self.token, self.covered, end, &mut chunks).await?;
        Ok((chunks, end))
    }

    /// Converts a message to a page entry if the reader needs it. A read without a session also gets the messages that are
    /// restricted to specific sessions.
    pub fn wanted(&self, entry: &CommittedEntry) -> Option<LogEntry> {
        let mut cached = CachedMessage::new(entry.seq.0, &entry.append)?;
        if entry.seq <= self.covered {
            return None;
        }
        if self.is_unfiltered {
            return Some(LogEntry { seq: entry.seq, message: cached.message, spilled: false });
        }
        if self.read.spill_of.is_none() {
            cached.spill = None;
        }
        cached.wanted(&self.read)
    }

    fn add(&mut self, entries: Vec<CommittedEntry>) {
        for entry in entries {
            if let Some(wanted) = self.wanted(&entry) {
                let found = self.found.entry(entry.seq).or_default();
                found.entry = Some(wanted);
                found.only = entry.append.spill;
            }
        }
    }

    /// Starts a scan of the subjects that have unread messages.
    pub async fn open_scan(&self, log: &Log, upto: Seq) -> Scan {
        let api = &log.reads.partition(upto.partition());
        let anchor = &log.names().marker(upto.partition(), log.node(), "fence");
        let starts = self.subjects(log, self.covered);
        let subjects = &Vec::from_iter(starts.keys().cloned());
        let mut scan = Scan::new(api, starts, upto.in_stream());
        let lookup = Lookup {
            api,
            tenant: &self.token,
            subjects,
            anchor,
            after: scan.covered(),
            min_seq: upto.in_stream(),
        };
        // A wildcard may match more subjects than a combined response holds.
        let is_literal =
            self.filters.iter().all(|(filter, _)| **filter != *ALL_TOPICS && !filter.contains(['+', '#']));
        let is_closed = upto == upto.partition().end();
        if is_literal
            && !is_closed
            && !scan.is_done()
            && !api.has_unverified_replicas()
            && let Some(found) = log.queries.lookups.combined(lookup).await
        {
            scan.restrict_to(found.into_values());
        } else {
            scan.narrow(anchor).await;
        }
        scan
    }

    /// Takes one step towards `upto`: opens a source, or reads the next chunks or page from the open one.
    async fn fill(&mut self, log: &Log, upto: Seq) -> Result<(), ApiError> {
        let partition = upto.partition();
        let source = std::mem::replace(&mut self.source, Source::None);
        // The in-memory cache may still hold trimmed messages that a limit has deleted from the queues, so it serves
        // only the untrimmed log.
        let is_trimmed = self.covered < log.trimmed().get(partition);
        if !is_trimmed
            && self.read.spill_of.is_some()
            && let Some((entries, covered)) =
                log.feeds.recent(log.names(), &self.token, &self.read, self.covered, upto)
        {
            self.found.extend(
                entries
                    .into_iter()
                    .map(|entry| (entry.seq, Found { entry: Some(entry), ..Found::default() })),
            );
            self.covered = covered;
            return Ok(());
        }
        match source {
            Source::Queues(mut chunks, end) => {
                let loaded = chunk::load_next(log, &mut chunks).await?;
                // Only the index says whether a limit has deleted a chunk since it was listed, or nobody was owed it any more.
                if self.relists < MAX_RELISTS
                    && loaded.iter().any(|(chunk, body)| chunk.amount().is_some() && body.is_none())
                {
                    tokio::time::sleep(RELIST_PAUSE * self.relists).await;
                    self.relists += 1;
                    return Ok(());
                }
                self.relists = 0;
                for (chunk, body) in loaded {
                    match body {
                        Some(body) => self.add(pack::unpack(&body, self.read.tenant, Seq(0)).collect()),
                        None => self.found.entry(chunk.last()).or_default().trimmed += chunk.lost(),
                    }
                }
                // The chunks of different queues overlap, so the result is complete only up to the start of the next
                // chunk.
                self.covered = self.covered.max(chunks.last().map_or(end, |next| Seq(next.first().0 - 1)));
                if !chunks.is_empty() {
                    self.source = Source::Queues(chunks, end);
                }
            }
            _ if is_trimmed => {
                self.source = self.chunks(log).await.map(|(chunks, end)| Source::Queues(chunks, end))?
            }
            // After the migrated messages, partition 0 has only keys.
            _ if partition == Partition(0) => self.covered = upto,
            Source::None => self.source = Source::Stream(Box::new(self.open_scan(log, upto).await)),
            Source::Stream(mut scan) => {
                if let Some(count) = scan.long_page() {
                    tokio::time::sleep_until(log.state.pace.page(count)).await;
                }
                let page = scan.next().await?.unwrap_or_default();
                // The page is complete only if its range has not been trimmed meanwhile.
                log.readers.registered().await;
                if self.covered >= log.trimmed().get(partition) {
                    self.add(pack::decode_all(partition, &page, self.read.tenant));
                    self.covered = self.covered.max(Seq::through(partition, scan.covered()));
                    if !scan.is_done() {
                        self.source = Source::Stream(scan);
                    }
                }
            }
        }
        Ok(())
    }

    /// The next message or loss, or `None` once `upto` is reached.
    pub async fn next(&mut self, log: &Log, upto: Seq) -> Result<Option<Found>, ApiError> {
        loop {
            if let Some(first) =
                self.found.first_entry().filter(|first| *first.key() <= self.covered.min(upto))
            {
                debug_assert!(
                    *first.key() > self.position || first.get().entry.is_none(),
                    "a reader returns each message once, in order"
                );
                self.position = *first.key();
                return Ok(Some(first.remove()));
            }
            if self.covered >= upto {
                self.position = self.position.max(upto);
                return Ok(None);
            }
            self.fill(log, upto).await?;
        }
    }

    /// Like [`Reader::next`] for the step after the sequence `after`, but the reader keeps it and stays where it is.
    pub async fn peek(
        &mut self,
        log: &Log,
        after: Seq,
        upto: Seq,
    ) -> Result<Option<(Seq, &Found)>, ApiError> {
        let later = (Bound::Excluded(after), Bound::Unbounded);
        while self.covered < upto && self.found.range(later).next().is_none_or(|(seq, _)| *seq > self.covered)
        {
            self.fill(log, upto).await?;
        }
        Ok(self.found.range(later).next().map(|(seq, found)| (*seq, found)).filter(|(seq, _)| *seq <= upto))
    }

    /// The approximate memory that the reader holds, allowing 128 bytes of overhead per message and 256 per chunk.
    fn bytes(&self) -> usize {
        let ahead = match &self.source {
            Source::Stream(scan) => scan.buffered_bytes(),
            Source::Queues(chunks, _) => 256 * chunks.len(),
            Source::None => 0,
        };
        self.found
            .values()
            .flat_map(|found| &found.entry)
            .map(|entry| entry.message.size() + 128)
            .sum::<usize>()
            + ahead
    }
}

/// Readers that have read ahead and wait for their next page.
#[derive(Default)]
pub(in crate::log) struct Paused {
    /// The first is dropped first. Each comes with the time at which it was paused and its size in bytes.
    readers: Mutex<VecDeque<(Instant, usize, Reader)>>,
    /// Counts pages. Its hash picks the partition at which a page starts, so that no partition is starved.
    turn: AtomicUsize,
}

impl Paused {
    fn take(&self, read: &LogRead, after: Seq, stored: bool, history: &Selection) -> Option<Reader> {
        let mut readers = lock(&self.readers);
        let at = readers.iter().position(|(_, _, reader)| {
            (reader.position, reader.read.tenant, reader.stored) == (after, read.tenant, stored)
                && reader.read.filters == read.filters
                && reader.history == *history
                // Messages can be restricted to sessions, so what was read ahead suits only the same session.
                && reader.read.spill_of == read.spill_of
        })?;
        readers.remove(at).map(|(_, _, reader)| reader)
    }

    fn put(&self, reader: Reader) {
        let bytes = reader.bytes();
        lock(&self.readers).push_back((Instant::now(), bytes, reader));
        self.expire();
    }

    /// Keeps a reader whose first page may be requested soon. It does not displace other readers.
    pub fn offer(&self, reader: Reader) {
        let bytes = reader.bytes();
        lock(&self.readers).push_front((Instant::now(), bytes, reader));
        self.expire();
    }

    pub fn expire(&self) {
        let mut readers = lock(&self.readers);
        readers.retain(|(since, ..)| since.elapsed() <= PAUSED_TIME);
        while readers.len() > PAUSED_READERS
            || readers.iter().map(|(_, bytes, _)| bytes).sum::<usize>() > PAUSED_BYTES
        {
            readers.pop_front();
        }
    }
}

/// For each partition with messages between `from` and `head`, the range as (exclusive start, inclusive end), oldest
/// partition first.
pub(in crate::log) fn ranges(from: &Position, head: &Position) -> Vec<(Seq, Seq)> {
    head.iter()
        .map(|(partition, upto)| (from.get(partition).max(partition.start()), upto))
        .filter(|(after, upto)| after < upto)
        .collect()
}

/// Reads the next page of a backlog, for [`Read::Log`]. Older generations come first; the partitions of
/// the newest take turns.
pub(in crate::log) async fn page(
    log: &Log,
    read: &LogRead,
    stored: bool,
    history: &Selection,
) -> Result<LogPage, ApiError> {
    let from = &read.after;
    let from = &history.start(from);
    let mut entries = Vec::new();
    let mut upto = from.clone();
    let mut trimmed = 0;
    let mut bytes = 0;
    let mut ranges = ranges(from, &log.head());
    let newest = Partition(log.catalog.layout.borrow().newest().first);
    let older = ranges.partition_point(|(after, _)| after.partition() < newest);
    // Hashed, so that readers in lockstep do not always start at the same partition.
    let turn = crc32fast::hash(&log.queries.paused.turn.fetch_add(1, Ordering::Relaxed).to_be_bytes())
        as usize
        % (ranges.len() - older).max(1);
    ranges[older..].rotate_left(turn);
    for (after, end) in ranges {
        let mut reader = match log.queries.paused.take(read, after, stored, history) {
            Some(reader) => reader,
            None => Reader::new(log, read, after, stored)?.with_history(history.clone()),
        };
        let started = Instant::now();
        loop {
            // A reader that wants few of the messages in its packs or chunks can take long to fill a page. It returns a
            // partial page, so that the shard does not time out.
            let slow = started.elapsed() > Duration::from_secs(1) && reader.position > after;
            if slow || entries.len() >= read.max_entries.max(1) as usize || bytes > read.max_bytes as usize {
                upto.raise(end.partition(), reader.position);
                log.queries.paused.put(reader);
                return Ok(LogPage { entries, upto, trimmed, ..LogPage::default() });
            }
            match reader.next(log, end.min(reader.covered)).await? {
                Some(found) => {
                    trimmed += found.trimmed;
                    let entry = found.entry.filter(|entry| is_since(&entry.message, history.since));
                    bytes += entry.as_ref().map_or(0, |entry| entry.message.size());
                    entries.extend(entry);
                }
                None if reader.covered >= end => break,
                None => reader.fill(log, end).await?,
            }
        }
        upto.raise(end.partition(), end);
    }
    debug_assert!(
        entries.iter().all(|entry| upto.covers(entry.seq.partition(), entry.seq)
            && !from.covers(entry.seq.partition(), entry.seq)),
        "a page holds only its range"
    );
    debug_assert!(upto.covers_all(from), "a page never moves its reader back");
    debug_assert!(entries.len() <= read.max_entries.max(1) as usize, "a page keeps its limit");
    Ok(LogPage { entries, upto, trimmed, ..LogPage::default() })
}

/// Reads the messages with the given sequences, for [`Read::At`]. Those that no longer exist are omitted.
pub(in crate::log) async fn at(log: &Log, read: &LogRead, seqs: &[Seq]) -> Result<Vec<LogEntry>, ApiError> {
    let token = &log.token(read.tenant)?;
    let mut entries = Vec::new();
    let read = &LogRead { spill_of: None, ..read.clone() };
    let stored: BTreeSet<_> = seqs
        .iter()
        .filter(|seq| !log.trimmed().covers(seq.partition(), **seq) && seq.partition().0 > 0)
        .map(|seq| (seq.partition(), seq.in_stream()))
        .collect();
    let requested = BTreeSet::from_iter(seqs.iter().copied());
    let fetch = |(partition, seq): (Partition, u64)| async move {
        let api = log.reads.partition(partition);
        let request = json!({ "seq": seq });
        let mut entries = Vec::new();
        let mut bytes = 0;
        if let Some(stored) = retry(|| api.get_from_leader(&request)).await? {
            bytes = stored.body.len();
            pack::decode(
                partition,
                &stored,
                |owner| (*owner == **token).then_some(read.tenant),
                &mut entries,
            );
        }
        Ok::<_, ApiError>((entries, bytes))
    };
    let mut found = BTreeMap::new();
    let mut stored = stored.into_iter();
    let mut concurrency = Concurrency::up_to(MAX_SINGLE_REQUESTS);
    while stored.len() > 0 {
        let requests = Vec::from_iter(stored.by_ref().take(concurrency.get()).map(fetch));
        let responses = try_join_all(requests).await?;
        concurrency.received(responses.iter().map(|(_, bytes)| bytes).sum());
        // A pack also holds messages that were not requested.
        let entries = responses.into_iter().flat_map(|(entries, _)| entries);
        found.extend(
            entries
                .filter(|entry| requested.contains(&entry.seq))
                .map(|entry| (entry.seq, entry.append.message)),
        );
    }
    log.readers.registered().await;
    // A message that is missing from the log may have been trimmed, so look for it in the offline queues. One from a replay or a
    // rewind is only in a stream's history.
    let mut queued = None::<Reader>;
    let history = Selection::new(log, read, Wall::default(), false);
    let open = |seq: Seq| {
        Ok::<_, ApiError>(Reader::new(log, read, Seq(seq.0 - 1), false)?.with_history(history.clone()))
    };
    for seq in seqs {
        if let Some(message) = found.remove(seq) {
            entries.push(LogEntry { seq: *seq, message, spilled: false });
        } else if log.trimmed().covers(seq.partition(), *seq) {
            let mut reader =
                queued.take().filter(|reader| reader.covered >= *seq).map_or_else(|| open(*seq), Ok)?;
            while let Some(next) = reader.next(log, *seq).await? {
                entries.extend(next.entry.filter(|entry| entry.seq == *seq));
            }
            queued = Some(reader);
        }
    }
    Ok(entries)
}
