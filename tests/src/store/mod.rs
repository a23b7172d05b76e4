//! Adapts the embedded store to the contract: [`Threaded`] runs it with its threads on real files, and [`Inline`] without
//! threads on a simulated disk. [`shared`] and [`relative`] adapt the cluster store.
//!
//! A *floor*, or low-water mark, is the log position up to which messages are no longer needed. A *sink* receives the
//! store's events for one shard.

mod collector;
pub mod dir;
pub mod history;
pub mod relative;
pub mod shared;

use crate::contract::{StoreEvent, StoreUnderTest, TENANTS};
pub use collector::EventCollector;
use dir::TempDir;
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::store::port::{Durability, Restored, Write};
use mast_core::store::position::Position;
use mast_core::store::read::Read;
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_store::files::Files;
use mast_store::files::fault::FaultFiles;
use mast_store::files::os::OsFiles;
use mast_store::{InlineStore, Store, StoreClient, StoreOptions};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A clock that moves only when a test sets it.
#[derive(Clone, Default)]
pub struct TestClock(Arc<AtomicU64>);

impl TestClock {
    /// A clock that shows `ms` milliseconds since the Unix epoch.
    #[must_use]
    pub fn at(ms: u64) -> TestClock {
        let clock = TestClock::default();
        clock.set(ms);
        clock
    }

    /// Sets the time, in milliseconds since the Unix epoch.
    pub fn set(&self, ms: u64) {
        self.0.store(ms, Ordering::SeqCst);
    }

    /// The clock in the form that the store options take.
    #[must_use]
    pub fn clock(&self) -> mast_store::Clock {
        let clock = self.0.clone();
        Arc::new(move || Wall(clock.load(Ordering::SeqCst)))
    }
}

/// Options for tests: small segments, and no delay before checkpoints or trimming.
#[must_use]
pub fn options(clock: &TestClock) -> StoreOptions {
    let mut options = StoreOptions::new(clock.clock(), 0x5A17);
    options.segment_bytes = 64 << 10;
    options.max_commit_bytes = 32 << 10;
    options.batch_bytes = 16 << 10;
    options.ring_bytes = 4 << 10;
    options.state_cache_bytes = 1 << 20;
    options.min_free_bytes = 0;
    options.checkpoint_interval = Duration::ZERO;
    options.trim_interval = Duration::ZERO;
    options.trim.min_retention = Duration::ZERO;
    options
}

/// The tenants of the contract.
#[must_use]
pub fn registry() -> Registry {
    Registry::new(&TENANTS).expect("the tenant names are valid")
}

/// The store with its threads, on real files.
pub struct Threaded {
    /// The running store.
    pub store: Option<Store>,
    /// The handle of the running store.
    pub client: StoreClient,
    collector: EventCollector,
    /// The number of operations submitted so far.
    submitted: u64,
    dir: TempDir,
    clock: TestClock,
}

/// Marks the operations that only wait for earlier ones.
const BARRIER: u32 = u32::MAX;

impl Threaded {
    /// Opens an empty store in a new directory.
    #[must_use]
    pub fn start() -> Threaded {
        let (dir, clock, collector) = (TempDir::new(), TestClock::at(1000), EventCollector::default());
        let (store, _) = Threaded::open(&dir, &clock, &collector);
        let client = store.client();
        Threaded { store: Some(store), client, collector, submitted: 0, dir, clock }
    }

    fn open(dir: &TempDir, clock: &TestClock, collector: &EventCollector) -> (Store, Vec<Restored>) {
        let files = OsFiles::new(dir.path()).expect("a directory");
        Store::open(options(clock), Arc::new(files), registry(), collector.sinks()).expect("the store opens")
    }
}

impl StoreUnderTest for Threaded {
    fn commit(&mut self, shard: ShardIx, op: OpId, writes: Vec<Write>, class: Durability) {
        self.submitted += 1;
        self.client.commit(shard, op, writes, class).expect("the queue has room");
    }

    fn read(&mut self, shard: ShardIx, op: OpId, read: Read) {
        self.submitted += 1;
        self.client.read(shard, op, read).expect("the store is open");
    }

    fn set_floor(&mut self, shard: ShardIx, tenant: TenantId, floor: Option<Position>) {
        self.client.set_floor(shard, tenant, floor);
    }

    fn trim(&mut self) {
        // Wait for two maintenance rounds, because the first may have started before this call.
        let rounds = self.client.stats().maintenance_rounds + 2;
        while self.client.stats().maintenance_rounds < rounds {
            self.client.wake_maintenance();
            std::thread::yield_now();
        }
    }

    fn take_events(&mut self, shard: ShardIx) -> Vec<StoreEvent> {
        self.collector.wait(self.submitted);
        // The last batch may not have reached the other shards yet. It has once a later, empty commit completes.
        let op = OpId { idx: BARRIER, generation: BARRIER };
        self.commit(shard, op, Vec::new(), Durability::Synced);
        self.collector.wait(self.submitted);
        let events = self.collector.take(shard).into_iter();
        events.filter(|t| !matches!(t, StoreEvent::Commit(o, _) if o.idx == BARRIER)).collect()
    }

    fn reopen(&mut self) -> Vec<Restored> {
        if let Some(store) = self.store.take() {
            store.shutdown();
        }
        let (store, restored) = Threaded::open(&self.dir, &self.clock, &self.collector);
        self.client = store.client();
        self.store = Some(store);
        restored
    }
}

/// The store without threads, on a simulated disk that can inject faults.
pub struct Inline {
    /// The running store.
    pub store: Option<InlineStore>,
    /// The handle of the running store.
    pub client: StoreClient,
    /// The simulated disk.
    pub files: FaultFiles,
    /// Collects the events that the store sends to the shards.
    pub collector: EventCollector,
    /// The store's clock.
    pub clock: TestClock,
    /// The store's options.
    pub options: StoreOptions,
    /// Whether reopening shuts the store down cleanly. If not, it simulates a kill.
    pub clean: bool,
}

impl Inline {
    /// Opens a store on an empty disk.
    #[must_use]
    pub fn start(clean: bool) -> Inline {
        let files = FaultFiles::new(256 << 20);
        files.set_recording(false);
        let clock = TestClock::at(1000);
        Inline::on(files, options(&clock), clock, clean)
    }

    /// Opens the store on `files`.
    #[must_use]
    pub fn on(files: FaultFiles, options: StoreOptions, clock: TestClock, clean: bool) -> Inline {
        let collector = EventCollector::default();
        let disk: Arc<dyn Files> = Arc::new(files.clone());
        let opened = InlineStore::open(options.clone(), disk, registry(), collector.sinks());
        let (store, _) = opened.expect("the store opens");
        let client = store.client();
        Inline { store: Some(store), client, files, collector, clock, options, clean }
    }

    /// The running store.
    pub fn running(&mut self) -> &mut InlineStore {
        self.store.as_mut().expect("the store is open")
    }
}

impl StoreUnderTest for Inline {
    fn commit(&mut self, shard: ShardIx, op: OpId, writes: Vec<Write>, class: Durability) {
        self.client.commit(shard, op, writes, class).expect("the queue has room");
    }

    fn read(&mut self, shard: ShardIx, op: OpId, read: Read) {
        self.client.read(shard, op, read).expect("the store is open");
    }

    fn set_floor(&mut self, shard: ShardIx, tenant: TenantId, floor: Option<Position>) {
        self.client.set_floor(shard, tenant, floor);
    }

    fn trim(&mut self) {
        self.running().tick();
        // This tick writes a checkpoint. Without one, trimmed messages could reappear after a kill.
        self.running().tick();
    }

    fn take_events(&mut self, shard: ShardIx) -> Vec<StoreEvent> {
        self.running().pump();
        self.collector.take(shard)
    }

    fn reopen(&mut self) -> Vec<Restored> {
        if let Some(store) = self.store.take() {
            if self.clean {
                store.shutdown();
            } else {
                // Simulate a kill: continue on a copy of the disk, which the old store can no longer write to.
                self.files = self.files.copy();
                self.files.set_recording(false);
            }
        }
        let disk: Arc<dyn Files> = Arc::new(self.files.clone());
        let opened = InlineStore::open(self.options.clone(), disk, registry(), self.collector.sinks());
        let (store, restored) = opened.expect("the store opens again");
        self.client = store.client();
        self.store = Some(store);
        restored
    }
}
