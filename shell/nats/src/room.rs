//! Tracks the free space for messages: the last measurement minus the bytes written since.

use std::sync::atomic::{AtomicU64, Ordering};

/// The total bytes written at the time a measurement was requested.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark(u64);

#[derive(Debug)]
pub(super) struct FreeSpace {
    /// The total bytes written.
    spent: AtomicU64,
    /// The value of `spent` at which the store is full.
    end: AtomicU64,
}

impl FreeSpace {
    /// The space is unlimited until the first measurement.
    pub const fn new() -> FreeSpace {
        FreeSpace { spent: AtomicU64::new(0), end: AtomicU64::new(u64::MAX) }
    }

    pub fn mark(&self) -> Mark {
        Mark(self.spent.load(Ordering::Relaxed))
    }

    /// Writes after `requested` count against `free`, because the measurement may not include them.
    pub fn measured(&self, requested: Mark, free: u64) {
        self.end.store(requested.0.saturating_add(free), Ordering::Relaxed);
    }

    pub fn spend(&self, bytes: u64) {
        self.spent.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn is_used_up(&self) -> bool {
        self.spent.load(Ordering::Relaxed) >= self.end.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_written_while_free_space_is_being_measured_are_subtracted_from_the_result() {
        let room = FreeSpace::new();
        room.spend(500);
        let requested = room.mark();
        room.spend(60);
        room.measured(requested, 100);
        room.spend(39);
        assert!(!room.is_used_up());
        room.spend(1);
        assert!(room.is_used_up());
        room.measured(room.mark(), 1);
        assert!(!room.is_used_up());
    }
}
