//! Limits how many of a tenant's filters are read from the store at once. Each read takes memory that no footprint shows,
//! and delays the reads of other tenants.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// The most reads of short filters in progress.
const MAX_WEIGHT: usize = 512;
/// A filter counts once more for each multiple of this length, because its requests hold several copies of it.
const BYTES_PER_WEIGHT: usize = 128;

/// One tenant's loads, by their tokens, which ascend.
#[derive(Debug, Default)]
pub(super) struct ReadQueue {
    waiting: BTreeMap<u64, Box<str>>,
    /// The weight of each read in progress.
    reading: BTreeMap<u64, usize>,
    total_weight: usize,
}

impl ReadQueue {
    /// Queues a load.
    pub fn push(&mut self, token: u64, filter: &str) {
        self.waiting.insert(token, filter.into());
    }

    /// The filter of the oldest waiting load, if it may start now.
    pub fn start_next(&mut self) -> Option<Box<str>> {
        if self.total_weight >= MAX_WEIGHT {
            return None;
        }
        let (token, filter) = self.waiting.pop_first()?;
        self.start(token, &filter);
        Some(filter)
    }

    /// Counts a read as in progress.
    pub fn start(&mut self, token: u64, filter: &str) {
        let weight = 1 + filter.len() / BYTES_PER_WEIGHT;
        self.reading.insert(token, weight);
        self.total_weight += weight;
    }

    /// Removes a load that has completed, failed or been cancelled.
    pub fn remove(&mut self, token: u64) {
        self.waiting.remove(&token);
        self.total_weight -= self.reading.remove(&token).unwrap_or(0);
    }
}
