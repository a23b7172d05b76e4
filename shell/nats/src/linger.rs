//! Spaces out small batches. Each batch wakes every server on its path, which costs far more than the messages in it, so at
//! a steady moderate rate a short wait saves most of the CPU. A message that arrives alone never waits.

use std::time::Duration;
use tokio::time::Instant;

/// A batch of this many messages is worth sending at once.
const FULL_BATCH: usize = 64;
/// If a wait gathers nothing, the senders are waiting for responses. This many batches then go without one.
const BATCHES_WITHOUT_WAIT: u32 = 32;

#[derive(Debug)]
pub(super) struct Linger {
    interval: Duration,
    /// When the previous batch was sent, and the number of its messages.
    previous: Option<(Instant, usize)>,
    /// The number of messages that were ready when the current wait began.
    waited_with: Option<usize>,
    skip: u32,
}

impl Linger {
    /// Keeps small batches `interval` apart.
    pub const fn new(interval: Duration) -> Linger {
        Linger { interval, previous: None, waited_with: None, skip: 0 }
    }

    /// The time at which to send `ready` messages, unless that is now.
    pub fn deadline(&mut self, ready: usize, now: Instant) -> Option<Instant> {
        let (sent, count) = self.previous?;
        let is_lone = ready <= 1 && count <= 1;
        let is_full = ready.max(count) >= FULL_BATCH;
        let deadline =
            Some(sent + self.interval).filter(|at| *at > now && !is_lone && !is_full && self.skip == 0);
        self.waited_with = deadline.map(|_| ready);
        deadline
    }

    pub fn sent(&mut self, count: usize, now: Instant) {
        let was_in_vain = self.waited_with.take().is_some_and(|ready| count <= ready);
        self.skip = if was_in_vain { BATCHES_WITHOUT_WAIT } else { self.skip.saturating_sub(1) };
        self.previous = Some((now, count));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_batches_in_a_steady_stream_wait() {
        let (mut linger, now, interval) =
            (Linger::new(Duration::from_millis(2)), Instant::now(), Duration::from_millis(2));
        for (previous, ready, after, waits) in [
            (1, 1, Duration::ZERO, false),
            (5, 1, interval, false),
            (500, 5, Duration::ZERO, false),
            (5, 500, Duration::ZERO, false),
            (5, 1, Duration::ZERO, true),
        ] {
            linger.sent(previous, now);
            assert_eq!(linger.deadline(ready, now + after), waits.then_some(now + interval));
        }
        linger.sent(1, now);
        assert_eq!(linger.deadline(5, now), None, "the last wait gathered nothing");
    }
}
