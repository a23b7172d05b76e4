//! Decides when a shard returns the memory that it has freed. An idle allocator would keep it resident.

/// Tables for up to this many connections are too small to be worth returning to the system.
const MIN_RELEASED_SLOTS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Leftovers {
    slot_capacity: usize,
    is_due: bool,
}

impl Leftovers {
    /// Whether the tables of connections and sessions have doubled since the last call, and left their old copies behind.
    pub fn note_slots(&mut self, capacity: usize) -> bool {
        let has_grown = capacity > self.slot_capacity.max(MIN_RELEASED_SLOTS);
        self.slot_capacity = capacity;
        // The rest of the burst of connections leaves more.
        self.is_due |= has_grown;
        has_grown
    }

    /// Notes work whose temporary buffers grow with the number of connections.
    pub const fn note_sweep(&mut self) {
        self.is_due = true;
    }

    /// Whether anything was noted since the last call.
    pub fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.is_due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_released_only_after_growth_or_a_sweep() {
        let mut leftovers = Leftovers::default();
        assert!(!leftovers.note_slots(MIN_RELEASED_SLOTS));
        assert!(!leftovers.take_due());
        assert!(leftovers.note_slots(2 * MIN_RELEASED_SLOTS));
        assert!(!leftovers.note_slots(2 * MIN_RELEASED_SLOTS));
        assert!(leftovers.take_due());
        assert!(!leftovers.take_due());
        leftovers.note_sweep();
        assert!(leftovers.take_due());
    }
}
