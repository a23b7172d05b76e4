//! Lets logins wait for a busy server, but not for a broken one.

use mast_core::conn::service::MAX_WAIT_MS;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Counts a server's useful responses.
#[derive(Default)]
pub(super) struct Responses(AtomicU64);

impl Responses {
    pub fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Awaits `future`, unless a whole `timeout` passes without a response, or [`MAX_WAIT_MS`] in all.
    pub async fn wait<T>(&self, timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
        let mut future = std::pin::pin!(future);
        let deadline = Instant::now() + Duration::from_millis(MAX_WAIT_MS);
        while Instant::now() < deadline {
            let before = self.0.load(Ordering::Relaxed);
            match tokio::time::timeout(timeout, &mut future).await {
                Ok(value) => return Some(value),
                Err(_) if self.0.load(Ordering::Relaxed) == before => return None,
                Err(_) => {}
            }
        }
        None
    }
}
