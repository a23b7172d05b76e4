//! A token bucket that allows a burst of one second's worth. It uses only integers: a token is a million
//! parts, so tokens per second equal parts per microsecond.

use crate::time::Mono;

const PARTS: i64 = 1_000_000;
/// A lease of this many messages takes too little time to be worth dividing.
const UNDIVIDED_LEASE: u64 = 64;

/// The bucket of one rate.
#[derive(Clone, Debug)]
pub(crate) struct Rate {
    /// Tokens per second, and also the bucket's capacity.
    limit: u64,
    /// The limit is counted but not enforced.
    pub observe: bool,
    /// The fill level in parts. Negative after taking more than the bucket held.
    level: i64,
    at: Mono,
    /// The bucket is filled by leases from the tenant's home shard instead of by time.
    pub leased: bool,
    /// A lease request is pending.
    pub lease_requested: bool,
    /// Number of tokens to request in the next lease.
    pub want: u64,
    /// Tokens taken since `counted`.
    taken: u64,
    counted: Mono,
}

crate::field::fields! { Rate { limit, observe, level, at, leased, lease_requested, want, taken, counted } }

impl Rate {
    /// A full bucket that refills over time.
    pub fn new(limit: u64, observe: bool, now: Mono) -> Rate {
        let level = limit as i64 * PARTS;
        Rate {
            limit,
            observe,
            level,
            at: now,
            leased: false,
            lease_requested: false,
            want: 0,
            taken: 0,
            counted: now,
        }
    }

    /// An empty bucket that is filled by leases.
    pub fn leased(limit: u64, observe: bool, now: Mono) -> Rate {
        Rate {
            limit,
            observe,
            level: 0,
            at: now,
            leased: true,
            lease_requested: false,
            want: 0,
            taken: 0,
            counted: now,
        }
    }

    /// Changes the limit, keeping the tokens that fit the new capacity.
    pub fn change(&mut self, limit: u64, observe: bool, now: Mono) {
        self.refill(now);
        self.limit = limit;
        self.observe = observe;
        self.level = self.level.min(self.full());
    }

    fn full(&self) -> i64 {
        self.limit as i64 * PARTS
    }

    fn refill(&mut self, now: Mono) {
        if !self.leased && now > self.at {
            let room = self.full() - self.level;
            let gained = u128::from(now.micros_since(self.at)) * u128::from(self.limit);
            self.level += i64::try_from(gained).map_or(room, |g| g.min(room));
            self.at = now;
        }
    }

    /// The level needed for `n` tokens. A request above the capacity passes when the bucket is full.
    fn need(&self, n: u64) -> i64 {
        n.min(self.limit) as i64 * PARTS
    }

    /// Whether `n` tokens can be taken now. Records any shortfall in `want`.
    pub fn is_ready(&mut self, n: u64, now: Mono) -> bool {
        self.refill(now);
        let missing = self.need(n) - self.level;
        if missing <= 0 {
            return true;
        }
        // Lease at least a twentieth of a second's worth, rather than tokens for one message.
        self.want = ((missing as u64).div_ceil(PARTS as u64)).max(self.limit / 20).min(self.limit.max(1));
        false
    }

    /// Microseconds until `n` tokens can be taken, if the bucket refills over time.
    pub fn wait(&self, n: u64) -> u64 {
        let missing = (self.need(n) - self.level).max(0) as u64;
        missing.div_ceil(self.limit.max(1)).max(1)
    }

    /// Takes `n` tokens, even if the level becomes negative.
    pub fn take(&mut self, n: u64) {
        self.taken = self.taken.saturating_add(n);
        self.level = self.level.saturating_sub((n as i64).saturating_mul(PARTS));
    }

    /// The average tokens per second taken since the last call.
    pub fn spent(&mut self, now: Mono) -> u64 {
        let micros = now.micros_since(self.counted).max(1);
        self.counted = now;
        core::mem::take(&mut self.taken).saturating_mul(1_000_000) / micros
    }

    /// Takes `n` tokens if they are available, and returns false otherwise. A leased bucket always returns
    /// true.
    pub fn take_if_available(&mut self, n: u64, now: Mono) -> bool {
        if self.leased {
            // The home shard settles the debt, and reports any excess in its response.
            self.take(n);
            self.want = (-self.level).max(0) as u64 / PARTS as u64;
            return true;
        }
        let ready = self.is_ready(n, now);
        if ready {
            self.take(n);
        }
        ready
    }

    /// How many of `want` messages to lease next: all that are available, but at least 10 ms' worth, which accrues
    /// within one timer tick. Saving up for all of them would release a flood in bursts that delay other tenants.
    pub fn next_lease(&mut self, want: u64, now: Mono) -> u64 {
        self.tokens(now).max(self.limit / 100).max(UNDIVIDED_LEASE).min(want)
    }

    /// Adds the tokens of a lease.
    pub fn add(&mut self, tokens: u64) {
        self.lease_requested = false;
        self.level = self.level.saturating_add(tokens as i64 * PARTS).min(self.full());
        // Debt incurred meanwhile is settled too, even if no further message arrives.
        self.want = if self.observe { (-self.level).max(0) as u64 / PARTS as u64 } else { 0 };
    }

    /// Number of whole tokens available.
    pub fn tokens(&mut self, now: Mono) -> u64 {
        self.refill(now);
        (self.level / PARTS).max(0) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::Rate;
    use crate::time::Mono;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn throughput_is_limited_to_the_rate_plus_one_burst() {
        let mut rate = Rate::new(10, false, Mono(0));
        let mut passed = 0;
        for micros in (0..10 * SECOND).step_by(777) {
            if rate.is_ready(1, Mono(micros)) {
                rate.take(1);
                passed += 1;
            }
        }
        assert_eq!(passed, 10 + 99);
    }

    #[test]
    fn a_request_above_the_burst_size_passes_a_full_token_bucket_and_delays_later_ones() {
        let mut rate = Rate::new(100, false, Mono(0));
        assert!(rate.is_ready(1_000, Mono(0)));
        rate.take(1_000);
        assert!(!rate.is_ready(1, Mono(8 * SECOND)));
        assert_eq!(rate.wait(1), SECOND + SECOND / 100);
        assert!(rate.is_ready(1, Mono(8 * SECOND + rate.wait(1))));
    }

    #[test]
    fn an_observe_only_rate_limit_never_overdraws_its_token_bucket() {
        let mut rate = Rate::new(2, true, Mono(0));
        let passed: Vec<bool> = (0..4).map(|_| rate.take_if_available(1, Mono(0))).collect();
        assert_eq!(passed, [true, true, false, false]);
        assert!(rate.take_if_available(1, Mono(SECOND / 2)));
    }

    use alloc::vec::Vec;
}
