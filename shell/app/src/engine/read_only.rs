//! Opens a store on a disk that is too full to start a segment or write a checkpoint. All writes stay in memory.

use mast_base::clock::Clock;
use mast_config::Config;
use mast_core::store::port::Restored;
use mast_runtime::platform::ShardMain;
use mast_runtime::platform::{Machine, Platform, RunningStore};
use mast_store::files::os::OsFiles;
use mast_store::files::overlay::OverlayFiles;
use mast_store::files::{Files, Lock};
use mast_store::{Sink, Store, StoreClient, StoreError, StoreOptions, TenantsOf, state};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

/// Whether opening the store in `dir` could run out of space: it takes a segment and a spare, and the checkpoint can double.
pub(super) fn is_short_of_space(config: &Config, dir: &Path) -> io::Result<bool> {
    let checkpoint = dir.join(state::FILE).metadata()?.len();
    let needed = [config.store.reserve_bytes, 2 * config.store.segment_size, checkpoint];
    Ok(OsFiles::new(dir)?.free_bytes()? < needed.into_iter().fold(0, u64::saturating_add))
}

pub(super) struct ReadOnly;

struct LockedStore {
    store: Store,
    _lock: Box<dyn Lock>,
}

impl RunningStore for LockedStore {
    fn client(&self) -> StoreClient {
        self.store.client()
    }

    fn shutdown(self: Box<Self>) {
        drop(self);
    }
}

impl Platform for ReadOnly {
    fn clock(&self) -> Clock {
        Machine.clock()
    }

    fn entropy(&self) -> io::Result<u64> {
        Machine.entropy()
    }

    fn run_shard(&self, name: String, life: ShardMain) -> io::Result<Option<JoinHandle<()>>> {
        Machine.run_shard(name, life)
    }

    fn open_store(
        &self,
        dir: &Path,
        mut options: StoreOptions,
        tenants: TenantsOf<'_>,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(Box<dyn RunningStore>, Vec<Restored>), StoreError> {
        let failed = |source: io::Error| match (source.kind(), dir.display().to_string()) {
            (io::ErrorKind::WouldBlock, place) => StoreError::Locked { place },
            (_, place) => StoreError::Io { place, what: "open", source },
        };
        let files = OsFiles::new(dir).map_err(failed)?;
        let lock = files.lock().map_err(failed)?;
        // Compaction would copy messages into memory.
        options.clean_percent = 0;
        let files = Arc::new(OverlayFiles::new(Arc::new(files)));
        let (store, restored) = Store::open_with(options, files, tenants, sinks)?;
        Ok((Box::new(LockedStore { store, _lock: lock }), restored))
    }
}
