//! A token bucket per key (source address or user name), with bounded memory. Limits accepted connections and logins.

use std::{collections::HashMap, hash::Hash, time::Duration};

/// A rate limiter per key. The caller passes monotonic time from any fixed origin.
#[derive(Debug)]
pub struct KeyedRate<K> {
    /// The time to replenish one permit; zero means unlimited.
    interval: Duration,
    /// The burst size, as how far a key's `refilled_at` may lie in the future.
    tolerance: Duration,
    max_keys: usize,
    /// The time at which each key's bucket will be full again.
    refilled_at: HashMap<K, Duration>,
}

impl<K: Eq + Hash> KeyedRate<K> {
    /// Allows `per_second` permits per key, with bursts of up to `burst`; a rate of 0 means unlimited. At most
    /// `max_keys` keys are tracked.
    pub fn new(per_second: u32, burst: u32, max_keys: usize) -> Self {
        let interval = if per_second == 0 { Duration::ZERO } else { Duration::from_secs(1) / per_second };
        Self { interval, tolerance: interval * burst.max(1), max_keys, refilled_at: HashMap::new() }
    }

    /// Takes a permit for `key`, if there is one.
    pub fn take(&mut self, key: K, now: Duration) -> bool {
        if self.interval.is_zero() {
            return true;
        }
        if self.refilled_at.len() >= self.max_keys && !self.refilled_at.contains_key(&key) {
            self.refilled_at.retain(|_, until| *until > now);
            // Every tracked key is still active, which indicates a flood from many sources. The global limits handle
            // that, so allow the untracked key.
            if self.refilled_at.len() >= self.max_keys {
                return true;
            }
        }
        let until = self.refilled_at.entry(key).or_insert(now);
        let next = (*until).max(now) + self.interval;
        let allowed = next <= now + self.tolerance;
        if allowed {
            *until = next;
        }
        allowed
    }

    /// Returns a permit that was taken for `key`.
    pub fn give_back(&mut self, key: &K) {
        if let Some(until) = self.refilled_at.get_mut(key) {
            *until = until.saturating_sub(self.interval);
        }
    }

    /// The number of tracked keys.
    pub fn len(&self) -> usize {
        self.refilled_at.len()
    }

    pub fn is_empty(&self) -> bool {
        self.refilled_at.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_key_gets_its_burst_and_then_its_rate() {
        let mut rate = KeyedRate::new(10, 3, 100);
        assert_eq!((0..5).filter(|_| rate.take("a", SECOND)).count(), 3);
        assert!(rate.take("b", SECOND), "other keys are unaffected");
        let later = SECOND + Duration::from_millis(100);
        assert!(rate.take("a", later) && !rate.take("a", later));
        assert_eq!(
            (0..5).filter(|_| rate.take("a", SECOND * 60)).count(),
            3,
            "idle time does not increase the burst"
        );
        rate.give_back(&"a");
        rate.give_back(&"unknown");
        assert!(rate.take("a", SECOND * 60) && !rate.take("a", SECOND * 60));
    }

    #[test]
    fn a_rate_of_zero_is_unlimited_and_the_number_of_keys_is_bounded() {
        let mut none = KeyedRate::new(0, 0, 1);
        assert!((0..100).all(|_| none.take(1, SECOND)) && none.is_empty());
        let mut few = KeyedRate::new(1, 1, 10);
        assert!((0..100u32).all(|k| few.take(k, SECOND)));
        assert_eq!(few.len(), 10);
        assert!(few.take(100, SECOND * 5));
        assert_eq!(few.len(), 1, "keys with a full bucket are evicted");
    }
}
