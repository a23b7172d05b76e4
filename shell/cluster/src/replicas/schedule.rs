//! Decides how long a running node pauses between two verifications.

use std::time::Duration;

/// The pause after a start, and after the first inconclusive verification.
pub(super) const SHORT_PAUSE: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_secs(600);
/// The pause is at least this many times as long as one reading of the files, which the other nodes repeat.
const PAUSE_FACTOR: u32 = 200;
/// The pause before a retry is at least this many times as long as all readings of the inconclusive verification.
const RETRY_FACTOR: u32 = 4;

/// Only the time spent reading lengthens a pause. Waiting for other nodes costs nothing.
#[derive(Default)]
pub(super) struct Schedule {
    last_reading: Duration,
    all_readings: Duration,
    is_conclusive: bool,
    backoff: Duration,
}

impl Schedule {
    pub fn record_reading(&mut self, duration: Duration) {
        self.last_reading = duration;
        self.all_readings += duration;
    }

    /// The current verification has judged every replica.
    pub const fn record_conclusion(&mut self) {
        self.is_conclusive = true;
    }

    /// Ends the current verification, and returns the pause before the next.
    pub fn finish(&mut self) -> Duration {
        let finished = std::mem::take(self);
        let usual_pause = INTERVAL.max(PAUSE_FACTOR * finished.last_reading);
        if finished.is_conclusive {
            return usual_pause;
        }
        self.backoff = (2 * finished.backoff).clamp(SHORT_PAUSE, usual_pause);
        self.backoff.max(RETRY_FACTOR * finished.all_readings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inconclusive_verification_is_repeated_sooner_than_a_conclusive_one() {
        let mut schedule = Schedule::default();
        for expected in [60, 120, 240, 480, 600, 600] {
            for _ in 0..8 {
                schedule.record_reading(Duration::from_secs(1));
            }
            assert_eq!(schedule.finish().as_secs(), expected);
        }
        schedule.record_conclusion();
        assert_eq!(schedule.finish(), INTERVAL);
        assert_eq!(schedule.finish(), SHORT_PAUSE);
    }

    #[test]
    fn large_replicas_are_read_less_often() {
        let mut schedule = Schedule::default();
        schedule.record_reading(Duration::from_secs(30));
        assert_eq!(schedule.finish().as_secs(), 120);
        schedule.record_reading(Duration::from_secs(30));
        schedule.record_conclusion();
        assert_eq!(schedule.finish().as_secs(), 6000);
    }
}
