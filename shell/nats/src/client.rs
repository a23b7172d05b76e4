//! The shards' handle to a store on JetStream.

use super::LinkFigures;
use super::api::ApiError;
use super::log::Log;
use super::records;
use super::shared::{CommitOrigin, Shared};
use mast_base::task;
use mast_core::ids::{OpId, SessionUid, ShardIx, TenantId};
use mast_core::store::key::Key;
use mast_core::store::port::{Durability, Refusal, Write};
use mast_core::store::position::Seq;
use mast_core::store::read::Read;
use mast_core::tenant::limits::Limits;
use mast_core::tenant::registry::Registry;
use mast_core::topic::Shapes;
use mast_store::client::bytes_of;
use mast_store::{LogUse, StoreHealth};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::runtime::Handle;

/// The shards' handle to a store on JetStream. No call waits for a server.
#[derive(Clone)]
pub struct NatsClient {
    pub(super) shared: Arc<Shared>,
    pub(super) runtime: Handle,
    pub(super) log: Arc<Log>,
}

impl NatsClient {
    /// Queues a commit. Its result goes to the sink of `shard`, tagged with `op`. A shard's commits apply in submission
    /// order. Every durability class means the same here: a majority of the stream's replicas has stored the commit.
    ///
    /// # Errors
    /// The queue is full (callers should back off much earlier, at [`NatsClient::is_congested`]) or the store is shut down.
    /// No event follows.
    pub fn commit(
        &self,
        shard: ShardIx,
        op: OpId,
        writes: Vec<Write>,
        _class: Durability,
    ) -> Result<(), Refusal> {
        let bytes = bytes_of(&writes);
        let asker = CommitOrigin { shard, op, bytes, place: 0, more: false };
        self.log.commit(asker, writes)
    }

    /// Starts a read. Its result goes to the sink of `shard`, tagged with `op`.
    ///
    /// # Errors
    /// The store is shut down. No event follows.
    pub fn read(&self, shard: ShardIx, op: OpId, read: Read) -> Result<(), Refusal> {
        if *self.shared.closed.borrow() {
            return Err(Refusal::Unavailable);
        }
        task::spawn_on(&self.runtime, Arc::clone(&self.log).read(shard, op, read));
        Ok(())
    }

    /// Sets the topics of a tenant that a shard needs. The store need not announce others.
    pub fn set_interest(&self, shard: ShardIx, tenant: TenantId, shapes: Shapes) {
        self.log.set_interest(shard, tenant, shapes);
    }

    /// The partitioned log, for managing partitions, format levels and backups.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Raises the number of partitions, and returns whether that succeeded. For the simulator.
    pub async fn set_partitions(&self, count: u16) -> bool {
        self.log.set_partitions(count, None).await.is_ok()
    }

    /// Replaces the set of tenants that this node serves. Commits with another tenant's message are refused, and such
    /// messages from other nodes are skipped.
    pub fn set_tenants(&self, registry: &Registry) {
        self.log.set_tenants(registry);
        self.shared.registry.store(Arc::new(registry.clone()));
        self.shared.registered.notify_waiters();
    }

    /// Whether to stop reading from publishers, because the commit queue is over half full.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.is_congested_for_all() || self.held_bytes() > self.shared.options.queue_bytes / 4
    }

    /// Like [`NatsClient::is_congested`], for callers that also ask [`NatsClient::holds_back`].
    pub fn is_congested_for_all(&self) -> bool {
        self.shared.is_congested()
    }

    /// Whether to stop reading from a client, because too much of it or its tenant waits to be admitted. `publisher` is
    /// `None` if it has not published yet.
    pub fn holds_back(&self, tenant: TenantId, publisher: Option<SessionUid>) -> bool {
        self.log.holds_back(tenant, publisher)
    }

    /// The size of the commits that wait to be admitted.
    pub fn held_bytes(&self) -> usize {
        self.log.held_bytes()
    }

    pub fn link_figures(&self) -> LinkFigures {
        self.shared.api.link().map(|link| link.figures()).unwrap_or_default()
    }

    /// Whether to stop reading from all clients, because the commit queue is over three quarters full.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.shared.is_crowded()
    }

    /// The store's current health.
    #[must_use]
    pub fn health(&self) -> StoreHealth {
        self.shared.health()
    }

    /// A tenant's bytes and messages in the log, as far as this node knows.
    #[must_use]
    pub fn log_of(&self, tenant: TenantId) -> (u64, u64) {
        self.log.amount_of(tenant)
    }

    /// The log usage and limit hits of each tenant that has messages or a limit.
    #[must_use]
    pub fn log_use(&self) -> BTreeMap<String, LogUse> {
        self.log.usage()
    }

    /// Applies the per-tenant limits on log bytes.
    pub fn set_log_limits(&self, registry: &Registry, limits: &Limits) {
        self.log.set_limits(registry, limits);
    }

    /// The NATS connection, for messages that are not stored.
    #[must_use]
    pub fn connection(&self) -> super::Connection {
        self.shared.api.client.clone()
    }

    /// The number of messages that [`NatsClient::connection`] dropped because a subscriber was too slow.
    #[must_use]
    pub fn missed(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.shared.api.missed)
    }

    /// Waits until everything sent over [`NatsClient::connection`] has reached the servers that host the stream. Returns
    /// false if they do not respond.
    pub async fn has_crossed(&self) -> bool {
        self.shared.api.is_reachable().await
    }

    /// First token of all subjects.
    #[must_use]
    pub fn root(&self) -> &str {
        &self.shared.options.root
    }

    /// JetStream's description of the stream.
    ///
    /// # Errors
    /// The request failed.
    pub async fn stream_info(&self) -> Result<Value, ApiError> {
        self.shared.api.stream_request("STREAM.INFO", &Value::Null).await
    }

    /// All keys that are stored under a tenant's name.
    ///
    /// # Errors
    /// The stream cannot be read now.
    pub async fn keys_of(&self, tenant: &str) -> Result<Vec<Key>, Refusal> {
        let shared = self.shared.clone();
        let tenant = tenant.to_owned();
        let read = task::spawn_on(&self.runtime, async move { records::of_tenant(&shared, &tenant).await });
        read.await.unwrap_or(None).ok_or(Refusal::Unavailable)
    }

    /// Waits until every commit that any node acknowledged before this call has been announced to all shards and to
    /// administration. Returns a sequence after those commits, or `None` if the store is closed.
    pub async fn barrier(&self) -> Option<Seq> {
        self.shared.barrier().await.map(Seq)
    }

    /// Invalidates the batches that other edges have in transit, except for the `confirmed` edges.
    ///
    /// # Errors
    /// The stream is unavailable, or one of those edges wrote meanwhile. The call can be repeated.
    pub async fn fence_lanes(&self, confirmed: &BTreeSet<String>) -> Result<(), ApiError> {
        super::deletions::fence_lanes(&self.shared, confirmed).await
    }

    /// Deletes a tenant's messages, retained messages and keys below the sequence `before`. The deletions are not
    /// announced.
    ///
    /// # Errors
    /// The stream is unavailable. Some of the data may have been deleted.
    pub async fn purge(&self, tenant: &str, before: Seq) -> Result<(), Refusal> {
        if let Err(error) = self.log.purge(tenant).await {
            mast_base::warn!(%error, tenant, "store: cannot remove a tenant's messages");
            return Err(Refusal::Unavailable);
        }
        for filter in self.shared.subjects.keys_of(tenant) {
            let request = json!({ "filter": filter, "seq": before.0 });
            if let Err(error) = self.shared.api.stream_request("STREAM.PURGE", &request).await {
                mast_base::warn!(%error, filter, "store: cannot remove a tenant's remaining data");
                return Err(Refusal::Unavailable);
            }
        }
        if let Err(error) = self.log.purge_moved_keys(tenant, before.0).await {
            mast_base::warn!(%error, tenant, "store: cannot remove a tenant's moved keys");
            return Err(Refusal::Unavailable);
        }
        Ok(())
    }
}
