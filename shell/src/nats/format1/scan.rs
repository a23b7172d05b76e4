//! Reads of the log that go beyond what is in memory.
//!
//! A scan has sources: literal subjects, each cheap to read, if a probe finds few that have news; else the filters, for
//! which the server walks the log. It is walked as well where much of it is wanted: then one page from there is worth many
//! small ones. Any replica answers, and may be behind. So the end of a source counts only if a message
//! at or above it was seen, or the leader says that there is none.

use crate::nats::api::{ApiError, Pause};
use crate::nats::ring::Held;
use crate::nats::shared::Shared;
use crate::nats::subjects::Kind;
use crate::nats::wire::{self, Entry, Stored};
use futures_util::future::join_all;
use mast_core::ids::{SessionUid, TenantId};
use mast_core::store::port::{LogEntry, LogFilter, LogRead, Refusal};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Subjects that are read one by one, at most.
const LITERAL: usize = 256;
/// Subjects that are read one by one whatever they hold.
const FEW: usize = 8;
/// The log is walked if one in so many of its messages is wanted, or more.
const DENSE: u64 = 64;
/// Messages that are asked for at once, at most.
const MOST: usize = 4096;
/// A scan that asks for so many at once goes on for long.
const LONG: usize = 2048;
/// What a message takes in memory beside its text, about.
const HELD_OVERHEAD: usize = 128;
/// Bytes of a probe: it brings the last message of each subject along.
const PROBE_BYTES: u32 = 256 << 10;
/// A read fails when the stream has not answered for so long.
const DEADLINE: Duration = Duration::from_secs(15);

#[derive(Debug)]
struct Source {
    subject: String,
    /// All of it up to here was read.
    covered: u64,
    /// Its last message, if the probe told.
    last: Option<u64>,
}

/// A read of the log from the stream. It goes on with the next read of the same reader.
#[derive(Debug)]
pub struct Scan {
    tenant: TenantId,
    filters: Arc<[LogFilter]>,
    spill_of: Option<SessionUid>,
    sources: Vec<Source>,
    /// Read, but not given yet.
    ahead: BTreeMap<u64, Stored>,
    /// All up to here was given.
    after: u64,
    /// Nothing above this is looked at.
    upto: u64,
    /// Messages that are asked for at once: more each time, for a reader that goes on.
    count: usize,
}

/// Asks again until there is an answer.
async fn insist<T, F: Future<Output = Result<T, ApiError>>>(ask: impl Fn() -> F) -> Result<T, Refusal> {
    let tries = async {
        let mut pause = Pause::default();
        loop {
            match ask().await {
                Ok(answer) => return Ok(answer),
                Err(ApiError::Silence | ApiError::Nobody | ApiError::Busy(_)) => pause.wait().await,
                Err(error) => {
                    tracing::warn!(%error, "store: cannot read the log");
                    return Err(Refusal::Unavailable);
                }
            }
        }
    };
    tokio::time::timeout(DEADLINE, tries).await.unwrap_or(Err(Refusal::Unavailable))
}

impl Scan {
    /// Begins above `after`.
    ///
    /// # Errors
    /// The tenant is not known.
    pub async fn begin(shared: &Shared, read: &LogRead, after: u64, upto: u64) -> Result<Scan, Refusal> {
        let subjects = subjects_of(shared, read).ok_or(Refusal::Unavailable)?;
        let sources = match probe(shared, &subjects, after, upto).await {
            Some(found) if found.len() <= FEW || !is_dense(shared, &subjects, after, upto).await => {
                let literal = |(subject, last)| Source { subject, covered: after, last: Some(last) };
                found.into_iter().map(literal).collect()
            }
            _ => subjects.into_iter().map(|subject| Source { subject, covered: after, last: None }).collect(),
        };
        let count = 2 * read.max_entries.clamp(1, 2500) as usize;
        let (filters, spill_of) = (Arc::clone(&read.filters), read.spill_of);
        Ok(Scan {
            tenant: read.tenant,
            filters,
            spill_of,
            sources,
            ahead: BTreeMap::new(),
            after,
            upto,
            count,
        })
    }

    /// Whether `read` goes on where this one is.
    #[must_use]
    pub fn is_before(&self, read: &LogRead) -> bool {
        let reader = (self.tenant, self.spill_of, self.after) == (read.tenant, read.spill_of, read.after.0);
        reader && self.filters == read.filters
    }

    /// How far all was given.
    #[must_use]
    pub fn after(&self) -> u64 {
        self.after
    }

    /// Whether there is nothing more to give.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.after >= self.upto
    }

    /// Bytes of messages that it holds, about.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.ahead.values().map(|m| m.subject.len() + m.body.len() + HELD_OVERHEAD).sum()
    }

    /// Gives `take` what comes next, one by one. False: it has enough.
    ///
    /// # Errors
    /// The stream does not answer.
    pub async fn give(
        &mut self,
        shared: &Shared,
        read: &LogRead,
        take: &mut (dyn FnMut(LogEntry) -> bool + Send),
    ) -> Result<bool, Refusal> {
        let covered = |scan: &Scan| scan.sources.iter().map(|s| s.covered).min().unwrap_or(scan.upto);
        let (behind, upto) = (covered(self), self.upto);
        if behind < upto && behind <= self.after {
            let count = (self.count / self.sources.len().max(1)).clamp(8, MOST);
            self.count = (2 * self.count).min(MOST);
            let bytes = read.max_bytes.clamp(64 << 10, 1 << 20).max((count * 256).min(1 << 20) as u32);
            if self.count > LONG {
                tokio::time::sleep_until(shared.pace.page(self.count)).await;
            }
            let late = self.sources.iter_mut().filter(|s| s.covered == behind);
            let pages = join_all(late.map(|source| fetch(shared, source, upto, count, bytes))).await;
            for page in pages {
                self.ahead.extend(page?.into_iter().map(|m| (m.seq, m)));
            }
        }
        let covered = covered(self).min(upto);
        let registry = shared.registry.load();
        while let Some(next) = self.ahead.first_entry().filter(|next| *next.key() <= covered) {
            let (seq, stored) = next.remove_entry();
            self.after = seq;
            let entry = match wire::read(shared.subjects.read(&stored.subject), &stored, &registry) {
                Entry::Message(append, _) => Held::new(seq, &append).and_then(|held| held.wanted(read)),
                Entry::Key(..) | Entry::Stranger(_) | Entry::Nothing => None,
            };
            if let Some(entry) = entry
                && !take(entry)
            {
                return Ok(false);
            }
        }
        self.after = covered;
        Ok(true)
    }
}

/// What a reader wants, as subjects; `None` if its tenant is not known.
fn subjects_of(shared: &Shared, read: &LogRead) -> Option<Vec<String>> {
    let registry = shared.registry.load();
    let tenant = registry.name(read.tenant)?;
    // A filter that is too long matches no topic that could be stored.
    let of = |filter: &str| shared.subjects.filter(Kind::Log, tenant, filter);
    let mut subjects: Vec<String> = read.filters.iter().filter_map(|f| of(&f.filter)).collect();
    if read.spill_of.is_some() {
        subjects.push(shared.subjects.tenant(Kind::Spill, tenant));
    }
    subjects.sort_unstable();
    subjects.dedup();
    Some(subjects)
}

/// The subjects that have messages above `after`, with their last ones; `None` if there are many.
async fn probe(shared: &Shared, subjects: &[String], after: u64, upto: u64) -> Option<Vec<(String, u64)>> {
    if subjects.is_empty() {
        return Some(Vec::new());
    }
    // The fence is always there, so an answer says how far the replica is.
    let fence = shared.subjects.fence(&shared.options.node);
    let asked: Vec<&String> = subjects.iter().chain([&fence]).collect();
    let request =
        json!({ "multi_last": asked, "seq": after + 1, "batch": LITERAL + 1, "max_bytes": PROBE_BYTES });
    let mut pause = Pause::default();
    for _ in 0..6 {
        match shared.feed.direct(&request).await {
            Ok(batch) if batch.pending > 0 => return None,
            Ok(batch) if batch.upto >= upto => {
                let found = batch.messages.into_iter().filter(|m| m.subject != fence);
                return Some(found.map(|m| (m.subject, m.seq)).collect());
            }
            Ok(_) | Err(ApiError::Silence) => pause.wait().await,
            Err(_) => return None,
        }
    }
    None
}

/// Whether much of the log above `after` matches. If nobody can tell, it counts as sparse.
async fn is_dense(shared: &Shared, subjects: &[String], after: u64, upto: u64) -> bool {
    let matching = matching(shared, subjects, after).await.unwrap_or(0);
    matching.saturating_mul(DENSE) > upto.saturating_sub(after)
}

/// Messages above `after`; where filters overlap, more than there are.
async fn matching(shared: &Shared, subjects: &[String], after: u64) -> Option<u64> {
    let count = |subject: &String| {
        let request = json!({ "seq": after + 1, "next_by_subj": subject, "batch": 1 });
        async move {
            let page = shared.feed.direct(&request).await.ok()?;
            Some(page.pending + page.messages.len() as u64)
        }
    };
    join_all(subjects.iter().map(count)).await.into_iter().sum()
}

/// How much there is above `after` for a reader, at most: of what expired, or was there before a subscription, nothing is
/// known. `None` if no server tells.
pub async fn count(shared: &Shared, read: &LogRead, after: u64) -> Option<u64> {
    matching(shared, &subjects_of(shared, read)?, after).await
}

/// The next messages of a source up to `upto`.
async fn fetch(
    shared: &Shared,
    source: &mut Source,
    upto: u64,
    count: usize,
    bytes: u32,
) -> Result<Vec<Stored>, Refusal> {
    let subject = &source.subject;
    let from = source.covered + 1;
    let request = json!({ "seq": from, "next_by_subj": subject, "batch": count, "max_bytes": bytes });
    let mut page = insist(|| shared.feed.direct(&request)).await?;
    let mut last = page.messages.last().map_or(source.covered, |m| m.seq);
    let mut ended = last >= upto || source.last.is_some_and(|known| last >= known);
    if !ended && page.pending == 0 {
        match insist(|| shared.feed.next_of_leader(last + 1, subject)).await? {
            Some(message) => {
                last = message.seq;
                ended = last >= upto;
                page.messages.push(message);
            }
            None => ended = true,
        }
    }
    source.covered = if ended { upto } else { last };
    page.messages.retain(|m| m.seq <= upto);
    Ok(page.messages)
}

/// The message of a sequence, if it is still there.
///
/// # Errors
/// The stream does not answer.
pub async fn one(shared: &Shared, seq: u64) -> Result<Option<LogEntry>, Refusal> {
    let all = format!("{}.>", shared.options.root);
    let request = json!({ "seq": seq, "next_by_subj": all, "batch": 1 });
    let page = insist(|| shared.feed.direct(&request)).await?;
    let stored = match page.messages.into_iter().next() {
        Some(stored) => Some(stored),
        None => insist(|| shared.feed.next_of_leader(seq, &all)).await?,
    };
    let Some(stored) = stored.filter(|m| m.seq == seq) else { return Ok(None) };
    let registry = shared.registry.load();
    let entry = wire::read(shared.subjects.read(&stored.subject), &stored, &registry);
    Ok(match entry {
        Entry::Message(append, Kind::Log | Kind::Spill) => Held::new(seq, &append).map(entry_of),
        Entry::Message(..) | Entry::Key(..) | Entry::Stranger(_) | Entry::Nothing => None,
    })
}

/// As an entry of a page, whoever wants it.
#[must_use]
pub fn entry_of(held: Held) -> LogEntry {
    let seq = mast_core::store::position::Seq(held.seq);
    LogEntry { seq, message: held.message, spilled: held.spill.is_some() }
}
