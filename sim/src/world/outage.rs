//! An outage: all nodes are off for a long time. A new process has a new monotonic clock, so only the wall clock shows how long.

use super::World;
use crate::facts::Fact;
use mast_core::time::Wall;
use mast_core::timeline::Outage;

/// The part of an outage that passes in simulated time.
const RESTART_MS: u64 = 1_000;

impl World {
    pub(super) fn outage(&mut self, ms: u64) {
        self.marks.hit("all nodes were off beyond the retention");
        for node in 0..self.nodes.len() {
            self.crash_node(node, false, RESTART_MS);
        }
        let from = self.clock().wall;
        self.store.downtime.add(Outage { from, until: Wall(from.0 + ms) });
        self.wall_shift += ms as i64;
        self.tracker.outage_us += ms * 1000;
        self.record(Fact::ClockSet { by_ms: ms as i64 });
    }
}
