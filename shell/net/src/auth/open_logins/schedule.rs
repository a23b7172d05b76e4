//! Decides when a database or an HTTP authenticator is asked about a login again.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The first checks are spread over this many points in the second half of the interval.
const PHASES: u32 = 128;

/// Each login is due once per interval. Logins that began together are due at different times.
pub(super) struct Schedule<T> {
    interval: Duration,
    /// By due time and a serial number.
    logins: BTreeMap<(Instant, u64), Weak<T>>,
    added: u64,
}

impl<T> Schedule<T> {
    pub(super) const fn new(interval: Duration) -> Schedule<T> {
        Schedule { interval, logins: BTreeMap::new(), added: 0 }
    }

    pub(super) fn add(&mut self, login: Weak<T>, now: Instant) {
        let phase = (self.added % u64::from(PHASES)) as u32;
        let due = now + (self.interval - self.interval * phase / (2 * PHASES));
        self.logins.insert((due, self.added), login);
        self.added += 1;
    }

    pub(super) fn set_interval(&mut self, interval: Duration, now: Instant) {
        if interval != self.interval {
            self.interval = interval;
            for login in std::mem::take(&mut self.logins).into_values() {
                self.add(login, now);
            }
        }
    }

    /// Removes the logins of closed connections.
    pub(super) fn prune(&mut self) {
        self.logins.retain(|_, login| login.strong_count() > 0);
    }

    /// Returns the open logins that are due, and schedules their next check.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Arc<T>> {
        let later = self.logins.split_off(&(now, u64::MAX));
        let mut open = Vec::new();
        for ((_, serial), login) in std::mem::replace(&mut self.logins, later) {
            if let Some(basis) = login.upgrade() {
                open.push(basis);
                self.logins.insert((now + self.interval, serial), login);
            }
        }
        open
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_that_began_together_are_spread_out_and_due_once_per_interval() {
        let start = Instant::now();
        let logins = Vec::from_iter((0..1000).map(Arc::new));
        let mut schedule = Schedule::new(Duration::from_secs(3600));
        for login in &logins {
            schedule.add(Arc::downgrade(login), start);
        }
        schedule.add(Arc::downgrade(&Arc::new(-1)), start);
        schedule.set_interval(Duration::from_secs(60), start);
        for minute in 0..3 {
            let mut checked = Vec::new();
            for second in 1..=60 {
                let due = schedule.take_due(start + Duration::from_secs(60 * minute + second));
                assert!(due.len() <= 50, "{} in one second", due.len());
                checked.extend(due);
            }
            checked.sort_unstable();
            assert_eq!(checked, logins);
        }
    }
}
