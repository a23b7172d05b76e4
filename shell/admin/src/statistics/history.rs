//! Recent counters of each tenant, for charts. They are kept in memory only.

use crate::Admin;
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_obs::metrics::Samples;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, Weak};
use std::time::Duration;
use utoipa::ToSchema;

const STEP_MS: u64 = 10_000;
const SPAN_MS: u64 = 15 * 60_000;
/// The key, in place of a tenant's name, of the sum of all tenants.
const ALL: &str = "";

/// Counters at one time. `published`, `delivered` and `dropped` count since each node's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Sample {
    /// Milliseconds since the epoch.
    pub at: u64,
    connections: u64,
    sessions: u64,
    subscriptions: u64,
    published: u64,
    delivered: u64,
    dropped: u64,
    /// Messages that wait in memory or are in flight.
    queued: u64,
    retained: u64,
    /// Messages in the log and in offline queues, and their size.
    log_messages: u64,
    log_bytes: u64,
}

impl Sample {
    fn add(&mut self, other: &Sample, stored: fn(u64, u64) -> u64) {
        self.connections += other.connections;
        self.sessions += other.sessions;
        self.subscriptions += other.subscriptions;
        self.published += other.published;
        self.delivered += other.delivered;
        self.dropped += other.dropped;
        self.queued += other.queued;
        self.retained = stored(self.retained, other.retained);
        self.log_messages = stored(self.log_messages, other.log_messages);
        self.log_bytes = stored(self.log_bytes, other.log_bytes);
    }

    /// Adds the sample of another edge, which reports the same store.
    pub fn add_edge(&mut self, other: &Sample) {
        self.add(other, u64::max);
    }
}

/// By tenant. A sample is stored only if it differs from the one before.
#[derive(Default)]
pub struct History(Mutex<BTreeMap<String, VecDeque<Sample>>>);

impl History {
    pub fn forget(&self, tenant: &str) {
        lock(&self.0).remove(tenant);
    }

    /// One sample per step, oldest first. The newest step is left out until all edges have sampled it.
    pub fn of(&self, tenant: Option<&str>, now_ms: u64) -> Vec<Sample> {
        let all = lock(&self.0);
        let Some(changes) = all.get(tenant.unwrap_or(ALL)) else { return Vec::new() };
        let times = (now_ms.saturating_sub(SPAN_MS).next_multiple_of(STEP_MS)..now_ms.saturating_sub(1000))
            .step_by(STEP_MS as usize);
        times
            .filter_map(|at| Some(Sample { at, ..*changes.iter().rfind(|sample| sample.at <= at)? }))
            .collect()
    }

    fn push(&self, at: u64, samples: &BTreeMap<String, Sample>) {
        let mut all = lock(&self.0);
        for name in samples.keys() {
            all.entry(name.clone()).or_default();
        }
        for (name, changes) in &mut *all {
            let sample = Sample { at, ..samples.get(name).copied().unwrap_or_default() };
            if changes.back().is_none_or(|last| Sample { at, ..*last } != sample) {
                changes.push_back(sample);
            }
            while changes.len() as u64 > SPAN_MS / STEP_MS + 1 {
                changes.pop_front();
            }
        }
    }

    /// Writes the backlog metrics of the tenants that have a label. Those with the same label are summed.
    pub fn write_metrics(&self, label_of: impl Fn(&str) -> Option<String>, out: &mut Samples) {
        let mut sums = BTreeMap::<String, Sample>::new();
        for (name, changes) in &*lock(&self.0) {
            if let (Some(label), Some(last)) = (label_of(name), changes.back()) {
                sums.entry(label).or_default().add(last, u64::saturating_add);
            }
        }
        for (label, last) in sums {
            let labels = &[("tenant", &*label)];
            out.gauge(
                "mast_tenant_queued_messages",
                "Messages that wait in memory or are in flight.",
                labels,
                last.queued,
            );
            out.gauge(
                "mast_tenant_backlog_messages",
                "Messages in the log and offline queues, delivered or not.",
                labels,
                last.log_messages,
            );
            out.gauge(
                "mast_tenant_backlog_bytes",
                "Bytes in the log and offline queues, delivered or not.",
                labels,
                last.log_bytes,
            );
        }
    }
}

async fn measure(admin: &Admin) -> Result<BTreeMap<String, Sample>, Problem> {
    let responses = admin
        .shard_rpc()
        .request_all(&AdminRequest::Inspect(Inspection::Totals))
        .await
        .map_err(|_| Problem::slow())?;
    let (registry, mut samples) = (admin.control.registry(), BTreeMap::<String, Sample>::new());
    let mut add = |name: &str, sample: Sample| {
        for name in [name, ALL] {
            samples.entry(name.to_owned()).or_default().add(&sample, u64::saturating_add);
        }
    };
    add(ALL, Sample::default());
    for response in responses {
        let AdminResponse::Inspected(Inspected::Totals(tenants)) = response else { continue };
        for (name, totals) in
            tenants.into_iter().filter_map(|(id, totals)| Some((registry.name(id)?, totals)))
        {
            let mast_core::admin_request::inspect::Totals {
                connections,
                sessions,
                subscriptions,
                retained,
                published,
                delivered,
                dropped,
                queued,
            } = totals;
            add(
                name,
                Sample {
                    connections,
                    sessions,
                    subscriptions,
                    published,
                    delivered,
                    dropped,
                    queued,
                    retained,
                    ..Sample::default()
                },
            );
        }
    }
    for id in registry.ids() {
        if let (Some(name), (log_bytes, log_messages @ 1..)) = (registry.name(id), admin.control.log_of(id)) {
            add(name, Sample { log_messages, log_bytes, ..Sample::default() });
        }
    }
    Ok(samples)
}

/// The current counters of a tenant, or of all.
pub async fn current(admin: &Admin, tenant: Option<&str>) -> Result<Sample, Problem> {
    let sample = measure(admin).await?.remove(tenant.unwrap_or(ALL)).unwrap_or_default();
    Ok(Sample { at: admin.now(), ..sample })
}

/// The tenants with the most sessions.
pub async fn busiest(admin: &Admin, count: usize) -> Result<Vec<String>, Problem> {
    let mut all = Vec::from_iter(measure(admin).await?.into_iter().filter(|(name, _)| name != ALL));
    all.sort_by_key(|(_, sample)| std::cmp::Reverse(sample.sessions));
    Ok(all.into_iter().take(count).map(|(name, _)| name).collect())
}

/// Samples at whole steps of the clock, so that the samples of all edges line up.
pub(crate) async fn record(admin: Weak<Admin>) {
    while let Some(now) = admin.upgrade().map(|admin| admin.now()) {
        let at = (now + 1).next_multiple_of(STEP_MS);
        tokio::time::sleep(Duration::from_millis(at - now)).await;
        if let Some(admin) = admin.upgrade()
            && let Ok(samples) = measure(&admin).await
        {
            admin.history.push(at, &samples);
        }
    }
}
