//! The timing of a key set's latest fetch. It decides whether a token that no key verifies is invalid, or only too new.

use std::time::Duration;
use tokio::time::Instant;

/// The longest that a login waits until the keys may be fetched again.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// Why such a token's client has to try again.
pub(super) const KEYS_MAY_BE_OUTDATED: &str =
    "no matching signing key, and the keys may not be fetched again yet (jwks_pause)";

#[derive(Clone, Copy)]
pub(super) struct KeyFetch {
    began: Instant,
    ended: Instant,
}

impl KeyFetch {
    /// A fetch that has just ended.
    pub fn since(began: Instant) -> KeyFetch {
        KeyFetch { began, ended: Instant::now() }
    }

    /// The time since it ended.
    pub fn elapsed(self) -> Duration {
        self.ended.elapsed()
    }

    /// The age of the keys, if they were requested before a token `arrived` and may therefore lack its key.
    pub fn age_if_before(self, arrived: Instant) -> Option<Duration> {
        (self.began < arrived).then(|| self.began.elapsed())
    }

    /// Waits until the next fetch is allowed, if that is soon and a token that `arrived` needs it.
    pub async fn wait_if_due_soon(self, pause: Duration, arrived: Instant) {
        let due = self.ended + pause;
        if self.began < arrived && due <= arrived + MAX_WAIT {
            tokio::time::sleep_until(due).await;
        }
    }
}
