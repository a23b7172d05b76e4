//! A connector's state, counters and last error, for the admin API and metrics.

use mast_core::connector::Counts;
use mast_core::connector::dispatch::RejectionCause;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// A connector's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = ConnectorState)]
pub enum State {
    /// It does not run on this node.
    #[default]
    Standby,
    Connecting,
    Connected,
    /// The last attempt failed.
    Retrying,
    Disabled,
}

/// A connector's status on one node, since the node started. Times are milliseconds since the epoch.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub state: State,
    pub counts: Counts,
    /// The messages that were rejected since the last one that was delivered.
    pub(super) rejected_in_a_row: u64,
    /// The QoS 0 messages that it held when it stopped or when they were erased. Unlike `counts`, they are also in the tenant's drop statistics.
    pub interrupted: u64,
    /// Messages for which `where` was false.
    pub filtered: u64,
    /// Rows or messages that the target has skipped, because it already had their ID.
    pub duplicates: u64,
    /// Set while the side queue is in use.
    pub side: Option<Side>,
    /// When the broker last refused to store a message in the side queue.
    pub side_refused_at: Option<mast_core::time::Mono>,
    /// When a database's response was last logged.
    pub(super) logged_at: Option<tokio::time::Instant>,
    /// When the first message that the target has not acknowledged was published.
    pub oldest: Option<u64>,
    /// Since when it has had a backlog without delivering any of it.
    pub stalled_since: Option<u64>,
    pub last_error: Option<(String, u64)>,
    /// The shared resource of which its tenant has used up its share.
    pub waiting_for: Option<&'static str>,
}

/// The part of a connector's status that comes from its side queue.
#[derive(Clone, Copy, Debug, Default)]
pub struct Side {
    /// The topics, or Kafka partitions, that go through it.
    pub held: usize,
    pub(super) oldest: Option<u64>,
    /// Since when neither queue has delivered a message, although this one has a backlog.
    pub(super) stalled_since: Option<u64>,
    /// It fails, and nothing shows that the target takes other messages.
    pub(super) is_outage: bool,
}

impl Snapshot {
    pub(super) const fn add(&mut self, counts: Counts) {
        self.rejected_in_a_row = if counts.delivered + counts.received > 0 {
            0
        } else {
            self.rejected_in_a_row + counts.dead_lettered + counts.dropped
        };
        self.counts.delivered += counts.delivered;
        self.counts.received += counts.received;
        self.counts.dead_lettered += counts.dead_lettered;
        self.counts.dropped += counts.dropped;
        if counts.dead_lettered + counts.dropped > 0 {
            self.counts.rejection_cause = counts.rejection_cause;
        }
    }

    /// Whether it only writes dead letters: it has never delivered a message, or none of the last few.
    pub fn is_rejecting(&self) -> bool {
        const TOLERATED: u64 = 2;
        let tolerated = if self.counts.delivered + self.counts.received == 0 { 0 } else { TOLERATED };
        self.state == State::Connected && self.rejected_in_a_row > tolerated
    }

    /// Why it [is rejecting](Snapshot::is_rejecting). `None` if it is not, or if its latest message was dropped for another reason.
    pub fn rejection_cause(&self) -> Option<RejectionCause> {
        self.counts.rejection_cause.filter(|_| self.is_rejecting())
    }

    /// [`Snapshot::stalled_since`], if that is long enough ago to be an alarm.
    pub fn alarming_stall(&self, target: &super::Target, now: u64) -> Option<u64> {
        let is_long =
            |since: &u64| u128::from(now.saturating_sub(*since)) >= target.stall_limit().as_millis();
        self.stalled_since.filter(is_long).filter(|_| self.state != State::Disabled)
    }
}

#[derive(Debug, Default)]
pub struct Status {
    current: Mutex<Snapshot>,
    /// Set while `current` is locked, so that each count reaches the successor exactly once.
    successor: OnceLock<Arc<Status>>,
}

impl Status {
    pub(super) fn lock(&self) -> MutexGuard<'_, Snapshot> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the counters, including those of the tasks that have replaced this one.
    pub(super) fn count(&self, change: impl Fn(&mut Snapshot)) {
        let mut next = Some(self);
        while let Some(status) = next {
            let mut current = status.lock();
            change(&mut current);
            next = status.successor.get().map(Arc::as_ref);
        }
    }

    /// A copy for the connector's next task. A cancelled task may still be reporting, but only its counts reach the copy.
    pub fn successor(&self) -> Arc<Status> {
        let current = self.lock();
        let copy = || Arc::new(Status { current: Mutex::new(current.clone()), successor: OnceLock::new() });
        Arc::clone(self.successor.get_or_init(copy))
    }

    pub fn state(&self) -> State {
        self.lock().state
    }

    pub fn snapshot(&self) -> Snapshot {
        let mut snapshot = self.lock().clone();
        if let Some(side) = snapshot.side {
            snapshot.oldest = snapshot.oldest.into_iter().chain(side.oldest).min();
            snapshot.stalled_since = snapshot.stalled_since.into_iter().chain(side.stalled_since).min();
            if side.is_outage && snapshot.state == State::Connected {
                snapshot.state = State::Retrying;
            }
        }
        snapshot
    }

    pub fn forget_error(&self) {
        self.lock().last_error = None;
    }

    pub fn note_side_refused(&self, now: mast_core::time::Mono) {
        self.lock().side_refused_at = Some(now);
    }

    /// Records that the connector has stopped on this node. `error` is `None` if another edge took it over.
    pub fn stop(&self, error: Option<(String, u64)>) {
        let mut status = self.lock();
        (status.state, status.oldest, status.waiting_for) = (State::Standby, None, None);
        status.stalled_since = None;
        status.side = None;
        status.logged_at = None;
        status.last_error = error.or(status.last_error.take());
    }
}
