//! The one place that reads the clocks.

use mast_core::time::{Mono, Now, Wall};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

/// Clocks of a thread, with a common origin.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Instant,
    /// The wall clock at the origin, where it is not the system's.
    wall: Option<Wall>,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock::new()
    }
}

#[expect(clippy::disallowed_methods, reason = "this is where time enters")]
impl Clock {
    /// A clock that begins now.
    #[must_use]
    pub fn new() -> Clock {
        Clock { origin: Instant::now(), wall: None }
    }

    /// A clock that begins now and takes the wall clock to be at `wall`. Both then go by the time of the runtime, which a
    /// simulation holds still and moves.
    #[must_use]
    pub fn simulated(wall: Wall) -> Clock {
        Clock { origin: Instant::now(), wall: Some(wall) }
    }

    /// Both times.
    #[must_use]
    pub fn now(&self) -> Now {
        let mono = self.mono();
        let wall = self.wall.map_or_else(Clock::wall, |start| Wall(start.0 + mono.0 / 1000));
        Now { mono, wall }
    }

    /// Microseconds since the origin.
    #[must_use]
    pub fn mono(&self) -> Mono {
        Mono(self.origin.elapsed().as_micros() as u64)
    }

    /// Milliseconds since 1970 by the system; 0 for a clock that is set before it.
    #[must_use]
    pub fn wall() -> Wall {
        Wall(SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64))
    }

    /// The instant of a core time.
    #[must_use]
    pub fn instant(&self, at: Mono) -> Instant {
        self.origin + Duration::from_micros(at.0.min(u64::from(u32::MAX) * 1_000_000))
    }
}
