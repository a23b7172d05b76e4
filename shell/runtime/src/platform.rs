//! The environment that a broker runs in: threads, clocks, a random source and a disk. [`Machine`] is the real one. A
//! simulation supplies its own, and runs the rest of the broker unchanged.

use mast_base::clock::Clock;
use mast_core::store::port::Restored;
use mast_store::files::os::OsFiles;
use mast_store::{Sink, Store, StoreClient, StoreError, StoreOptions, TenantsOf};
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::thread::JoinHandle;

/// Creates the future that runs a shard from start to end. Call it on the shard's thread, inside a `LocalSet` or local
/// runtime.
pub type ShardMain = Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// Runs a shard on a new thread with its own runtime.
///
/// # Errors
/// The operating system refuses the thread.
pub fn on_thread(name: String, main: ShardMain) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name).spawn(move || {
        if let Some(runtime) = shard_runtime() {
            runtime.block_on(main());
        }
    })
}

/// Builds the runtime of the calling shard thread. A failure is logged; the thread then ends, which fails the start.
pub fn shard_runtime() -> Option<tokio::runtime::LocalRuntime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .enable_time()
        .event_interval(61)
        .build_local(Default::default())
        .inspect_err(|error| mast_base::error!(%error, "a shard's runtime did not start"))
        .ok()
}

/// The services that a broker needs from its environment.
pub trait Platform {
    /// The clock for a broker that is starting.
    fn clock(&self) -> Clock;

    /// 64 unpredictable bits.
    ///
    /// # Errors
    /// The random source fails.
    fn entropy(&self) -> io::Result<u64>;

    /// Starts a shard. Returns its thread, if it has one of its own.
    ///
    /// # Errors
    /// The operating system refuses the thread.
    fn run_shard(&self, name: String, main: ShardMain) -> io::Result<Option<JoinHandle<()>>>;

    /// Whether [`Platform::run_shard`] gives each shard an operating system thread, as [`on_thread`] does.
    fn has_threads(&self) -> bool {
        false
    }

    /// Whether the broker may unmap the program's code to save memory. That discards a debugger's breakpoints, so a broker
    /// inside another program does not.
    fn owns_process(&self) -> bool {
        true
    }

    /// Opens the embedded store of a directory; see [`Store::open_with`].
    ///
    /// # Errors
    /// See [`StoreError`].
    fn open_store(
        &self,
        dir: &Path,
        options: StoreOptions,
        tenants: TenantsOf<'_>,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(Box<dyn RunningStore>, Vec<Restored>), StoreError>;
}

/// An open single-node store.
pub trait RunningStore: Send {
    /// A handle for the shards.
    fn client(&self) -> StoreClient;

    /// Stops accepting requests, completes the queued ones and writes a final checkpoint. It may block on the disk.
    fn shutdown(self: Box<Self>);
}

impl RunningStore for Store {
    fn client(&self) -> StoreClient {
        Store::client(self)
    }

    fn shutdown(self: Box<Self>) {
        Store::shutdown(*self);
    }
}

/// The machine that the process runs on.
#[derive(Clone, Copy, Debug)]
pub struct Machine;

impl Platform for Machine {
    fn clock(&self) -> Clock {
        Clock::new()
    }

    fn entropy(&self) -> io::Result<u64> {
        mast_base::entropy::entropy()
    }

    fn run_shard(&self, name: String, main: ShardMain) -> io::Result<Option<JoinHandle<()>>> {
        on_thread(name, main).map(Some)
    }

    fn has_threads(&self) -> bool {
        true
    }

    fn open_store(
        &self,
        dir: &Path,
        options: StoreOptions,
        tenants: TenantsOf<'_>,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(Box<dyn RunningStore>, Vec<Restored>), StoreError> {
        let place = || dir.display().to_string();
        let files =
            OsFiles::new(dir).map_err(|source| StoreError::Io { place: place(), what: "open", source })?;
        let (store, restored) = Store::open_with(options, Arc::new(files), tenants, sinks)?;
        Ok((Box::new(store), restored))
    }
}
