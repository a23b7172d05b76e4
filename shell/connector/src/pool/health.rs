//! Tells an outage of a shared target from the failures of single tenants, without I/O.
//!
//! Each tenant retries its own failures. Once several have failed and none has succeeded since, the tenants that have failed
//! wait for a single probe instead. A tenant that has not failed always gets its turn, so that others' bad messages cannot
//! keep it waiting.

use mast_core::time::Mono;
use std::collections::BTreeSet;
use std::time::Duration;

/// It is an outage once this many tenants have failed.
const OUTAGE_TENANTS: usize = 3;

#[derive(Debug)]
pub(super) struct Health {
    /// The tenants that have failed since the last success, up to [`OUTAGE_TENANTS`].
    failed: BTreeSet<String>,
    /// The latest error since the last success.
    error: Option<String>,
    /// A request has failed in a way that another connection may not.
    suspects_connection: bool,
    successes: u64,
    probe_at: Mono,
    pause: Duration,
    min_pause: Duration,
    max_pause: Duration,
}

impl Health {
    pub const fn new(min_pause: Duration, max_pause: Duration) -> Health {
        Health {
            failed: BTreeSet::new(),
            error: None,
            suspects_connection: false,
            successes: 0,
            probe_at: Mono(0),
            pause: min_pause,
            min_pause,
            max_pause,
        }
    }

    pub fn is_outage(&self) -> bool {
        self.failed.len() >= OUTAGE_TENANTS
    }

    /// When a tenant that has failed may try again. `None` unless there is an outage.
    pub fn next_probe(&self) -> Option<Mono> {
        self.is_outage().then_some(self.probe_at)
    }

    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    pub const fn successes(&self) -> u64 {
        self.successes
    }

    pub const fn suspects_connection(&self) -> bool {
        self.suspects_connection
    }

    pub const fn reconnected(&mut self) {
        self.suspects_connection = false;
    }

    /// The target has taken a message. Returns whether that ends an outage.
    pub fn succeeded(&mut self) -> bool {
        let was_outage = self.is_outage();
        *self = Health { successes: self.successes + 1, ..Health::new(self.min_pause, self.max_pause) };
        was_outage
    }

    /// The target has taken none of a turn's messages. `error` is `None` if it has only rejected them. `is_alone` tells that
    /// no other tenant has a turn, which could show that the connection works.
    pub fn failed(&mut self, now: Mono, tenant: &str, error: Option<String>, is_alone: bool) {
        if !self.is_outage() {
            self.failed.insert(tenant.to_owned());
        }
        if self.is_outage() && now >= self.probe_at {
            self.probe_at = now.after(self.pause);
            self.pause = self.max_pause.min(2 * self.pause);
        }
        if error.is_some() {
            self.suspects_connection |= is_alone || self.is_outage();
            self.error = error;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn fail(health: &mut Health, now: Mono, tenant: &str) {
        health.failed(now, tenant, Some("refused".to_owned()), false);
    }

    #[test]
    fn the_failures_of_few_tenants_or_between_successes_are_no_outage() {
        let mut health = Health::new(SECOND, 4 * SECOND);
        for tenant in ["a", "b"].repeat(10) {
            fail(&mut health, Mono(0), tenant);
        }
        assert_eq!(health.next_probe(), None);
        assert!(!health.suspects_connection());
        for tenant in ["c", "d", "e"] {
            assert!(!health.succeeded());
            fail(&mut health, Mono(0), tenant);
        }
        assert_eq!(health.next_probe(), None);
    }

    #[test]
    fn probes_slow_down_with_time_and_not_with_the_number_of_tenants() {
        let mut health = Health::new(SECOND, 4 * SECOND);
        for tenant in 0..1000 {
            fail(&mut health, Mono(0), &tenant.to_string());
        }
        assert!(health.suspects_connection());
        let mut probes = Vec::new();
        for _ in 0..4 {
            let at = health.next_probe().expect("an outage");
            probes.push(at.0 / 1_000_000);
            fail(&mut health, at, "0");
        }
        assert_eq!(probes, [1, 3, 7, 11]);
        assert!(health.succeeded());
        assert_eq!((health.next_probe(), health.error()), (None, None));
    }
}
