//! The size of each tenant's retained messages. The janitor counts them and stores one *totals* record per tenant, which
//! all edges follow.
//!
//! The janitor reads each new entry of the retained bucket and adds it to its tenant. It cannot see what the entry replaced,
//! so the sum is an upper bound, which no choice of messages can lower. To correct it, the janitor recounts tenants that
//! have changed, a page at a time and within a share of its time.
//!
//! A totals record holds big-endian `u64` values: the number of messages, their size, the bytes that they take in the bucket,
//! and the bucket's revision up to which they were counted. Older versions write and read only the first two.

use crate::api::ApiError;
use crate::lane::MESSAGE_OVERHEAD;
use crate::log::format::names::tenant_name;
use crate::log::format::pack::ANY_TENANT;
use crate::log::format::tenants;
use crate::log::streams::batch::{self, MAX_PUTS, Put};
use crate::log::streams::scan::{Scan, retry};
use crate::log::{Log, retained};
use crate::wire::Stored;
use mast_base::sync::lock;
use mast_core::store::key::Key;
use mast_core::store::partitioned::{ALL_TOPICS, RetainedTotals};
use mast_core::time::Wall;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// The approximate bytes that the bucket adds to an entry's subject, message header and body.
const ENTRY_OVERHEAD: usize = 160;
/// How often the janitor checks for recounts that are due.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest pause between two rounds of counting.
const MIN_PAUSE: Duration = Duration::from_millis(100);
/// After this long, a round reads no further page of new entries, and likewise of recounts.
const ROUND_TIME: Duration = Duration::from_millis(500);
/// A deletion or an expired message has left the bucket after this many milliseconds.
const REMOVAL_MS: u64 = 65_000;
/// Even a tenant without changes is recounted after this long, or after 1000 times the duration of its recount.
const MAX_AGE: Duration = Duration::from_secs(600);
/// A record of zeros expires after this many seconds.
const EMPTY_RECORD_SECS: u64 = 60;

/// A tenant's retained messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    count: u64,
    bytes: u64,
    /// The bytes in the bucket, including keys, deletions and expired messages.
    stored: u64,
}

/// A totals record.
#[derive(Clone, Copy, Debug)]
struct Record {
    /// Its revision in the state bucket.
    revision: u64,
    totals: Totals,
    /// The retained bucket's revision up to which all tenants were counted. `None` if the totals are an estimate.
    counted: Option<u64>,
}

/// A sum over bucket entries.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    totals: Totals,
    /// The number of entries, including deletions and expired messages.
    entries: u64,
    /// When the first of them expires.
    expires: Option<Wall>,
}

impl Sum {
    /// Adds an entry. Returns false if it is a deletion or has expired.
    fn add(&mut self, stored: &Stored, now: Wall) -> bool {
        let message = retained::entry(ANY_TENANT, stored).map(|entry| entry.message);
        let live = message.filter(|message| !message.payload().is_empty() && !message.is_expired(now));
        let size = stored.subject.len() + stored.head.as_ref().map_or(0, String::len) + stored.body.len();
        self.entries += 1;
        self.totals.stored += (size + ENTRY_OVERHEAD) as u64;
        // Presence takes space, but does not count against the limits on retained messages.
        let counted = live.as_ref().filter(|message| !message.topic().starts_with("$presence/"));
        self.totals.count += u64::from(counted.is_some());
        self.totals.bytes += counted.map_or(0, |message| message.size() as u64);
        let expires = live.as_ref().map_or(Some(Wall(now.0 + REMOVAL_MS)), |message| message.expires);
        self.expires = self.expires.into_iter().chain(expires).min();
        live.is_some()
    }

    /// Estimates the messages that are left, given the tenant's number of keys. The stored bytes stay an upper bound.
    fn discount(&mut self, keys: u64) {
        let count = self.totals.count.saturating_sub(self.entries.saturating_sub(keys));
        self.totals.bytes =
            (self.totals.bytes as f64 * count as f64 / self.totals.count.max(1) as f64) as u64;
        (self.totals.count, self.entries) = (count, self.entries.min(keys));
    }
}

/// A recount in progress.
struct Recount {
    /// Covers the entries that had been counted when it began. Later ones are added as they are seen.
    scan: Scan,
    sum: Sum,
    pages: u32,
    took: Duration,
}

/// The janitor's count for one tenant.
#[derive(Default)]
struct Tally {
    sum: Sum,
    /// Entries were added since the last recount began.
    changed: bool,
    /// One of them was a deletion.
    deleted: bool,
    /// Entries were added since the last [`Sum::discount`] or recount.
    unchecked: bool,
    recount: Option<Recount>,
    /// When the last recount ended, and how long it took. A single page counts as no time.
    recounted: Option<(Instant, Duration)>,
    /// When the last page of a recount was read, so that tenants take turns.
    served: Option<Instant>,
}

impl Tally {
    fn add(&mut self, stored: &Stored, now: Wall) {
        self.deleted |= !self.sum.add(stored, now);
        self.changed = true;
        self.unchecked = true;
        if let Some(recount) = &mut self.recount {
            recount.sum.add(stored, now);
        }
    }

    /// Whether a recount is running or should begin. `tight` means that the store is near its limit.
    fn is_due(&self, now: Wall, tight: bool) -> bool {
        let Some((ended, took)) = self.recounted else { return true };
        if self.recount.is_some() {
            return true;
        }
        let pause = if !self.changed && self.sum.expires.is_none_or(|at| now < at) {
            MAX_AGE.max(1000 * took)
        } else if tight || self.deleted {
            4 * took
        } else {
            100 * took
        };
        ended.elapsed() >= pause
    }

    /// Reads the next page of a recount of the entries up to the revision `counted`.
    async fn recount_page(&mut self, log: &Log, token: &str, counted: u64) -> Result<(), ApiError> {
        let recount = self.recount.get_or_insert_with(|| {
            self.changed = false;
            self.deleted = false;
            let subject = log.names().retained(token, ALL_TOPICS).map(|subject| (subject, 0));
            let scan = Scan::new(&log.reads.retained, subject, counted);
            Recount { scan, sum: Sum::default(), pages: 0, took: Duration::ZERO }
        });
        let started = Instant::now();
        for stored in recount.scan.next().await?.iter().flatten() {
            recount.sum.add(stored, log.now());
        }
        recount.pages += 1;
        recount.took += started.elapsed();
        self.served = Some(Instant::now());
        if let Some(Recount { sum, pages, took, .. }) = self.recount.take_if(|recount| recount.scan.is_done())
        {
            self.sum = sum;
            self.unchecked = self.changed;
            self.recounted = Some((Instant::now(), if pages > 1 { took } else { Duration::ZERO }));
        }
        Ok(())
    }
}

/// The janitor's counts.
struct Census {
    /// The bucket's revision up to which entries have been added.
    counted: u64,
    /// Counting began at the start of the bucket and has not reached its end, so the sums are too low to be stored.
    incomplete: bool,
    /// By tenant token.
    tallies: BTreeMap<String, Tally>,
}

impl Census {
    /// Continues from the stored records, or starts over if any of them is an estimate.
    fn resume(log: &Log) -> Census {
        let records = lock(&log.quotas.retained_usage.records).clone();
        let counted = records.values().try_fold(0, |latest: u64, record| Some(latest.max(record.counted?)));
        let tallies = records.iter().map(|(name, record)| {
            let totals = counted.map(|_| record.totals).unwrap_or_default();
            let sum = Sum { totals, entries: totals.count, expires: None };
            (lock(&log.catalog.tenants).current(name), Tally { sum, ..Tally::default() })
        });
        Census { counted: counted.unwrap_or(0), incomplete: counted.is_none(), tallies: tallies.collect() }
    }

    /// Adds the bucket's new entries, for at most [`ROUND_TIME`].
    async fn add_new(&mut self, log: &Log) -> Result<(), ApiError> {
        let started = Instant::now();
        let head = log.quotas.retained_usage.head.load(Ordering::Relaxed).max(self.counted);
        let subject = log.names().retained("*", ALL_TOPICS).map(|subject| (subject, self.counted));
        let mut scan = Scan::new(&log.reads.retained, subject, head);
        let checkpoint = log.names().checkpoint();
        while started.elapsed() < ROUND_TIME
            && let Some(page) = scan.next().await?
        {
            for stored in page.iter().filter(|stored| stored.subject != checkpoint) {
                let token = stored.subject.split('.').nth(2).unwrap_or_default();
                self.tallies.entry(token.to_owned()).or_default().add(stored, log.now());
            }
            self.counted = scan.covered();
        }
        self.incomplete &= !scan.is_done();
        Ok(())
    }

    /// Advances the recounts that are due, for at most [`ROUND_TIME`].
    async fn recount(&mut self, log: &Log) -> Result<(), ApiError> {
        let started = Instant::now();
        let tight = log.quotas.space.sizes().tight;
        let mut due =
            Vec::from_iter(self.tallies.iter_mut().filter(|(_, tally)| tally.is_due(log.now(), tight)));
        due.sort_by_key(|(_, tally)| tally.served);
        while !due.is_empty() {
            for (token, tally) in &mut due {
                if started.elapsed() >= ROUND_TIME {
                    return Ok(());
                }
                tally.recount_page(log, token, self.counted).await?;
            }
            due.retain(|(_, tally)| tally.recount.is_some());
        }
        Ok(())
    }

    /// Stores the totals that differ from their records.
    async fn store(&mut self, log: &Log) -> Result<(), ApiError> {
        for (token, tally) in self.tallies.iter_mut().filter(|(_, tally)| tally.unchecked) {
            let request =
                json!({ "seq": 1, "next_by_subj": log.names().retained(token, ALL_TOPICS), "batch": 1 });
            let page = retry(|| log.reads.retained.direct(&request)).await?;
            tally.sum.discount(page.messages.len() as u64 + page.pending);
            tally.unchecked = false;
        }
        let is_outdated =
            |token: &str, tally: &Tally| log.quotas.retained_usage.totals(token) != tally.sum.totals;
        if !self.tallies.iter().any(|(token, tally)| is_outdated(token, tally)) {
            self.tallies.retain(|_, tally| tally.sum.entries > 0 || tally.recounted.is_none());
            return Ok(());
        }
        // A deleted tenant's keys are purged, and its record must not return.
        log.state_barrier().await?;
        self.tallies.retain(|token, _| {
            let is_current = lock(&log.catalog.tenants).is_current(token);
            is_current && !lock(&log.state.deletions).is_deleted(tenant_name(token))
        });
        let outdated = self.tallies.iter().filter(|(token, tally)| is_outdated(token, tally));
        let puts = Vec::from_iter(
            outdated.filter_map(|(token, tally)| put(log, token, tally.sum.totals, self.counted)),
        );
        for puts in puts.chunks(MAX_PUTS) {
            retry(|| batch::send(&log.writes.state, puts)).await?;
        }
        Ok(())
    }
}

/// The write that stores a tenant's totals record.
fn put(log: &Log, token: &str, totals: Totals, counted: u64) -> Option<Put> {
    let (key, value) = RetainedTotals { count: totals.count, bytes: totals.bytes }.encode(tenant_name(token));
    let value = [&value[..], &totals.stored.to_be_bytes(), &counted.to_be_bytes()].concat();
    let put = Put::new(log.names().state.key(&key)?, value);
    Some(if totals.stored == 0 { put.expiring(EMPTY_RECORD_SECS) } else { put })
}

/// The totals records, and the janitor's counts.
#[derive(Default)]
pub(in crate::log) struct RetainedUsage {
    /// By tenant name.
    records: Mutex<BTreeMap<String, Record>>,
    /// The retained bucket's latest known revision.
    head: AtomicU64,
    advanced: Notify,
    /// `None` unless this node is the janitor.
    census: tokio::sync::Mutex<Option<Census>>,
}

impl RetainedUsage {
    fn totals(&self, token: &str) -> Totals {
        lock(&self.records).get(tenant_name(token)).map(|record| record.totals).unwrap_or_default()
    }

    /// The bytes that a tenant's retained messages take in the bucket.
    pub fn stored_bytes(&self, token: &str) -> u64 {
        self.totals(token).stored
    }

    /// The names of the tenants that have retained messages.
    pub fn tenant_names(&self) -> Vec<String> {
        let records = lock(&self.records);
        records.iter().filter(|(_, record)| record.totals.count > 0).map(|(name, _)| name.clone()).collect()
    }

    fn insert(&self, name: &str, record: Record) {
        let mut records = lock(&self.records);
        if records.get(name).is_none_or(|known| known.revision < record.revision) {
            records.insert(name.to_owned(), record);
        }
    }

    /// Notes a totals record.
    pub fn record_seen(&self, key: &Key, stored: &Stored) {
        let Some((_, name, _)) = key.split() else { return };
        let mut numbers = stored.body.as_chunks().0.iter().copied().map(u64::from_be_bytes);
        let count = numbers.next().unwrap_or(0);
        let bytes = numbers.next().unwrap_or(0);
        let estimate = count.saturating_mul(MESSAGE_OVERHEAD as u64).saturating_add(bytes);
        let totals = Totals { count, bytes, stored: numbers.next().unwrap_or(estimate) };
        let counted = numbers.next().or((count == 0).then_some(0));
        self.insert(name, Record { revision: stored.revision(), totals, counted });
    }

    /// Notes that a tenant was deleted at `revision`. `key` stores the new generation of its name.
    pub fn generation_seen(&self, key: &Key, revision: u64) {
        if let Some(name) = key.split().and_then(|(_, _, rest)| rest.strip_prefix(tenants::PREFIX)) {
            let record = Record { revision, totals: Totals::default(), counted: Some(0) };
            self.insert(&String::from_utf8_lossy(name), record);
        }
    }

    /// Notes a revision of the retained bucket.
    pub fn bucket_reached(&self, revision: u64) {
        if self.head.fetch_max(revision, Ordering::Relaxed) < revision {
            self.advanced.notify_one();
        }
    }
}

/// One round of counting. Returns true if there is more to do.
async fn round(log: &Log, with_recounts: bool) -> Result<bool, ApiError> {
    let mut census = log.quotas.retained_usage.census.lock().await;
    let census = census.get_or_insert_with(|| Census::resume(log));
    census.add_new(log).await?;
    if census.incomplete {
        return Ok(true);
    }
    if with_recounts {
        census.recount(log).await?;
    }
    census.store(log).await?;
    Ok(census.counted < log.quotas.retained_usage.head.load(Ordering::Relaxed)
        || census.tallies.values().any(|tally| tally.recount.is_some()))
}

/// Adds the bucket's new entries to their tenants' totals.
pub(in crate::log) async fn count_new(log: &Log) -> Result<(), ApiError> {
    round(log, false).await.map(drop)
}

/// Keeps the totals current while this node is the janitor.
pub(in crate::log) async fn run(log: Arc<Log>) {
    let mut unfinished = false;
    loop {
        if !std::mem::take(&mut unfinished) {
            timeout(IDLE_INTERVAL, log.quotas.retained_usage.advanced.notified()).await.unwrap_or_default();
        }
        if !log.is_janitor() {
            *log.quotas.retained_usage.census.lock().await = None;
            continue;
        }
        let started = Instant::now();
        match round(&log, true).await {
            Ok(more) => unfinished = more,
            Err(error) => {
                mast_base::warn!(%error, "store: failed to count retained messages; will retry");
                sleep(10 * IDLE_INTERVAL).await;
            }
        }
        // Counting takes at most half of the time, except that a round which waited out a fault causes no long pause.
        sleep(started.elapsed().clamp(MIN_PAUSE, 4 * ROUND_TIME)).await;
    }
}
