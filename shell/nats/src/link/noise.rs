//! Tells a slow link from a busy CPU. A link sets a lower bound on every measurement. A busy CPU anywhere on the path adds a
//! different delay to each, so one of several measurements usually escapes it.

use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// This many bad measurements are enough if they agree.
const MIN_SAMPLES: usize = 3;
/// This many are enough in any case.
pub(super) const MAX_SAMPLES: usize = 12;
/// Measurements agree if they differ by at most this fraction of the lowest.
const SPREAD_DIVISOR: u128 = 8;
/// How often a measurement checks that its own thread runs, and how late a timer is even on an idle machine.
const TICK: Duration = Duration::from_millis(20);
const TIMER_PRECISION: Duration = Duration::from_millis(2);

/// Whether bad measurements are the link's fault, or need more evidence.
pub(super) fn are_conclusive(samples: impl Iterator<Item = u128>) -> bool {
    let samples = Vec::from_iter(samples);
    let lowest = samples.iter().min().copied().unwrap_or(0);
    let agree = samples.iter().all(|sample| sample - lowest <= lowest / SPREAD_DIVISOR);
    samples.len() >= if agree { MIN_SAMPLES } else { MAX_SAMPLES }
}

/// Runs `work`, and also returns for how long this thread was kept from running meanwhile.
pub(super) async fn with_starved_time<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let mut work = std::pin::pin!(work);
    let mut starved = Duration::ZERO;
    loop {
        let due = Instant::now() + TICK;
        let result = timeout_at(due, &mut work).await;
        starved += Instant::now().saturating_duration_since(due + TIMER_PRECISION);
        if let Ok(output) = result {
            return (output, starved);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{advance, sleep};

    #[test]
    fn measurements_that_disagree_need_to_be_repeated() {
        assert!(!are_conclusive([80, 80].into_iter()));
        assert!(are_conclusive([80, 83, 81].into_iter()));
        let noisy = || [30, 95, 41].into_iter().cycle();
        assert!(!are_conclusive(noisy().take(MAX_SAMPLES - 1)));
        assert!(are_conclusive(noisy().take(MAX_SAMPLES)));
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_a_response_does_not_count_as_starved() {
        let second = Duration::from_secs(1);
        assert_eq!(with_starved_time(sleep(second)).await.1, Duration::ZERO);
        // The clock jumps, as it does for a thread that gets no CPU.
        assert!(with_starved_time(advance(2 * second)).await.1 > second);
    }
}
