//! The platform of an embedded broker: the real machine, but with shard threads that can be stopped.

use mast_base::clock::Clock;
use mast_core::store::port::Restored;
use mast_runtime::platform::{Machine, Platform, RunningStore, ShardMain, shard_runtime};
use mast_store::{Sink, StoreError, StoreOptions, TenantsOf};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock, mpsc};
use std::thread::JoinHandle;
use tokio::sync::watch;

/// Dropping this stops the shard threads and waits for them. Drop the [`EmbeddedPlatform`] first.
pub(super) struct ShardThreads {
    stop: watch::Sender<bool>,
    /// Disconnects when the last thread has dropped its runtime. The engine owns the threads' join handles.
    running: mpsc::Receiver<!>,
    store_locked: Arc<AtomicBool>,
}

pub(super) struct EmbeddedPlatform {
    stop: watch::Receiver<bool>,
    running: mpsc::Sender<!>,
    /// Each thread holds a read lock while it polls tasks.
    polling: Arc<RwLock<()>>,
    store_locked: Arc<AtomicBool>,
}

impl ShardThreads {
    pub fn new() -> (ShardThreads, EmbeddedPlatform) {
        let ((stop, stopped), (alive, running)) = (watch::channel(false), mpsc::channel());
        let store_locked = Arc::default();
        let threads = ShardThreads { stop, running, store_locked: Arc::clone(&store_locked) };
        (threads, EmbeddedPlatform { stop: stopped, running: alive, polling: Arc::default(), store_locked })
    }

    /// Whether the start failed because another broker has the store open. The engine reports its errors only as text.
    pub fn store_was_locked(&self) -> bool {
        self.store_locked.load(Ordering::Relaxed)
    }
}

impl Drop for ShardThreads {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        let Err(mpsc::RecvError) = self.running.recv();
    }
}

impl Platform for EmbeddedPlatform {
    fn clock(&self) -> Clock {
        Machine.clock()
    }

    fn entropy(&self) -> io::Result<u64> {
        Machine.entropy()
    }

    fn run_shard(&self, name: String, main: ShardMain) -> io::Result<Option<JoinHandle<()>>> {
        let (mut stop, running, polling) =
            (self.stop.clone(), self.running.clone(), Arc::clone(&self.polling));
        let run = move || {
            let _running = running;
            let Some(runtime) = shard_runtime() else { return };
            let is_polling = polling.read();
            runtime.block_on(async {
                tokio::select! {
                    () = main() => {}
                    _ = stop.wait_for(|stop| *stop) => {}
                }
            });
            drop(is_polling);
            // A task that moved to another thread may still poll a timer of this runtime, which panics once the runtime is
            // gone. So wait until no thread polls.
            drop(polling.write());
        };
        std::thread::Builder::new().name(name).spawn(run).map(Some)
    }

    fn has_threads(&self) -> bool {
        true
    }

    fn owns_process(&self) -> bool {
        false
    }

    fn open_store(
        &self,
        dir: &Path,
        options: StoreOptions,
        tenants: TenantsOf<'_>,
        sinks: Vec<Box<dyn Sink>>,
    ) -> Result<(Box<dyn RunningStore>, Vec<Restored>), StoreError> {
        let opened = Machine.open_store(dir, options, tenants, sinks);
        self.store_locked.store(matches!(opened, Err(StoreError::Locked { .. })), Ordering::Relaxed);
        opened
    }
}
