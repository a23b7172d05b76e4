//! Commits without the writer thread. At a low rate, waking it and being woken by it costs more than the commit itself.
//!
//! While the writer sleeps, a shard can stage a few synced commits, start a direct write and later announce its result. It does
//! nothing that waits for the disk: whatever else is needed, including the recovery from an error, is left to the writer. The
//! writer ends a running direct write before it does anything else, so there is still one order of commits.

use super::Engine;
use crate::shared::Request;
use crate::stats::set;
use mast_core::store::port::Durability;
use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;

/// With more commits at a time, the writer thread is the cheaper way.
const MAX_COMMITS: usize = 4;
/// A turn with more commits suspends direct writes for this many turns, because each change between the two ways is slow.
const CALM_TURNS: u32 = 32;
/// To avoid such a change, one batch that needs no sync gets one for this many that do. More would wear a flash card.
const WRITES_PER_EXTRA_SYNC: u32 = 32;
/// Enough for the watermarks of 16 shards in a row.
const MAX_CREDIT: u32 = 16 * WRITES_PER_EXTRA_SYNC;
/// The most that the journal adds to each write of a commit, including the tenant's name.
const BYTES_PER_WRITE: usize = 160;

/// What has become of a batch that a shard has staged.
#[derive(Default)]
pub(super) enum DirectBatch {
    #[default]
    None,
    /// It is being written, or waits for the writer thread to do that.
    Staged,
    Failed(io::Error),
}

/// What the recent batches say about the next one.
#[derive(Default)]
pub(super) struct Pace {
    turns_until_calm: u32,
    /// The direct writes that no extra sync has used yet.
    credit: u32,
}

impl Pace {
    pub const fn note_turn(&mut self, requests: usize) {
        self.turns_until_calm =
            if requests > MAX_COMMITS { CALM_TURNS } else { self.turns_until_calm.saturating_sub(1) };
    }
}

/// Whether the caller has to wake the writer thread.
#[must_use]
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Handover {
    NotNeeded,
    Needed,
}

impl Engine {
    pub(crate) fn enable_direct(&mut self) {
        self.journal.enable_direct();
    }

    pub(crate) fn disable_direct(&mut self) {
        self.end_direct();
        self.journal.disable_direct();
    }

    pub(crate) fn direct_completions(&self) -> Option<OwnedFd> {
        self.journal.direct_completions()
    }

    /// Whether [`Engine::start_direct`] can take these requests.
    pub(crate) fn takes_directly(&self, requests: &VecDeque<Request>) -> bool {
        if self.pace.turns_until_calm > 0
            || requests.len() > MAX_COMMITS
            || !matches!(self.direct, DirectBatch::None)
        {
            return false;
        }
        let mut bytes = 0;
        for request in requests {
            match request {
                Request::Commit(commit) if commit.class == Durability::Synced => {
                    bytes += commit.bytes + BYTES_PER_WRITE * commit.writes.len();
                }
                _ => return false,
            }
        }
        bytes <= self.shared.options.batch_bytes && self.journal.can_write_directly(bytes)
    }

    /// Stages the commits and starts writing them.
    pub(crate) fn start_direct(&mut self, requests: &mut VecDeque<Request>) -> Handover {
        self.handle(requests);
        self.direct = DirectBatch::Staged;
        self.pace.credit = MAX_CREDIT.min(self.pace.credit + 1);
        if self.journal.buf.is_empty() {
            // All were refused, or only checked conditions.
            return self.poll_direct();
        }
        if self.journal.start_direct() { Handover::NotNeeded } else { Handover::Needed }
    }

    /// On the writer thread, starts a direct write of the staged batch if the previous write was direct. A write through the page
    /// cache would delay the next direct one by milliseconds. That includes the unsynced watermarks between synced messages.
    pub(super) fn continue_directly(&mut self) -> bool {
        let may_sync =
            self.batch.sync || self.batch.appends.is_empty() && self.pace.credit >= WRITES_PER_EXTRA_SYNC;
        let is_started = may_sync
            && self.pace.turns_until_calm == 0
            && !self.journal.buf.is_empty()
            && self.journal.was_last_write_direct()
            && self.journal.start_direct();
        if is_started {
            self.pace.credit -= if self.batch.sync { 0 } else { WRITES_PER_EXTRA_SYNC };
            self.batch.sync = true;
            self.direct = DirectBatch::Staged;
        }
        is_started
    }

    /// Announces the result of the direct write, if it has ended.
    pub(crate) fn poll_direct(&mut self) -> Handover {
        if matches!(self.direct, DirectBatch::Staged) {
            match self.journal.end_direct(false) {
                None => return Handover::NotNeeded,
                Some(Ok(())) if self.journal.buf.is_empty() => self.end_direct(),
                Some(Ok(())) => {}
                Some(Err(error)) => self.direct = DirectBatch::Failed(error),
            }
        }
        if matches!(self.direct, DirectBatch::None) { Handover::NotNeeded } else { Handover::Needed }
    }

    /// Completes a batch that a shard has staged. Unless it is written already, this blocks.
    pub(crate) fn end_direct(&mut self) {
        let written = match std::mem::take(&mut self.direct) {
            DirectBatch::None => return,
            DirectBatch::Staged => self.journal.end_direct(true).unwrap_or(Ok(())),
            DirectBatch::Failed(error) => Err(error),
        };
        let written = written.and_then(|()| self.journal.write(self.batch.sync));
        self.conclude(written);
        set(&self.shared.counters.keys, self.keys.len() as u64);
    }
}
