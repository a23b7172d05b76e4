//! Holds a lower `offline.max_age` back from the store. The shards get it first, and append the delayed publishes again that it
//! would delete.

use crate::Admin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The shards have as long as the new age, but no longer than this.
const MAX_WAIT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy)]
struct Lowering {
    age: Duration,
    due: Instant,
}

/// The age at which the store deletes queued messages.
pub(super) struct MaxAge {
    active: Duration,
    lowering: Option<Lowering>,
}

impl MaxAge {
    pub(super) const fn new(active: Duration) -> MaxAge {
        MaxAge { active, lowering: None }
    }

    /// Returns the age that applies now.
    pub(super) fn follow(&mut self, configured: Duration, now: Instant) -> Duration {
        let begun = self.lowering.take().filter(|lowering| lowering.age == configured);
        let due = begun.map_or(now + configured.min(MAX_WAIT), |lowering| lowering.due);
        if configured < self.active && now < due {
            self.lowering = Some(Lowering { age: configured, due });
        } else {
            self.active = configured;
        }
        self.active
    }

    /// When a lower age applies.
    pub(super) fn due(&self) -> Option<Instant> {
        self.lowering.map(|lowering| lowering.due)
    }
}

/// Passes each lower age to the store when it is due.
pub(crate) async fn run(admin: Arc<Admin>) {
    let mut changes = admin.control.watch_changes();
    loop {
        if let Some(due) = admin.control.lower_max_age_due() {
            if tokio::time::timeout_at(due, changes.changed()).await.is_err() {
                admin.control.update_shards();
            }
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_age_waits_and_a_higher_one_does_not() {
        let start = Instant::now();
        let mut age = MaxAge::new(Duration::from_secs(9000));
        for (at, configured, expected) in [
            (0, 3600, 9000),
            (299, 3600, 9000),
            (300, 3600, 3600),
            (400, 20, 3600),
            (419, 10, 3600),
            (428, 10, 3600),
            (429, 10, 10),
            (430, 5, 10),
            (431, 60, 60),
        ] {
            let active = age.follow(Duration::from_secs(configured), start + Duration::from_secs(at));
            assert_eq!(active.as_secs(), expected, "at {at}");
            assert_eq!(age.due().is_some(), configured != expected, "at {at}");
        }
    }
}
