//! The size of the streams, and each tenant's share of it.
//!
//! A tenant's *token* stands for it in subjects: its name, plus a suffix if that name was deleted before.

use super::Log;
use super::names::tenant_name;
use super::records::Amount;
use crate::nats::api::ApiError;
use crate::nats::cluster_record;
use crate::nats::shared::lock;
use crate::store::client::LogUse;
use futures_util::future::join_all;
use mast_core::ids::TenantId;
use mast_core::tenant::limits::{Limit, Limits, Row};
use mast_core::tenant::registry::Registry;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

/// How often the streams are measured. While a trim is urgent, they are measured eight times as often.
const INTERVAL: Duration = Duration::from_secs(2);
/// The log is trimmed immediately once it exceeds this percentage of the size limit.
const TRIM_AT: u64 = 8;
/// The most that one trim removes, as a percentage of the size limit.
const TRIM_STEP: u64 = 10;
/// The percentage of the size limit that the buckets may use.
const BUCKETS: u64 = 70;

/// What the latest measurement means for trimming.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sizes {
    /// The log should be trimmed now.
    pub large: bool,
    /// The share of the log that one trim may remove, from 0 to 1.
    pub step: f64,
    /// The bytes that offline queues may use.
    pub queue_budget: u64,
}

#[derive(Default)]
pub(super) struct Accounts {
    sizes: Mutex<Sizes>,
    /// The `log_bytes` limit of each tenant that has one, by name.
    limits: Mutex<BTreeMap<String, Limit>>,
    /// For each limit that is only observed: whether the tenant exceeds it now, and how often it has started to.
    observed: Mutex<BTreeMap<String, (bool, u64)>>,
}

impl Accounts {
    pub fn sizes(&self) -> Sizes {
        *lock(&self.sizes)
    }
}

impl Log {
    /// JetStream's descriptions of the three buckets, and of the partitions that are open or not fully trimmed.
    pub(crate) async fn stream_infos(&self) -> Vec<(String, Result<Value, ApiError>)> {
        let (trimmed, partitions) = (self.trimmed(), self.layout.borrow().partitions());
        let streams =
            self.reads.all(partitions.filter(|partition| !trimmed.covers(*partition, partition.end())));
        join_all(streams.into_iter().map(|api| async move {
            (api.stream().to_owned(), api.stream_request("STREAM.INFO", &Value::Null).await)
        }))
        .await
    }

    /// The number of open partitions.
    pub(crate) fn partitions(&self) -> u16 {
        self.layout.borrow().newest().count
    }

    pub(super) fn set_limits(&self, registry: &Registry, limits: &Limits) {
        *lock(&self.space.limits) = registry
            .ids()
            .filter_map(|id| Some((registry.name(id)?.to_owned(), limits.of(id).get(Row::LogBytes)?)))
            .collect();
    }

    /// The enforced limit on a tenant's stored messages, in bytes.
    pub(super) fn limit_of(&self, token: &str) -> u64 {
        lock(&self.space.limits)
            .get(tenant_name(token))
            .filter(|limit| !limit.observe)
            .map_or(self.state.options.tenant_bytes, |limit| limit.value)
    }

    /// The messages in the log and in offline queues, by token.
    pub(super) fn amounts(&self) -> BTreeMap<String, Amount> {
        let mut amounts = self.readers.written(self.node());
        for (token, queued) in &self.trim.borrow().queued {
            amounts.entry(token.clone()).or_default().add(*queued);
        }
        amounts.retain(|token, _| lock(&self.tenants).is_current(token));
        amounts
    }

    /// A tenant's bytes and messages.
    pub(super) fn amount_of(&self, tenant: TenantId) -> (u64, u64) {
        let Ok(token) = self.token(tenant) else { return (0, 0) };
        let mut amount = self.readers.written_of(self.node(), &token);
        amount.add(self.trim.borrow().queued.get(&*token).copied().unwrap_or_default());
        (amount.bytes, amount.count)
    }

    pub(super) fn usage(&self) -> BTreeMap<String, LogUse> {
        let mut usage: BTreeMap<String, LogUse> =
            lock(&self.space.limits).keys().map(|name| (name.clone(), LogUse::default())).collect();
        for (token, amount) in self.amounts() {
            usage.entry(tenant_name(&token).to_owned()).or_default().bytes = amount.bytes;
        }
        for (name, used) in &mut usage {
            let token = lock(&self.tenants).current(name);
            used.enforced = self.trim.borrow().enforced.get(&token).copied().unwrap_or(0);
            used.observed = lock(&self.space.observed).get(name).map_or(0, |(_, hits)| *hits);
        }
        usage
    }
}

/// Measures the streams and updates the free space.
pub(super) async fn measure(log: &Log) -> Result<Sizes, ApiError> {
    let requested = log.state.measuring();
    let infos: Vec<Value> =
        log.stream_infos().await.into_iter().map(|(_, info)| info).collect::<Result<_, _>>()?;
    let bytes = |info: &Value| info["state"]["bytes"].as_u64().unwrap_or(0);
    // Streams have limits of their own only if the NATS account requires that.
    let own_limit = |info: &Value| info["config"]["max_bytes"].as_u64().unwrap_or(u64::MAX);
    let [state, retained, queues, partitions @ ..] = &infos[..] else {
        return Err(ApiError::local("a bucket is missing"));
    };
    log.level_seen(&state["config"])?;
    let limit = cluster_record::max_bytes(&state["config"]).unwrap_or(log.state.options.max_bytes);
    let (percent, logged) = (limit / 100, partitions.iter().map(bytes).sum::<u64>());
    // Messages are refused once only the reserve for keys is free.
    let reserve = percent * u64::from(log.state.options.reserve);
    // A partition that reached its own limit could not take the writes that trim it, so messages are refused at three
    // quarters of that limit. The reserve is added because `measured` subtracts it again.
    let room = partitions
        .iter()
        .map(|info| (own_limit(info) / 4 * 3).saturating_sub(bytes(info)).saturating_add(reserve));
    let free = room.fold(limit.saturating_sub(infos.iter().map(bytes).sum()), u64::min);
    log.state.measured(requested, free, reserve);
    let sizes = Sizes {
        large: logged > percent * TRIM_AT || partitions.iter().any(|info| bytes(info) > own_limit(info) / 3),
        step: ((percent * TRIM_STEP) as f64 / logged.max(1) as f64).min(1.0),
        // Sessions and retained messages cannot displace all queues; publishers are refused instead.
        queue_budget: (percent * BUCKETS)
            .saturating_sub(bytes(state) + bytes(retained))
            .max(limit / 4)
            .min(own_limit(queues) / 3 * 2),
    };
    *lock(&log.space.sizes) = sizes;
    Ok(sizes)
}

/// Measures the streams periodically, and counts how often tenants start to exceed a limit that is only observed.
pub(super) async fn watch(log: Arc<Log>) {
    loop {
        sleep(if log.space.sizes().large { INTERVAL / 8 } else { INTERVAL }).await;
        log.insist("stream", || measure(&log)).await;
        log.paused.expire();
        for (name, used) in log.usage() {
            let Some(limit) = lock(&log.space.limits).get(&name).copied().filter(|limit| limit.observe)
            else {
                continue;
            };
            let mut observed = lock(&log.space.observed);
            let (over, hits) = observed.entry(name).or_default();
            *hits += u64::from(!std::mem::replace(over, used.bytes > limit.value) && *over);
        }
    }
}
