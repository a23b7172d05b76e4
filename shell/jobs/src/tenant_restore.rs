//! The restore of one tenant into a running broker.
//!
//! The only stored progress is a *marker*, which closes the tenant on every node and names the attempt that wrote it. The same
//! commit starts an ordinary [deletion](crate::tenant_deletion). The restore then creates the tenant again, loads the backup, and
//! removes the marker.
//!
//! - **After a crash or a failure, nothing resumes.** The marker stays, and so the tenant stays closed. The next attempt replaces
//!   the marker and starts with another deletion.
//! - An edge that was cut off can be replaced while it still loads. Its changes of admin objects fail because the marker names
//!   another attempt, and its keys because they are conditional on the marker's revision. Its messages belong to the deleted tenant.

use crate::bug::Bug;
use mast_core::ids::NodeId;
use mast_core::store::position::Seq;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the old data may take to be deleted, and the edges to apply the tenant's objects.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1800);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How often one step is tried.
const MAX_ATTEMPTS: u32 = 8;

/// What has become of the attempt that a marker names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    Running,
    Interrupted,
}

impl Attempt {
    /// Judges an attempt that is not running on this node, whose ID is `own`. `runner` is the edge in the marker.
    pub fn elsewhere(runner: Option<NodeId>, own: NodeId, leased: &[NodeId]) -> Attempt {
        let is_leased = runner.is_some_and(|runner| runner != own && leased.contains(&runner));
        if is_leased && !Bug::RunningRestoreReplaced.is_injected() {
            Attempt::Running
        } else {
            Attempt::Interrupted
        }
    }
}

/// The tenant that a restore would replace.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    pub earlier: Option<Attempt>,
    pub is_being_deleted: bool,
    pub has_data: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    AlreadyRunning,
    BeingDeleted,
    NeedsForce,
}

impl Target {
    /// Decides whether a restore may start. What an interrupted one has left is not worth protecting.
    pub const fn admit(self, force: bool) -> Result<(), Refusal> {
        match self.earlier {
            Some(Attempt::Running) => Err(Refusal::AlreadyRunning),
            Some(Attempt::Interrupted) => Ok(()),
            None if self.is_being_deleted => Err(Refusal::BeingDeleted),
            None if self.has_data && !force => Err(Refusal::NeedsForce),
            None => Ok(()),
        }
    }
}

/// The driver performs one action at a time, on a backup that it has verified. Each action after the first results in
/// [`Outcome::Replaced`] unless the marker names this attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// If [`Target::admit`] agrees, stores the marker and starts the deletion. Results in [`Outcome::Marked`].
    Mark,
    /// It is pending until the tenant's record is gone.
    AwaitDeletion,
    /// Stores the tenant's record, its listeners and the backup's admin objects.
    Create,
    /// It is pending until the other edges have applied those.
    AwaitEdges,
    /// Stores the sessions and messages, and reads the queues back. Keys are written only while the marker has the revision `guard`.
    Load { guard: Option<Seq> },
    /// Gives the sessions to a single node's shards. Edges take them from the store once the marker is gone.
    HandOver,
    /// Removes the marker.
    Open,
    /// Notes in the marker that the attempt has ended, so that another edge accepts the next one.
    Abandon,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Marked {
        revision: Seq,
    },
    Pending,
    /// The action may or may not have taken effect.
    Failed,
    /// The action cannot succeed.
    Refused,
    /// The marker is gone, or names another attempt.
    Replaced,
}

/// How a restore has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conclusion {
    Restored,
    /// Nothing was changed.
    Refused,
    /// The tenant stays closed until the restore is repeated.
    Interrupted,
    /// Another restore or a deletion has taken the tenant.
    Replaced,
    /// The store did not confirm a change of the marker.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Perform the action after the pause.
    Perform(Action, Duration),
    End(Conclusion),
}

#[derive(Debug)]
pub struct Restore {
    is_cluster: bool,
    action: Action,
    /// The marker's revision.
    revision: Seq,
    /// The failures of the current action, and how long it has been pending.
    failures: u32,
    waited: Duration,
    /// The result to report after [`Action::Abandon`].
    conclusion: Conclusion,
}

impl Restore {
    pub const FIRST_ACTION: Action = Action::Mark;

    pub const fn new(is_cluster: bool) -> Restore {
        Restore {
            is_cluster,
            action: Restore::FIRST_ACTION,
            revision: Seq(0),
            failures: 0,
            waited: Duration::ZERO,
            conclusion: Conclusion::Interrupted,
        }
    }

    /// Takes the outcome of the last action.
    pub fn handle(&mut self, outcome: Outcome) -> Next {
        let may_have_applied = self.failures > 0;
        match (self.action, outcome) {
            (Action::Abandon, Outcome::Failed) if self.failures + 1 < MAX_ATTEMPTS => self.retry(),
            (Action::Abandon, _) => Next::End(self.conclusion),

            (_, Outcome::Marked { revision }) => {
                self.revision = revision;
                self.advance()
            }
            (_, Outcome::Done) => self.advance(),
            (_, Outcome::Pending) if self.waited < WAIT_TIMEOUT => {
                self.waited += POLL_INTERVAL;
                Next::Perform(self.action, POLL_INTERVAL)
            }

            (Action::Load { .. }, Outcome::Failed) if Bug::FailedLoadOpens.is_injected() => self.advance(),
            // A second load would store some messages twice, and a second handover would build sessions twice.
            (Action::Load { .. } | Action::HandOver, Outcome::Failed)
                if !Bug::FailedLoadRepeated.is_injected() =>
            {
                self.abandon(Conclusion::Interrupted)
            }
            (_, Outcome::Failed) if self.failures + 1 < MAX_ATTEMPTS => self.retry(),

            (Action::Mark, Outcome::Refused) if !may_have_applied => Next::End(Conclusion::Refused),
            (Action::Open, Outcome::Replaced) if may_have_applied => Next::End(Conclusion::Unknown),
            (_, Outcome::Replaced) => Next::End(Conclusion::Replaced),
            (Action::Mark | Action::Open, _) => self.abandon(Conclusion::Unknown),
            (_, Outcome::Pending | Outcome::Failed | Outcome::Refused) => {
                self.abandon(Conclusion::Interrupted)
            }
        }
    }

    fn advance(&mut self) -> Next {
        let is_guarded = self.is_cluster && !Bug::LoadNotGuarded.is_injected();
        let load = Action::Load { guard: is_guarded.then_some(self.revision) };
        let next = match self.action {
            Action::Mark if Bug::RestoreSkipsDeletion.is_injected() => Action::Create,
            Action::Mark => Action::AwaitDeletion,
            Action::AwaitDeletion => Action::Create,
            Action::Create if self.is_cluster => Action::AwaitEdges,
            Action::Create | Action::AwaitEdges => load,
            Action::Load { .. } if !self.is_cluster => Action::HandOver,
            Action::Load { .. } | Action::HandOver => Action::Open,
            Action::Open => return Next::End(Conclusion::Restored),
            Action::Abandon => return Next::End(self.conclusion),
        };
        self.start(next)
    }

    const fn start(&mut self, action: Action) -> Next {
        self.action = action;
        self.failures = 0;
        self.waited = Duration::ZERO;
        Next::Perform(action, Duration::ZERO)
    }

    const fn retry(&mut self) -> Next {
        self.failures += 1;
        Next::Perform(self.action, RETRY_PAUSE)
    }

    /// A single node knows without the store that its attempt has ended.
    const fn abandon(&mut self, conclusion: Conclusion) -> Next {
        self.conclusion = conclusion;
        if self.is_cluster { self.start(Action::Abandon) } else { Next::End(conclusion) }
    }
}
