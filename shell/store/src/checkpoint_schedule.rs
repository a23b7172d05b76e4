//! Decides when a checkpoint is worth its writes. Even the smallest takes about 50 kB, while the journal has the same data.

use super::options::StoreOptions;
use mast_core::time::Wall;
use std::time::Duration;

/// The growth of the journal that justifies a checkpoint, unless segments are small.
const GROWTH_BYTES: u64 = 1 << 20;
/// Without that growth, a checkpoint follows after this many intervals.
const MAX_INTERVALS: u32 = 120;

/// True once `interval` has passed since `last`, or the clock was set back.
pub(super) fn due(now: Wall, last: Wall, interval: Duration) -> bool {
    now < last || now.millis_since(last) >= interval.as_millis() as u64
}

pub(super) enum Due {
    Nothing,
    Sync,
    Checkpoint,
}

pub(super) struct CheckpointSchedule {
    last_checkpoint: Wall,
    last_sync: Wall,
    /// The bytes written to the journal at the last sync, and at the last two checkpoints. Growth counts from the earlier
    /// of those, because a tenant's recent writes are forgotten only after two.
    synced_bytes: u64,
    checkpoint_bytes: [u64; 2],
    is_wanted: bool,
}

impl CheckpointSchedule {
    pub const fn new(now: Wall) -> CheckpointSchedule {
        CheckpointSchedule {
            last_checkpoint: now,
            last_sync: now,
            synced_bytes: 0,
            checkpoint_bytes: [0; 2],
            is_wanted: false,
        }
    }

    /// Asks for a checkpoint at the next interval, whatever the growth.
    pub const fn want(&mut self) {
        self.is_wanted = true;
    }

    /// `written` counts the journal's bytes. While space `is_tight`, checkpoints may follow each other sooner.
    pub fn poll(&mut self, options: &StoreOptions, now: Wall, written: u64, is_tight: bool) -> Due {
        let interval = options.checkpoint_interval;
        let has_grown = written - self.checkpoint_bytes[0] >= GROWTH_BYTES.min(options.segment_bytes / 16);
        let pause = match has_grown || self.is_wanted {
            true if is_tight => interval.min(options.trim_interval),
            true => interval,
            false => interval.saturating_mul(MAX_INTERVALS),
        };
        if due(now, self.last_checkpoint, pause) {
            return Due::Checkpoint;
        }
        if written == self.synced_bytes || !due(now, self.last_sync, interval) {
            return Due::Nothing;
        }
        self.last_sync = now;
        self.synced_bytes = written;
        Due::Sync
    }

    pub const fn checkpoint_started(&mut self, now: Wall, written: u64) {
        let checkpoint_bytes = [self.checkpoint_bytes[1], written];
        *self =
            CheckpointSchedule { synced_bytes: written, checkpoint_bytes, ..CheckpointSchedule::new(now) };
    }
}
