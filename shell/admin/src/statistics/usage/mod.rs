//! Hourly usage per tenant, for billing.
//!
//! Each node samples its meters ([`sampler`]), keeps only the current hour in memory ([`accounting`]) and stores it
//! periodically and at shutdown. Reports come from the store alone ([`report`]), so they are the same on every edge.

mod accounting;
mod expiry;
pub mod report;
mod sampler;
#[cfg(test)]
mod tests;

use self::accounting::Accounting;
use self::expiry::Sweep;
use self::report::{Rows, Selection};
use crate::Admin;
use crate::state::State;
use mast_base::model::problem::Problem;
use mast_base::model::records::TenantObject;
use mast_base::model::usage::HOUR_MS;
use mast_base::shares::Turns;
use mast_base::sync::lock;
use mast_base::task;
use mast_core::store::port::{Expect, Write};
use mast_core::store::position::Seq;
use mast_core::tenant::registry::OWN;
use mast_obs::metrics::Samples;
use mast_runtime::store_handle::StoreHandle;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The time between samples, unless `usage.save_interval` is shorter than this.
const SAMPLE_INTERVAL_MS: u64 = 10_000;
const SHORT_SAMPLE_INTERVAL_MS: u64 = 1000;
const SWEEP_INTERVAL: Duration = Duration::from_secs(300);
/// An hour is complete once `usage.save_interval` and this margin have passed since its end.
const COMPLETION_MARGIN_MS: u64 = 60_000;
const RECORDS_PER_COMMIT: usize = 4;
/// How long a shutdown waits for the last save, if the store is writable and if it is not.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(15);
const UNWRITABLE_SAVE_TIMEOUT: Duration = Duration::from_secs(1);
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);
/// Reports that are built at once, in all and for one tenant.
const REPORT_WORKERS: (usize, usize) = (2, 1);
const MAX_QUEUED_REPORTS: usize = 32;

/// This node's usage accounting.
pub(crate) struct Usage {
    accounting: Mutex<Accounting>,
    /// Held during a sample and during a save, so that each takes effect in order.
    sampling: tokio::sync::Mutex<()>,
    saving: tokio::sync::Mutex<()>,
    is_stopped: AtomicBool,
    save_failures: AtomicU64,
    /// The number of commits so far, and how many of them the embedded store's checkpoint is known to contain. The former
    /// starts at 1, for the commits of the previous process.
    commits: AtomicU64,
    checkpointed: AtomicU64,
    reports: Arc<Turns>,
}

/// The creation time of the tenant that has this name now.
pub fn created_at(state: &State, tenant: &str) -> u64 {
    state.get::<TenantObject>(&[tenant]).map_or(0, |stored| stored.value.created)
}

fn unavailable(cause: impl std::fmt::Display) -> Problem {
    mast_base::warn!(%cause, "failed to read the usage records");
    Problem::new(
        503,
        "usage_unavailable",
        "the usage records cannot be read",
        "try again; the node's log has the cause",
    )
}

/// Runs a read of the store on a thread where it may block.
async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Problem> {
    task::spawn_blocking(read).await.map_err(unavailable)?.map_err(unavailable)
}

/// Starts measuring usage.
pub(crate) fn start(admin: &Arc<Admin>) {
    let node = admin.control.node().map_or(0, |name| crc32fast::hash(name.as_bytes()));
    // The time is unique enough if there are no random numbers.
    let writer = mast_base::entropy::entropy().unwrap_or_else(|_| admin.now() << 20);
    admin.usage.get_or_init(|| Usage {
        accounting: Mutex::new(Accounting::new(node, writer)),
        sampling: tokio::sync::Mutex::default(),
        saving: tokio::sync::Mutex::default(),
        is_stopped: AtomicBool::new(false),
        save_failures: AtomicU64::new(0),
        commits: AtomicU64::new(1),
        checkpointed: AtomicU64::new(0),
        reports: Turns::new(admin.control.auth.shares(), "usage_reports", REPORT_WORKERS, MAX_QUEUED_REPORTS),
    });
    task::spawn(sample_periodically(Arc::downgrade(admin)));
    task::spawn(sweep_periodically(Arc::downgrade(admin)));
}

/// Stores the remaining usage at shutdown, after the shards have closed their connections.
pub async fn stop(admin: &Admin) {
    let Some(usage) = admin.usage.get() else { return };
    usage.is_stopped.store(true, Ordering::Relaxed);
    let limit =
        if admin.control.store().health().writable { FINAL_SAVE_TIMEOUT } else { UNWRITABLE_SAVE_TIMEOUT };
    let last_save = async {
        let sampled = sample(admin).await;
        let _saving = usage.saving.lock().await;
        usage.save(admin).await.and(sampled)
    };
    if let Err(problem) = timeout(limit, last_save).await.unwrap_or_else(|_| Err(Problem::slow())) {
        mast_base::warn!(
            problem = problem.message,
            "failed to store usage; the usage since the last save is lost"
        );
    }
}

/// Adds the tenants' meters to the current hour. A tenant's deletion calls this before the shards forget the tenant.
pub(crate) async fn sample(admin: &Admin) -> Result<(), Problem> {
    let Some(usage) = admin.usage.get() else { return Ok(()) };
    let _sampling = usage.sampling.lock().await;
    let now = admin.now();
    let readings = sampler::read(admin).await.map_err(|_| Problem::slow())?;
    // While the state is locked, a name cannot pass to another tenant.
    let state = admin.state();
    let registry = admin.control.registry_with_deleting();
    lock(&usage.accounting).add_sample(now, &readings, |id| {
        registry.name(id).map(|name| (name.to_owned(), created_at(&state, name)))
    });
    Ok(())
}

fn running(admin: &Weak<Admin>) -> Option<Arc<Admin>> {
    admin
        .upgrade()
        .filter(|admin| admin.usage.get().is_some_and(|usage| !usage.is_stopped.load(Ordering::Relaxed)))
}

fn save_interval_ms(admin: &Admin) -> u64 {
    admin.control.config().usage.save_interval.as_millis() as u64
}

/// Samples at whole steps of the wall clock, so that the samples of all edges line up.
async fn sample_periodically(handle: Weak<Admin>) {
    let mut last_save = Instant::now();
    while let Some((now, interval)) = running(&handle).map(|admin| (admin.now(), save_interval_ms(&admin))) {
        let step = if interval < SAMPLE_INTERVAL_MS { SHORT_SAMPLE_INTERVAL_MS } else { SAMPLE_INTERVAL_MS };
        sleep(Duration::from_millis((now + 1).next_multiple_of(step) - now)).await;
        let Some(admin) = running(&handle) else { return };
        if sample(&admin).await.is_err() {
            mast_base::warn!("a shard did not report its usage; the next sample will include it");
        }
        // Half a step allows for the jitter of the timer.
        if last_save.elapsed() >= Duration::from_millis(interval - interval % step - step / 2) {
            last_save = Instant::now();
            // Sampling continues while a save waits for the store.
            task::spawn(save_unless_busy(admin));
        }
    }
}

async fn save_unless_busy(admin: Arc<Admin>) {
    if let Some(usage) = admin.usage.get()
        && let Ok(_saving) = usage.saving.try_lock()
        && let Err(problem) = usage.save(&admin).await
    {
        usage.save_failures.fetch_add(1, Ordering::Relaxed);
        mast_base::warn!(problem = problem.message, "failed to store usage; will retry");
    }
}

async fn sweep_periodically(handle: Weak<Admin>) {
    let mut oldest = 0;
    loop {
        sleep(SWEEP_INTERVAL).await;
        let Some(admin) = running(&handle) else { return };
        match sweep(&admin, oldest).await {
            Ok(hour) => oldest = hour,
            Err(problem) => {
                mast_base::warn!(problem = problem.message, "failed to delete old usage; will retry")
            }
        }
    }
}

/// Deletes the oldest hour if it has expired. No record is older than the hour `oldest`, and the result is its new value.
async fn sweep(admin: &Admin, oldest: u32) -> Result<u32, Problem> {
    let (now, retention) = (admin.now(), admin.control.config().usage.retention.as_millis() as u64);
    let retained_hours = (now.saturating_sub(retention) / HOUR_MS) as u32..=(now / HOUR_MS) as u32;
    if retained_hours.contains(&oldest) || admin.is_responsible().await != Ok(true) {
        return Ok(oldest);
    }
    let (store, mut sweep) = (admin.control.store().clone(), Sweep::new(retained_hours));
    let (oldest, expired) = blocking(move || {
        store.export().all_usage(&mut |key, _| Ok(sweep.visit(key)))?;
        Ok(sweep.finish())
    })
    .await?;
    if !expired.is_empty() {
        admin
            .commit_raw(expired.into_iter().map(|key| Write::Delete { key, expect: Expect::Any }).collect())
            .await?;
    }
    Ok(oldest)
}

/// Builds a page of a report from the stored records. Its time is charged to the tenant `caller`, if there is one.
pub async fn page(admin: &Arc<Admin>, caller: Option<&str>, selection: Selection) -> Result<Rows, Problem> {
    let usage = admin.usage.get().ok_or_else(Problem::slow)?;
    let turn = usage.reports.wait(caller.unwrap_or(OWN)).await.map_err(|exceeded| {
        Problem::new(429, "throttled", exceeded.to_string(), "wait for your other usage requests to finish")
    })?;
    let revision = match admin.control.store() {
        StoreHandle::Own(_) => Seq(0),
        StoreHandle::Shared(store) => {
            let barrier = timeout(BARRIER_TIMEOUT, store.barrier()).await.ok().flatten();
            barrier.ok_or_else(|| unavailable("the cores did not respond"))?
        }
    };
    let admin = Arc::clone(admin);
    blocking(move || {
        let (_turn, store) = (turn, admin.control.store().export());
        if let Some(usage) = admin.usage.get().filter(|_| !admin.is_shared()) {
            // The embedded store is read from its checkpoint. Reports cause at most one checkpoint per save.
            let commits = usage.commits.load(Ordering::Acquire);
            if usage.checkpointed.load(Ordering::Acquire) < commits {
                store.begin()?;
                usage.checkpointed.fetch_max(commits, Ordering::AcqRel);
            }
        }
        selection.page(|groups| store.usage(groups, revision))
    })
    .await
}

/// The first hour whose stored figures are still expected to change.
pub fn first_incomplete_hour(admin: &Admin) -> u32 {
    let by_time =
        (admin.now().saturating_sub(save_interval_ms(admin) + COMPLETION_MARGIN_MS) / HOUR_MS) as u32;
    let unsaved = admin.usage.get().and_then(|usage| lock(&usage.accounting).first_unsaved_hour());
    unsaved.map_or(by_time, |hour| hour.min(by_time))
}

impl Usage {
    /// Stores the records that have changed. The caller holds `saving`.
    async fn save(&self, admin: &Admin) -> Result<(), Problem> {
        let unsaved = lock(&self.accounting).unsaved();
        for records in unsaved.chunks(RECORDS_PER_COMMIT) {
            let writes = records.iter().cloned().map(|(id, value)| Write::Put {
                key: id.key(),
                value,
                expect: Expect::Any,
            });
            admin.commit_raw(writes.collect()).await?;
            self.commits.fetch_add(1, Ordering::AcqRel);
            lock(&self.accounting).saved(records);
        }
        Ok(())
    }

    pub fn write_metrics(&self, out: &mut Samples) {
        out.counter(
            "mast_usage_save_failures_total",
            "Failed attempts to store hourly usage. The next save repeats them.",
            &[],
            self.save_failures.load(Ordering::Relaxed),
        );
        out.counter(
            "mast_usage_records_lost_total",
            "Usage records that were discarded because the store refused writes for too long.",
            &[],
            lock(&self.accounting).discarded(),
        );
    }
}
