//! The size of each tenant's keys in the state bucket: sessions, wills, subscriptions and cursors.
//!
//! JetStream reports only the size of the whole bucket. An edge therefore adds up what it has admitted, and counts a tenant's
//! keys only while the result can decide an admission. That count also finds deletions, and the writes of other edges.

use crate::api::ApiError;
use crate::lane::MESSAGE_OVERHEAD;
use crate::log::Log;
use crate::log::format::names::tenant_name;
use crate::log::streams::scan::Scan;
use mast_base::sync::lock;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Fewer bytes of sessions than this never cost a tenant its share.
pub(super) const NEGLIGIBLE_BYTES: u64 = 256 << 10;
/// The shortest time between two counts of a tenant.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// That time is also at least this many times the duration of the last count.
const PAUSE_FACTOR: u32 = 50;
/// How often the accounts of deleted tenants are removed.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// The bytes of a tenant's keys.
#[derive(Clone, Copy, Default)]
struct Count {
    values: u64,
    /// These take space until they expire.
    tombstones: u64,
}

#[derive(Default)]
struct Account {
    counted: Count,
    /// What this edge has admitted since the last count began.
    added: u64,
    is_wanted: bool,
    paused_until: Option<Instant>,
}

#[derive(Default)]
pub(in crate::log) struct SessionUsage {
    /// By tenant token.
    accounts: Mutex<BTreeMap<String, Account>>,
    /// The size of the state bucket, which no tenant exceeds.
    bucket_bytes: AtomicU64,
    wanted: Notify,
}

impl SessionUsage {
    pub fn bucket_measured(&self, bytes: u64) {
        self.bucket_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The space that a tenant's keys take.
    pub fn bytes_of(&self, token: &str) -> u64 {
        self.estimate(token, |counted| counted.values + counted.tombstones)
    }

    /// The same without its deleted keys.
    pub fn live_bytes_of(&self, token: &str) -> u64 {
        self.estimate(token, |counted| counted.values)
    }

    fn estimate(&self, token: &str, part: impl Fn(Count) -> u64) -> u64 {
        let own = lock(&self.accounts).get(token).map_or(0, |account| part(account.counted) + account.added);
        own.min(self.bucket_bytes.load(Ordering::Relaxed))
    }

    pub fn add(&self, token: &str, bytes: u64) {
        lock(&self.accounts).entry(token.to_owned()).or_default().added += bytes;
        self.bucket_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Has a tenant's keys counted, unless that was done recently or the whole bucket takes at most `negligible` bytes.
    pub fn request_count(&self, token: &str, negligible: u64) {
        if self.bucket_bytes.load(Ordering::Relaxed) <= negligible {
            return;
        }
        let mut accounts = lock(&self.accounts);
        let account = accounts.entry(token.to_owned()).or_default();
        if !account.is_wanted && account.paused_until.is_none_or(|until| until <= Instant::now()) {
            account.is_wanted = true;
            self.wanted.notify_one();
        }
    }
}

async fn count(log: &Log, token: &str) -> Result<Count, ApiError> {
    let [_, all] = log.state.subjects.keys_of(tenant_name(token));
    let mut scan = Scan::new(&log.reads.state, [(all, 0)], log.state.known.load(Ordering::Acquire));
    let mut counted = Count::default();
    while let Some(page) = scan.next().await? {
        for stored in &page {
            let sum = if stored.is_removal() { &mut counted.tombstones } else { &mut counted.values };
            *sum += (stored.subject.len() + stored.body.len() + MESSAGE_OVERHEAD) as u64;
        }
    }
    Ok(counted)
}

async fn recount(log: &Log, token: &str) {
    let accounts = &log.quotas.session_usage.accounts;
    let covered = lock(accounts).get(token).map_or(0, |account| account.added);
    let started = Instant::now();
    let result = count(log, token).await;
    if let Err(error) = &result {
        mast_base::warn!(tenant = tenant_name(token), %error, "store: failed to count sessions; keeping the estimate");
    }
    if let Some(account) = lock(accounts).get_mut(token) {
        account.is_wanted = false;
        // A count that waited out a fault causes no longer pause than one that took ten seconds.
        let took = started.elapsed().min(10 * MIN_PAUSE);
        account.paused_until = Some(Instant::now() + MIN_PAUSE.max(PAUSE_FACTOR * took));
        if let Ok(counted) = result {
            account.counted = counted;
            account.added -= covered;
        }
    }
}

/// Serves the requests for a count, one at a time.
pub(in crate::log) async fn run(log: Arc<Log>) {
    let usage = &log.quotas.session_usage;
    loop {
        timeout(CLEANUP_INTERVAL, usage.wanted.notified()).await.unwrap_or_default();
        let accounts = Vec::from_iter(
            lock(&usage.accounts).iter().map(|(token, account)| (token.clone(), account.is_wanted)),
        );
        for (token, is_wanted) in accounts {
            let is_current = lock(&log.catalog.tenants).is_current(&token);
            if !is_current {
                lock(&usage.accounts).remove(&token);
            } else if is_wanted {
                let started = Instant::now();
                recount(&log, &token).await;
                sleep(started.elapsed().min(MIN_PAUSE)).await;
            }
        }
    }
}
