//! Detects flapping clients: those that connect too often within a time window and should be banned temporarily. This
//! also catches two clients that share a client id and keep taking over each other's session.

use std::{
    collections::{HashMap, VecDeque},
    hash::{BuildHasher, RandomState},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use mast_config::Flapping;

/// Maximum number of tracked clients. Beyond it the oldest are evicted; other limits handle such a flood.
const MAX_CLIENTS: usize = 65_536;

/// One client's connection count in its current window.
struct Window {
    since: Duration,
    count: u32,
}

#[derive(Default)]
struct Windows {
    /// Keyed by a hash of the tenant and client id, because ids can be long. The hash is randomly seeded, so that an
    /// attacker cannot find an id that collides with another client's.
    clients: HashMap<u64, Window>,
    seed: RandomState,
    /// Client keys and window start times, oldest first.
    order: VecDeque<(u64, Duration)>,
}

/// Counts connections per client.
#[derive(Default)]
pub struct FlapDetector(Mutex<Windows>);

impl FlapDetector {
    /// Records an accepted connection. Returns true if the client has exceeded the limit. `now` is monotonic time from
    /// any fixed origin.
    pub fn connected(&self, rule: &Flapping, tenant: &str, client_id: &str, now: Duration) -> bool {
        if rule.max_connects == 0 {
            return false;
        }
        let mut windows = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Windows { clients, seed, order } = &mut *windows;
        while let Some((key, since)) = order.front() {
            if now.saturating_sub(*since) < rule.window && clients.len() < MAX_CLIENTS {
                break;
            }
            // Keep the client if it has since started a new window, which has its own entry in `order`.
            if clients.get(key).is_some_and(|c| c.since == *since) {
                clients.remove(key);
            }
            order.pop_front();
        }
        let key = seed.hash_one((tenant, client_id));
        let window = clients.entry(key).or_insert_with(|| {
            order.push_back((key, now));
            Window { since: now, count: 0 }
        });
        window.count += 1;
        let too_often = window.count > rule.max_connects;
        if too_often {
            // Counting restarts after the ban.
            clients.remove(&key);
        }
        too_often
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_connects_within_the_window_are_detected_and_reset_the_count() {
        let rule = Flapping { max_connects: 3, window: Duration::from_secs(10), ban: Duration::from_secs(1) };
        let detector = FlapDetector::default();
        let at = |id: &str, second| detector.connected(&rule, "acme", id, Duration::from_secs(second));
        assert_eq!([at("c", 0), at("c", 1), at("c", 2), at("c", 3)], [false, false, false, true]);
        assert!(!at("c", 4), "the count was reset");
        assert!(
            !detector.connected(&rule, "globex", "c", Duration::from_secs(4)),
            "tenants are counted separately"
        );
        // A client that stays below the rate is never reported.
        assert!((0..100).all(|n| !at("d", n * 5)));
        let off = Flapping { max_connects: 0, ..rule };
        assert!((0..100).all(|_| !detector.connected(&off, "acme", "e", Duration::ZERO)));
    }
}
