//! Remembers when no edge was listening and could reach the store, and when each tenant was suspended, so that mast's own
//! retention does not count that time.
//!
//! Each edge's report holds a time at which the cluster was up. An edge that finds all of those old stores the outage before it
//! reports a newer time. Every node reads the state bucket in order, so it knows an outage either from its record or, until
//! then, from the old reports. An edge that does not listen yet only repeats the newest time.

use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::records::{Report, parse};
use crate::log::streams::batch::{Put, is_conflict};
use crate::log::streams::scan::last_of;
use crate::wire::Stored;
use mast_base::sync::lock;
use mast_core::time::Wall;
use mast_core::timeline::{Downtime, Outage, Timeline};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The name of the record of outages. A dot and a tenant's name follow it in that of the tenant's suspensions.
pub(in crate::log) const RECORD: &str = "downtime";
/// A shorter time without a report is not an outage. It covers several renewals, and the difference between two clocks.
const MIN_OUTAGE_MS: u64 = 10_000;
/// The pause after storing suspensions.
const PAUSE: Duration = Duration::from_millis(500);

/// The value of a record: the start and end of each outage or suspension, in milliseconds since 1970.
type Spans = Vec<(u64, u64)>;

/// Adds a record: the suspensions of `tenant`, or else the outages.
fn add(downtime: &mut Downtime, tenant: Option<&str>, spans: &[(u64, u64)]) {
    for &(from, until) in spans {
        let outage = Outage { from: Wall(from), until: Wall(until) };
        match tenant {
            Some(tenant) => downtime.add_suspension(tenant, outage),
            None => downtime.add(outage),
        }
    }
}

/// The inverse of [`add`].
fn spans_of(downtime: &Downtime, tenant: Option<&str>) -> Spans {
    let outages = match tenant {
        Some(tenant) => downtime.suspensions().get(tenant).map(Vec::as_slice).unwrap_or_default(),
        None => downtime.outages(),
    };
    outages.iter().map(|outage| (outage.from.0, outage.until.0)).collect()
}

/// Whether the time since the newest report is an outage. `Wall(0)` stands for no report with a time.
const fn is_outage(reported: Wall, now: Wall) -> bool {
    reported.0 > 0 && now.millis_since(reported) > MIN_OUTAGE_MS
}

#[derive(Default)]
struct State {
    /// The stored records, by tenant name. That of the outages has none.
    records: BTreeMap<Option<String>, Spans>,
    /// Combines the records. `None` after one has changed.
    timeline: Option<Arc<Timeline>>,
    /// The tenants that are suspended now. `None` on a node that does not apply bans.
    suspended: Option<BTreeSet<String>>,
    /// The deleted tenants whose records remain.
    deleted: BTreeSet<String>,
    /// All outages up to this time are stored.
    checked: Wall,
    /// This edge accepts clients. An offline command, such as a restore, never does.
    is_listening: bool,
}

impl State {
    fn timeline(&mut self) -> Arc<Timeline> {
        let records = &self.records;
        Arc::clone(self.timeline.get_or_insert_with(|| {
            let mut downtime = Downtime::default();
            for (tenant, spans) in records {
                add(&mut downtime, tenant.as_deref(), spans);
            }
            Arc::new(Timeline::default().with_downtime(downtime))
        }))
    }
}

/// This node's copy of the records.
#[derive(Default)]
pub(in crate::log) struct DowntimeRecords {
    state: Mutex<State>,
    /// The records may differ from the suspended tenants.
    changed: Notify,
}

impl DowntimeRecords {
    /// Applies a changed record. `suffix` is what follows [`RECORD`] in its name.
    pub fn record_seen(&self, suffix: &str, stored: &Stored) {
        let tenant = suffix.strip_prefix('.').map(str::to_owned);
        let mut state = lock(&self.state);
        match parse::<Spans>(stored) {
            Some(spans) => state.records.insert(tenant, spans),
            None => state.records.remove(&tenant),
        };
        state.timeline = None;
        self.changed.notify_one();
    }

    /// Lets this edge end an outage.
    pub fn set_listening(&self) {
        lock(&self.state).is_listening = true;
    }

    /// The time for this edge's report.
    pub fn checked(&self) -> Wall {
        lock(&self.state).checked
    }
}

impl Log {
    /// The cluster's outages, including one that is not stored yet, and its tenants' suspensions.
    pub fn timeline(&self) -> Arc<Timeline> {
        // Read first, because an outage's record precedes the report that ends it.
        let reported = self.readers.newest_time();
        let stored = lock(&self.catalog.downtime.state).timeline();
        if !is_outage(reported, self.now()) {
            return stored;
        }
        let mut downtime = stored.downtime().clone();
        downtime.add(Outage { from: reported, until: Outage::ONGOING });
        Arc::new(Timeline::default().with_downtime(downtime))
    }

    /// Records that exactly these tenants are suspended, which pauses their retention.
    pub fn set_suspended(&self, tenants: &BTreeSet<String>) {
        lock(&self.catalog.downtime.state).suspended = Some(tenants.clone());
        self.catalog.downtime.changed.notify_one();
    }

    /// Forgets when a deleted tenant was suspended.
    pub fn forget_suspensions(&self, tenant: &str) {
        let mut state = lock(&self.catalog.downtime.state);
        if state.records.contains_key(&Some(tenant.to_owned())) {
            state.deleted.insert(tenant.to_owned());
            self.catalog.downtime.changed.notify_one();
        }
    }
}

/// Changes a record by compare-and-set. A conflict means that another edge has made a change, usually the same one.
async fn update(log: &Log, tenant: Option<&str>, change: impl Fn(&mut Downtime)) -> Result<(), ApiError> {
    let name = tenant.map_or_else(|| RECORD.to_owned(), |tenant| format!("{RECORD}.{tenant}"));
    let subject = log.names().control(&name);
    let stored = last_of(&log.reads.state, &subject).await?.unwrap_or_default();
    let before = parse::<Spans>(&stored).unwrap_or_default();
    let mut downtime = Downtime::default();
    add(&mut downtime, tenant, &before);
    change(&mut downtime);
    let after = spans_of(&downtime, tenant);
    if after == before {
        return Ok(());
    }
    let put = if after.is_empty() { Put::delete(subject) } else { Put::json(subject, &after) };
    put.after(stored.seq).store(&log.writes.state).await.map(drop)
}

/// Stores the outage that ends now, if there is one and this edge listens. The edge's next report must follow.
pub(in crate::log) async fn end_outage(log: &Log) -> Result<(), ApiError> {
    let now = log.now();
    let mut reported = log.readers.newest_time().max(log.catalog.downtime.checked());
    let is_listening = lock(&log.catalog.downtime.state).is_listening;
    if !is_listening {
        // This edge's report may replace the only one that shows when the outage began. A new cluster has none.
        lock(&log.catalog.downtime.state).checked = if reported == Wall(0) { now } else { reported };
        return Ok(());
    }
    if is_outage(reported, now) {
        // Only this edge may have been cut off.
        let reports = log.keys(&[log.names().reader("*")], log.state.announced()).await?;
        let times = reports.values().filter_map(parse::<Report>).map(|report| Wall(report.time));
        reported = times.fold(reported, Wall::max);
    }
    if is_outage(reported, now) {
        let outage = Outage { from: reported, until: now };
        match update(log, None, |downtime| downtime.add(outage)).await {
            // Another edge has ended the same outage.
            Err(error) if is_conflict(&error) => {}
            result => result?,
        }
    }
    lock(&log.catalog.downtime.state).checked = now;
    Ok(())
}

/// Makes the records agree with the suspended and the deleted tenants.
async fn store_suspensions(log: &Log) -> Result<(), ApiError> {
    let state = &log.catalog.downtime.state;
    let deleted = lock(state).deleted.clone();
    for tenant in &deleted {
        update(log, Some(tenant.as_str()), |downtime| downtime.forget_tenant(tenant)).await?;
        lock(state).deleted.remove(tenant);
    }
    let suspended = lock(state).suspended.clone();
    let Some(suspended) = suspended else { return Ok(()) };
    let stored = lock(state).timeline();
    let now = log.now();
    let mut wanted = stored.downtime().clone();
    wanted.set_suspended(&suspended, now);
    for (tenant, suspensions) in wanted.suspensions() {
        if stored.downtime().suspensions().get(tenant) != Some(suspensions) {
            let tenant: &str = tenant;
            let own = BTreeSet::from_iter(suspended.get(tenant).cloned());
            update(log, Some(tenant), |downtime| downtime.set_suspended(&own, now)).await?;
        }
    }
    Ok(())
}

/// Runs on every edge, so that a suspension is stored even if the edge that received the request dies.
pub(in crate::log) async fn follow_suspensions(log: Arc<Log>) {
    let changed = &log.catalog.downtime.changed;
    loop {
        changed.notified().await;
        if let Err(error) = store_suspensions(&log).await {
            mast_base::debug!(%error, "store: failed to record the tenants' suspensions; will retry");
            changed.notify_one();
        }
        sleep(PAUSE).await;
    }
}
