//! Decides whether a round of requests that is still waiting for its responses may continue without its turns.
//!
//! Cancelling such a request would repeat its messages, and would never finish with a slow target. It therefore continues beside
//! the pool's `concurrency`, within a limit that is low if the target seems to be slow for all tenants.

use mast_config::connector::ConnectorType;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// When a request is overdue, and the most overdue requests as a multiple of `concurrency`.
const DEFAULT_LIMITS: (Duration, usize) = (Duration::from_millis(500), 32);
/// A database has few connections, and a lock on its table holds up the requests of all tenants.
const DATABASE_LIMITS: (Duration, usize) = (Duration::from_secs(2), 2);

pub(super) struct Overdue {
    /// How long a request may take before it is overdue.
    after: Duration,
    concurrency: usize,
    max_requests: usize,
    requests: Semaphore,
    /// The successful rounds in a row that were overdue.
    slow_successes: AtomicUsize,
}

impl Overdue {
    pub fn new(kind: ConnectorType, concurrency: usize) -> Overdue {
        let (after, factor) = if kind == ConnectorType::Postgres { DATABASE_LIMITS } else { DEFAULT_LIMITS };
        let max_requests = factor * concurrency;
        Overdue {
            after,
            concurrency,
            max_requests,
            requests: Semaphore::new(max_requests),
            slow_successes: AtomicUsize::new(0),
        }
    }

    pub const fn after(&self) -> Duration {
        self.after
    }

    /// The target has taken a message in a round of this duration.
    pub fn note_success(&self, duration: Duration) {
        if duration < self.after {
            self.slow_successes.store(0, Ordering::Relaxed);
        } else {
            self.slow_successes.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes places for `count` overdue requests. `None` if they must keep their turns.
    pub fn admit(&self, count: usize) -> Option<SemaphorePermit<'_>> {
        let is_target_slow = self.slow_successes.load(Ordering::Relaxed) >= self.concurrency;
        let admitted = self.max_requests - self.requests.available_permits();
        if is_target_slow && admitted + count > self.concurrency {
            return None;
        }
        self.requests.try_acquire_many(u32::try_from(count).ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(overdue: &Overdue) -> usize {
        Vec::from_iter(std::iter::from_fn(|| overdue.admit(1))).len()
    }

    #[test]
    fn a_database_or_a_target_that_is_slow_for_all_gets_few_overdue_requests() {
        assert_eq!(room(&Overdue::new(ConnectorType::Postgres, 2)), 4);
        let overdue = Overdue::new(ConnectorType::Http, 2);
        overdue.note_success(overdue.after());
        assert_eq!(room(&overdue), 64);
        overdue.note_success(overdue.after());
        assert_eq!(room(&overdue), 2);
        overdue.note_success(Duration::ZERO);
        assert_eq!(room(&overdue), 64);
    }
}
