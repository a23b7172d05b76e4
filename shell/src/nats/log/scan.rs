//! Reads a stream by subject with direct gets, without creating a consumer.
//!
//! [`latest`] returns the last message of each subject. [`Scan`] returns all messages of several subjects in stream
//! order: it pages through each subject separately and merges the pages by sequence.
//!
//! Any replica may respond to a direct get, and a replica may lag, so "no more messages" from it proves nothing. There
//! are two remedies. A scan asks the stream's leader to confirm the end. A `multi_last` response states how far the
//! replica has got, but only if it contains a message, so such requests also name an *anchor*: a subject that is known
//! to exist.

use super::batch::is_transient;
use crate::nats::api::{Api, ApiError, Backoff};
use crate::nats::wire::Stored;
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

/// Repeats a request until it succeeds or fails permanently.
pub(super) async fn retry<T, F: Future<Output = Result<T, ApiError>>>(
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
pub(super) async fn last_of(api: &Api, subject: &str) -> Result<Option<Stored>, ApiError> {
    let request = json!({ "last_by_subj": subject });
    retry(|| api.get_from_leader(&request)).await
}

/// The last message of each matching subject, from a replica that has applied the stream up to at least `min_seq`.
///
/// `anchor` is a subject that must exist. It is added to each request so that the response is never empty and therefore
/// states the replica's position. The result may include the anchor's message. Up to 500 literal subjects are read as
/// of one moment.
pub(super) async fn latest(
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
    /// Every message of the subject up to this stream sequence has been fetched or is not wanted.
    covered: u64,
    /// The sequence of the subject's last message, which saves asking the leader for the end; `u64::MAX` if unknown.
    last: u64,
}

impl Source {
    /// Fetches the subject's next messages up to the sequence `upto`, and advances `covered`. `count` and `bytes` limit
    /// the request.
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
        page.messages.retain(|message| message.seq <= upto);
        Ok(page.messages)
    }
}

/// The messages of several subjects in stream order.
#[derive(Debug)]
pub(super) struct Scan {
    api: Api,
    sources: Vec<Source>,
    /// Fetched messages by sequence. They are held back because another subject may still have earlier ones.
    buffered: BTreeMap<u64, Stored>,
    /// The last stream sequence to read.
    upto: u64,
    /// The number of messages to request for the next page.
    count: usize,
}

impl Scan {
    /// Reads each subject after its own sequence, and up to `upto`.
    pub fn new(api: &Api, subjects: impl IntoIterator<Item = (String, u64)>, upto: u64) -> Scan {
        let sources = subjects
            .into_iter()
            .map(|(subject, covered)| Source { subject, covered, last: u64::MAX })
            .collect();
        Scan { api: api.clone(), sources, buffered: BTreeMap::new(), upto, count: FIRST_PAGE_MESSAGES }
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

    /// The approximate memory used by held-back messages, allowing 256 bytes each in addition to the body.
    pub fn buffered_bytes(&self) -> usize {
        self.buffered.values().map(|message| message.body.len() + 256).sum()
    }

    /// An optimization: replaces the scan's wildcard subjects with the literal subjects that have unread messages,
    /// which the server can look up in its index. `anchor` is a subject that must exist.
    ///
    /// One `multi_last` request finds those subjects. The scan stays unchanged if that request fails, if the subjects
    /// do not fit into its response, or if the replica has not reached the end of the scan.
    pub async fn narrow(&mut self, anchor: &str) {
        if self.is_done() || self.sources.len() > 500 {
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
            self.sources = found
                .map(|message| Source { subject: message.subject, covered, last: message.seq })
                .collect();
        }
    }

    /// The next page, which may be empty, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Stored>>, ApiError> {
        if self.is_done() {
            return Ok(None);
        }
        let (lowest_covered, unfinished) =
            (self.covered(), self.sources.iter().filter(|source| source.covered < self.upto).count());
        // The unfinished subjects share the page, but each gets at least 8 messages and a sixteenth of the bytes.
        let (count, bytes) =
            ((self.count / unfinished).max(8), (PAGE_BYTES / unfinished).max(PAGE_BYTES / 16));
        // Only the subjects that are furthest behind hold up the result. Fetch up to 64 of them concurrently.
        let slowest = self.sources.iter_mut().filter(|source| source.covered == lowest_covered).take(64);
        let pages: Vec<_> = slowest.map(|source| source.fetch(&self.api, self.upto, count, bytes)).collect();
        let pages = try_join_all(pages).await?;
        if pages.iter().any(|page| page.len() >= count) {
            self.count = MAX_PAGE_MESSAGES.min(2 * self.count);
        }
        self.buffered.extend(pages.into_iter().flatten().map(|message| (message.seq, message)));
        // Return the messages that every subject has now passed, and keep the rest.
        let not_yet_due = self.buffered.split_off(&self.covered().saturating_add(1));
        Ok(Some(std::mem::replace(&mut self.buffered, not_yet_due).into_values().collect()))
    }

    /// Reads all remaining pages.
    pub async fn collect(mut self) -> Result<Vec<Stored>, ApiError> {
        let mut all = Vec::new();
        while let Some(page) = self.next().await? {
            all.extend(page);
        }
        Ok(all)
    }
}
