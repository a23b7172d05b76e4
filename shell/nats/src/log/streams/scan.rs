//! Reads a stream by subject with direct gets, without creating a consumer.
//!
//! [`latest`] returns the last message of each subject. [`Scan`] returns all messages of several subjects in stream
//! order: it pages through each subject separately and merges the pages by sequence.
//!
//! A direct get returns at least one message, however large, and takes only one subject. So a scan sends few requests at a
//! time and holds back a limited amount. If its subjects return the same messages, or more than it can hold, it reads one
//! subject that covers them instead, for as long as that wastes less.
//!
//! Any replica may respond to a direct get, and a replica may lag, so "no more messages" from it proves nothing. There
//! are two remedies. A scan asks the stream's leader to confirm the end. A `multi_last` response states how far the
//! replica has got, but only if it contains a message, so such requests also name an *anchor*: a subject that is known
//! to exist.

use super::batch::is_transient;
use crate::api::{Api, ApiError, Backoff};
use crate::log::format::cover::{are_related, covering, matches};
use crate::wire::Stored;
use futures_util::future::try_join_all;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// [`Scan::narrow`] gives up if more subjects than this have messages.
const MAX_NARROWED_SUBJECTS: usize = 16;
/// The number of messages that a scan requests for its first page. It doubles after each full page.
const FIRST_PAGE_MESSAGES: usize = 512;
/// The number of messages per page at which the doubling stops.
const MAX_PAGE_MESSAGES: usize = 4096;
/// The bytes requested for one page, which the scan's subjects share.
const PAGE_BYTES: usize = 1 << 20;
/// The most that a scan holds back between pages, apart from its earliest message.
const BUFFER_BYTES: usize = 4 << 20;
/// The most concurrent requests of a scan.
const MAX_REQUESTS: usize = 8;
/// The same for [`Scan::collect`], whose caller keeps all messages anyway.
const MAX_COLLECTING_REQUESTS: usize = 64;
/// The bytes that separate requests may waste before a scan tries a covering subject.
const TOLERATED_WASTE: i64 = 256 << 10;
/// The most bytes that a covering subject may waste in a row, however much it has saved before.
const MAX_CREDIT: i64 = 16 << 20;
/// The size from which a scan checks whether its other subjects would return a message again.
const LARGE_MESSAGE_BYTES: usize = 16 << 10;

/// The approximate bytes that a message needs, on the wire or in memory.
const fn size_of_message(message: &Stored) -> usize {
    message.body.len() + 256
}

/// The number of requests to send at a time when the size of their responses is unknown. It starts low, and doubles while
/// the responses are small.
#[derive(Debug)]
pub(in crate::log) struct Concurrency {
    current: usize,
    max: usize,
}

impl Concurrency {
    const MIN: usize = 2;

    pub const fn up_to(max: usize) -> Concurrency {
        Concurrency { current: Concurrency::MIN, max }
    }

    pub const fn get(&self) -> usize {
        self.current
    }

    /// Adapts to the total size of the latest responses.
    pub fn received(&mut self, bytes: usize) {
        self.current = if bytes > PAGE_BYTES { Concurrency::MIN } else { self.max.min(2 * self.current) };
    }
}

/// Repeats a request until it succeeds or fails permanently.
pub(in crate::log) async fn retry<T, F: Future<Output = Result<T, ApiError>>>(
    request: impl Fn() -> F,
) -> Result<T, ApiError> {
    let mut backoff = Backoff::default();
    loop {
        match request().await {
            Err(error) if is_transient(&error) => backoff.wait().await,
            result => return result,
        }
    }
}

/// A subject's last message, from the leader.
pub(in crate::log) async fn last_of(api: &Api, subject: &str) -> Result<Option<Stored>, ApiError> {
    let request = json!({ "last_by_subj": subject });
    retry(|| api.get_from_leader(&request)).await
}

/// The last message of each matching subject, from a replica that has applied the stream up to at least `min_seq`.
///
/// `anchor` is a subject that must exist. It is added to each request so that the response is never empty and therefore
/// states the replica's position. The result may include the anchor's message. Up to 500 literal subjects are read as
/// of one moment.
pub(in crate::log) async fn latest(
    api: &Api,
    mut subjects: &[String],
    anchor: &str,
    min_seq: u64,
) -> Result<BTreeMap<String, Stored>, ApiError> {
    let mut found = BTreeMap::new();
    while !subjects.is_empty() {
        // Take as many subjects as fit into half a NATS message. In JSON, each needs two quotes and a comma as well.
        let mut bytes = 0;
        let fitting = subjects.iter().take(500).take_while(|subject| {
            bytes += subject.len() + 3;
            bytes < api.connection().max_payload() / 2
        });
        let chunk;
        (chunk, subjects) = subjects.split_at(fitting.count().max(1));
        let request = json!({ "multi_last": chunk.iter().map(String::as_str).chain([anchor]).collect::<BTreeSet<_>>(), "batch": 1024 });
        // The response of a lagging replica is treated like a timeout, so the request is repeated.
        let read_if_current = || async {
            api.direct(&request)
                .await
                .and_then(|page| if page.upto >= min_seq { Ok(page) } else { Err(ApiError::Silence) })
        };
        let messages = match retry(read_if_current).await {
            Ok(page) if page.pending == 0 => page.messages,
            // The matches do not fit into one response, so page through them.
            Ok(_) | Err(ApiError::TooMany) => {
                Scan::new(api, chunk.iter().map(|subject| (subject.clone(), 0)), u64::MAX).collect().await?
            }
            Err(error) => return Err(error),
        };
        found.extend(messages.into_iter().map(|message| (message.subject.clone(), message)));
    }
    Ok(found)
}

/// One subject of a scan, which may contain wildcards, and how far it has been read.
#[derive(Debug)]
struct Source {
    subject: String,
    /// The messages up to this stream sequence are not wanted.
    start: u64,
    /// Every message of the subject up to this stream sequence has been fetched or is not wanted.
    covered: u64,
    /// The sequence of the subject's last message, which saves asking the leader for the end; `u64::MAX` if unknown.
    last: u64,
}

impl Source {
    const fn new(subject: String, start: u64, last: u64) -> Source {
        Source { subject, start, covered: start, last }
    }

    /// Whether [`Source::fetch`] has yet to return this message.
    fn awaits(&self, message: &Stored) -> bool {
        message.seq > self.covered && matches(&self.subject, &message.subject)
    }

    /// Fetches the subject's next messages up to the sequence `upto`, and advances `covered`. `count` and `bytes` limit
    /// the request. The server knows no upper bound, so the result may go beyond `upto`.
    async fn fetch(
        &mut self,
        api: &Api,
        upto: u64,
        count: usize,
        bytes: usize,
    ) -> Result<Vec<Stored>, ApiError> {
        let request = json!({ "seq": self.covered + 1, "next_by_subj": self.subject, "batch": count, "max_bytes": bytes });
        let mut page = retry(|| api.direct(&request)).await?;
        let mut covered = page.messages.last().map_or(self.covered, |message| message.seq);
        // The replica has no more messages, but it may lag. The leader either returns the next one or confirms the end.
        if covered < self.last.min(upto) && page.pending == 0 {
            let next = retry(|| api.next_from_leader(covered + 1, &self.subject)).await?;
            covered = next.as_ref().map_or(upto, |message| message.seq);
            page.messages.extend(next);
        }
        self.covered = if covered >= self.last.min(upto) { upto } else { covered };
        Ok(page.messages)
    }
}

/// The messages of several subjects in stream order.
#[derive(Debug)]
pub struct Scan {
    api: Api,
    sources: Vec<Source>,
    /// Fetched messages by sequence. They are held back because another subject may still have earlier ones.
    buffered: BTreeMap<u64, Stored>,
    /// The last stream sequence to read.
    upto: u64,
    /// The number of messages to request for the next page.
    count: usize,
    concurrency: Concurrency,
    /// The limit of `buffered`, in bytes.
    max_buffered: usize,
    /// The bytes that separate requests waste, or would waste, minus those that a covering subject has wasted. While it is
    /// positive, the scan reads the covering subject.
    credit: i64,
}

impl Scan {
    /// Reads each subject after its own sequence, and up to `upto`.
    pub fn new(api: &Api, subjects: impl IntoIterator<Item = (String, u64)>, upto: u64) -> Scan {
        let sources =
            subjects.into_iter().map(|(subject, covered)| Source::new(subject, covered, u64::MAX)).collect();
        Scan {
            api: api.clone(),
            sources,
            buffered: BTreeMap::new(),
            upto,
            count: FIRST_PAGE_MESSAGES,
            concurrency: Concurrency::up_to(MAX_REQUESTS),
            max_buffered: BUFFER_BYTES,
            credit: -TOLERATED_WASTE,
        }
    }

    /// Reads all matching keys of a bucket. A key that changes meanwhile can appear again.
    pub fn keys(api: &Api, subject: String) -> Scan {
        Scan::new(api, [(subject, 0)], u64::MAX)
    }

    /// The sequence up to which all messages have been returned. The subject that is furthest behind determines it.
    pub fn covered(&self) -> u64 {
        self.sources.iter().map(|source| source.covered).fold(self.upto, u64::min)
    }

    pub fn is_done(&self) -> bool {
        self.covered() == self.upto
    }

    /// The number of messages in the next page, if pages have grown to their maximum size; otherwise `None`. Callers
    /// use this to throttle only long scans.
    pub fn long_page(&self) -> Option<usize> {
        (self.count == MAX_PAGE_MESSAGES).then_some(self.count)
    }

    /// The approximate memory used by held-back messages.
    pub fn buffered_bytes(&self) -> usize {
        self.buffered.values().map(size_of_message).sum()
    }

    /// An optimization: replaces the scan's wildcard subjects with the literal subjects that have unread messages,
    /// which the server can look up in its index. `anchor` is a subject that must exist.
    ///
    /// One `multi_last` request finds those subjects. The scan stays unchanged if that request fails, if the subjects
    /// do not fit into its response, or if the replica has not reached the end of the scan.
    pub async fn narrow(&mut self, anchor: &str) {
        if self.is_done() || self.sources.len() > 500 || self.api.has_unverified_replicas() {
            return;
        }
        let (subjects, covered): (Vec<&str>, _) =
            (self.sources.iter().map(|source| &*source.subject).chain([anchor]).collect(), self.covered());
        let request = json!({ "multi_last": subjects, "seq": covered + 1, "batch": MAX_NARROWED_SUBJECTS + 1, "max_bytes": PAGE_BYTES / 4 });
        if let Ok(page) = self.api.direct(&request).await
            && page.pending == 0
            && page.upto >= self.upto
        {
            let found = page.messages.into_iter().filter(|message| message.subject != anchor);
            self.restrict_to(found);
        }
    }

    /// Reads only the subjects of these messages, each of which is the last of its subject.
    pub fn restrict_to(&mut self, last: impl Iterator<Item = Stored>) {
        let covered = self.covered();
        self.sources = last.map(|message| Source::new(message.subject, covered, message.seq)).collect();
    }

    fn add_credit(&mut self, bytes: i64) {
        self.credit = MAX_CREDIT.min(self.credit + bytes);
    }

    /// Fetches up to `requests` of the subjects that are furthest behind, because only those hold up the result.
    async fn fetch_separately(&mut self, requests: usize) -> Result<(), ApiError> {
        let lowest_covered = self.covered();
        let unfinished = self.sources.iter().filter(|source| source.covered < self.upto).count();
        // The unfinished subjects share the page, but each gets at least 8 messages, and a sixteenth of the bytes if the
        // buffer has room for that.
        let count = (self.count / unfinished).max(8);
        let bytes = (PAGE_BYTES / unfinished).max(PAGE_BYTES / 16).min(self.max_buffered / unfinished);
        let slowest =
            self.sources.iter_mut().filter(|source| source.covered == lowest_covered).take(requests);
        let pages: Vec<_> = slowest.map(|source| source.fetch(&self.api, self.upto, count, bytes)).collect();
        let pages = try_join_all(pages).await?;
        if pages.iter().any(|page| page.len() >= count) {
            self.count = MAX_PAGE_MESSAGES.min(2 * self.count);
        }
        self.concurrency.received(pages.iter().flatten().map(size_of_message).sum());
        for message in pages.into_iter().flatten() {
            let size = size_of_message(&message);
            let mut wasted = usize::from(message.seq > self.upto || self.buffered.contains_key(&message.seq));
            if size >= LARGE_MESSAGE_BYTES {
                wasted += self.sources.iter().filter(|source| source.awaits(&message)).count();
            }
            // The other subjects' messages may be as large, and would not all fit into the buffer.
            wasted += usize::from(size > PAGE_BYTES && unfinished > Concurrency::MIN);
            self.add_credit((wasted * size) as i64);
            self.buffered.extend((message.seq <= self.upto).then_some((message.seq, message)));
        }
        Ok(())
    }

    /// The indexes of the subject that is furthest behind and of the unfinished ones that are related to it, and a subject
    /// that covers them. `None` if there is only one.
    fn cover(&self) -> Option<(Vec<usize>, Source)> {
        let slowest = self.sources.iter().min_by_key(|source| source.covered)?;
        let mut members = Vec::new();
        let mut cover = Source::new(slowest.subject.clone(), slowest.covered, 0);
        for (at, source) in self.sources.iter().enumerate() {
            if source.covered < self.upto && are_related(&source.subject, &slowest.subject) {
                (cover.subject, cover.last) =
                    (covering(&cover.subject, &source.subject), cover.last.max(source.last));
                members.push(at);
            }
        }
        (members.len() > 1).then_some((members, cover))
    }

    /// Fetches a page of the subject that covers the sources `members`, and keeps the messages that they would return.
    async fn fetch_together(&mut self, members: &[usize], mut cover: Source) -> Result<(), ApiError> {
        let page = cover.fetch(&self.api, self.upto, self.count, PAGE_BYTES).await?;
        if page.len() >= self.count {
            self.count = MAX_PAGE_MESSAGES.min(2 * self.count);
        }
        for message in page {
            let size = size_of_message(&message) as i64;
            let awaiting = members.iter().filter(|at| self.sources[**at].awaits(&message)).count();
            if awaiting > 0 && message.seq <= self.upto {
                // Separate requests would have fetched it once per subject, and again if it did not fit into the buffer.
                self.add_credit(awaiting as i64 * size);
                self.buffered.insert(message.seq, message);
            } else if !self.buffered.contains_key(&message.seq) {
                self.add_credit(-size);
            }
        }
        for at in members {
            self.sources[*at].covered = self.sources[*at].covered.max(cover.covered);
        }
        Ok(())
    }

    /// Removes the messages that every subject has passed from the buffer.
    fn take_due(&mut self) -> Vec<Stored> {
        let not_yet_due = self.buffered.split_off(&self.covered().saturating_add(1));
        std::mem::replace(&mut self.buffered, not_yet_due).into_values().collect()
    }

    /// Drops the latest messages from an overfull buffer. Their subjects go back, and fetch them again once they are due.
    /// The earliest message stays, so that the scan makes progress.
    fn limit_buffer(&mut self) {
        let mut bytes = self.buffered_bytes();
        while bytes > self.max_buffered
            && self.buffered.len() > 1
            && let Some((seq, message)) = self.buffered.pop_last()
        {
            bytes -= size_of_message(&message);
            self.add_credit(size_of_message(&message) as i64);
            for source in &mut self.sources {
                if source.start < seq && seq <= source.covered && matches(&source.subject, &message.subject) {
                    source.covered = seq - 1;
                }
            }
        }
    }

    /// The next page, which may be empty, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Stored>>, ApiError> {
        if self.is_done() {
            return Ok(None);
        }
        match (self.credit > 0).then(|| self.cover()).flatten() {
            Some((members, cover)) => self.fetch_together(&members, cover).await?,
            None => self.fetch_separately(self.concurrency.get()).await?,
        }
        let due = self.take_due();
        self.limit_buffer();
        Ok(Some(due))
    }

    /// Reads all remaining pages.
    pub async fn collect(mut self) -> Result<Vec<Stored>, ApiError> {
        let mut all = Vec::new();
        self.max_buffered = usize::MAX;
        while !self.is_done() {
            self.fetch_separately(MAX_COLLECTING_REQUESTS).await?;
            all.extend(self.take_due());
        }
        Ok(all)
    }
}
