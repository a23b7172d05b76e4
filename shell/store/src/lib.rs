//! The embedded store of the all-in-one role. An append-only journal is both the message log and the only point of
//! durability. Keyed state is also written to a checkpoint file.
//!
//! The store implements the port in [`mast_core::store::port`], with the single partition 0. Each append, put and
//! delete takes the next sequence. A check takes none, so a commit that only checks completes with the previous
//! sequence.
//!
//! There are three threads. The writer combines all queued commits into one write and one sync, the reader serves
//! reads, and the maintenance thread writes checkpoints, trims the log and prepares spare segments.
//! At a low rate, a shard starts a synced write itself while the writer sleeps (`engine/direct.rs`).
//! [`inline::InlineStore`] does the same work without threads.
//!
//! A `Synced` commit waits for its batch to be synced. A `Stored` commit waits for the write, and also for the sync if
//! its batch has a `Synced` commit, because events are delivered in sequence order. `Memory` is treated as `Stored`:
//! the write takes microseconds and keeps all commits in one order.
//!
//! Terms used in this module and its children:
//! - A *segment* is one preallocated file of the journal. Only the *active* segment is written; earlier ones are
//!   *sealed*.
//! - A *spare* is a file that is preallocated or recycled in advance, so that starting the next segment is fast.
//! - A *group* is one commit as stored in a segment: a header and its records. It is unrelated to shared subscriptions.
//! - A *sequence* is a record's number in the journal. A key's *revision* is the sequence of its last write.
//! - The checkpoint *covers* the journal up to a sequence: it has the keys and retained messages as of that point.
//! - The *log* consists of the journal's messages that sessions may still read. *Trimming* removes the oldest from it.
//!   A message is *live* until it is trimmed.
//! - A *spilled* message is stored only for specific sessions, such as a slow consumer whose queue overflowed.
//! - *Compaction* copies the live messages of a mostly empty segment to the active one, so that it can be freed.
//! - A *sink* is the callback through which a shard receives the store's events.
//!
//! This crate touches only its data directory, through [`files`], and opens no socket.

mod admission;
pub mod check;
mod checkpoint;
mod checkpoint_schedule;
pub mod checkpoint_usage;
pub mod client;
mod current_keys;
mod damage;
mod downtime;
pub mod engine;
mod erasing;
pub mod error;
pub mod export;
pub mod files;
mod gaps;
mod history;
pub mod index;
pub mod inline;
pub mod journal;
mod largest_queues;
pub mod loader;
pub mod maintenance;
pub mod open;
pub mod options;
mod own_messages;
mod pages;
mod parallel;
pub mod read_queue;
pub mod reader;
pub mod record;
pub mod release;
mod retained;
mod retained_check;
mod revisions;
mod room;
pub mod salvage;
pub mod segment;
pub mod shared;
mod shared_engine;
pub mod sidecar;
mod startup_tables;
pub mod state;
pub mod stats;
mod steady_clock;
pub(crate) mod tail;

pub use client::{LogUse, StoreClient};
pub use error::StoreError;
pub use inline::InlineStore;
pub use open::{AdminRecord, TenantsOf};
pub use options::{Clock, StoreOptions};
pub use shared::{Event, Room, Sink, StoreHealth};
pub use stats::StoreStats;

use engine::Engine;
use files::{Files, Lock};
use maintenance::{Maintenance, WriterRequests};
use mast_core::store::port::Restored;
use mast_core::tenant::registry::Registry;
use shared::{MovedRecord, Shared};
use state::Changes;
use std::sync::Arc;
use std::thread::JoinHandle;

/// A running store. Dropping it shuts it down.
pub struct Store {
    shared: Arc<Shared>,
    threads: Option<Threads>,
    /// Held until everything is written.
    _lock: Box<dyn Lock>,
}

struct Threads {
    writer: JoinHandle<Option<Engine>>,
    reader: JoinHandle<()>,
    maintenance: JoinHandle<Maintenance>,
}

/// Calls the writer's state directly, when no writer thread is running.
struct DirectWriter<'a>(&'a mut Engine);

impl WriterRequests for DirectWriter<'_> {
    fn changes(&mut self) -> Option<Changes> {
        self.0.take_changes()
    }

    fn move_records(&mut self, from: u64, records: Vec<MovedRecord>) -> bool {
        self.0.move_records(from, &records)
    }

    fn recover(&mut self) {
        self.0.recover();
    }
}

impl Store {
    /// Opens or creates the store in `files`, with one sink per shard. Also returns the stored state: keys and retained
    /// messages in order, then the head of the log.
    ///
    /// # Errors
    /// The directory is in use, its data is damaged or has an unknown format, the options are inconsistent, a file
    /// operation fails, or a thread cannot be started.
    pub fn open(
        options: StoreOptions,
        files: Arc<dyn Files>,
        registry: Registry,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(Store, Vec<Restored>), StoreError> {
        Store::open_with(options, files, &mut |_| Ok(registry.clone()), sinks)
    }

    /// Like [`Store::open`], but `tenants` derives the registry from the stored admin records.
    ///
    /// # Errors
    /// The directory is in use, its data is damaged or has an unknown format, the options are inconsistent, a file
    /// operation fails, or a thread cannot be started. An error from `tenants` is passed on.
    pub fn open_with(
        options: StoreOptions,
        files: Arc<dyn Files>,
        tenants: TenantsOf<'_>,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(Store, Vec<Restored>), StoreError> {
        let parts = inline::open_parts(options, files, tenants, sinks)?;
        let inline::Parts { shared, engine, maintenance, lock, restored } = parts;
        let for_writer = shared.clone();
        let for_reader = shared.clone();
        let spawn = |name: &str| std::thread::Builder::new().name(name.to_owned());
        shared_engine::install(&shared, engine);
        let writer = spawn("mast-store").spawn(move || shared_engine::run_writer(&for_writer));
        let writer = writer.inspect_err(|_| shared.engine.clear()).map_err(StoreError::Thread)?;
        let reader = spawn("mast-store-read").spawn(move || reader::run(&for_reader));
        let reader = reader.map_err(StoreError::Thread)?;
        let maintenance =
            spawn("mast-store-keep").spawn(move || maintenance.run()).map_err(StoreError::Thread)?;
        let threads = Some(Threads { writer, reader, maintenance });
        Ok((Store { shared, threads, _lock: lock }, restored))
    }

    /// A handle for the shards.
    #[must_use]
    pub fn client(&self) -> StoreClient {
        StoreClient::new(self.shared.clone())
    }

    /// Stops accepting requests, finishes the queued ones, stops the threads and writes a final checkpoint.
    pub fn shutdown(mut self) {
        self.stop();
    }

    fn stop(&mut self) {
        let Some(threads) = self.threads.take() else { return };
        self.shared.queue.close();
        self.shared.reads.close();
        let engine = threads.writer.join();
        let read = threads.reader.join();
        self.shared.maintenance_signal.close();
        let maintenance = threads.maintenance.join();
        match (engine, maintenance, read) {
            (Ok(Some(engine)), Ok(maintenance), Ok(())) => inline::finish(engine, maintenance),
            // A thread panicked, so its state may be inconsistent. Skip the checkpoint: the journal has everything that
            // was acknowledged.
            (Ok(None) | Err(_), _, _) | (_, Err(_), _) | (_, _, Err(_)) => {}
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.stop();
    }
}
