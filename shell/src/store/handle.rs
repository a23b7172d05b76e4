//! The store that a process works with: its own, or one that it shares with the other nodes of a cluster.

use super::{LogUse, StoreClient, StoreHealth, StoreStats};
use crate::nats::NatsClient;
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::store::key::Key;
use mast_core::store::port::{Durability, Read, Refusal, Write};
use mast_core::store::position::Position;
use mast_core::tenant::limits::Limits;
use mast_core::tenant::registry::Registry;
use mast_core::topic::Shapes;
use std::collections::BTreeMap;

/// A handle to either. No call waits for disk or network.
#[derive(Clone)]
pub enum StoreHandle {
    /// The embedded store of this process.
    Own(StoreClient),
    /// The stream of the cluster.
    Shared(NatsClient),
}

impl StoreHandle {
    /// Asks for a commit; its end is told to the sink of `shard`, under `op`.
    ///
    /// # Errors
    /// The commit is refused at once, and no event will come.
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

    /// Asks for a read; the answer goes to the sink of `shard`, under `op`.
    ///
    /// # Errors
    /// The store is shut down: no event will come.
    pub fn read(&self, shard: ShardIx, op: OpId, read: Read) -> Result<(), Refusal> {
        match self {
            StoreHandle::Own(store) => store.read(shard, op, read),
            StoreHandle::Shared(store) => store.read(shard, op, read),
        }
    }

    /// Tells how far a shard still needs a tenant's log. A shared log goes by age: sessions of other nodes, and of nodes that
    /// are gone, need it too.
    pub fn set_floor(&self, shard: ShardIx, tenant: TenantId, floor: Option<Position>) {
        if let StoreHandle::Own(store) = self {
            store.set_floor(shard, tenant, floor);
        }
    }

    /// Sets the topics of a tenant that a shard needs from the cluster.
    pub(crate) fn set_interest(&self, shard: ShardIx, tenant: TenantId, shapes: Shapes) {
        if let StoreHandle::Shared(store) = self {
            store.set_interest(shard, tenant, shapes);
        }
    }

    /// Takes in the node's tenants from now on.
    pub fn set_tenants(&self, registry: &Registry) {
        match self {
            StoreHandle::Own(store) => store.set_tenants(registry),
            StoreHandle::Shared(store) => store.set_tenants(registry),
        }
    }

    /// All keys that are stored under a tenant's name.
    ///
    /// # Errors
    /// The store cannot tell now.
    pub async fn keys_of(&self, tenant: &str) -> Result<Vec<Key>, Refusal> {
        match self {
            StoreHandle::Own(store) => store.keys_of(tenant).await,
            StoreHandle::Shared(store) => store.keys_of(tenant).await,
        }
    }

    /// The tenant of this name has ended: nothing that the log holds under it is read again. From a shared log its
    /// messages are removed by one node for all ([`NatsClient::purge`]).
    pub fn end_log(&self, tenant: &str) {
        if let StoreHandle::Own(store) = self {
            store.end_log(tenant);
        }
    }

    /// Bytes and messages that the log holds of a tenant.
    #[must_use]
    pub fn log_of(&self, tenant: TenantId) -> (u64, u64) {
        match self {
            StoreHandle::Own(store) => store.log_of(tenant),
            StoreHandle::Shared(store) => store.log_of(tenant),
        }
    }

    /// Puts tenants' own limits on the bytes of their messages in force.
    pub fn set_log_limits(&self, registry: &Registry, limits: &Limits) {
        match self {
            StoreHandle::Own(store) => store.set_log_limits(registry, limits),
            StoreHandle::Shared(store) => store.set_log_limits(registry, limits),
        }
    }

    /// Bytes in the log, and how often a limit on them was met, by tenant.
    #[must_use]
    pub fn log_use(&self) -> BTreeMap<String, LogUse> {
        match self {
            StoreHandle::Own(store) => store.log_use(),
            StoreHandle::Shared(store) => store.log_use(),
        }
    }

    /// True if publishers should be read no further for now.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        match self {
            StoreHandle::Own(store) => store.is_congested(),
            StoreHandle::Shared(store) => store.is_congested(),
        }
    }

    /// True if nobody should be read any further for now.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        match self {
            StoreHandle::Own(store) => store.is_crowded(),
            StoreHandle::Shared(store) => store.is_crowded(),
        }
    }

    /// How the store is.
    #[must_use]
    pub fn health(&self) -> StoreHealth {
        match self {
            StoreHandle::Own(store) => store.health(),
            StoreHandle::Shared(store) => store.health(),
        }
    }

    pub(crate) fn export(&self) -> &dyn super::export::Export {
        match self {
            StoreHandle::Own(store) => store,
            StoreHandle::Shared(store) => store,
        }
    }

    /// Counters of the embedded store; a shared one has its own, in the servers.
    #[must_use]
    pub fn stats(&self) -> Option<StoreStats> {
        match self {
            StoreHandle::Own(store) => Some(store.stats()),
            StoreHandle::Shared(_) => None,
        }
    }
}
