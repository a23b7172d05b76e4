//! The broker's simulated machine: no threads, the simulation's clock, and an in-memory disk that can lose unsynced
//! data in a crash. The embedded store is the real one, driven by a task instead of its own threads.

use mast_base::clock::Clock;
use mast_core::store::port::Restored;
use mast_core::time::Wall;
use mast_runtime::platform::ShardMain;
use mast_runtime::platform::{Platform, RunningStore};
use mast_sim::draw::Draw;
use mast_store::files::fault::FaultFiles;
use mast_store::{InlineStore, Sink, StoreClient, StoreError, StoreOptions, TenantsOf};
use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// The wall clock at the start of the simulation.
const EPOCH_MS: u64 = 1_800_000_000_000;
/// Maximum duration of a write and its sync.
const MAX_SYNC_MS: u64 = 12;

/// The platform for one run of the broker process.
pub struct Simulated {
    pub disk: FaultFiles,
    pub draw: RefCell<Draw>,
}

impl Platform for Simulated {
    fn clock(&self) -> Clock {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        Clock::simulated(Wall(EPOCH_MS + elapsed.as_millis() as u64))
    }

    fn entropy(&self) -> io::Result<u64> {
        Ok(self.draw.borrow_mut().bits())
    }

    fn run_shard(&self, _: String, life: ShardMain) -> io::Result<Option<JoinHandle<()>>> {
        tokio::task::spawn_local(life());
        Ok(None)
    }

    fn open_store(
        &self,
        _: &Path,
        options: StoreOptions,
        tenants: TenantsOf<'_>,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(Box<dyn RunningStore>, Vec<Restored>), StoreError> {
        let files = Arc::new(self.disk.clone());
        let (store, restored) = InlineStore::open_with(options, files, tenants, sinks)?;
        let client = store.client();
        let store = Arc::new(Mutex::new(Some(store)));
        let delays = Draw::new(self.draw.borrow_mut().bits(), 0);
        tokio::task::spawn_local(drive_store(Arc::clone(&store), delays));
        Ok((Box::new(StoreHandle { store, client }), restored))
    }
}

type SharedStore = Arc<Mutex<Option<InlineStore>>>;

fn lock(store: &SharedStore) -> MutexGuard<'_, Option<InlineStore>> {
    store.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Performs the store's pending work at random intervals, until the store is shut down.
async fn drive_store(store: SharedStore, mut delays: Draw) {
    loop {
        tokio::time::sleep(Duration::from_millis(1 + delays.delay(MAX_SYNC_MS))).await;
        let mut store = lock(&store);
        let Some(store) = store.as_mut() else { return };
        store.pump();
        store.tick();
    }
}

/// The engine's handle to the store.
struct StoreHandle {
    store: SharedStore,
    client: StoreClient,
}

impl RunningStore for StoreHandle {
    fn client(&self) -> StoreClient {
        self.client.clone()
    }

    fn shutdown(self: Box<Self>) {
        if let Some(store) = lock(&self.store).take() {
            store.shutdown();
        }
    }
}
