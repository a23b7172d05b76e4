//! The store of nodes that share one: a JetStream stream, in which each commit is an atomic batch.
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
pub mod feed;
mod feed_filter;
mod interest;
pub mod lane;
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
mod retained_copies;
pub mod ring;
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
    shared: Arc<Shared>,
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

/// Spawns the store's tasks and returns those of the lanes.
fn start(
    runtime: &Handle,
    options: NatsOptions,
    found: open::Found,
    (registry, restored): (Registry, &[Restored]),
    sinks: Vec<Box<dyn Sink>>,
) -> (Arc<Shared>, Vec<JoinHandle<()>>) {
    let shared = Arc::new(Shared::new(options, found.api, registry, sinks, (found.head, &found.usage)));
    for record in restored {
        if let Restored::Key { key, .. } = record {
            shared::lock(&shared.peers).record_seen(key, true);
        }
    }
    let begin = |(ix, last)| {
        let shared = shared.clone();
        runtime.spawn(async move {
            match Lane::open(shared.clone(), ix, last).await {
                Ok(lane) => lane.run().await,
                Err(error) => shared.trouble(&format!("lane {ix}"), Some(error.to_string())),
            }
        })
    };
    let lanes = found.markers.into_iter().enumerate().map(begin).collect();
    runtime.spawn(feed::run(shared.clone(), found.head + 1, feed::Births::read(restored)));
    runtime.spawn(feed::fences(shared.clone()));
    runtime.spawn(stream::watch(shared.clone()));
    runtime.spawn(usage::report(shared.clone()));
    (shared, lanes)
}

/// Opens a store on the current runtime and runs it until that ends. The simulator uses this to control time.
#[doc(hidden)]
pub async fn open_on_current_runtime(
    options: NatsOptions,
    registry: Registry,
    sinks: Vec<Box<dyn Sink>>,
) -> Result<NatsClient, NatsError> {
    let (mut found, runtime) = (open::open(&options).await?, Handle::current());
    let (registry, restored) = open::restore(&options, &mut found, &mut |_| Ok(registry.clone()))?;
    let (shared, _) = start(&runtime, options, found, (registry, &restored), sinks);
    Ok(NatsClient { shared, runtime })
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
        let threads =
            Builder::new_multi_thread().worker_threads(2).thread_name("mast-nats").enable_all().build();
        let runtime = threads.map_err(NatsError::Thread)?;
        let asked = options.clone();
        let found = wait(runtime.handle(), async move { open::open(&asked).await });
        let restored = found.and_then(|found| found).and_then(|mut found| {
            let (registry, restored) = open::restore(&options, &mut found, tenants)?;
            Ok((found, registry, restored))
        });
        let (found, registry, restored) = match restored {
            Ok(restored) => restored,
            Err(error) => {
                runtime.shutdown_background();
                return Err(error);
            }
        };
        let (shared, lanes) = start(runtime.handle(), options, found, (registry, &restored), sinks);
        Ok((NatsStore { shared, runtime: Some(runtime), lanes }, restored))
    }

    /// A handle for the shards.
    ///
    /// # Panics
    /// Never: the runtime ends with the store.
    #[must_use]
    pub fn client(&self) -> NatsClient {
        let runtime = self.runtime.as_ref().expect("it runs until the store is dropped").handle().clone();
        NatsClient { shared: self.shared.clone(), runtime }
    }

    /// Takes no more; commits whose end is not known by now are reported as unknown.
    pub fn shutdown(mut self) {
        self.stop();
    }

    fn stop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        self.shared.close();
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
