//! Returns memory to the operating system. This is the only module of the shipped crates with unsafe code.
#![expect(unsafe_code, reason = "neither mi_collect nor madvise has a safe interface")]

// Linked even if the program uses another allocator; mimalloc then has nothing to release.
use mimalloc as _;
use rustix::mm::{Advice, madvise};

#[cfg(target_os = "linux")]
const DISCARD: Advice = Advice::LinuxDontNeed;
#[cfg(not(target_os = "linux"))]
const DISCARD: Advice = Advice::DontNeed;

/// Returns the memory that this thread has freed to the operating system.
pub fn release_free_memory() {
    unsafe extern "C" {
        fn mi_collect(force: bool);
    }
    // SAFETY: it takes no pointer and may be called at any time, on any thread.
    unsafe { mi_collect(true) }
}

/// Unmaps the program's code and constants. Most pages were needed only at startup; the rest return from the page cache.
pub fn release_code() {
    let Some(code) = super::process::mapping_of(release_code as *const () as usize) else { return };
    // SAFETY: the range comes from a file and was never writable, so every page returns with the same content.
    let released = unsafe { madvise(code.start as *mut _, code.len(), DISCARD) };
    // It fails for locked memory, which is meant to stay.
    released.unwrap_or_default();
}
