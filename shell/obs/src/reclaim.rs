//! Returns memory to the operating system.
#![expect(unsafe_code, reason = "neither mimalloc's option defaults nor madvise have a safe interface")]

use mimalloc::sys::{mi_option_purge_delay, mi_option_set_default};
use rustix::mm::{Advice, madvise};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

#[cfg(target_os = "linux")]
const DISCARD: Advice = Advice::LinuxDontNeed;
#[cfg(not(target_os = "linux"))]
const DISCARD: Advice = Advice::DontNeed;

/// Returns the memory that this thread has freed to the operating system. It does nothing if the program uses another allocator.
pub fn release_free_memory() {
    mimalloc::collect(true);
}

/// For a runtime's `on_thread_park`. Memory that a thread has freed after a burst returns to the system only through that thread.
pub fn release_memory_if_due() {
    const INTERVAL: Duration = Duration::from_secs(5);
    thread_local! {
        static RELEASED_AT: Cell<Instant> = Cell::new(Instant::now());
    }
    if RELEASED_AT.get().elapsed() >= INTERVAL {
        RELEASED_AT.set(Instant::now());
        release_free_memory();
    }
}

/// With a small budget, makes the allocator return freed pages at once, unless `MIMALLOC_PURGE_DELAY` is set. Otherwise it
/// reuses them for sizes that are rarely needed, and they stay resident although nearly empty. Call it before threads start.
pub fn fit_allocator(budget: Option<u64>) {
    /// Above this, the few MiB are not worth the page faults.
    const SMALL_BUDGET: u64 = 128 << 20;
    if budget.is_some_and(|bytes| bytes <= SMALL_BUDGET) {
        // Without a delay, the pages that already wait would never be returned.
        release_free_memory();
        // SAFETY: it checks the option's number and stores one word, whose old and new values are both valid.
        unsafe { mi_option_set_default(mi_option_purge_delay, 0) }
    }
}

/// Unmaps the program's code and constants. Most pages were needed only at startup; the rest return from the page cache.
pub fn release_code() {
    let Some(code) = super::process::mapping_of(release_code as *const () as usize) else { return };
    // SAFETY: the range comes from a file and was never writable, so every page returns with the same content.
    let released = unsafe { madvise(code.start as *mut _, code.len(), DISCARD) };
    // It fails for locked memory, which is meant to stay.
    released.unwrap_or_default();
}
