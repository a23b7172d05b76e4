//! Reads by subject, without a consumer. Any replica may respond and may lag, so only the leader can confirm an end.

use super::batch::is_transient;
use crate::nats::api::{Api, ApiError, Backoff};
use crate::nats::wire::Stored;
use futures_util::future::try_join_all;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// A probe that finds more subjects than this is ignored.
const LITERALS: usize = 16;
/// Pages grow from the first size to the second.
const PAGE_MESSAGES: (usize, usize) = (512, 4096);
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

/// The last message of each matching subject, from a replica that has reached `least`. `anchor` must exist, because an empty
/// response does not give the replica's position. Up to 500 literal subjects are read as of one moment.
pub(super) async fn latest(
    api: &Api,
    mut subjects: &[String],
    anchor: &str,
    least: u64,
) -> Result<BTreeMap<String, Stored>, ApiError> {
    let mut found = BTreeMap::new();
    while !subjects.is_empty() {
        let mut bytes = 0;
        let fitting = subjects.iter().take(500).take_while(|subject| {
            bytes += subject.len() + 3;
            bytes < api.connection().max_payload() / 2
        });
        let some;
        (some, subjects) = subjects.split_at(fitting.count().max(1));
        let request = json!({ "multi_last": some.iter().map(String::as_str).chain([anchor]).collect::<BTreeSet<_>>(), "batch": 1024 });
        let current = || async {
            api.direct(&request)
                .await
                .and_then(|page| if page.upto >= least { Ok(page) } else { Err(ApiError::Silence) })
        };
        let messages = match retry(current).await {
            Ok(page) if page.pending == 0 => page.messages,
            Ok(_) | Err(ApiError::TooMany) => {
                Scan::new(api, some.iter().map(|subject| (subject.clone(), 0)), u64::MAX).collect().await?
            }
            Err(error) => return Err(error),
        };
        found.extend(messages.into_iter().map(|message| (message.subject.clone(), message)));
    }
    Ok(found)
}

#[derive(Debug)]
struct Source {
    subject: String,
    covered: u64,
    /// Its last message, if known.
    last: u64,
}

impl Source {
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
    ahead: BTreeMap<u64, Stored>,
    upto: u64,
    count: usize,
}

impl Scan {
    /// Reads each subject after its own sequence, and up to `upto`.
    pub fn new(api: &Api, subjects: impl IntoIterator<Item = (String, u64)>, upto: u64) -> Scan {
        let sources = subjects
            .into_iter()
            .map(|(subject, covered)| Source { subject, covered, last: u64::MAX })
            .collect();
        Scan { api: api.clone(), sources, ahead: BTreeMap::new(), upto, count: PAGE_MESSAGES.0 }
    }

    /// Reads all matching keys of a bucket. A key that changes meanwhile can appear again.
    pub fn keys(api: &Api, subject: String) -> Scan {
        Scan::new(api, [(subject, 0)], u64::MAX)
    }

    /// All messages up to here were returned.
    pub fn covered(&self) -> u64 {
        self.sources.iter().map(|source| source.covered).fold(self.upto, u64::min)
    }

    pub fn is_done(&self) -> bool {
        self.covered() == self.upto
    }

    /// The size of the next page, once the scan has turned out to be long.
    pub fn long_page(&self) -> Option<usize> {
        (self.count == PAGE_MESSAGES.1).then_some(self.count)
    }

    pub fn buffered_bytes(&self) -> usize {
        self.ahead.values().map(|message| message.body.len() + 256).sum()
    }

    /// Replaces the sources with the literal subjects that have messages, if those are few. The server finds them by index.
    pub async fn narrow(&mut self, anchor: &str) {
        if self.is_done() || self.sources.len() > 500 {
            return;
        }
        let (subjects, covered): (Vec<&str>, _) =
            (self.sources.iter().map(|source| &*source.subject).chain([anchor]).collect(), self.covered());
        let request = json!({ "multi_last": subjects, "seq": covered + 1, "batch": LITERALS + 1, "max_bytes": PAGE_BYTES / 4 });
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
        let (behind, open) =
            (self.covered(), self.sources.iter().filter(|source| source.covered < self.upto).count());
        let (count, bytes) = ((self.count / open).max(8), (PAGE_BYTES / open).max(PAGE_BYTES / 16));
        let late = self.sources.iter_mut().filter(|source| source.covered == behind).take(64);
        let pages: Vec<_> = late.map(|source| source.fetch(&self.api, self.upto, count, bytes)).collect();
        let pages = try_join_all(pages).await?;
        if pages.iter().any(|page| page.len() >= count) {
            self.count = PAGE_MESSAGES.1.min(2 * self.count);
        }
        self.ahead.extend(pages.into_iter().flatten().map(|message| (message.seq, message)));
        let later = self.ahead.split_off(&self.covered().saturating_add(1));
        Ok(Some(std::mem::replace(&mut self.ahead, later).into_values().collect()))
    }

    pub async fn collect(mut self) -> Result<Vec<Stored>, ApiError> {
        let mut all = Vec::new();
        while let Some(page) = self.next().await? {
            all.extend(page);
        }
        Ok(all)
    }
}
