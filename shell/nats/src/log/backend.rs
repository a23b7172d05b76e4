//! Implements [`Backend`] for the partitioned log. The shards' handle to the store calls it to commit, read and purge
//! messages, and most methods only forward to [`Log`].

use super::Log;
use crate::api::ApiError;
use crate::backend::Backend;
use crate::shared::CommitOrigin;
use futures_util::future::BoxFuture;
use mast_base::sync::lock;
use mast_base::task;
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

impl Backend for Log {
    fn commit(&self, asker: CommitOrigin, writes: Vec<Write>) -> Result<(), Refusal> {
        Log::commit(self, asker, writes)
    }

    fn start_read(
        self: Arc<Self>,
        runtime: &Handle,
        shard: ShardIx,
        op: OpId,
        read: Read,
        scope: BacklogScope,
    ) {
        task::spawn_on(runtime, self.read(shard, op, read, scope));
    }

    fn set_interest(&self, shard: ShardIx, tenant: TenantId, shapes: Shapes) {
        Log::set_interest(self, shard, tenant, shapes);
    }

    fn set_tenants(&self, registry: &Registry) {
        lock(&self.catalog.tenants).register(registry);
    }

    fn set_limits(&self, registry: &Registry, limits: &Limits) {
        Log::set_limits(self, registry, limits);
    }

    fn amount_of(&self, tenant: TenantId) -> (u64, u64) {
        Log::amount_of(self, tenant)
    }

    fn usage(&self) -> BTreeMap<String, LogUse> {
        Log::usage(self)
    }

    fn purge_messages<'a>(&'a self, tenant: &'a str, _: Seq) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(self.purge(tenant))
    }

    fn leave(&self) -> BoxFuture<'_, ()> {
        self.close_intake();
        Box::pin(self.deregister())
    }

    fn log(&self) -> Option<&Log> {
        Some(self)
    }
}
