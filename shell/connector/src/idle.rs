//! Decides when an unused connection closes, so that it does not keep other tenants out of a shared server.

use super::Link;
use mast_base::sync::lock;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MIN_IDLE: Duration = Duration::from_secs(10);
/// A connector whose messages are further apart connects for each.
const MAX_GAP: Duration = Duration::from_secs(120);

/// The idle timeout of a connector's last connection. It grows to cover the gaps of a slow flow.
pub(super) struct IdleTimer {
    used_at: Instant,
    timeout: Duration,
}

impl Default for IdleTimer {
    fn default() -> IdleTimer {
        IdleTimer { used_at: Instant::now(), timeout: MIN_IDLE }
    }
}

impl IdleTimer {
    pub fn note_use(&mut self, now: Instant) {
        let gap = now.duration_since(self.used_at);
        if gap > MAX_GAP {
            self.timeout = MIN_IDLE;
        } else if gap >= self.timeout {
            self.timeout = gap * 3 / 2;
        }
        self.used_at = now;
    }

    pub fn has_expired(&self, now: Instant) -> bool {
        now.duration_since(self.used_at) >= self.timeout
    }

    /// Returns when a connected link has had nothing to send for the timeout.
    pub async fn expired(&mut self, link: &Link) {
        let mut last_finished = None;
        loop {
            let (finished, has_work) = link.update(|session| {
                (session.finished(), !session.pending().is_empty() || session.held_slots() > 0)
            });
            let has_progress = last_finished.replace(finished) != Some(finished);
            if has_progress || has_work || link.has_backlog() || !link.is_connected() {
                self.note_use(Instant::now());
            } else if self.has_expired(Instant::now()) {
                return;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// The open connections that no request is using. Requests take the newest, so that the surplus expires.
pub(super) struct IdlePool<T> {
    /// Each with the time of its return, oldest first.
    connections: Mutex<Vec<(T, Instant)>>,
    timer: Mutex<IdleTimer>,
}

impl<T> IdlePool<T> {
    pub fn new(first: Option<T>) -> IdlePool<T> {
        let connections = Vec::from_iter(first.map(|connection| (connection, Instant::now())));
        IdlePool { connections: Mutex::new(connections), timer: Mutex::default() }
    }

    /// Call it for each request.
    pub fn note_use(&self) {
        lock(&self.timer).note_use(Instant::now());
    }

    pub fn take(&self) -> Option<T> {
        lock(&self.connections).pop().map(|(connection, _)| connection)
    }

    pub fn put(&self, connection: T) {
        lock(&self.connections).push((connection, Instant::now()));
    }

    /// Closes the connections that have been idle for too long, until it is cancelled.
    pub async fn keep_closing(&self) -> ! {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.close_expired(Instant::now());
        }
    }

    fn close_expired(&self, now: Instant) {
        let has_expired = lock(&self.timer).has_expired(now);
        let mut connections = lock(&self.connections);
        let newest = connections.pop();
        connections.retain(|(_, returned_at)| now.duration_since(*returned_at) < MIN_IDLE);
        if !has_expired {
            connections.extend(newest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_slow_flow_reconnects_once() {
        for period in [11, 30, 60, 120].map(Duration::from_secs) {
            let mut timer = IdleTimer::default();
            let mut now = timer.used_at;
            let mut reconnects = 0;
            for _ in 0..20 {
                now += period;
                reconnects += u32::from(timer.has_expired(now));
                timer.note_use(now);
            }
            assert_eq!(reconnects, 1, "{period:?}");
            now += 2 * MAX_GAP;
            assert!(timer.has_expired(now));
            timer.note_use(now);
            assert!(timer.has_expired(now + MIN_IDLE));
        }
    }

    #[test]
    fn a_slow_flow_keeps_only_the_newest_connection() {
        let pool = IdlePool::new(Some("older"));
        pool.put("newest");
        let later = Instant::now() + MIN_IDLE;
        lock(&pool.timer).note_use(later);
        pool.close_expired(later);
        assert_eq!([pool.take(), pool.take()], [Some("newest"), None]);
    }
}
