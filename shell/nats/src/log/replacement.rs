//! Stores a retained update of a stored session without the [outbox](super::outbox), which would take three more writes.
//!
//! The update's commit checks the session's record, so that a former owner cannot replace a newer retained message. The same
//! follows from these steps:
//!
//! 1. Read the sequence of the topic's last retained update in its partition.
//! 2. Read the session's record after a barrier. If it is unchanged, any takeover comes after the first step.
//! 3. Append the update on the condition that the topic still has that sequence, and the partition the same epoch.
//!
//! If a step fails, nothing is stored and the commit goes through the outbox. The [intake](super::intake) holds the client's
//! later commits until that is known.

use super::Log;
use super::commit::{Admitted, Reply};
use super::lookups::Lookup;
use super::writer::Item;
use crate::shared::CommitOrigin;
use mast_base::sync::lock;
use mast_core::store::key::Space;
use mast_core::store::port::{Append, Expect, Write};
use mast_core::store::position::Partition;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// The first step also returns the previous payload, which is probably as large.
const MAX_MESSAGE_BYTES: usize = 4 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// A conflict makes a whole batch fail, so the edge then uses only the outbox for this long.
const PAUSE: Duration = Duration::from_secs(10);

/// When the last conflict occurred.
#[derive(Default)]
pub(super) struct Conflicts(Mutex<Option<Instant>>);

impl Conflicts {
    pub fn record(&self) {
        *lock(&self.0) = Some(Instant::now());
    }

    pub fn is_recent(&self) -> bool {
        lock(&self.0).is_some_and(|at| at.elapsed() < PAUSE)
    }
}

/// A commit that may do without the outbox.
pub(super) struct Replacement {
    origin: CommitOrigin,
    token: Arc<str>,
    append: Append,
    record: String,
    revision: u64,
}

/// The condition on which an update is appended.
pub(super) struct Condition {
    epoch: (Partition, u64),
    previous: u64,
    failed: oneshot::Sender<()>,
}

impl Condition {
    /// The sequence of the update to replace; 0 if the log has none.
    pub const fn previous(&self) -> u64 {
        self.previous
    }

    /// In a later epoch, a newer update may have been trimmed or be in another partition.
    pub fn holds_in(&self, epoch: (Partition, u64)) -> bool {
        self.epoch == epoch
    }

    /// Returns the commit to the intake. The update must be certain not to be stored.
    pub fn fail(self) {
        self.failed.send(()).unwrap_or_default();
    }
}

impl Replacement {
    pub fn of(log: &Log, origin: CommitOrigin, writes: &[Write]) -> Option<Replacement> {
        let [Write::Check { key, expect: Expect::Revision(revision) }, Write::Append(append)] = writes else {
            return None;
        };
        let is_small_update = append.retain && append.message.stored_size() <= MAX_MESSAGE_BYTES;
        // On a slow link, the additional round trips cost more than the writes.
        if !is_small_update
            || key.space() != Some(Space::Session)
            || log.state.is_paced()
            || log.conflicts.is_recent()
        {
            return None;
        }
        Some(Replacement {
            origin,
            token: log.token(append.message.tenant).ok()?,
            append: append.clone(),
            record: log.names().state.key(key)?,
            revision: revision.0,
        })
    }

    /// The sequence of the topic's last update, at a time when this edge still owned the session.
    async fn previous(&self, log: &Log, (partition, epoch): (Partition, u64)) -> Option<u64> {
        let names = log.names();
        let subjects = &[names.messages(partition, Some(true), &self.token, self.append.message.topic())?];
        let in_partition = Lookup {
            api: &log.reads.partition(partition),
            tenant: &self.token,
            subjects,
            anchor: &names.epoch(partition),
            after: 0,
            min_seq: epoch.max(log.feeds.announced().get(partition).in_stream()),
        };
        let previous = log.latest(in_partition).await.ok()?.get(&subjects[0]).map_or(0, |update| update.seq);
        let in_state = Lookup {
            api: &log.reads.state,
            subjects: std::slice::from_ref(&self.record),
            anchor: &names.state.fence(log.node()),
            min_seq: log.state_barrier().await.ok()?,
            ..in_partition
        };
        (log.latest(in_state).await.ok()?.get(&self.record)?.seq == self.revision).then_some(previous)
    }

    /// Returns false if the commit has to go through the outbox. Otherwise its shard gets the result.
    pub async fn store(self, log: &Log, admitted: Admitted) -> bool {
        let partition = log.writers.generation().partition_of(&self.token, self.append.message.topic());
        let epoch = (partition, log.feeds.epoch(partition).seq);
        let Ok(Some(previous)) = timeout(READ_TIMEOUT, self.previous(log, epoch)).await else { return false };
        if lock(&log.state.deletions).contains(self.append.message.tenant)
            || log.state.reserve(self.origin.bytes).is_err()
        {
            return false;
        }
        let (failed, failure) = oneshot::channel();
        log.writers.push(Item {
            token: self.token,
            append: self.append,
            reply: Reply::Shard(self.origin),
            entry: None,
            condition: Some(Condition { epoch, previous, failed }),
            _unstored: None,
            _admitted: admitted,
        });
        let has_failed = failure.await.is_ok();
        if has_failed {
            log.state.release(self.origin.bytes);
        }
        !has_failed
    }
}
