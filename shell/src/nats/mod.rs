//! The cluster's store on JetStream. An edge keeps its keys in a KV bucket through this module, and its messages in the
//! partitioned `log`. [`NatsStore::open`] opens format 1 instead: one stream for both, in which each commit is an atomic batch.
//!
//! It answers the port in [`mast_core::store::port`] as ADR 5 describes. [`subjects`] and [`wire`] say what lies in the
//! stream, [`plan`] how commits become a batch, [`lane`] how a batch is sent until its end is known, [`feed`] how every node is
//! told of what all of them wrote; [`reader`], [`scan`] and [`records`] answer reads. The store has threads of its own.
//!
//! ```no_run
//! # use mast::nats::{NatsOptions, NatsStore};
//! # fn example(clock: mast::store::Clock, registry: mast_core::tenant::registry::Registry, sinks: Vec<Box<dyn mast::store::Sink>>) {
//! let options = NatsOptions::new(&["nats://127.0.0.1:4222"], "node-1", clock);
//! let (store, restored) = NatsStore::open(options, &mut |_| Ok(registry.clone()), sinks).expect("a stream");
//! let client = store.client(); // `commit`, `read`, `is_congested`, `health`, `set_tenants`
//! # }
//! ```

use mast_core::tenant::registry::Registry;
pub mod api;
pub mod bound;
pub mod bus;
pub mod client;
pub(crate) mod cluster_record;
mod deletions;
pub mod error;
pub(crate) mod external;
mod fault;
pub mod feed;
pub mod lane;
pub(crate) mod log;
pub mod open;
pub mod options;
pub mod ordered;
pub mod pace;
mod packs;
pub mod patience;
mod peers;
pub mod plan;
pub mod reader;
pub mod records;
mod refusal;
pub mod ring;
mod room;
pub mod scan;
pub mod shared;
pub mod shelf;
pub mod stream;
pub mod subjects;
mod tombstones;
pub mod usage;
pub mod wire;

pub use client::NatsClient;
pub use error::NatsError;
#[doc(hidden)]
pub use log::LogSettings;
pub use options::NatsOptions;

use crate::store::{Sink, TenantsOf};
use futures_util::future::join_all;
use lane::Lane;
use mast_core::store::port::Restored;
use shared::Shared;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

/// How long closing waits for the lanes.
const END: Duration = Duration::from_secs(2);

/// A running store. Dropping it shuts it down.
pub struct NatsStore {
    client: NatsClient,
    runtime: Option<Runtime>,
    lanes: Vec<JoinHandle<()>>,
}

/// Runs `work` on the runtime and waits for it. The caller may itself be a task of another runtime.
fn wait<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, NatsError> {
    let (sender, done) = std::sync::mpsc::sync_channel(1);
    // If the caller is gone, nobody wants to know.
    runtime.spawn(async move { drop(sender.send(work.await)) });
    done.recv().map_err(|_| NatsError::Thread(io::Error::other("a task of the store panicked")))
}

/// What was read at startup.
struct Startup {
    options: NatsOptions,
    log: Option<LogSettings>,
    found: open::Found,
    records: Vec<wire::Stored>,
    registry: Registry,
    restored: Vec<Restored>,
}

impl Startup {
    fn new(
        options: NatsOptions,
        log: Option<LogSettings>,
        mut found: open::Found,
        tenants: TenantsOf<'_>,
    ) -> Result<Startup, NatsError> {
        let records = found.kept.values().filter(|_| log.is_some()).cloned().collect();
        let (registry, restored) = open::restore(&options, &mut found, tenants)?;
        Ok(Startup { options, log, found, records, registry, restored })
    }

    /// Spawns the store's tasks, and returns those of the lanes.
    async fn start(
        self,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(NatsClient, Vec<JoinHandle<()>>, Vec<Restored>), NatsError> {
        let Startup { options, log, found, records, registry, mut restored } = self;
        let shared = Arc::new(Shared::new(options, found.api, registry, sinks, (found.head, &found.usage)));
        for record in &restored {
            if let Restored::Key { key, value, .. } = record {
                shared::lock(&shared.peers).record_seen(key, true);
                feed::note_ending(&shared, key, value);
            }
        }
        let log = if let Some(settings) = log {
            let started = log::Log::start(shared.clone(), settings, &records, &mut restored).await;
            Some(started.map_err(|error| NatsError::Stream {
                name: shared.api.stream().to_owned(),
                reason: error.to_string(),
            })?)
        } else {
            stream::measure(&shared).await;
            tokio::spawn(stream::watch(shared.clone()));
            tokio::spawn(usage::report(shared.clone()));
            None
        };
        let begin = |(ix, last)| {
            let shared = shared.clone();
            tokio::spawn(async move {
                match Lane::open(shared.clone(), ix, last).await {
                    Ok(lane) => lane.run().await,
                    Err(error) => shared.trouble(&format!("lane {ix}"), Some(error.to_string())),
                }
            })
        };
        let lanes = found.markers.into_iter().enumerate().map(begin).collect();
        tokio::spawn(feed::run(shared.clone(), found.head + 1, feed::Births::read(&restored)));
        tokio::spawn(feed::fences(shared.clone()));
        Ok((NatsClient { shared, runtime: Handle::current(), log }, lanes, restored))
    }
}

/// Opens a store on the current runtime and runs it until that ends. The simulator uses this to control time.
#[doc(hidden)]
pub async fn open_on_current_runtime(
    options: NatsOptions,
    log: Option<LogSettings>,
    registry: Registry,
    sinks: Vec<Box<dyn Sink>>,
) -> Result<NatsClient, NatsError> {
    let found = open::open_with(&options, log.as_ref()).await?;
    let startup = Startup::new(options, log, found, &mut |_| Ok(registry.clone()))?;
    Ok(startup.start(sinks).await?.0)
}

impl NatsStore {
    /// Connects, makes or repairs the stream, and reads what it keeps for all nodes: keys and retained messages in order, then
    /// the head of the log. There is one sink per shard; a further one may serve administration. Waits at most
    /// `start_patience` for servers that are starting.
    ///
    /// # Errors
    /// See [`NatsError`].
    pub fn open(
        options: NatsOptions,
        tenants: TenantsOf<'_>,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(NatsStore, Vec<Restored>), NatsError> {
        NatsStore::open_with(options, None, tenants, sinks)
    }

    /// With `log`, opens a partitioned store, migrating one of format 1.
    pub(crate) fn open_with(
        options: NatsOptions,
        log: Option<LogSettings>,
        tenants: TenantsOf<'_>,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(NatsStore, Vec<Restored>), NatsError> {
        let threads =
            Builder::new_multi_thread().worker_threads(2).thread_name("mast-nats").enable_all().build();
        let runtime = threads.map_err(NatsError::Thread)?;
        let asked = (options.clone(), log.clone());
        let found = wait(runtime.handle(), async move { open::open_with(&asked.0, asked.1.as_ref()).await })
            .flatten();
        match found.and_then(|found| {
            wait(runtime.handle(), Startup::new(options, log, found, tenants)?.start(sinks))?
        }) {
            Ok((client, lanes, restored)) => {
                Ok((NatsStore { client, runtime: Some(runtime), lanes }, restored))
            }
            Err(error) => {
                runtime.shutdown_background();
                Err(error)
            }
        }
    }

    /// A handle for the shards.
    pub fn client(&self) -> NatsClient {
        self.client.clone()
    }

    /// Takes no more; commits whose end is not known by now are reported as unknown.
    pub fn shutdown(mut self) {
        self.stop();
    }

    fn stop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        self.client.shared.close();
        if let Some(log) = self.client.log.clone() {
            drop(wait(runtime.handle(), async move { tokio::time::timeout(END / 2, log.leave()).await }));
        }
        // The lanes report what they have under way.
        let lanes = std::mem::take(&mut self.lanes);
        let ended = wait(runtime.handle(), async { tokio::time::timeout(END, join_all(lanes)).await });
        if !matches!(ended, Ok(Ok(_))) {
            tracing::warn!("store: timed out waiting for a commit queue to stop");
        }
        runtime.shutdown_background();
    }
}

impl Drop for NatsStore {
    fn drop(&mut self) {
        self.stop();
    }
}
