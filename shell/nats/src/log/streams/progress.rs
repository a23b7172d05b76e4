//! Keeps slow operations from timing out. While data is moving over a slow link, or held messages are being stored, the
//! shards' deadlines are extended. They run out as usual once nothing moves.

use crate::api::ApiError;
use crate::log::Log;
use mast_base::sync::lock;
use mast_core::store::notice::StoreNotice;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

const INTERVAL: Duration = Duration::from_secs(1);
/// More than this many bytes per interval cross the link only if something is being transferred.
const IDLE_BYTES: u64 = 4 << 10;
/// A read is abandoned after this long without progress, by when the requesting shard has stopped waiting.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// No read takes longer than this, because the progress may be another's.
const MAX_READ_TIME: Duration = Duration::from_secs(600);

/// When progress was last seen.
#[derive(Debug, Default)]
pub(in crate::log) struct Progress(Mutex<Option<Instant>>);

impl Progress {
    /// Runs a read until it ends or times out.
    pub async fn limit<T>(&self, read: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
        let started = Instant::now();
        let mut read = std::pin::pin!(read);
        let deadline =
            || (lock(&self.0).unwrap_or(started).max(started) + READ_TIMEOUT).min(started + MAX_READ_TIME);
        while deadline() > Instant::now() {
            if let Ok(result) = timeout_at(deadline(), &mut read).await {
                return result;
            }
        }
        Err(ApiError::Silence)
    }
}

/// Notifies the shards of progress.
pub(in crate::log) async fn run(log: Arc<Log>) {
    let counters =
        || (log.state.api.link().map_or(0, |link| link.relayed_bytes()), log.commits.intake.progress());
    loop {
        let before = counters();
        sleep(INTERVAL).await;
        let (relayed, stored) = counters();
        let is_moving =
            relayed > before.0 + IDLE_BYTES || stored > before.1 && log.commits.intake.held_bytes() > 0;
        // Other traffic must not hide a stream that takes no writes.
        if is_moving && log.state.health().writable {
            *lock(&log.queries.progress.0) = Some(Instant::now());
            log.state.notify(StoreNotice::Progress);
        }
    }
}
