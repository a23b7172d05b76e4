//! Makes periodic tasks wake at the same moments, so that an idle process wakes once for all of them.

use crate::clock::Clock;
use std::sync::OnceLock;
use std::time::Duration;

static CLOCK: OnceLock<Clock> = OnceLock::new();

/// Turns the alignment on. A simulation does not, because its runtimes have their own clocks.
pub fn align() {
    CLOCK.get_or_init(Clock::new);
}

/// The time until the next multiple of `interval`.
pub fn until_tick(interval: Duration) -> Duration {
    let passed = CLOCK.get().and_then(|clock| clock.mono().0.checked_rem(interval.as_micros() as u64));
    interval - Duration::from_micros(passed.unwrap_or(0))
}
