//! Slows background work down, so that it leaves the disk and the CPUs to the clients half of the time.

use mast_base::clock::Clock;
use mast_core::time::Mono;
use std::time::Duration;

/// The work between two pauses, in messages or records and in bytes. A client's commit waits for about this much.
pub(super) const BURST: usize = 128;
pub(super) const BURST_BYTES: usize = 64 << 10;
const MAX_PAUSE: Duration = Duration::from_secs(1);

pub struct Pace {
    clock: Clock,
    resumed: Mono,
    count: usize,
    bytes: usize,
}

impl Default for Pace {
    fn default() -> Pace {
        let clock = Clock::new();
        Pace { resumed: clock.mono(), clock, count: 0, bytes: 0 }
    }
}

impl Pace {
    /// Counts a piece of work. Returns true if a pause is due.
    pub(super) const fn add(&mut self, bytes: usize) -> bool {
        self.count += 1;
        self.bytes += bytes;
        self.count >= BURST || self.bytes >= BURST_BYTES
    }

    /// Sleeps for as long as the work since the last pause has taken.
    pub(super) fn pause(&mut self) {
        std::thread::sleep(Duration::from_micros(self.clock.mono().0 - self.resumed.0).min(MAX_PAUSE));
        self.resumed = self.clock.mono();
        self.count = 0;
        self.bytes = 0;
    }

    /// Counts a record that was read, and pauses if that is due.
    pub fn step(&mut self) {
        if self.add(0) {
            self.pause();
        }
    }
}
