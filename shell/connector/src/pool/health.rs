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
/// For this long after a success, the failures are reported as those of their tenants, and not of the target.
const RECENT_SUCCESS: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Health {
    /// The tenants that have failed since the last success, up to [`OUTAGE_TENANTS`].
    failed: BTreeSet<String>,
    /// The latest error since the last success.
    error: Option<String>,
    /// A request has failed in a way that another connection may not.
    suspects_connection: bool,
    successes: u64,
    succeeded_at: Option<Mono>,
    probe_at: Mono,
    pause: Duration,
    min_pause: Duration,
    max_pause: Duration,
    idle_timeout: Duration,
}

impl Health {
    /// `idle_timeout` must cover a tenant's own pause and a request that times out.
    pub const fn new(min_pause: Duration, max_pause: Duration, idle_timeout: Duration) -> Health {
        Health {
            failed: BTreeSet::new(),
            error: None,
            suspects_connection: false,
            successes: 0,
            succeeded_at: None,
            probe_at: Mono(0),
            pause: min_pause,
            min_pause,
            max_pause,
            idle_timeout,
        }
    }

    /// An outage also ends if no tenant wants the probe, because the messages that failed are gone.
    pub fn is_outage(&self, now: Mono) -> bool {
        self.failed.len() >= OUTAGE_TENANTS && now < self.probe_at.after(self.idle_timeout)
    }

    /// When a tenant that has failed may try again. `None` unless there is an outage.
    pub fn next_probe(&self, now: Mono) -> Option<Mono> {
        self.is_outage(now).then_some(self.probe_at)
    }

    /// The cause of an outage, unless the target has recently taken a message.
    pub fn error(&self, now: Mono) -> Option<&str> {
        let has_worked = self.succeeded_at.is_some_and(|time| now < time.after(RECENT_SUCCESS));
        (self.is_outage(now) && !has_worked).then(|| self.error.as_deref().unwrap_or("its requests fail"))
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

    /// It can quote a message.
    pub fn forget_error(&mut self) {
        self.error = None;
    }

    /// The target has taken a message. Returns whether that ends an outage.
    pub fn succeeded(&mut self, now: Mono) -> bool {
        let was_outage = self.failed.len() >= OUTAGE_TENANTS;
        let fresh = Health::new(self.min_pause, self.max_pause, self.idle_timeout);
        *self = Health { successes: self.successes + 1, succeeded_at: Some(now), ..fresh };
        was_outage
    }

    /// A turn has failed, and the target has taken none of its messages. `is_alone` tells that no other tenant has a turn,
    /// which could show that the connection works.
    pub fn failed(&mut self, now: Mono, tenant: &str, error: String, is_alone: bool) {
        if self.failed.len() < OUTAGE_TENANTS {
            self.failed.insert(tenant.to_owned());
        }
        if self.failed.len() >= OUTAGE_TENANTS && now >= self.probe_at {
            self.probe_at = now.after(self.pause);
            self.pause = self.max_pause.min(2 * self.pause);
        }
        self.suspects_connection |= is_alone || self.is_outage(now);
        self.error = Some(error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn fail(health: &mut Health, now: Mono, tenant: &str) {
        health.failed(now, tenant, "refused".to_owned(), false);
    }

    #[test]
    fn the_failures_of_few_tenants_or_between_successes_are_no_outage() {
        let mut health = Health::new(SECOND, 4 * SECOND, 20 * SECOND);
        for tenant in ["a", "b"].repeat(10) {
            fail(&mut health, Mono(0), tenant);
        }
        assert_eq!(health.next_probe(Mono(0)), None);
        assert!(!health.suspects_connection());
        for tenant in ["c", "d", "e"] {
            assert!(!health.succeeded(Mono(0)));
            fail(&mut health, Mono(0), tenant);
        }
        assert_eq!(health.next_probe(Mono(0)), None);
    }

    #[test]
    fn a_target_that_takes_other_tenants_messages_is_not_reported_as_down() {
        let mut health = Health::new(SECOND, 4 * SECOND, 60 * SECOND);
        health.succeeded(Mono(0));
        for tenant in ["a", "b", "c", "d"] {
            fail(&mut health, Mono(0), tenant);
        }
        assert_eq!(health.error(Mono(0).after(SECOND)), None);
        assert_eq!(health.error(Mono(0).after(RECENT_SUCCESS)), Some("refused"));
    }

    #[test]
    fn probes_slow_down_with_time_and_not_with_the_number_of_tenants() {
        let mut health = Health::new(SECOND, 4 * SECOND, 20 * SECOND);
        for tenant in 0..1000 {
            fail(&mut health, Mono(0), &tenant.to_string());
        }
        assert!(health.suspects_connection());
        let mut probes = Vec::new();
        for _ in 0..4 {
            let at = health.next_probe(Mono(0)).expect("an outage");
            probes.push(at.0 / 1_000_000);
            fail(&mut health, at, "0");
        }
        assert_eq!(probes, [1, 3, 7, 11]);
        assert!(!health.is_outage(Mono(0).after(60 * SECOND)), "no tenant has probed");
        assert!(health.succeeded(Mono(0)));
        assert_eq!((health.next_probe(Mono(0)), health.error(Mono(0))), (None, None));
    }
}
