//! Settings of the embedded store.

use super::error::StoreError;
use super::index::trim::TrimRules;
use mast_core::time::Wall;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Reads the wall clock.
pub type Clock = Arc<dyn Fn() -> Wall + Send + Sync>;

/// Settings of a store. [`StoreOptions::new`] has the defaults.
#[derive(Clone)]
pub struct StoreOptions {
    /// How many of the sinks, from the first, are shards. The remaining sinks may commit, but do not hold back
    /// trimming.
    pub shards: usize,
    /// Size of a journal segment in bytes, preallocated.
    pub segment_bytes: u64,
    /// A commit may take at most this many bytes in the journal; larger ones are refused.
    pub max_commit_bytes: u64,
    /// The maximum number of queued commits. Further ones are refused.
    pub queue_count: usize,
    /// The maximum bytes of queued messages and values. Further commits are refused.
    pub queue_bytes: usize,
    /// The approximate maximum size of one journal write.
    pub batch_bytes: usize,
    /// Bytes of the newest messages kept in memory for readers.
    pub ring_bytes: usize,
    /// Bytes of the log's index that are kept in memory.
    pub index_bytes: usize,
    /// The maximum bytes of retained messages that are loaded into the shards at startup, or `None` for all. Shards
    /// read the others from the store on demand.
    pub retained_bytes: Option<usize>,
    /// The memory use of queued commits, in bytes, from which reading from publishers pauses, even if the queue is less
    /// than half full.
    pub congestion_bytes: usize,
    /// The journal is synced at least this often. A checkpoint follows if the journal has grown enough.
    pub checkpoint_interval: Duration,
    /// A checkpoint is also written once this many bytes of keyed state have changed.
    pub checkpoint_bytes: usize,
    /// The size of the checkpoint file's page cache.
    pub state_cache_bytes: usize,
    /// New data is refused while the file system has less than this free.
    pub min_free_bytes: u64,
    /// The maximum size of the journal and the checkpoint. New data is refused while another segment would exceed it.
    pub max_bytes: u64,
    /// The log's retention rules.
    pub trim: TrimRules,
    /// How often the log is trimmed.
    pub trim_interval: Duration,
    /// A sealed segment is compacted when less than this percentage of it is live.
    pub clean_percent: u64,
    /// The maximum bytes per second that compaction reads and writes.
    pub clean_bytes_per_second: u64,
    /// Whether to verify every segment at startup, including those that have an index file.
    pub verify_at_open: bool,
    /// A seed from the operating system's random source. It keys the hash tables and salts the segments, so that
    /// clients cannot forge records.
    pub entropy: u64,
    /// The wall clock.
    pub clock: Clock,
}

impl fmt::Debug for StoreOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreOptions")
            .field("segment_bytes", &self.segment_bytes)
            .field("trim", &self.trim)
            .finish_non_exhaustive()
    }
}

impl StoreOptions {
    /// The defaults.
    #[must_use]
    pub fn new(clock: Clock, entropy: u64) -> StoreOptions {
        const MIB: u64 = 1 << 20;
        StoreOptions {
            shards: usize::MAX,
            segment_bytes: 64 * MIB,
            max_commit_bytes: 32 * MIB,
            queue_count: 65_536,
            queue_bytes: 64 << 20,
            batch_bytes: 4 << 20,
            ring_bytes: 64 << 20,
            index_bytes: usize::MAX,
            retained_bytes: None,
            congestion_bytes: usize::MAX,
            checkpoint_interval: Duration::from_secs(3),
            checkpoint_bytes: 32 << 20,
            state_cache_bytes: 32 << 20,
            min_free_bytes: 64 * MIB,
            max_bytes: u64::MAX,
            trim: TrimRules {
                min_retention: Duration::from_secs(600),
                retention_bytes: 1024 * MIB,
                max_age: Duration::from_secs(7 * 86_400),
                tenant_bytes: u64::MAX,
            },
            trim_interval: Duration::from_secs(1),
            clean_percent: 50,
            clean_bytes_per_second: 16 * MIB,
            verify_at_open: false,
            entropy,
            clock,
        }
    }

    /// Checks that the sizes are consistent.
    ///
    /// # Errors
    /// Names the violated rule.
    pub fn check(&self) -> Result<(), StoreError> {
        let rules = [
            (self.segment_bytes >= 32 << 10, "a segment must be at least 32 KiB"),
            (self.segment_bytes <= 1 << 30, "a segment must be at most 1 GiB"),
            (self.max_commit_bytes <= self.segment_bytes / 2, "a commit must fit in half a segment"),
            (self.max_bytes / 4 >= self.segment_bytes, "the maximum size must hold at least four segments"),
            (self.batch_bytes > 0 && self.queue_count > 0, "queue and batch cannot be empty"),
            (
                self.clean_percent <= 90,
                "compacting segments with more than 90 % live data would never finish",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(StoreError::Options(rule)),
            None => Ok(()),
        }
    }
}
