//! A common handle to the two stores: the embedded store, and the NATS store that a cluster's nodes share.

use mast_base::model::declared::{HistoryUse, StreamObject};
use mast_base::shares::RecentRefusals;
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::store::key::Key;
use mast_core::store::port::{Durability, Refusal, Write};
use mast_core::store::position::Position;
use mast_core::store::read::Read;
use mast_core::tenant::limits::Limits;
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_core::timeline::Timeline;
use mast_core::topic::Shapes;
use mast_nats::NatsClient;
use mast_store::{LogUse, StoreClient, StoreHealth, StoreStats};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A handle to either store. No call blocks on the disk or the network.
#[derive(Clone)]
pub enum StoreHandle {
    /// The embedded store of this process.
    Own(StoreClient),
    /// The cluster's NATS store.
    Shared(NatsClient),
}

impl StoreHandle {
    /// The store's downtime, and the steps of a single node's clock.
    pub fn timeline(&self) -> Arc<Timeline> {
        match self {
            StoreHandle::Own(store) => store.timeline(),
            StoreHandle::Shared(store) => store.log().timeline(),
        }
    }

    /// Records that exactly these tenants are suspended, which pauses their retention.
    pub fn set_suspended(&self, tenants: &BTreeSet<String>) {
        match self {
            StoreHandle::Own(store) => store.set_suspended(tenants),
            StoreHandle::Shared(store) => store.log().set_suspended(tenants),
        }
    }

    /// Forgets when a deleted tenant was suspended.
    pub fn forget_suspensions(&self, tenant: &str) {
        match self {
            StoreHandle::Own(store) => store.forget_suspensions(tenant),
            StoreHandle::Shared(store) => store.log().forget_suspensions(tenant),
        }
    }

    /// Waits until the shards have the messages of a filter that any node has acknowledged. False if the store is unavailable.
    pub async fn catch_up(&self, tenant: TenantId, filter: &str) -> bool {
        let StoreHandle::Shared(store) = self else { return true };
        store.log().wait_for_filter(tenant, filter).await
    }

    /// This node's refusals of tenants that have used their share of the store.
    pub fn share_refusals(&self) -> &RecentRefusals {
        match self {
            StoreHandle::Own(store) => store.refusals(),
            StoreHandle::Shared(store) => store.log().refusals(),
        }
    }

    /// Queues a commit. The result is delivered to the sink of `shard`, tagged with `op`.
    ///
    /// # Errors
    /// The commit was refused immediately, and no event follows.
    pub fn commit(
        &self,
        shard: ShardIx,
        op: OpId,
        writes: Vec<Write>,
        class: Durability,
    ) -> Result<(), Refusal> {
        match self {
            StoreHandle::Own(store) => store.commit(shard, op, writes, class),
            StoreHandle::Shared(store) => store.commit(shard, op, writes, class),
        }
    }

    /// Like [`Self::commit`] for each. Returns those that were refused.
    pub(crate) fn commit_all(
        &self,
        shard: ShardIx,
        commits: impl Iterator<Item = (OpId, Vec<Write>, Durability)>,
    ) -> Vec<(OpId, Refusal)> {
        match self {
            StoreHandle::Own(store) => store.commit_all(shard, commits),
            StoreHandle::Shared(store) => commits
                .filter_map(|(op, writes, class)| {
                    store.commit(shard, op, writes, class).err().map(|refusal| (op, refusal))
                })
                .collect(),
        }
    }

    /// Queues a read. The result is delivered to the sink of `shard`, tagged with `op`.
    ///
    /// # Errors
    /// The store has shut down, and no event will follow.
    pub fn read(&self, shard: ShardIx, op: OpId, read: Read) -> Result<(), Refusal> {
        match self {
            StoreHandle::Own(store) => store.read(shard, op, read),
            StoreHandle::Shared(store) => store.read(shard, op, read),
        }
    }

    /// Sets a shard's low-water mark for a tenant's log. The cluster store ignores it, because the sessions of other
    /// nodes, including departed ones, need the log too.
    pub fn set_floor(&self, shard: ShardIx, tenant: TenantId, floor: Option<Position>) {
        if let StoreHandle::Own(store) = self {
            store.set_floor(shard, tenant, floor);
        }
    }

    pub(crate) fn report_filters(&self, shard: ShardIx, report: &mast_core::cluster::FilterReport) {
        if let StoreHandle::Shared(store) = self {
            store.log().report_filters(shard, report);
        }
    }

    /// Sets the topics of a tenant that a shard needs from the cluster.
    pub(crate) fn set_interest(&self, shard: ShardIx, tenant: TenantId, shapes: Shapes) {
        if let StoreHandle::Shared(store) = self {
            store.set_interest(shard, tenant, shapes);
        }
    }

    /// Removes erased messages from the disk. Their sessions and retained messages must have been deleted.
    pub async fn erase(&self, objects: &[mast_base::model::erasure::ErasureObject]) -> Result<(), String> {
        match self {
            StoreHandle::Own(store) => store.erase(objects).await,
            StoreHandle::Shared(store) => store.log().erase(objects).await.map_err(|error| error.to_string()),
        }
    }

    /// Replaces the set of tenants.
    pub fn set_tenants(&self, registry: &Registry) {
        match self {
            StoreHandle::Own(store) => store.set_tenants(registry),
            StoreHandle::Shared(store) => store.set_tenants(registry),
        }
    }

    /// All keys that are stored under a tenant's name.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn keys_of(&self, tenant: &str) -> Result<Vec<Key>, Refusal> {
        match self {
            StoreHandle::Own(store) => store.keys_of(tenant).await,
            StoreHandle::Shared(store) => store.keys_of(tenant).await,
        }
    }

    /// Marks a deleted tenant's log for removal, so that it is never read again. In a cluster, one node removes the
    /// messages with [`NatsClient::purge`] instead.
    pub fn end_log(&self, tenant: &str) {
        if let StoreHandle::Own(store) = self {
            store.end_log(tenant);
        }
    }

    /// Returns the bytes and the number of a tenant's messages in the log.
    #[must_use]
    pub fn log_of(&self, tenant: TenantId) -> (u64, u64) {
        match self {
            StoreHandle::Own(store) => store.log_of(tenant),
            StoreHandle::Shared(store) => store.log_of(tenant),
        }
    }

    /// Applies the tenants' log size limits.
    pub fn set_log_limits(&self, registry: &Registry, limits: &Limits) {
        match self {
            StoreHandle::Own(store) => store.set_log_limits(registry, limits),
            StoreHandle::Shared(store) => store.set_log_limits(registry, limits),
        }
    }

    /// The sequence at which a single node's log ends. `None` in a cluster.
    #[must_use]
    pub fn embedded_head(&self) -> Option<u64> {
        match self {
            StoreHandle::Own(store) => Some(store.head()),
            StoreHandle::Shared(_) => None,
        }
    }

    /// The position up to which this node has announced the log.
    pub fn log_end(&self) -> Position {
        match self {
            StoreHandle::Own(store) => store.log_end(),
            StoreHandle::Shared(store) => store.log().announced_end(),
        }
    }

    /// Replaces the streams of all tenants. A cluster's store reads them from the admin records.
    pub fn set_streams(&self, streams: &[StreamObject]) {
        if let StoreHandle::Own(store) = self {
            store.set_streams(streams);
        }
    }

    /// Like [`StoreHandle::set_streams`], for one tenant.
    pub fn set_streams_of(&self, tenant: &str, streams: &[StreamObject]) {
        if let StoreHandle::Own(store) = self {
            store.set_streams_of(tenant, streams);
        }
    }

    /// What is stored of each stream, by ID. `None` if the store does not respond.
    pub async fn history_use(&self) -> Option<Arc<BTreeMap<String, HistoryUse>>> {
        match self {
            StoreHandle::Own(store) => Some(Arc::new(store.history_use())),
            StoreHandle::Shared(store) => store.log().history_use().await.ok(),
        }
    }

    /// [`HistoryUse::evicted`] by ID, for only the streams that have lost a message. `None` if the store does not respond.
    pub async fn evictions(&self) -> Option<BTreeMap<String, Wall>> {
        match self {
            StoreHandle::Own(store) => Some(store.evictions()),
            StoreHandle::Shared(store) => {
                let usage = store.log().history_use().await.ok()?;
                let shortened = usage.iter().filter(|(_, usage)| usage.evicted != Wall(0));
                Some(shortened.map(|(id, usage)| (id.clone(), usage.evicted)).collect())
            }
        }
    }

    /// Log usage by tenant name.
    #[must_use]
    pub fn log_use(&self) -> BTreeMap<String, LogUse> {
        match self {
            StoreHandle::Own(store) => store.log_use(),
            StoreHandle::Shared(store) => store.log_use(),
        }
    }

    /// One tenant's entry of [`StoreHandle::log_use`], at a cost that does not grow with their number.
    pub fn log_use_of(&self, tenant: TenantId) -> LogUse {
        match self {
            StoreHandle::Own(store) => store.log_use_of(tenant),
            StoreHandle::Shared(store) => store.log().use_of(tenant),
        }
    }

    /// Whether to pause reading from publishers.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        match self {
            StoreHandle::Own(store) => store.is_congested(),
            StoreHandle::Shared(store) => store.is_congested(),
        }
    }

    /// Whether to pause reading from all clients.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        match self {
            StoreHandle::Own(store) => store.is_crowded(),
            StoreHandle::Shared(store) => store.is_crowded(),
        }
    }

    /// The store's current health.
    #[must_use]
    pub fn health(&self) -> StoreHealth {
        match self {
            StoreHandle::Own(store) => store.health(),
            StoreHandle::Shared(store) => store.health(),
        }
    }

    pub fn export(&self) -> &dyn mast_store::export::Export {
        match self {
            StoreHandle::Own(store) => store,
            StoreHandle::Shared(store) => store,
        }
    }

    /// The embedded store's counters. `None` in a cluster, where the NATS servers keep their own.
    #[must_use]
    pub fn stats(&self) -> Option<StoreStats> {
        match self {
            StoreHandle::Own(store) => Some(store.stats()),
            StoreHandle::Shared(_) => None,
        }
    }
}
