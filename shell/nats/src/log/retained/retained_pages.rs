//! Reads a filter's retained messages in pages of bounded size.
//!
//! The retained bucket is current up to its checkpoint, and the log holds the later updates: the *tail*. The first page is
//! a snapshot of both, which completes the read of a small filter. A larger one continues with the tail, one partition after
//! the other, and then with the whole bucket. In that order, an update that is copied meanwhile cannot be missed.
//!
//! Both are in write order, so a later page could replace a value of an earlier one. Each page therefore looks up the later
//! updates of its own topics. If that succeeds, it is marked as [current](Continuation::is_current), and subscribers can receive its
//! messages before the read is complete.
//!
//! A lookup names an [anchor](crate::log::streams::scan), so that the response states how far its replica has got.

use super::{checkpoint, entry};
use crate::api::{Api, ApiError, Backoff};
use crate::log::Log;
use crate::log::format::pack;
use crate::log::streams::batch::Fenced;
use crate::log::streams::scan::{last_of, retry};
use crate::wire::Stored;
use futures_util::future::{join_all, try_join_all};
use mast_core::ids::TenantId;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{Continuation, LogEntry, ReadResult};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The size of the smallest page. The message that exceeds a page's size is still part of it.
const MIN_PAGE_BYTES: usize = 64 << 10;
/// How often the size of a page can double: up to 1 MiB.
const MAX_DOUBLINGS: usize = 4;
/// The size of the first page's snapshot of the bucket.
const SNAPSHOT_BYTES: usize = 2 * MIN_PAGE_BYTES;
/// A page holds at most one message per this many bytes, because the server does not count the headers that it adds.
const BYTES_PER_MESSAGE: usize = 512;
/// The most subjects in the response to a `multi_last` request.
const MAX_SUBJECTS: usize = 1024;
/// The most messages in a page, so that one lookup covers their topics.
const MAX_PAGE_MESSAGES: usize = 1000;
/// The same limit while the leader is asked for each topic.
const MAX_LEADER_LOOKUPS: usize = 16;
/// The page size doubles after a page that arrived within this time.
const FAST_PAGE: Duration = Duration::from_millis(300);
/// The page size halves after a page that took longer than this.
const SLOW_PAGE: Duration = Duration::from_secs(1);
/// How often a lookup is sent while lagging replicas respond.
const LOOKUP_ATTEMPTS: usize = 3;
/// Stands for the bucket in a [`Place`]. The log's partitions start at 1.
const BUCKET: Partition = Partition(0);

/// Where a read continues. The shard holds it between pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// In the tails of this partition and all later ones.
    Tails(Partition),
    /// In one partition's tail, after this stream sequence.
    Tail(Partition, u64),
    /// In the bucket, after this revision.
    Bucket(u64),
}

impl Place {
    const ALL_TAILS: Place = Place::Tails(Partition(1));

    /// Encodes the place together with the size of the next page.
    const fn encode(self, size: PageSize) -> Seq {
        match self {
            Place::Tails(partition) => Seq::packed(partition, 0, size.doublings),
            Place::Tail(partition, after) => Seq::packed(partition, after, size.doublings),
            Place::Bucket(after) => Seq::packed(BUCKET, after, size.doublings),
        }
    }

    fn decode(seq: Seq) -> (Place, PageSize) {
        let place = match (seq.partition(), seq.in_stream()) {
            (BUCKET, after) => Place::Bucket(after),
            (partition, 0) => Place::Tails(partition),
            (partition, after) => Place::Tail(partition, after),
        };
        (place, PageSize { doublings: MAX_DOUBLINGS.min((seq.0 % Seq::PACK as u64) as usize) })
    }
}

/// The size of a page, which follows the speed of the link.
#[derive(Clone, Copy, Debug, Default)]
struct PageSize {
    doublings: usize,
}

impl PageSize {
    const fn bytes(self) -> usize {
        MIN_PAGE_BYTES << self.doublings
    }

    /// The size that follows a page that took `elapsed` to arrive.
    fn adjusted(self, elapsed: Duration) -> PageSize {
        let doublings = self.doublings + usize::from(elapsed < FAST_PAGE);
        PageSize { doublings: doublings.saturating_sub(usize::from(elapsed > SLOW_PAGE)).min(MAX_DOUBLINGS) }
    }
}

/// The messages of one step of a read.
struct Page {
    entries: Vec<LogEntry>,
    /// `None` if the read is complete.
    next: Option<Place>,
    basis: Basis,
}

/// What a page's entries are known to reflect.
enum Basis {
    /// The bucket up to this revision.
    Bucket(u64),
    /// The log up to `read`, provided that it was not trimmed past the checkpoint `copied`.
    Log { copied: Position, read: Position },
}

/// One request for a page.
struct Reader<'a> {
    log: &'a Log,
    tenant: TenantId,
    token: &'a str,
    filter: &'a str,
    /// The filter's keys in the bucket.
    keys: String,
    /// The shard gets the updates after this position from its feed.
    head: Position,
    size: PageSize,
    /// A lookup has failed, so the page is kept short and the leader is asked for each of its topics.
    asks_leader: bool,
}

/// Reads a page of a filter's retained messages, for `Read::Retained`. `after` is where the previous page ended.
pub(in crate::log) async fn read(
    log: &Log,
    tenant: TenantId,
    filter: &str,
    after: Option<Seq>,
) -> Result<ReadResult, ApiError> {
    let token = &log.token(tenant)?;
    let Some(keys) = log.names().retained(token, filter) else {
        return Ok(ReadResult::Retained { entries: Vec::new(), next: None });
    };
    if filter == ALL_TOPICS && after.is_none() {
        log.feeds.follow_retained(log.names(), token);
    }
    let (place, size) = after.map(Place::decode).unzip();
    let head = log.feeds.announced();
    let size = size.unwrap_or_default();
    let mut reader = Reader { log, tenant, token, filter, keys, head, size, asks_leader: false };
    let mut backoff = Backoff::default();
    // The caller's timeout ends this loop.
    loop {
        let started = Instant::now();
        let mut page = reader.page(place).await?;
        if let Basis::Log { copied, .. } = &page.basis
            && !reader.is_untrimmed(copied).await
        {
            backoff.wait().await;
            continue;
        }
        let Some(next) = page.next else {
            return Ok(ReadResult::Retained { entries: page.entries, next: None });
        };
        // An empty page says nothing about the link's speed.
        let size = if page.entries.is_empty() { size } else { size.adjusted(started.elapsed()) };
        let is_last_phase = matches!(place, Some(Place::Bucket(_)));
        // No subscriber waits for a tenant that is loaded whole.
        let is_current =
            !(is_last_phase && filter == ALL_TOPICS) && reader.add_later_updates(&mut page).await.is_some();
        let (entries, place) = match place {
            _ if is_current => (page.entries, next.encode(size)),
            Some(Place::Bucket(_)) => (page.entries, next.encode(size)),
            // Earlier pages have to be current. The deletion of one of their values might be copied before the read reaches it
            // in the tail, and expire before the read reaches it in the bucket.
            None => (Vec::new(), Place::ALL_TAILS.encode(size)),
            Some(Place::Tails(_) | Place::Tail(..)) => {
                reader.asks_leader = true;
                backoff.wait().await;
                continue;
            }
        };
        return Ok(ReadResult::Retained { entries, next: Some(Continuation { place, is_current }) });
    }
}

impl Reader<'_> {
    async fn page(&self, place: Option<Place>) -> Result<Page, ApiError> {
        match place {
            None => self.first_page().await,
            Some(Place::Bucket(after)) => self.bucket_page(after).await,
            Some(place @ (Place::Tails(_) | Place::Tail(..))) => {
                let stored = last_of(&self.log.reads.retained, &self.log.names().checkpoint()).await?;
                let mut page = self.tail_page(self.checkpoint_in(stored.as_slice()), place, false).await?;
                page.next.get_or_insert(Place::Bucket(0));
                Ok(page)
            }
        }
    }

    /// Reads the bucket together with its checkpoint, and then the tail.
    async fn first_page(&self) -> Result<Page, ApiError> {
        let subjects = [&self.keys, &self.log.names().checkpoint()];
        let request = json!({ "multi_last": subjects, "batch": MAX_SUBJECTS, "max_bytes": SNAPSHOT_BYTES });
        let snapshot = match retry(|| self.log.reads.retained.direct(&request)).await {
            Ok(snapshot) => snapshot,
            Err(ApiError::TooMany) => {
                return Ok(Page { next: Some(Place::ALL_TAILS), ..self.bucket_page(0).await? });
            }
            Err(error) => return Err(error),
        };
        let entries = self.bucket_entries(&snapshot.messages);
        if snapshot.pending > 0 {
            let revision = snapshot.messages.last().map_or(0, |stored| stored.seq);
            return Ok(Page { entries, next: Some(Place::ALL_TAILS), basis: Basis::Bucket(revision) });
        }
        let mut page = self.tail_page(self.checkpoint_in(&snapshot.messages), Place::ALL_TAILS, true).await?;
        page.entries.extend(entries);
        Ok(page)
    }

    async fn bucket_page(&self, after: u64) -> Result<Page, ApiError> {
        let (messages, covered) =
            self.fetch(&self.log.reads.retained, &self.keys, after, u64::MAX, 1).await?;
        Ok(Page {
            entries: self.bucket_entries(&messages),
            next: (covered < u64::MAX).then_some(Place::Bucket(covered)),
            basis: Basis::Bucket(messages.last().map_or(after, |stored| stored.seq)),
        })
    }

    /// Reads the updates after both the checkpoint `copied` and `place`. The page has no `next` if it ends the tail. With
    /// `few_topics`, it first asks for only the last update of each topic, which is costly for a server that has many.
    async fn tail_page(&self, copied: Position, place: Place, few_topics: bool) -> Result<Page, ApiError> {
        let mut read = copied.clone();
        let partitions = match place {
            Place::Tail(partition, after) => {
                read.raise(partition, Seq::through(partition, after));
                partition..=partition
            }
            Place::Tails(first) => first..=Partition::LAST,
            Place::Bucket(_) => BUCKET..=BUCKET,
        };
        let unread = |read: &Position| {
            let all = self.unread(read).filter(|(partition, ..)| partition >= partitions.start());
            Vec::from_iter(all.filter_map(|tail| Some((tail, self.updates(tail.0, self.filter)?))))
        };
        let mut tails = unread(&read);
        tails.retain(|((partition, ..), _)| partitions.contains(partition));
        let shares = tails.len();
        let pages = tails.iter().map(|((partition, after, upto), subject)| async move {
            let api = self.log.reads.partition(*partition);
            if few_topics
                && let Some(page) = self.last_updates(&api, *partition, subject, *after, *upto, shares).await
            {
                return Ok(page);
            }
            self.fetch(&api, subject, *after, *upto, shares).await
        });
        let mut entries = Vec::new();
        for ((messages, covered), ((partition, ..), _)) in try_join_all(pages).await?.into_iter().zip(&tails)
        {
            entries.extend(self.log_entries(*partition, &messages));
            read.raise(*partition, Seq::through(*partition, covered));
        }
        let next = unread(&read).first().map(|((partition, after, _), _)| {
            if partitions.contains(partition) {
                Place::Tail(*partition, *after)
            } else {
                Place::Tails(*partition)
            }
        });
        Ok(Page { entries, next, basis: Basis::Log { copied, read } })
    }

    /// Fetches a subject's messages after the stream sequence `after` and up to `upto`, as one of `shares` parts of a page.
    /// Returns them with the sequence up to which they are complete.
    async fn fetch(
        &self,
        api: &Api,
        subject: &str,
        after: u64,
        upto: u64,
        shares: usize,
    ) -> Result<(Vec<Stored>, u64), ApiError> {
        let max = if self.asks_leader { MAX_LEADER_LOOKUPS } else { MAX_PAGE_MESSAGES };
        let count = (self.size.bytes() / BYTES_PER_MESSAGE).min(max).div_ceil(shares);
        let request = json!({ "seq": after + 1, "next_by_subj": subject, "batch": count, "max_bytes": self.size.bytes() / shares });
        let mut page = retry(|| api.direct(&request)).await?;
        let mut covered = page.messages.last().map_or(after, |stored| stored.seq);
        // The replica has no more messages, but it may lag. The leader either returns the next one or confirms the end.
        if covered < upto && page.pending == 0 {
            let next = retry(|| api.next_from_leader(covered + 1, subject)).await?;
            covered = next.as_ref().map_or(upto, |stored| stored.seq);
            page.messages.extend(next);
        }
        page.messages.retain(|stored| stored.seq <= upto);
        Ok((page.messages, covered.min(upto)))
    }

    /// Like [`Reader::fetch`], but omits the updates that have been replaced and needs no confirmation by the leader. `None` if
    /// there are too many topics or the replica lags.
    async fn last_updates(
        &self,
        api: &Api,
        partition: Partition,
        subject: &str,
        after: u64,
        upto: u64,
        shares: usize,
    ) -> Option<(Vec<Stored>, u64)> {
        let subjects = [subject, &self.anchor(partition)];
        let request = json!({ "multi_last": subjects, "seq": after + 1, "batch": MAX_SUBJECTS, "max_bytes": SNAPSHOT_BYTES / shares });
        let page = api.direct(&request).await.ok().filter(|page| page.upto >= upto)?;
        // A replacement can lie beyond `upto`. It is returned, because an older value would otherwise seem to be the latest.
        let covered = if page.pending == 0 {
            upto
        } else {
            page.messages.last().map(|last| last.seq).filter(|last| *last < upto)?
        };
        Some((page.messages, covered))
    }

    /// Adds the updates that have replaced a page's entries. `None` if some may be missing.
    async fn add_later_updates(&self, page: &mut Page) -> Option<()> {
        let names = self.log.names();
        let mut later = Vec::new();
        let topics = BTreeSet::from_iter(page.entries.iter().map(|entry| entry.message.topic()));
        let (copied, read) = match &page.basis {
            Basis::Log { copied, read } => (copied.clone(), read.clone()),
            // The page may come from a lagging replica. The checkpoint is written last, so it is among the later keys.
            Basis::Bucket(revision) => {
                let keys = topics.iter().filter_map(|topic| names.retained(self.token, topic)).collect();
                let found = self
                    .look_up(&self.log.reads.retained, keys, names.checkpoint(), *revision, *revision)
                    .await?;
                later = self.bucket_entries(&found);
                (self.checkpoint_in(&found), self.checkpoint_in(&found))
            }
        };
        let topics = &topics;
        let lookups = self.unread(&read).map(|(partition, after, upto)| async move {
            let subjects = topics.iter().filter_map(|topic| self.updates(partition, topic)).collect();
            let api = self.log.reads.partition(partition);
            let found = self.look_up(&api, subjects, self.anchor(partition), after, upto).await?;
            Some(self.log_entries(partition, &found))
        });
        for found in join_all(lookups).await {
            later.extend(found?);
        }
        page.entries.extend(later);
        self.is_untrimmed(&copied).await.then_some(())
    }

    /// The last message of each subject and of the anchor, if it comes after the sequence `after`, from a replica that has
    /// reached `upto`. `None` if no such replica responds, or if the request or the response is too large.
    async fn look_up(
        &self,
        api: &Api,
        mut subjects: Vec<String>,
        anchor: String,
        after: u64,
        upto: u64,
    ) -> Option<Vec<Stored>> {
        if subjects.is_empty() {
            return Some(Vec::new());
        }
        if self.asks_leader {
            let found = try_join_all(subjects.iter().map(|subject| last_of(api, subject))).await.ok()?;
            return Some(found.into_iter().flatten().filter(|stored| stored.seq > after).collect());
        }
        subjects.push(anchor);
        // In JSON, each subject needs two quotes and a comma as well.
        if subjects.iter().map(|subject| subject.len() + 3).sum::<usize>()
            > api.connection().max_payload() / 2
        {
            return None;
        }
        let request = json!({ "multi_last": subjects, "seq": after + 1, "batch": MAX_SUBJECTS, "max_bytes": 2 * SNAPSHOT_BYTES.max(self.size.bytes()) });
        let mut backoff = Backoff::default();
        for _ in 0..LOOKUP_ATTEMPTS {
            let page = api.direct(&request).await.ok().filter(|page| page.pending == 0)?;
            if page.upto >= upto {
                return Some(page.messages);
            }
            backoff.wait().await;
        }
        None
    }

    /// Whether the log still has every update after the checkpoint `copied`.
    async fn is_untrimmed(&self, copied: &Position) -> bool {
        self.log.readers.registered().await;
        copied.covers_all(&self.log.trimmed())
    }

    /// The partitions in which `read` is behind the head, with the stream sequences of both.
    fn unread(&self, read: &Position) -> impl Iterator<Item = (Partition, u64, u64)> {
        let all = self
            .head
            .iter()
            .map(|(partition, upto)| (partition, read.get(partition).in_stream(), upto.in_stream()));
        all.filter(|(_, after, upto)| after < upto)
    }

    /// The subject of the updates of a topic or filter. `None` if the partition cannot hold any.
    fn updates(&self, partition: Partition, filter: &str) -> Option<String> {
        let generation = self.log.catalog.layout.borrow().generation_of(partition);
        let may_hold = generation.may_hold(partition, self.token, filter);
        may_hold.then(|| self.log.names().messages(partition, Some(true), self.token, filter))?
    }

    fn anchor(&self, partition: Partition) -> String {
        self.log.names().marker(partition, self.log.node(), "fence")
    }

    /// The checkpoint among keys of the bucket, or else the start of the log.
    fn checkpoint_in(&self, messages: &[Stored]) -> Position {
        let key = self.log.names().checkpoint();
        let stored = messages.iter().find(|stored| stored.subject == key);
        stored.map(|stored| checkpoint(&Fenced::value_in(stored))).unwrap_or_default()
    }

    fn bucket_entries(&self, messages: &[Stored]) -> Vec<LogEntry> {
        messages.iter().filter_map(|stored| entry(self.tenant, stored)).collect()
    }

    fn log_entries(&self, partition: Partition, messages: &[Stored]) -> Vec<LogEntry> {
        let all = pack::decode_all(partition, messages, self.tenant).into_iter();
        all.map(|entry| LogEntry { seq: entry.seq, message: entry.append.message, spilled: false }).collect()
    }
}
