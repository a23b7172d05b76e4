//! The shards' handle to a store on JetStream.

use super::api::ApiError;
use super::shared::{Asker, Shared};
use super::{backend::Backend, records};
use crate::store::{LogUse, StoreHealth};
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::store::key::Key;
use mast_core::store::port::{Durability, Read, Refusal, Write};
use mast_core::store::position::Seq;
use mast_core::tenant::limits::Limits;
use mast_core::tenant::registry::Registry;
use mast_core::topic::Shapes;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::runtime::Handle;

/// What a request costs beside its bytes, about.
const REQUEST_OVERHEAD: usize = 128;

/// The shards' handle to a store on JetStream. No call waits for a server.
#[derive(Clone)]
pub struct NatsClient {
    pub(super) shared: Arc<Shared>,
    pub(super) runtime: Handle,
    pub(super) backend: Arc<dyn Backend>,
}

fn bytes_of(writes: &[Write]) -> usize {
    let each = writes.iter().map(|write| match write {
        Write::Append(append) => append.message.size(),
        Write::Put { key, value, .. } => key.as_bytes().len() + value.len(),
        Write::Delete { key, .. } | Write::Check { key, .. } => key.as_bytes().len(),
    });
    each.sum::<usize>() + REQUEST_OVERHEAD
}

impl NatsClient {
    /// Asks for a commit; its end is told to the sink of `shard`, under `op`. Commits of a shard apply in the order in
    /// which they were given. Every class is as durable as the stream: a majority of its replicas has it.
    ///
    /// # Errors
    /// Too much waits (callers heed [`NatsClient::is_congested`] long before) or the store is shut down: the commit is
    /// refused, and no event will come.
    pub fn commit(
        &self,
        shard: ShardIx,
        op: OpId,
        writes: Vec<Write>,
        _class: Durability,
    ) -> Result<(), Refusal> {
        let bytes = bytes_of(&writes);
        let asker = Asker { shard, op, bytes, place: 0, more: false };
        self.backend.commit(asker, writes)
    }

    /// Asks for a read; the answer goes to the sink of `shard`, under `op`.
    ///
    /// # Errors
    /// The store is shut down: no event will come.
    pub fn read(&self, shard: ShardIx, op: OpId, read: Read) -> Result<(), Refusal> {
        if *self.shared.closed.borrow() {
            return Err(Refusal::Unavailable);
        }
        Arc::clone(&self.backend).start_read(&self.runtime, shard, op, read);
        Ok(())
    }

    /// Sets the topics of a tenant that a shard needs. The store need not announce others.
    pub fn set_interest(&self, shard: ShardIx, tenant: TenantId, shapes: Shapes) {
        self.backend.set_interest(shard, tenant, shapes);
    }

    pub(crate) fn log(&self) -> Option<&super::log::Log> {
        self.backend.log()
    }

    /// Raises the number of partitions, and returns whether that succeeded. For the simulator.
    #[doc(hidden)]
    pub async fn set_partitions(&self, count: u16) -> bool {
        match self.log() {
            Some(log) => log.set_partitions(count).await.is_ok(),
            None => false,
        }
    }

    /// Takes in the node's tenants from now on. A commit with a message of a tenant that is not among them is refused,
    /// and such messages of other nodes are passed over.
    pub fn set_tenants(&self, registry: &Registry) {
        self.backend.set_tenants(registry);
        self.shared.registry.store(Arc::new(registry.clone()));
        self.shared.registered.notify_waiters();
    }

    /// True if publishers should be read no further for now: what waits is over half of a bound.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.shared.is_congested()
    }

    /// True if nobody should be read any further for now.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.shared.is_crowded()
    }

    /// How the store is.
    #[must_use]
    pub fn health(&self) -> StoreHealth {
        self.shared.health()
    }

    /// Bytes and messages that the log holds of a tenant, as far as this node was told.
    #[must_use]
    pub fn log_of(&self, tenant: TenantId) -> (u64, u64) {
        self.backend.amount_of(tenant)
    }

    /// Bytes in the log, and how often a limit on them was met, by tenant; of those that have any of it.
    #[must_use]
    pub fn log_use(&self) -> BTreeMap<String, LogUse> {
        self.backend.usage()
    }

    /// Puts tenants' own limits on the bytes of their messages in force.
    pub fn set_log_limits(&self, registry: &Registry, limits: &Limits) {
        self.backend.set_limits(registry, limits);
    }

    /// The connection to the servers, for what is not kept.
    #[must_use]
    pub fn connection(&self) -> async_nats::Client {
        self.shared.api.client.clone()
    }

    /// Counts what [`NatsClient::connection`] dropped because it came faster than it was taken.
    #[must_use]
    pub fn missed(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.shared.api.missed)
    }

    /// Waits until what was sent over [`NatsClient::connection`] has come to the servers that hold the stream. False if they do
    /// not answer.
    pub async fn has_crossed(&self) -> bool {
        self.shared.api.is_there().await
    }

    /// First token of all subjects.
    #[must_use]
    pub fn root(&self) -> &str {
        &self.shared.options.root
    }

    /// JetStream's description of the stream.
    ///
    /// # Errors
    /// Why there is none now.
    pub async fn stream_info(&self) -> Result<Value, ApiError> {
        self.shared.api.ask_stream("STREAM.INFO", &Value::Null).await
    }

    /// All keys that are stored under a tenant's name.
    ///
    /// # Errors
    /// The stream cannot be read now.
    pub async fn keys_of(&self, tenant: &str) -> Result<Vec<Key>, Refusal> {
        let (shared, tenant) = (self.shared.clone(), tenant.to_owned());
        let read = self.runtime.spawn(async move { records::of_tenant(&shared, &tenant).await });
        read.await.unwrap_or(None).ok_or(Refusal::Unavailable)
    }

    /// Waits until all shards and administration were told of everything that any node had reported as done before this was
    /// asked. Gives a place behind all that; `None` once the store is closed.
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

    /// Removes all that lies before a place under a tenant's name: messages, retained ones and keys. Nobody is told.
    ///
    /// # Errors
    /// The stream cannot take it now, and may have removed a part.
    pub async fn purge(&self, tenant: &str, before: Seq) -> Result<(), Refusal> {
        if let Err(error) = self.backend.purge_messages(tenant, before).await {
            tracing::warn!(%error, tenant, "store: cannot remove a tenant's messages");
            return Err(Refusal::Unavailable);
        }
        for filter in self.shared.subjects.keys_of(tenant) {
            let what = json!({ "filter": filter, "seq": before.0 });
            if let Err(error) = self.shared.api.ask_stream("STREAM.PURGE", &what).await {
                tracing::warn!(%error, filter, "store: cannot remove a tenant's remaining data");
                return Err(Refusal::Unavailable);
            }
        }
        Ok(())
    }
}
