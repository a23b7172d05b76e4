//! Offline queues hold the undelivered messages that were trimmed from the log. There is one queue per tenant and filter,
//! so a broadcast is stored once. A queue consists of [chunks](crate::log::read::chunk), which overlapping filters
//! [share](super::grouping).
//!
//! During a trim, the janitor opens each [slice](crate::log::format::slice) of the tenants in [`Queues`], which deletes the chunks that no
//! subscriber needs any more, and copies their undelivered (owed) messages into new chunks. It then applies each tenant's
//! own age and size limits. A lack of space deletes no queue: [admission](crate::log::write::admission) refuses new messages instead.
//!
//! A chunk's index keys are written before its data key, and changed or deleted after it. So wherever a janitor stops, no
//! data is left without an index key through which the next one finds it.

use super::eviction::{LiveChunk, Summary, TenantQueues};
use super::grouping::{FilterNumber, Planned, Window};
use super::subscribers::Subscribers;
use crate::api::{Api, ApiError};
use crate::log::format::names::{Names, Streams, tenant_name};
use crate::log::format::pack::{self, ANY_TENANT};
use crate::log::format::records::{Amount, Epoch, parse};
use crate::log::format::slice::Slice;
use crate::log::read::chunk::{IndexEntry, SharedChunk, queue_key};
use crate::log::streams::batch::{Fenced, Put};
use crate::log::streams::scan::Scan;
use crate::wire::Stored;
use mast_core::cluster::records::Owed;
use mast_core::identity::is_delay_topic;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::port::CommittedEntry;
use mast_core::store::position::{Position, Seq};
use mast_core::time::Wall;
use mast_core::topic::{Shapes, Subscriber, TopicIndex};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Above this number, the deleted chunks of one queue and partition are merged into one.
const MAX_DELETED: usize = 64;

/// The index of a filter in a list, as an entry of a topic index.
#[derive(Clone, Copy, Debug)]
struct FilterIx(FilterNumber);

impl Subscriber for FilterIx {
    type Key = ();
    fn key(&self) {}
}

/// One tenant's part of a trim.
pub(in crate::log) struct Transfer<'a> {
    pub token: &'a str,
    /// For each filter, the messages that its subscribers still need.
    pub filters: &'a BTreeMap<String, Owed>,
    /// The range of one partition that is trimmed: after the first sequence, up to the second.
    pub range: (Seq, Seq),
    /// The size at which a chunk is finished.
    pub chunk_bytes: usize,
    /// The tenant's `log_bytes`. The queues can outgrow the log, so it is applied during the copy too, and a chunk that it
    /// would delete is not written.
    pub limit: u64,
    /// The age at which chunks are deleted, including the tenant's downtime.
    pub max_age: Duration,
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

    /// The partition's subjects for [`Transfer::shapes`], each with the stream sequence after which to read it.
    pub fn subjects(&self, names: &Names, epoch: &Epoch) -> BTreeMap<String, u64> {
        let mut subjects = BTreeMap::new();
        for (shape, start) in self.shapes() {
            let before = start.in_stream().saturating_sub(1);
            for subject in epoch.subjects(names, self.range.1.partition(), self.token, &shape) {
                subjects.entry(subject).and_modify(|known| *known = before.min(*known)).or_insert(before);
            }
        }
        subjects
    }
}

/// Writes the offline queues, for the janitor or for one of its [workers](super::copy_job).
pub(in crate::log) struct Queues {
    bucket: Fenced,
    /// Reads the bucket.
    api: Api,
    names: Names,
    now: Wall,
    /// The current slice's chunks that hold messages, by tenant token.
    tenants: BTreeMap<String, TenantQueues>,
    /// The tenants of earlier slices, by token.
    finished: BTreeMap<String, Summary>,
    /// The keys of the queues of delayed publishes, in all slices so far.
    delay_queues: BTreeSet<String>,
    /// The tenants that lost messages to a size limit.
    limited_tenants: BTreeSet<String>,
    /// A copy fails instead of adding more bytes than this.
    room: u64,
}

impl Queues {
    pub fn new(streams: &Streams, bucket: Fenced, now: Wall) -> Queues {
        Queues {
            bucket,
            api: streams.queues.clone(),
            names: streams.names.clone(),
            now,
            tenants: BTreeMap::new(),
            finished: BTreeMap::new(),
            delay_queues: BTreeSet::new(),
            limited_tenants: BTreeSet::new(),
            room: u64::MAX,
        }
    }

    pub fn adding_at_most(self, bytes: u64) -> Queues {
        Queues { room: bytes, ..self }
    }

    /// Stores the pending changes.
    pub async fn flush(&mut self) -> Result<(), ApiError> {
        self.bucket.flush().await.map(drop)
    }

    /// Reads the index entries of a slice's tenants whose tokens match `tokens`, by token. The slice may end earlier.
    async fn read_index(
        &self,
        tokens: &str,
        slice: &mut Slice,
    ) -> Result<BTreeMap<String, Vec<IndexEntry>>, ApiError> {
        let (prefix, mut index) = (self.names.in_queues(""), BTreeMap::<String, BTreeMap<_, _>>::new());
        let mut scan = Scan::keys(&self.api, format!("{prefix}{tokens}.*.index.>"));
        while let Some(page) = scan.next().await? {
            for stored in page {
                let key = stored.subject.strip_prefix(&prefix).unwrap_or_default();
                let name = tenant_name(key.split('.').next().unwrap_or_default());
                if slice.contains(name) {
                    let entries = index.entry(name.to_owned()).or_default();
                    match parse::<IndexEntry>(&stored) {
                        Some(entry) => entries.insert(stored.subject, entry),
                        None => entries.remove(&stored.subject),
                    };
                }
            }
            slice.fit(&mut index);
        }
        let mut by_token = BTreeMap::<String, Vec<IndexEntry>>::new();
        for entry in index.into_values().flat_map(BTreeMap::into_values) {
            by_token.entry(entry.token().to_owned()).or_default().push(entry);
        }
        Ok(by_token)
    }

    /// Finishes the previous slice and reads the index of `slice`. If that makes it end earlier, `subscribers` loses the
    /// tenants beyond. Deletes the chunks that no subscriber needs or that an unfinished trim left beyond `trimmed`.
    pub async fn open(
        &mut self,
        slice: &mut Slice,
        subscribers: &mut Subscribers,
        trimmed: &Position,
    ) -> Result<(), ApiError> {
        let previous = std::mem::take(&mut self.tenants);
        self.finished.extend(previous.into_iter().map(|(token, tenant)| (token, tenant.summary())));
        let index = self.read_index("*", slice).await?;
        subscribers.retain(|token, _| slice.contains(tenant_name(token)));
        for (token, filters) in &*subscribers {
            let delayed = filters.keys().filter(|filter| is_delay_topic(filter));
            self.delay_queues.extend(delayed.map(|filter| queue_key(token, filter)));
        }
        for (token, entries) in index {
            self.open_tenant(&token, subscribers.get(&token), entries, trimmed).await?;
        }
        Ok(())
    }

    /// The index entries of each chunk, by the subject of its data key.
    fn by_chunk(&self, entries: impl IntoIterator<Item = IndexEntry>) -> BTreeMap<String, Vec<IndexEntry>> {
        let mut chunks = BTreeMap::<String, Vec<IndexEntry>>::new();
        for entry in entries {
            // Most chunks have a single key.
            chunks
                .entry(entry.data_subject(&self.names))
                .or_insert_with(|| Vec::with_capacity(1))
                .push(entry);
        }
        chunks
    }

    async fn open_tenant(
        &mut self,
        token: &str,
        filters: Option<&BTreeMap<String, Owed>>,
        entries: Vec<IndexEntry>,
        trimmed: &Position,
    ) -> Result<(), ApiError> {
        let owners: BTreeMap<String, &Owed> =
            filters.into_iter().flatten().map(|(filter, owed)| (queue_key(token, filter), owed)).collect();
        let (mut live, mut deleted) = (Vec::new(), BTreeMap::<_, Vec<IndexEntry>>::new());
        for (data, entries) in self.by_chunk(entries) {
            let is_deleted = entries.iter().any(|entry| entry.deleted);
            let mut keys = Vec::with_capacity(entries.len());
            let mut unneeded = Vec::new();
            for entry in entries {
                let first = Seq(entry.first);
                let last = Seq(entry.last);
                let owner = owners.get(&entry.queue);
                match owner
                    .filter(|owed| owed.includes(first, last) && trimmed.covers(last.partition(), last))
                {
                    Some(owed) => keys.push((entry, owed.application)),
                    None => unneeded.push(entry),
                }
            }
            if keys.is_empty() && !is_deleted {
                self.bucket.push(Put::delete(data)).await?;
            }
            // A janitor may have stopped while it marked the keys. Finish that before a marked one is deleted.
            for (entry, _) in keys.iter_mut().filter(|(entry, _)| is_deleted && !entry.deleted) {
                entry.deleted = true;
                self.write_index(entry).await?;
            }
            for entry in unneeded {
                self.bucket.push(Put::delete(entry.subject(&self.names))).await?;
            }
            if is_deleted {
                for (entry, _) in keys {
                    deleted.entry((entry.queue.clone(), entry.partition())).or_default().push(entry);
                }
            } else if !keys.is_empty() {
                live.push(LiveChunk { keys, unwritten: None });
            }
        }
        self.tenants.extend((!live.is_empty()).then(|| (token.to_owned(), TenantQueues::new(live))));
        // Merge a long list of deleted chunks into the newest one, so that their index keys do not pile up.
        for mut entries in deleted.into_values().filter(|entries| entries.len() > MAX_DELETED) {
            entries.sort_by_key(|entry| entry.last);
            let Some(mut merged) = entries.pop() else { continue };
            for entry in entries {
                merged.absorb(&entry);
                self.write_index(&merged).await?;
                self.bucket.push(Put::delete(entry.subject(&self.names))).await?;
            }
        }
        Ok(())
    }

    async fn write_index(&mut self, entry: &IndexEntry) -> Result<(), ApiError> {
        self.bucket.push(Put::json(entry.subject(&self.names), entry)).await
    }

    /// Like [`Queues::copy`], for the result of [`Transfer::subjects`].
    pub async fn copy_from_log(
        &mut self,
        streams: &Streams,
        copy: &Transfer<'_>,
        subjects: BTreeMap<String, u64>,
    ) -> Result<(), ApiError> {
        let partition = copy.range.1.partition();
        let scan = Scan::new(&streams.partition(partition), subjects, copy.range.1.in_stream());
        self.copy(copy, scan, |page| pack::decode_all(partition, page, ANY_TENANT)).await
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
        let filters = Vec::from_iter(copy.filters);
        let mut index = TopicIndex::new(self.now.0);
        let mut lists = Vec::new();
        // `ALL_TOPICS` is the empty filter, so it has index 0 if present. It matches without the topic index.
        let all_topics = copy.filters.contains_key(ALL_TOPICS).then_some(0);
        for (at, (filter, _)) in (0..).zip(&filters).skip(all_topics.iter().len()) {
            index.insert(filter, FilterIx(at));
        }
        let mut window = Window::default();
        while let Some(page) = scan.next().await? {
            for entry in decode(&page).iter().filter(|entry| entry.append.log && entry.seq > copy.range.0) {
                lists.clear();
                index.matches(entry.append.message.topic(), &mut lists);
                let matching =
                    lists.iter().flat_map(|list| index.list(*list)).map(|at| at.0).chain(all_topics);
                let needing = Vec::from_iter(
                    matching.filter(|at| filters[*at as usize].1.includes(entry.seq, entry.seq)),
                );
                if !needing.is_empty() {
                    window.push(entry, needing);
                }
                if window.is_full() {
                    self.write(copy, &filters, &std::mem::take(&mut window)).await?;
                }
            }
        }
        self.write(copy, &filters, &window).await
    }

    /// Adds a window's chunks to the tenant's queues, applies the limits, and writes the chunks that remain.
    async fn write(
        &mut self,
        copy: &Transfer<'_>,
        filters: &[(&String, &Owed)],
        window: &Window,
    ) -> Result<(), ApiError> {
        let token = copy.token;
        let time = self.now.0;
        let mut queue_keys = BTreeMap::new();
        for (number, Planned { messages, whole, entries }) in
            window.plan(copy.chunk_bytes).into_iter().enumerate()
        {
            // No other window has this sequence, and no other chunk of the window this number.
            let shared = match entries.values().next() {
                Some(entry) if entries.len() > 1 => Some(SharedChunk {
                    id: format!("{}.{}.{number}", entry.partition().0, entry.last),
                    count: whole.count,
                    bytes: whole.bytes,
                }),
                Some(_) | None => None,
            };
            let keys = entries.into_iter().map(|(at, entry)| {
                let (filter, owed) = filters[at as usize];
                let queue = queue_keys.entry(at).or_insert_with(|| queue_key(token, filter)).clone();
                (IndexEntry { queue, time, shared: shared.clone(), ..entry }, owed.application)
            });
            let chunk = LiveChunk { keys: keys.collect(), unwritten: Some(messages) };
            let room = self.room.checked_sub(chunk.stored_bytes());
            self.room =
                room.ok_or_else(|| ApiError::local("the offline queues have no room for the copy"))?;
            self.tenants.entry(token.to_owned()).or_default().push(chunk);
        }
        let Some(tenant) = self.tenants.get(token) else { return Ok(()) };
        if tenant.amount().bytes > copy.limit {
            self.limit_tenant(token, copy.max_age, copy.limit).await?;
        }
        for chunk in self.tenants.get_mut(token).map(TenantQueues::unwritten).unwrap_or_default() {
            for (entry, _) in &chunk.keys {
                self.bucket.push(Put::json(entry.subject(&self.names), entry)).await?;
            }
            let body = window.body(&chunk.unwritten.take().unwrap_or_default());
            self.bucket.push(Put::new(chunk.first_key().data_subject(&self.names), body)).await?;
        }
        Ok(())
    }

    /// Deletes the chunks' messages but keeps their index keys, marked as deleted. Each queue gets a single key for the
    /// chunks that were never written.
    async fn evict(&mut self, chunks: Vec<LiveChunk>) -> Result<(), ApiError> {
        let mut never_written = BTreeMap::<String, Vec<IndexEntry>>::new();
        for chunk in chunks {
            if chunk.unwritten.is_none() {
                self.bucket.push(Put::delete(chunk.first_key().data_subject(&self.names))).await?;
            }
            for (entry, _) in chunk.keys {
                let entry = IndexEntry { deleted: true, ..entry };
                match chunk.unwritten {
                    None => self.write_index(&entry).await?,
                    Some(_) => never_written.entry(entry.queue.clone()).or_default().push(entry),
                }
            }
        }
        for mut entries in never_written.into_values() {
            entries.sort_by_key(|entry| entry.last);
            let Some(mut merged) = entries.pop() else { continue };
            entries.iter().for_each(|entry| merged.absorb(entry));
            self.write_index(&merged).await?;
        }
        Ok(())
    }

    /// Reads a tenant's stored chunks. `applications` are the queues of APPLICATION clients.
    async fn read_tenant(
        &self,
        token: &str,
        applications: &BTreeSet<String>,
    ) -> Result<TenantQueues, ApiError> {
        let entries = self.read_index(token, &mut Slice::default()).await?.into_values().flatten();
        let chunks = self.by_chunk(entries.filter(|entry| !entry.deleted)).into_values().map(|entries| {
            let keys = entries.into_iter().map(|entry| {
                let application = applications.contains(&entry.queue);
                (entry, application)
            });
            LiveChunk { keys: keys.collect(), unwritten: None }
        });
        Ok(TenantQueues::new(chunks.collect()))
    }

    /// Reads the index of a tenant of the current slice again, after workers have added chunks.
    pub async fn reload(&mut self, token: &str, filters: &BTreeMap<String, Owed>) -> Result<(), ApiError> {
        let applications = filters
            .iter()
            .filter(|(_, owed)| owed.application)
            .map(|(filter, _)| queue_key(token, filter))
            .collect();
        let tenant = self.read_tenant(token, &applications).await?;
        self.tenants.insert(token.to_owned(), tenant);
        Ok(())
    }

    /// Evicts the chunks that `remove` takes from a tenant, given the delay queues. The index of a finished tenant is read
    /// again for that.
    async fn evict_from(
        &mut self,
        token: &str,
        remove: impl FnOnce(&mut TenantQueues, &BTreeSet<String>) -> Vec<LiveChunk>,
    ) -> Result<(), ApiError> {
        let Some(Summary { applications, .. }) = self.finished.remove(token) else {
            let Some(tenant) = self.tenants.get_mut(token) else { return Ok(()) };
            let evicted = remove(tenant, &self.delay_queues);
            return self.evict(evicted).await;
        };
        self.bucket.flush().await?;
        let mut tenant = self.read_tenant(token, &applications).await?;
        let evicted = remove(&mut tenant, &self.delay_queues);
        self.finished.insert(token.to_owned(), tenant.summary());
        self.evict(evicted).await
    }

    /// Applies the age limit to a tenant, and then its `log_bytes`.
    async fn limit_tenant(&mut self, token: &str, max_age: Duration, limit: u64) -> Result<(), ApiError> {
        let oldest = self.now.0.saturating_sub(max_age.as_millis().try_into().unwrap_or(u64::MAX));
        if self
            .finished
            .get(token)
            .is_some_and(|tenant| tenant.oldest >= oldest && tenant.amount.bytes <= limit)
        {
            return Ok(());
        }
        let mut is_over = false;
        self.evict_from(token, |tenant, delay_queues| {
            let mut evicted = tenant.expire(oldest);
            is_over = tenant.amount().bytes > limit;
            if is_over {
                // Shrink to 95% of the limit, so that the next few messages do not exceed it again.
                evicted.extend(tenant.shrink(limit - limit / 20, delay_queues));
            }
            evicted
        })
        .await?;
        self.limited_tenants.extend(is_over.then(|| token.to_owned()));
        Ok(())
    }

    /// The token, amount and stored bytes of each tenant that has been opened.
    fn sizes(&self) -> impl Iterator<Item = (&String, Amount, u64)> {
        let current =
            self.tenants.iter().map(|(token, tenant)| (token, tenant.amount(), tenant.stored_bytes()));
        self.finished.iter().map(|(token, tenant)| (token, tenant.amount, tenant.stored_bytes)).chain(current)
    }

    /// Applies each tenant's age limit and `log_bytes`. Returns the tenants that lost messages to the latter.
    pub async fn apply_limits(
        &mut self,
        max_age_of: impl Fn(&str) -> Duration,
        limit_of: impl Fn(&str) -> u64,
    ) -> Result<BTreeSet<String>, ApiError> {
        for token in self.amounts().into_keys() {
            self.limit_tenant(&token, max_age_of(&token), limit_of(&token)).await?;
        }
        Ok(std::mem::take(&mut self.limited_tenants))
    }

    /// The queued messages by token.
    pub fn amounts(&self) -> BTreeMap<String, Amount> {
        self.sizes().map(|(token, amount, _)| (token.clone(), amount)).collect()
    }

    /// Returns the bucket, which may have changes to flush, and the bytes that the queues need in it.
    pub fn finish(self) -> (Fenced, u64) {
        let bytes = self.sizes().map(|(.., bytes)| bytes).sum();
        (self.bucket, bytes)
    }
}
