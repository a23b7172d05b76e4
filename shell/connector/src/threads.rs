//! The runtime of one broker's connectors. It has its own threads, so that a large backlog does not delay logins.

use mast_obs::reclaim::release_memory_if_due;
use std::io;
use std::sync::{Mutex, PoisonError};
use tokio::runtime::{Builder, Handle, Runtime};

/// The number of threads.
pub(super) fn count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).div_ceil(4)
}

/// The threads start with the first connector.
#[derive(Default)]
pub struct Threads(Mutex<Option<Runtime>>);

impl Threads {
    pub fn handle(&self) -> io::Result<Handle> {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let runtime = match slot.take() {
            Some(runtime) => runtime,
            None => Builder::new_multi_thread()
                .worker_threads(count())
                .thread_name("mast-connector")
                .on_thread_park(release_memory_if_due)
                .enable_all()
                .build()?,
        };
        Ok(slot.insert(runtime).handle().clone())
    }

    /// Cancels all connectors and waits for the threads to end. It must not be called from a task.
    pub fn stop(&self) {
        drop(self.take());
    }

    fn take(&self) -> Option<Runtime> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // This can run inside a task, where waiting for a runtime would panic.
        if let Some(runtime) = self.take() {
            runtime.shutdown_background();
        }
    }
}
