//! What a broker stands on. In a process that is [`Machine`]: threads, the system's clocks and random source, a disk. A
//! simulation brings another one, and everything above stays as it is.

use crate::clock::Clock;
use crate::store::files::os::OsFiles;
use crate::store::{Sink, Store, StoreClient, StoreError, StoreOptions, TenantsOf};
use mast_core::store::port::Restored;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::thread::JoinHandle;

/// All that a shard does from its start to its end, to be begun where it is to live: on a `LocalSet`.
pub type Life = Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// Gives a shard a thread and a runtime of its own.
///
/// # Errors
/// The operating system refuses the thread.
pub fn on_thread(name: String, life: Life) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name).spawn(move || {
        if let Some(runtime) = shard_runtime() {
            runtime.block_on(life());
        }
    })
}

/// Builds the runtime of the calling shard thread. A failure is logged; the thread then ends, which fails the start.
pub(crate) fn shard_runtime() -> Option<tokio::runtime::LocalRuntime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .enable_time()
        .event_interval(61)
        .build_local(Default::default())
        .inspect_err(|error| tracing::error!(%error, "a shard's runtime did not start"))
        .ok()
}

/// See the module.
pub trait Platform {
    /// The clock of the process that starts.
    fn clock(&self) -> Clock;

    /// 64 bits that nobody can guess.
    ///
    /// # Errors
    /// There are none to have.
    fn entropy(&self) -> io::Result<u64>;

    /// Lets a shard live until its process ends; gives the thread, if it has one of its own.
    ///
    /// # Errors
    /// The operating system refuses the thread.
    fn run_shard(&self, name: String, life: Life) -> io::Result<Option<JoinHandle<()>>>;

    /// Whether [`Platform::run_shard`] gives each shard a thread of the operating system, as [`on_thread`] does.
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

/// An embedded store at work.
pub trait RunningStore: Send {
    /// A handle for the shards.
    fn client(&self) -> StoreClient;

    /// Takes no more, finishes what waits and writes a last checkpoint. It may wait for the disk.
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
        crate::entropy::entropy()
    }

    fn run_shard(&self, name: String, life: Life) -> io::Result<Option<JoinHandle<()>>> {
        on_thread(name, life).map(Some)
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
