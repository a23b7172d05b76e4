//! The cluster store, on JetStream (docs/adr/0005 and 0007). It runs on its own threads.
//!
//! This module writes keys to the state bucket: [`plan`] turns commits into a batch, [`lane`]
//! sends it until its outcome is known, [`feed`] announces every edge's writes to the shards, and [`records`] reads keys.
//! Messages go to the partitioned `log`. [`bus`] carries QoS 0 and other inter-node messages over core NATS.
//! `link` keeps all of that from overfilling a slow link.
//!
//! Terms used throughout:
//!
//! - An *edge* is a node that serves MQTT clients. Its *shards* send commits and reads to this store.
//! - The *state bucket* is the KV bucket that holds sessions, subscriptions, cursors and admin records.
//! - A *feed* consumes a stream and *announces* its writes, that is, delivers them to all shards of the edge in order.
//! - A *sink* receives the store's events for one shard.
//! - A *lane* is one of the store's ordered commit queues.
//! - A *spilled* message is stored for specific sessions only, such as a slow consumer's overflow.
//! - A *marker* is the last message of an atomic batch. It shows afterwards whether that batch was stored.
//! - A *barrier* waits until this edge has announced everything that any edge stored earlier. To pass one, the edge
//!   writes a small message, its *fence*, and waits until its feed reads that back.
//! - To *fence* a writer is something else: to overwrite the subject on which its batches are conditional, so that they
//!   fail.
//!
//! This crate talks to NATS and to the shards' mailboxes. It touches no client socket and starts no server.

pub mod api;
pub mod bus;
mod bus_channels;
pub mod client;
pub mod cluster_id;
pub mod cluster_record;
mod connection;
mod deletions;
pub mod error;
pub mod external;
mod fault;
pub mod feed;
mod incoming;
pub mod lane;
pub mod leaf;
mod link;
pub mod log;
mod missed_groups;
mod moved_keys;
pub mod open;
pub mod options;
pub mod ordered;
pub mod pace;
mod packs;
mod peers;
pub mod plan;
pub mod records;
mod refusal;
mod replies;
pub mod ring;
mod room;
pub mod shared;
mod startup;
pub mod subjects;
pub mod timeout;
mod tombstones;
pub mod version;
pub mod wire;

pub use client::NatsClient;
pub use connection::{Connection, Subscription, Transport};
pub use error::NatsError;
pub use link::relay::serve_relay_in_memory;
pub use link::{LinkFigures, relay::serve_relay};
pub use log::{LogSettings, upkeep::core_janitor::serve_janitor_in_memory};
pub use options::NatsOptions;
pub use startup::{open_in_memory, open_on_current_runtime};

use futures_util::future::join_all;
use mast_base::task;
use mast_core::store::port::Restored;
use mast_store::{Sink, TenantsOf};
use startup::{Started, Startup};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

/// How long shutdown waits for the commit queues to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// A running store. Dropping it shuts it down.
pub struct NatsStore {
    client: NatsClient,
    runtime: Option<Runtime>,
    lanes: Vec<JoinHandle<()>>,
}

/// Two threads wake each other for most messages. That pays off only if the shards and nats-server leave a CPU for each.
fn thread_count() -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    if cpus > 2 { 2 } else { 1 }
}

/// Runs `work` on the runtime and waits for it. The caller may itself be a task of another runtime.
fn wait<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, NatsError> {
    let (sender, done) = std::sync::mpsc::sync_channel(1);
    // Sending fails only if the caller no longer waits.
    task::spawn_on(runtime, async move { drop(sender.send(work.await)) });
    done.recv().map_err(|_| NatsError::Thread(io::Error::other("a task of the store panicked")))
}

impl NatsStore {
    /// Connects, and creates or repairs the buckets and partitions. Returns the keys that
    /// all nodes follow, then the head of the log. There is one sink per shard, and optionally one more for administration.
    /// Waits at most the start timeout for servers that are starting.
    ///
    /// # Errors
    /// The servers cannot be reached or are too old, the options, streams or admin records are unusable, the data must be
    /// migrated first, or the threads cannot start.
    pub fn open(
        options: NatsOptions,
        settings: LogSettings,
        tenants: TenantsOf<'_>,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(NatsStore, Vec<Restored>), NatsError> {
        let threads = Builder::new_multi_thread()
            .worker_threads(thread_count())
            .thread_name("mast-nats")
            .on_thread_park(mast_obs::reclaim::release_memory_if_due)
            .enable_all()
            .build();
        let runtime = threads.map_err(NatsError::Thread)?;
        let copy = (options.clone(), settings.clone());
        let opening =
            async move { open::open_buckets(open::connect_both(&copy.0).await?, &copy.0, &copy.1).await };
        let started = wait(runtime.handle(), opening).flatten().and_then(|found| {
            wait(runtime.handle(), Startup::new(options, found, tenants)?.start(settings, sinks))?
        });
        match started {
            Ok(Started { client, lanes, restored }) => {
                let log = Arc::clone(&client.log);
                task::spawn_on(runtime.handle(), async move { log.forget_departed_edges().await });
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

    /// Stops accepting commits. Those still in progress are reported as unknown.
    pub fn shutdown(mut self) {
        self.stop();
    }

    fn stop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        self.client.shared.close();
        let log = Arc::clone(&self.client.log);
        drop(wait(
            runtime.handle(),
            async move { tokio::time::timeout(SHUTDOWN_TIMEOUT / 2, log.leave()).await },
        ));
        // Each lane reports its unfinished commits before it stops.
        let lanes = std::mem::take(&mut self.lanes);
        let ended =
            wait(runtime.handle(), async { tokio::time::timeout(SHUTDOWN_TIMEOUT, join_all(lanes)).await });
        if !matches!(ended, Ok(Ok(_))) {
            mast_base::warn!("store: timed out waiting for a commit queue to stop");
        }
        runtime.shutdown_background();
    }
}

impl Drop for NatsStore {
    fn drop(&mut self) {
        self.stop();
    }
}
