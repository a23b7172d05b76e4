//! A cache of the tombstones that a lane has written.

use super::plan::SHORT_TOMBSTONE;
use std::collections::HashMap;
use tokio::time::Instant;

/// Sequences of the tombstones that this lane left, for a while: keys that are soon used again, such as packet ids,
/// would else cost a failed try each time.
#[derive(Default)]
pub(super) struct Tombstones {
    young: HashMap<String, u64>,
    old: HashMap<String, u64>,
    since: Option<Instant>,
}

impl Tombstones {
    const COUNT: usize = 50_000;

    pub(super) fn insert(&mut self, subject: String, seq: u64) {
        let since = *self.since.get_or_insert_with(Instant::now);
        // The younger ones turn old before the server forgets them; after that the subject is as if never used.
        if since.elapsed() > SHORT_TOMBSTONE / 3 || self.young.len() >= Tombstones::COUNT {
            self.old = std::mem::take(&mut self.young);
            self.since = Some(Instant::now());
        }
        self.young.insert(subject, seq);
    }

    pub(super) fn remove(&mut self, subject: &str) {
        self.young.remove(subject);
        self.old.remove(subject);
    }

    pub(super) fn get(&self, subject: &str) -> u64 {
        self.young.get(subject).or_else(|| self.old.get(subject)).copied().unwrap_or(0)
    }
}
