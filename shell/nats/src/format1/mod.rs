//! Format 1, in which one stream holds both messages and keys. The broker never runs on it: [`crate::log::upkeep::migrate`] converts
//! such a cluster at startup. The code stays because [`NatsStore::open`] and these modules are released API.

use super::api::{Api, ApiError};
use super::backend::Backend;
use super::feed::TenantCreationTimes;
use super::log::Log;
use super::open::{InitialState, connect_both, read_state, subjects_of};
use super::shared::{CommitOrigin, Request, Shared};
use super::startup::{Started, Startup};
use super::subjects::Kind;
use super::{NatsError, NatsOptions, NatsStore};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mast_base::sync::lock;
use mast_base::task;
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::store::partitioned::BacklogScope;
use mast_core::store::port::{Read, Refusal, Restored, Write};
use mast_core::store::position::Seq;
use mast_core::tenant::limits::Limits;
use mast_core::tenant::registry::Registry;
use mast_core::topic::Shapes;
use mast_store::{LogUse, Sink, TenantsOf};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::runtime::Handle;

mod batches;
pub mod bound;
pub mod feed;
pub mod reader;
pub mod scan;
pub mod shelf;
pub mod stream;
mod subjects;
pub mod usage;

/// Connects, creates or repairs the stream, and reads the records that concern all nodes.
///
/// # Errors
/// The store cannot be opened, for example because no server responds or the stream has incompatible settings.
pub async fn open(options: &NatsOptions) -> Result<InitialState, NatsError> {
    let (api, feed) = connect_both(options).await?;
    let subjects = subjects_of(&api, options);
    stream::prepare(&api, options, &subjects).await?;
    let mut found = read_state((api, feed), options, &["ret", "pub", "usage"]).await?;
    let records = (0..usage::RECORDS).filter_map(|number| found.kept.remove(&subjects.usage(number)));
    found.usage = records.map(|stored| stored.body).collect();
    Ok(found)
}

/// Spawns the store's tasks on the current runtime.
pub(super) async fn start(startup: Startup, sinks: Vec<Box<dyn Sink>>) -> Result<Started, NatsError> {
    let Startup { options, found, registry, restored, .. } = startup;
    let shared = Arc::new(Shared::new(options, found.api, registry, sinks, (found.head, &found.usage)));
    super::startup::note_restored(&shared, &restored);
    stream::measure(&shared).await;
    // Monitors the stream's free space.
    task::spawn(stream::watch(Arc::clone(&shared)));
    // Tells the other edges how much this one has written for each tenant.
    task::spawn(usage::report(Arc::clone(&shared)));
    // Consumes the stream and delivers its messages and shared keys to the shards.
    task::spawn(feed::run(Arc::clone(&shared), found.head + 1, TenantCreationTimes::read(&restored)));
    Ok(Started::new(Arc::clone(&shared), Arc::new(SingleStream(shared)), found.markers, restored))
}

impl NatsStore {
    /// Opens a store of format 1, which the broker itself no longer uses. Returns its keys and retained messages in order, then
    /// the head of the log. There is one sink per shard, and optionally one more for administration. Waits at most
    /// the start timeout for servers that are starting.
    ///
    /// # Errors
    /// The store cannot be opened, for example because no server responds or the stream has incompatible settings.
    pub fn open(
        options: NatsOptions,
        tenants: TenantsOf<'_>,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(NatsStore, Vec<Restored>), NatsError> {
        let copy = options.clone();
        let opening = async move { open(&copy).await };
        NatsStore::launch(opening, |found| Ok(start(Startup::new(options, found, tenants)?, sinks)))
    }
}

impl Shared {
    /// The state of a store of format 1 whose shards start at `head`. `usage` are the stream's records of log usage by tenant.
    #[must_use]
    pub fn new(
        options: NatsOptions,
        (api, feed): (Api, Api),
        registry: Registry,
        sinks: Vec<Box<dyn Sink>>,
        (head, usage): (u64, &[Bytes]),
    ) -> Shared {
        let usage = usage::Usage::new(options.max_age, (options.tenant_bytes, options.max_bytes), usage);
        let subjects = subjects_of(&api, &options);
        let shared = Shared::with_format(
            options,
            (api, feed),
            registry,
            sinks,
            head,
            subjects,
            &batches::MessagesAndKeys,
        );
        *lock(&shared.usage) = usage;
        shared
    }
}

/// The message storage of format 1: messages share the stream and the commit queues with the keys.
struct SingleStream(Arc<Shared>);

impl Backend for SingleStream {
    fn commit(&self, asker: CommitOrigin, writes: Vec<Write>) -> Result<(), Refusal> {
        self.0.push(Request { asker, writes })
    }

    fn start_read(self: Arc<Self>, runtime: &Handle, shard: ShardIx, op: OpId, read: Read, _: BacklogScope) {
        task::spawn_on(runtime, reader::serve(Arc::clone(&self.0), shard, op, read));
    }

    /// Every edge receives every message.
    fn set_interest(&self, _: ShardIx, _: TenantId, _: Shapes) {}

    /// Subjects contain the tenant's name, so the shared registry is enough.
    fn set_tenants(&self, _: &Registry) {}

    fn set_limits(&self, registry: &Registry, limits: &Limits) {
        lock(&self.0.usage).set_limits(registry, limits);
    }

    fn amount_of(&self, tenant: TenantId) -> (u64, u64) {
        self.0.registry.load().name(tenant).map_or((0, 0), |name| lock(&self.0.usage).of(name))
    }

    fn usage(&self) -> BTreeMap<String, LogUse> {
        lock(&self.0.usage).all()
    }

    fn purge_messages<'a>(&'a self, tenant: &'a str, before: Seq) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            for kind in [Kind::Log, Kind::Spill, Kind::Retained] {
                let request = json!({ "filter": self.0.subjects.tenant(kind, tenant), "seq": before.0 });
                self.0.api.stream_request("STREAM.PURGE", &request).await?;
            }
            Ok(())
        })
    }

    /// Edges do not register as readers.
    fn leave(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    fn log(&self) -> Option<&Log> {
        None
    }
}
