//! The size of the streams, and each tenant's share of it.

use super::admission::Room;
use crate::api::ApiError;
use crate::cluster_record;
use crate::log::Log;
use crate::log::format::names::tenant_name;
use crate::log::format::records::Amount;
use futures_util::future::join_all;
use mast_base::sync::lock;
use mast_core::ids::TenantId;
use mast_core::tenant::limits::{Limit, Limits, Row};
use mast_core::tenant::registry::Registry;
use mast_store::client::LogUse;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// How often the streams are measured. While a trim is urgent, the janitor measures them eight times as often.
const INTERVAL: Duration = Duration::from_secs(2);
/// The shortest time between measurements. An edge measures early if it writes much, or if publishers wait.
const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// A log below this many bytes consists largely of markers, which a trim does not remove.
const MIN_TRIM_BYTES: u64 = 32 << 10;
/// The log is trimmed immediately once it exceeds this percentage of the size limit, or an eighth of the space that the
/// buckets leave.
const TRIM_AT: u64 = 8;
/// One trim may remove this percentage of the size limit. Its messages are stored twice until it ends.
const TRIM_STEP: u64 = 10;
/// Each trim waits for all edges twice, so it may also remove up to this many bytes, if they fit into half the free space.
const TRIM_STEP_BYTES: u64 = 64 << 20;
/// History is evicted before the buckets take this percentage of the size limit.
const BUCKETS: u64 = 70;

/// What the latest measurement means for trimming.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::log) struct Sizes {
    /// The log should be trimmed now.
    pub large: bool,
    /// The log is large enough to be trimmed early for waiting publishers.
    pub worth_trimming: bool,
    /// Less than a quarter of the size limit is free.
    pub tight: bool,
    /// The share of the log that one trim may remove, from 0 to 1.
    pub step: f64,
    /// History is evicted before it takes this many bytes together with the offline queues.
    pub history_ceiling: u64,
    /// The bytes that the offline queues can still take.
    pub queue_room: u64,
    /// The size of the log, in bytes.
    pub logged: u64,
    /// The values in the three buckets.
    pub buckets: Amount,
    pub largest: Contents,
}

/// A kind of stored data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::log) enum Contents {
    /// The log and the offline queues.
    #[default]
    Messages,
    Retained,
    Sessions,
}

#[derive(Default)]
pub(in crate::log) struct Accounts {
    sizes: Mutex<Sizes>,
    /// The `log_bytes` limit of each tenant that has one, by name.
    limits: Mutex<BTreeMap<String, Limit>>,
    /// The tenant limits that `limits` reflects, and their registry.
    applied: Mutex<(Limits, Registry)>,
    /// For each limit that is only observed: whether the tenant exceeds it now, and how often it has started to.
    observed: Mutex<BTreeMap<String, (bool, u64)>>,
    /// `limits` has been set.
    has_limits: AtomicBool,
    /// The name of the server that leads the state bucket; empty if it is unknown.
    leader: Mutex<String>,
    measurement_due: Notify,
}

impl Accounts {
    fn set_limits(&self, registry: &Registry, limits: &Limits) {
        let former = std::mem::replace(&mut *lock(&self.applied), (limits.clone(), registry.clone()));
        let changed = limits.changed_since(registry, (&former.0, &former.1));
        let mut by_name = lock(&self.limits);
        for &id in &changed {
            let Some(name) = former.1.name(id) else { continue };
            by_name.remove(name);
            if registry.name(id).is_none() {
                lock(&self.observed).remove(name);
            }
        }
        let limit_of = |id| Some((registry.name(id)?.to_owned(), limits.of(id).get(Row::LogBytes)?));
        by_name.extend(changed.into_iter().filter_map(limit_of));
        drop(by_name);
        self.has_limits.store(true, Ordering::Relaxed);
    }

    pub fn sizes(&self) -> Sizes {
        *lock(&self.sizes)
    }

    pub fn leader(&self) -> String {
        lock(&self.leader).clone()
    }

    pub fn measure_soon(&self) {
        self.measurement_due.notify_one();
    }

    pub fn has_limits(&self) -> bool {
        self.has_limits.load(Ordering::Relaxed)
    }

    /// The `log_bytes` limits that are not only observed, by tenant name.
    pub fn enforced_limits(&self) -> BTreeMap<String, u64> {
        let limits = lock(&self.limits);
        limits
            .iter()
            .filter(|(_, limit)| !limit.observe)
            .map(|(name, limit)| (name.clone(), limit.value))
            .collect()
    }
}

impl Log {
    /// JetStream's descriptions of the three buckets, and of the partitions that are open or not fully trimmed.
    pub async fn stream_infos(&self) -> Vec<(String, Result<Value, ApiError>)> {
        let trimmed = self.trimmed();
        let partitions = self.catalog.layout.borrow().partitions();
        let streams =
            self.reads.all(partitions.filter(|partition| !trimmed.covers(*partition, partition.end())));
        join_all(streams.into_iter().map(|api| async move {
            (api.stream().to_owned(), api.stream_request("STREAM.INFO", &Value::Null).await)
        }))
        .await
    }

    /// The number of open partitions.
    pub fn partitions(&self) -> u16 {
        self.catalog.layout.borrow().newest().count
    }

    /// How many topic levels select one of the open partitions.
    pub fn key_levels(&self) -> u8 {
        self.catalog.layout.borrow().newest().key_levels()
    }

    pub(crate) fn set_limits(&self, registry: &Registry, limits: &Limits) {
        self.quotas.space.set_limits(registry, limits);
        self.upkeep.duty.refresh();
    }

    /// Notes the server that leads the state bucket. An empty name means that an election is in progress.
    pub(in crate::log) fn leader_seen(&self, leader: &str) {
        if !leader.is_empty()
            && std::mem::replace(&mut *lock(&self.quotas.space.leader), leader.to_owned()) != leader
        {
            self.upkeep.duty.refresh();
        }
    }

    /// Describes what fills the store, and the settings that make room.
    pub(crate) fn why_full(&self) -> &'static str {
        match self.quotas.space.sizes().largest {
            Contents::Messages => {
                "the store is full, mostly of undelivered messages, so QoS 1 and 2 messages are refused: raise \
                 cluster.max_bytes, or limit a tenant's log usage (`mast limit set log_bytes`)"
            }
            Contents::Retained => {
                "the store is full, mostly of retained messages, so QoS 1 and 2 messages are refused: raise \
                 cluster.max_bytes, or delete retained messages and limit them (`mast limit set retained_bytes`)"
            }
            Contents::Sessions => {
                "the store is full, mostly of sessions and subscriptions, so QoS 1 and 2 messages are refused: raise \
                 cluster.max_bytes, or delete unused sessions"
            }
        }
    }

    /// The enforced limit on a tenant's stored messages, in bytes.
    pub(in crate::log) fn limit_of(&self, token: &str) -> u64 {
        if let Some(limit) = self.received_limit(tenant_name(token)) {
            return limit;
        }
        lock(&self.quotas.space.limits)
            .get(tenant_name(token))
            .filter(|limit| !limit.observe)
            .map_or(self.state.options.tenant_bytes, |limit| limit.value)
    }

    /// The messages in the log and in offline queues, by token.
    pub(in crate::log) fn amounts(&self) -> BTreeMap<String, Amount> {
        let mut amounts = self.readers.written(self.node());
        for (token, queued) in &self.catalog.trim.borrow().queued {
            amounts.entry(token.clone()).or_default().add(*queued);
        }
        amounts.retain(|token, _| lock(&self.catalog.tenants).is_current(token));
        amounts
    }

    /// The tokens of the tenants whose stored messages exceed their limit.
    pub(in crate::log) fn over_limit(&self) -> impl Iterator<Item = String> {
        self.amounts()
            .into_iter()
            .filter(|(token, amount)| amount.bytes > self.limit_of(token))
            .map(|(token, _)| token)
    }

    /// A tenant's bytes and messages.
    pub(crate) fn amount_of(&self, tenant: TenantId) -> (u64, u64) {
        let Ok(token) = self.token(tenant) else { return (0, 0) };
        let mut amount = self.readers.written_of(self.node(), &token);
        amount.add(self.catalog.trim.borrow().queued.get(&*token).copied().unwrap_or_default());
        (amount.bytes, amount.count)
    }

    /// Adds how often a tenant has hit its limit to its stored `bytes`.
    fn with_hits(&self, token: &str, bytes: u64) -> LogUse {
        let enforced = self.catalog.trim.borrow().enforced.get(token).copied().unwrap_or(0);
        let observed = lock(&self.quotas.space.observed).get(tenant_name(token)).map_or(0, |(_, hits)| *hits);
        LogUse { bytes, enforced, observed }
    }

    pub fn use_of(&self, tenant: TenantId) -> LogUse {
        self.token(tenant).map(|token| self.with_hits(&token, self.amount_of(tenant).0)).unwrap_or_default()
    }

    pub(crate) fn usage(&self) -> BTreeMap<String, LogUse> {
        let mut usage: BTreeMap<String, LogUse> =
            lock(&self.quotas.space.limits).keys().map(|name| (name.clone(), LogUse::default())).collect();
        for (token, amount) in self.amounts() {
            usage.entry(tenant_name(&token).to_owned()).or_default().bytes = amount.bytes;
        }
        for (name, used) in &mut usage {
            let token = lock(&self.catalog.tenants).current(name);
            *used = self.with_hits(&token, used.bytes);
        }
        usage
    }
}

/// Measures the streams and updates the free space.
pub(in crate::log) async fn measure(log: &Log) -> Result<Sizes, ApiError> {
    let requested = log.state.measuring();
    let mark = log.quotas.admissions.measuring();
    let infos: Vec<Value> =
        log.stream_infos().await.into_iter().map(|(_, info)| info).collect::<Result<_, _>>()?;
    let bytes = |info: &Value| info["state"]["bytes"].as_u64().unwrap_or(0);
    // Streams have limits of their own only if the NATS account requires that.
    let own_limit = |info: &Value| info["config"]["max_bytes"].as_u64().unwrap_or(u64::MAX);
    let [state, retained, queues, partitions @ ..] = &infos[..] else {
        return Err(ApiError::local("a bucket is missing"));
    };
    log.cluster_id_seen(&state["config"])?;
    log.level_seen(&state["config"])?;
    log.upkeep.rollups.measured([state, retained, queues], log.state.options.external.is_some());
    log.leader_seen(state["cluster"]["leader"].as_str().unwrap_or_default());
    log.quotas.retained_usage.bucket_reached(retained["state"]["last_seq"].as_u64().unwrap_or(0));
    log.quotas.session_usage.bucket_measured(bytes(state));
    let limit = cluster_record::max_bytes(&state["config"]).unwrap_or(log.state.options.max_bytes);
    let percent = limit / 100;
    let logged = partitions.iter().map(bytes).sum::<u64>();
    // Messages are refused once only the reserve for keys is free.
    let reserve = percent * u64::from(log.state.options.reserve);
    // A partition that reached its own limit could not take the writes that trim it, so messages are refused at three
    // quarters of that limit.
    let partition_left = partitions
        .iter()
        .map(|info| (own_limit(info) / 4 * 3).saturating_sub(bytes(info)))
        .fold(u64::MAX, u64::min);
    let used = infos.iter().map(bytes).sum::<u64>();
    let left = limit.saturating_sub(used);
    let free = limit.saturating_sub(used + reserve);
    // The reserve is added because `measured` subtracts it again.
    log.state.measured(requested, left.min(partition_left.saturating_add(reserve)), reserve);
    let min_trim = (percent / 2).max(MIN_TRIM_BYTES);
    let trim_at = (limit.saturating_sub(used - logged + reserve) / 8).max(min_trim).min(percent * TRIM_AT);
    let contents = [
        (logged + bytes(queues), Contents::Messages),
        (bytes(retained), Contents::Retained),
        (bytes(state), Contents::Sessions),
    ];
    // Messages are also refused before the queues reach a limit of their own, counting the log that may move there.
    let queue_capacity = own_limit(queues) / 4 * 3;
    // Sessions and retained messages cannot displace all history; publishers are refused instead.
    let history_ceiling = (percent * BUCKETS)
        .saturating_sub(bytes(state) + bytes(retained))
        .max(limit / 4)
        .min(own_limit(queues) / 3 * 2);
    let values = |info: &Value| info["state"]["messages"].as_u64().unwrap_or(0);
    let sizes = Sizes {
        buckets: Amount {
            bytes: bytes(queues) + bytes(retained) + bytes(state),
            count: values(queues) + values(retained) + values(state),
        },
        large: logged > trim_at || partitions.iter().any(|info| bytes(info) > own_limit(info) / 3),
        worth_trimming: logged > min_trim,
        tight: free < limit / 4,
        largest: contents.into_iter().max().unwrap_or_default().1,
        step: ((percent * TRIM_STEP).max(TRIM_STEP_BYTES.min(free / 2)) as f64 / logged.max(1) as f64)
            .min(1.0),
        history_ceiling,
        queue_room: free.min(queue_capacity.saturating_sub(bytes(queues))),
        logged,
    };
    *lock(&log.quotas.space.sizes) = sizes;
    // Other edges may write as fast, and the janitor has to learn in time that the log is large.
    let remeasure_after = (free.min(partition_left) / 8).min(percent).max(reserve / 64);
    let room = Room {
        used,
        left: left.min(queue_capacity.saturating_add(reserve).saturating_sub(bytes(queues) + logged)),
        reserve,
        partition_left,
        logged,
        min_trim,
        remeasure_after,
        reserved: 0,
    };
    let reserved = log.unused_reservations(room).min(limit.min(queue_capacity) / 2);
    log.quotas.admissions.measured(mark, Room { reserved, ..room });
    if sizes.worth_trimming || sizes.large {
        log.upkeep.triggers.wake();
    }
    Ok(sizes)
}

/// Measures the streams periodically, and counts how often tenants start to exceed a limit that is only observed.
pub(in crate::log) async fn watch(log: Arc<Log>) {
    let mut reviewed = Instant::now();
    loop {
        let interval =
            if log.quotas.space.sizes().large && log.is_janitor() { INTERVAL / 8 } else { INTERVAL };
        sleep(MIN_INTERVAL).await;
        timeout(interval - MIN_INTERVAL, log.quotas.space.measurement_due.notified())
            .await
            .unwrap_or_default();
        let sizes = log.insist("stream", || measure(&log)).await;
        let (has_admitted, needs_trim) = log.quotas.admissions.take_demand();
        if needs_trim {
            log.readers.hint(|hints| hints.waiting += 1);
        } else if has_admitted && sizes.large {
            log.readers.hint(|hints| hints.large += 1);
        }
        if reviewed.elapsed() < INTERVAL / 2 {
            continue;
        }
        reviewed = Instant::now();
        log.queries.paused.expire();
        for (name, used) in log.usage() {
            let Some(limit) =
                lock(&log.quotas.space.limits).get(&name).copied().filter(|limit| limit.observe)
            else {
                continue;
            };
            let mut observed = lock(&log.quotas.space.observed);
            let (over, hits) = observed.entry(name).or_default();
            *hits += u64::from(!std::mem::replace(over, used.bytes > limit.value) && *over);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_tenant_leaves_no_count_of_observed_hits() {
        let accounts = Accounts::default();
        let registry = Registry::new(&["deleted", "other"]).expect("valid names");
        accounts.set_limits(&registry, &Limits::default());
        lock(&accounts.observed).extend(["deleted", "other"].map(|name| (name.to_owned(), (true, 1))));
        accounts.set_limits(&registry.without(TenantId(0)), &Limits::default());
        assert_eq!(Vec::from_iter(lock(&accounts.observed).keys().cloned()), ["other"]);
    }
}
