//! Assembles the store, and provides a version without threads that works only when called, for deterministic tests.

use super::damage::DamageTracker;
use super::downtime::{DowntimeFile, HEARTBEAT_MS, MIN_OUTAGE_MS};
use super::engine::Engine;
use super::engine::direct::Handover;
use super::error::StoreError;
use super::files::{Files, Lock};
use super::journal::Journal;
use super::maintenance::Maintenance;
use super::open::{AdminRecord, TenantsOf};
use super::options::StoreOptions;
use super::segment::name;
use super::shared::{Queue, Shared, Sink, SinkState, StoreHealth, WakeSignal};
use super::stats::{Counters, add};
use super::steady_clock::SteadyClock;
use super::tail::Discarded;
use super::{DirectWriter, StoreClient, open, reader};
use crate::read_queue::ReadQueue;
use arc_swap::ArcSwap;
use mast_core::store::port::Restored;
use mast_core::tenant::registry::Registry;
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

/// The parts of an opened store.
pub(super) struct Parts {
    pub shared: Arc<Shared>,
    pub engine: Engine,
    pub maintenance: Maintenance,
    pub lock: Box<dyn Lock>,
    pub restored: Vec<Restored>,
}

/// Opens a store and starts a new segment.
pub(super) fn open_parts(
    mut options: StoreOptions,
    files: Arc<dyn Files>,
    tenants: TenantsOf<'_>,
    sinks: Vec<Box<dyn Sink>>,
) -> Result<Parts, StoreError> {
    options.check()?;
    let lock = files.lock().map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => StoreError::Locked { place: files.describe("lock") },
        _ => StoreError::Io { place: files.describe("lock"), what: "lock", source },
    })?;
    let counters = Arc::new(Counters::default());
    let shards = options.shards.min(sinks.len());
    let mut registry = Registry::default();
    let mut load_tenants = |records: &[AdminRecord]| {
        registry = tenants(records)?;
        Ok(registry.clone())
    };
    let (mut opened, revisions) = open::recover(&files, &options, &mut load_tenants, shards, &counters)?;
    if let Some(discarded) = Discarded::find(&*files, &opened)? {
        discarded.log();
    }
    let mut clock = SteadyClock::resume(&*files, &opened.index, (options.clock)());
    clock.log_step();
    options.clock = clock.convert(options.clock);
    let last_write = opened.index.segments.values().next_back().map(|segment| segment.wall);
    let (downtime_file, downtime) = DowntimeFile::resume(&*files, last_write, (options.clock)());
    clock.set_downtime(downtime);
    // `link` describes the new segment and where the previous one ends. The head is the last sequence written.
    let head = opened.link.base - 1;
    let sinks = sinks.into_iter().map(|sink| Mutex::new(SinkState { sink, announced: head })).collect();
    let health = StoreHealth {
        writable: true,
        unknown_tenants: opened.unknown.clone(),
        // The maintenance thread measures this only later, and 0 would raise the disk alarm.
        free_bytes: files.free_bytes().unwrap_or_default(),
        ..StoreHealth::default()
    };
    let shared = Arc::new(Shared {
        queue: Queue::new(options.queue_count, options.queue_bytes).congested_at(options.congestion_bytes),
        reads: ReadQueue::default(),
        maintenance_signal: WakeSignal::default(),
        sinks,
        index: Mutex::new(opened.index),
        spare: Mutex::new(None),
        health: Mutex::new(health),
        damage: DamageTracker::default(),
        low_space: AtomicBool::new(false),
        space: super::admission::Space::new(Arc::clone(opened.state.usage())),
        broken: AtomicBool::new(false),
        checkpoint_overdue: AtomicBool::new(false),
        checkpoint_far_behind: AtomicBool::new(false),
        covers: AtomicU64::new(opened.covers),
        head: AtomicU64::new(head),
        counters,
        checkpoint: opened.state.checkpoint(),
        recent_retained: super::retained::Recent::of(&opened.changes),
        checkpoints_requested: AtomicU64::new(0),
        checkpoints_served: AtomicU64::new(0),
        checkpoint_failure: ArcSwap::default(),
        clock: Mutex::new(clock),
        downtime_file: Mutex::new(downtime_file),
        needs: Default::default(),
        erasing: Default::default(),
        engine: Default::default(),
        direct_writes: AtomicU64::new(0),
        max_age: Mutex::new(options.trim.max_age),
        options,
        files: files.clone(),
        registry: ArcSwap::from_pointee(registry),
    });
    shared.save_clock();
    // This precedes the new segment, after which the journal no longer shows the outage.
    shared.save_downtime(HEARTBEAT_MS);
    sync_last_segment(&*files, opened.link.prev_id)?;
    let path = files.describe(&name(opened.link.id));
    let start = Journal::start(shared.clone(), &opened.link);
    let journal =
        start.map_err(|source| StoreError::Io { place: path, what: "start the segment", source })?;
    truncate_last_segment(&*files, opened.link.prev_id, opened.link.prev_end)?;
    if opened.link.prev_id == 0 {
        // No other segment refers to the first, so its loss would look like a new store.
        opened.state.list_segments(&[opened.link.id])?;
    }
    add(&shared.counters.keys, revisions.len() as u64);
    let engine = Engine::with_revisions(shared.clone(), journal, revisions, opened.changes);
    let maintenance = Maintenance::new(shared.clone(), opened.state);
    Ok(Parts { shared, engine, maintenance, lock, restored: opened.restored })
}

/// Syncs the last segment. A killed process can leave groups that are only in the page cache. The next segment's header
/// is about to record that they exist, so a later power failure would make them look damaged.
fn sync_last_segment(files: &dyn Files, id: u64) -> Result<(), StoreError> {
    if id == 0 {
        return Ok(());
    }
    let synced = files.open(&name(id)).and_then(|file| file.sync_data());
    synced.map_err(|source| StoreError::Io { place: files.describe(&name(id)), what: "sync", source })
}

/// Releases the last segment's unused preallocated space. Its successor must already record where it ends.
fn truncate_last_segment(files: &dyn Files, id: u64, end: u64) -> Result<(), StoreError> {
    if id == 0 {
        return Ok(());
    }
    let path = || files.describe(&name(id));
    let cut = files.open(&name(id)).and_then(|f| if f.len()? > end { f.set_len(end) } else { Ok(()) });
    cut.map_err(|source| StoreError::Io { place: path(), what: "shorten", source })
}

/// Syncs the journal and writes a final checkpoint. If that fails, the next startup replays the journal.
pub(super) fn finish(mut engine: Engine, mut maintenance: Maintenance) {
    maintenance.shared.save_clock();
    maintenance.shared.save_downtime(MIN_OUTAGE_MS);
    if engine.sync().is_ok() {
        let _written: bool = maintenance.checkpoint(&mut DirectWriter(&mut engine));
    }
}

/// A store without threads, which works only when its methods are called.
pub struct InlineStore {
    shared: Arc<Shared>,
    engine: Engine,
    maintenance: Maintenance,
    _lock: Box<dyn Lock>,
}

impl InlineStore {
    /// Opens or creates the store in `files`, with one sink per shard, and starts no threads. Also returns the stored
    /// state: keys and retained messages in order, then the head of the log.
    ///
    /// # Errors
    /// The directory is in use, its data is damaged or has an unknown format, the options are inconsistent, or opening
    /// fails with another [`StoreError`].
    pub fn open(
        options: StoreOptions,
        files: Arc<dyn Files>,
        registry: Registry,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(InlineStore, Vec<Restored>), StoreError> {
        InlineStore::open_with(options, files, &mut |_| Ok(registry.clone()), sinks)
    }

    /// Like [`InlineStore::open`], but `tenants` derives the registry from the stored admin records.
    ///
    /// # Errors
    /// The directory is in use, its data is damaged or has an unknown format, the options are inconsistent, or opening
    /// fails with another [`StoreError`].
    pub fn open_with(
        options: StoreOptions,
        files: Arc<dyn Files>,
        tenants: TenantsOf<'_>,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(InlineStore, Vec<Restored>), StoreError> {
        let Parts { shared, mut engine, maintenance, lock, restored } =
            open_parts(options, files, tenants, sinks)?;
        engine.enable_direct();
        Ok((InlineStore { shared, engine, maintenance, _lock: lock }, restored))
    }

    /// A handle for the shards.
    #[must_use]
    pub fn client(&self) -> StoreClient {
        StoreClient::new(self.shared.clone())
    }

    /// Handles all queued commits as one batch, then all queued reads.
    pub fn pump(&mut self) {
        let mut requests = VecDeque::new();
        self.shared.queue.take(&mut requests);
        if self.engine.takes_directly(&requests)
            && self.engine.start_direct(&mut requests) == Handover::NotNeeded
        {
            // The turn does what remains, as the writer thread would.
            let (Handover::Needed | Handover::NotNeeded) = self.engine.poll_direct();
        }
        self.engine.turn(&mut requests);
        while let Some(read) = self.shared.reads.take() {
            reader::serve(&self.shared, read);
        }
    }

    /// Runs the maintenance work that is due.
    pub fn tick(&mut self) {
        self.maintenance.tick(&mut DirectWriter(&mut self.engine));
    }

    /// Writes a checkpoint now. Returns true on success.
    pub fn checkpoint(&mut self) -> bool {
        self.maintenance.checkpoint(&mut DirectWriter(&mut self.engine))
    }

    /// Finishes the queued requests, syncs and writes a final checkpoint.
    pub fn shutdown(mut self) {
        self.shared.queue.close();
        self.shared.reads.close();
        self.pump();
        finish(self.engine, self.maintenance);
    }
}
