//! The only module that reads the system's clocks.

use mast_core::time::{Mono, Now, Wall};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

/// A monotonic clock and a wall clock. Copies share the monotonic clock's origin.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Instant,
    /// The wall time at the origin.
    start: Wall,
    is_simulated: bool,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock::new()
    }
}

#[expect(clippy::disallowed_methods, reason = "this module is the only reader of the clocks")]
impl Clock {
    /// A clock whose monotonic time starts now.
    #[must_use]
    pub fn new() -> Clock {
        Clock { origin: Instant::now(), start: Clock::wall(), is_simulated: false }
    }

    /// A clock that starts now, with the wall time `wall`. Both times then follow the runtime's clock, which a simulation
    /// controls.
    #[must_use]
    pub fn simulated(wall: Wall) -> Clock {
        Clock { origin: Instant::now(), start: wall, is_simulated: true }
    }

    /// The monotonic time and the wall time.
    #[must_use]
    pub fn now(&self) -> Now {
        let mono = self.mono();
        let wall = if self.is_simulated { Wall(self.start.0 + mono.0 / 1000) } else { Clock::wall() };
        Now { mono, wall }
    }

    /// The wall time at the origin.
    #[doc(hidden)]
    pub const fn origin(&self) -> Wall {
        self.start
    }

    /// The sum of the steps since the origin, in milliseconds.
    #[doc(hidden)]
    pub const fn offset(&self, now: Now) -> i64 {
        now.wall.0.wrapping_sub(self.start.0 + now.mono.0 / 1000) as i64
    }

    /// The wall time without the steps since the origin.
    #[doc(hidden)]
    pub fn without_steps(&self) -> Wall {
        Wall(self.start.0 + self.mono().0 / 1000)
    }

    /// Microseconds since the origin.
    #[must_use]
    pub fn mono(&self) -> Mono {
        Mono(self.origin.elapsed().as_micros() as u64)
    }

    /// The system's wall time in milliseconds since 1970; 0 if its clock is set earlier than that.
    #[must_use]
    pub fn wall() -> Wall {
        Wall(SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64))
    }

    /// Converts a monotonic time of `mast-core` to a tokio instant.
    #[must_use]
    pub fn instant(&self, at: Mono) -> Instant {
        self.origin + Duration::from_micros(at.0.min(u64::from(u32::MAX) * 1_000_000))
    }
}
