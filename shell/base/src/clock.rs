//! The only module that reads the system's clocks.

use mast_core::time::{Mono, Now, Wall};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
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

impl Clock {
    /// A clock whose monotonic time starts now.
    #[must_use]
    pub fn new() -> Clock {
        Clock { origin: Instant::now(), start: Clock::wall(), is_simulated: false }
    }

    /// The wall time at which it was created.
    #[must_use]
    pub const fn started(&self) -> Wall {
        self.start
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
    pub const fn origin(&self) -> Wall {
        self.start
    }

    /// The sum of the steps since the origin, in milliseconds.
    pub const fn offset(&self, now: Now) -> i64 {
        now.wall.0.wrapping_sub(self.start.0 + now.mono.0 / 1000) as i64
    }

    /// The wall time without the steps since the origin.
    pub fn without_steps(&self) -> Wall {
        Wall(self.start.0 + self.mono().0 / 1000)
    }

    /// Microseconds since the origin.
    #[must_use]
    pub fn mono(&self) -> Mono {
        Mono(self.origin.elapsed().as_micros() as u64)
    }

    /// The wall time in milliseconds since 1970. It is the system's, unless that disagrees with the rest of a cluster.
    #[must_use]
    pub fn wall() -> Wall {
        let system = system_time();
        agreed_time().filter(|agreed| agreed.0.abs_diff(system.0) > MAX_SKEW_MS).unwrap_or(system)
    }

    /// Converts a monotonic time of `mast-core` to a tokio instant.
    #[must_use]
    pub fn instant(&self, at: Mono) -> Instant {
        self.origin + Duration::from_micros(at.0.min(u64::from(u32::MAX) * 1_000_000))
    }
}

/// Clocks that differ by no more than this agree.
pub const MAX_SKEW_MS: u64 = 2000;
/// A clock that shows a time before 2020 has not been set.
pub const EARLIEST_REAL_TIME: Wall = Wall(1_577_836_800_000);

/// The cluster's time when [`uptime_ms`] was 0; 0 while there is none. Like the system clock, it applies to the whole process.
static AGREED_ORIGIN: AtomicU64 = AtomicU64::new(0);

/// What the machine's clock shows; 0 if that is before 1970.
#[expect(clippy::disallowed_methods, reason = "this module is the only reader of the clocks")]
pub fn system_time() -> Wall {
    Wall(SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64))
}

/// Monotonic time since the first call.
#[expect(clippy::disallowed_methods, reason = "this module is the only reader of the clocks")]
pub fn uptime_ms() -> u64 {
    static START: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    START.elapsed().as_millis() as u64
}

/// Sets the cluster's time, which then advances with the monotonic clock.
pub fn set_agreed_origin(origin: Wall) {
    AGREED_ORIGIN.store(origin.0.max(1), Ordering::Relaxed);
}

fn agreed_time() -> Option<Wall> {
    let origin = AGREED_ORIGIN.load(Ordering::Relaxed);
    (origin > 0).then(|| Wall(origin + uptime_ms()))
}

/// How far the machine's clock is ahead of the cluster's time. `None` until it has been compared with another.
pub fn skew_ms() -> Option<i64> {
    agreed_time().map(|agreed| system_time().0.wrapping_sub(agreed.0) as i64)
}
