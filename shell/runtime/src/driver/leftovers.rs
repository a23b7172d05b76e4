//! Decides when a shard returns the memory that it has freed. An idle allocator would keep it resident.

/// Tables for up to this many connections are too small to be worth returning to the system.
const MIN_RELEASED_SLOTS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Leftovers {
    slot_capacity: usize,
    is_due: bool,
    /// The connections that have arrived since the last check, and in the checks before it without a pause.
    recent_arrivals: usize,
    burst_arrivals: usize,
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

    pub const fn note_arrivals(&mut self, count: usize) {
        self.recent_arrivals += count;
    }

    /// Whether anything was noted since the last call, or a burst of connections that was large for this shard has ended.
    pub fn take_due(&mut self) -> bool {
        let recent = std::mem::take(&mut self.recent_arrivals);
        self.burst_arrivals = self.burst_arrivals.saturating_add(recent);
        let large = MIN_RELEASED_SLOTS.max(self.slot_capacity / 4);
        let has_burst_ended = recent == 0 && std::mem::take(&mut self.burst_arrivals) >= large;
        std::mem::take(&mut self.is_due) || has_burst_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_released_after_growth_or_a_sweep() {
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

    #[test]
    fn memory_is_released_once_after_a_burst_of_connections() {
        let mut leftovers = Leftovers::default();
        let mut is_due_after = |arrivals| {
            leftovers.note_arrivals(arrivals);
            leftovers.take_due()
        };
        assert_eq!(
            [200, 0, 200, 200, 0, 0].map(&mut is_due_after),
            [false, false, false, false, true, false]
        );
    }
}
