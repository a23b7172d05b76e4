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

use super::commit::{Admitted, Reply};
use super::writer::Item;
use crate::log::Log;
use crate::log::format::records::EpochId;
use crate::log::streams::lookups::Lookup;
use crate::shared::CommitOrigin;
use mast_base::sync::lock;
use mast_core::store::key::Space;
use mast_core::store::port::{Append, Expect, Write};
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
pub(in crate::log) struct Conflicts(Mutex<Option<Instant>>);

impl Conflicts {
    pub fn record(&self) {
        *lock(&self.0) = Some(Instant::now());
    }

    fn any_since(&self, since: Instant) -> bool {
        lock(&self.0).is_some_and(|at| at >= since)
    }

    fn is_recent(&self) -> bool {
        lock(&self.0).is_some_and(|at| at.elapsed() < PAUSE)
    }
}

/// A commit that may do without the outbox.
pub(in crate::log) struct Replacement {
    origin: CommitOrigin,
    token: Arc<str>,
    append: Append,
    record: String,
    revision: u64,
}

/// The condition on which an update is appended.
pub(in crate::log) struct Condition {
    epoch: EpochId,
    previous: u64,
    /// When `previous` was requested.
    since: Instant,
    failed: oneshot::Sender<()>,
}

impl Condition {
    /// The condition that a topic gets no retained update from now on.
    async fn read(log: &Log, token: &str, topic: &str, failed: oneshot::Sender<()>) -> Option<Condition> {
        let since = Instant::now();
        let partition = log.commits.writers.generation().partition_of(token, topic);
        let epoch = log.feeds.epoch(partition).seq;
        let subjects = &[log.names().messages(partition, Some(true), token, topic)?];
        let lookup = Lookup {
            api: &log.reads.partition(partition),
            tenant: token,
            subjects,
            anchor: &log.names().epoch(partition),
            after: 0,
            min_seq: epoch.max(log.feeds.announced().get(partition).in_stream()),
        };
        let previous =
            log.queries.lookups.latest(lookup).await.ok()?.get(&subjects[0]).map_or(0, |update| update.seq);
        Some(Condition { epoch: EpochId { partition, seq: epoch }, previous, since, failed })
    }

    /// The sequence of the update to replace; 0 if the log has none.
    pub const fn previous(&self) -> u64 {
        self.previous
    }

    /// In a later epoch, a newer update may have been trimmed or be in another partition.
    /// Any later conflict may have been this update's.
    pub fn may_hold(&self, epoch: EpochId, conflicts: &Conflicts) -> bool {
        self.epoch == epoch && !conflicts.any_since(self.since)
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
            || log.commits.conflicts.is_recent()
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

    async fn is_owner(&self, log: &Log) -> Option<bool> {
        let lookup = Lookup {
            api: &log.reads.state,
            tenant: &self.token,
            subjects: std::slice::from_ref(&self.record),
            anchor: &log.names().state.fence(log.node()),
            after: 0,
            min_seq: log.state_revision().await.ok()?,
        };
        Some(log.queries.lookups.latest(lookup).await.ok()?.get(&self.record)?.revision() == self.revision)
    }

    /// Returns false if the commit has to go through the outbox. Otherwise its shard gets the result.
    pub async fn store(self, log: &Log, admitted: Admitted) -> bool {
        let (failed, failure) = oneshot::channel();
        let reads = async {
            let condition = Condition::read(log, &self.token, self.append.message.topic(), failed).await?;
            self.is_owner(log).await?.then_some(condition)
        };
        let Ok(Some(condition)) = timeout(READ_TIMEOUT, reads).await else { return false };
        if lock(&log.state.deletions).contains(self.append.message.tenant)
            || log.state.reserve(self.origin.bytes).is_err()
        {
            return false;
        }
        log.commits.writers.push(Item {
            token: self.token,
            append: self.append,
            reply: Reply::Shard(self.origin),
            entry: None,
            condition: Some(condition),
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

impl Log {
    /// Tries to store a retained update if `is_wanted` returns true, unless the topic gets another update that this check may
    /// have missed. The caller has to read the topic to learn the outcome.
    pub async fn replace_retained_if(&self, append: Append, is_wanted: impl Future<Output = bool>) {
        let message = &append.message;
        let Ok(token) = self.token(message.tenant) else { return };
        let condition = Condition::read(self, &token, message.topic(), oneshot::channel().0).await;
        if condition.is_none()
            || !self.wait_for_filter(message.tenant, message.topic()).await
            || !is_wanted.await
            || lock(&self.state.deletions).contains(message.tenant)
        {
            return;
        }
        let (reply, ended) = oneshot::channel();
        self.commits.writers.push(Item {
            token,
            append,
            reply: Reply::Helper(reply),
            entry: None,
            condition,
            _unstored: None,
            _admitted: Admitted::default(),
        });
        ended.await.unwrap_or_default();
    }
}
