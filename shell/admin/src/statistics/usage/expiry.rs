//! Selects the usage records that are older than the retention period.

use mast_base::model::usage::RecordId;
use mast_core::store::key::Key;
use std::ops::RangeInclusive;

/// The most keys that one sweep deletes.
const MAX_KEYS: usize = 512;

/// One pass over the oldest records. It selects only one hour, so a clock that is wrongly far ahead deletes the history
/// slowly instead of at once.
#[derive(Debug)]
pub(super) struct Sweep {
    /// From the first hour that is kept to the current one.
    retained_hours: RangeInclusive<u32>,
    oldest: Option<u32>,
    expired: Vec<Key>,
}

impl Sweep {
    pub const fn new(retained_hours: RangeInclusive<u32>) -> Sweep {
        Sweep { retained_hours, oldest: None, expired: Vec::new() }
    }

    /// Examines the next record, and returns whether to continue.
    pub fn visit(&mut self, key: Key) -> bool {
        // Records from the future must not keep the sweep from reaching those after them.
        let Some(id) = RecordId::parse(&key).filter(|id| id.hour <= *self.retained_hours.end()) else {
            return true;
        };
        if *self.oldest.get_or_insert(id.hour) < id.hour || self.retained_hours.contains(&id.hour) {
            return false;
        }
        self.expired.push(key);
        self.expired.len() < MAX_KEYS
    }

    /// The hour of the oldest record, and the keys to delete.
    pub fn finish(self) -> (u32, Vec<Key>) {
        (self.oldest.unwrap_or(*self.retained_hours.end()), self.expired)
    }
}
