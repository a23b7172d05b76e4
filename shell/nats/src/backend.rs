//! The part of the cluster store that holds messages. Keys always go through the commit queues in [`super::lane`].

use super::api::ApiError;
use super::log::Log;
use super::shared::CommitOrigin;
use futures_util::future::BoxFuture;
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::store::partitioned::BacklogScope;
use mast_core::store::port::{Read, Refusal, Write};
use mast_core::store::position::Seq;
use mast_core::tenant::limits::Limits;
use mast_core::tenant::registry::Registry;
use mast_core::topic::Shapes;
use mast_store::LogUse;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::runtime::Handle;

/// Chosen when the store is opened. [`super::NatsClient`] documents the methods that it forwards.
pub(super) trait Backend: Send + Sync {
    fn commit(&self, asker: CommitOrigin, writes: Vec<Write>) -> Result<(), Refusal>;

    fn start_read(
        self: Arc<Self>,
        runtime: &Handle,
        shard: ShardIx,
        op: OpId,
        read: Read,
        scope: BacklogScope,
    );

    fn set_interest(&self, shard: ShardIx, tenant: TenantId, shapes: Shapes);

    fn set_tenants(&self, registry: &Registry);

    fn set_limits(&self, registry: &Registry, limits: &Limits);

    /// A tenant's stored bytes and messages.
    fn amount_of(&self, tenant: TenantId) -> (u64, u64);

    fn usage(&self) -> BTreeMap<String, LogUse>;

    /// Removes the messages of a tenant that is being deleted.
    fn purge_messages<'a>(&'a self, tenant: &'a str, before: Seq) -> BoxFuture<'a, Result<(), ApiError>>;

    /// Tells the other edges that this one is stopping.
    fn leave(&self) -> BoxFuture<'_, ()>;

    /// The partitioned log, for managing partitions, format levels and backups. `None` for format 1.
    fn log(&self) -> Option<&Log>;
}
