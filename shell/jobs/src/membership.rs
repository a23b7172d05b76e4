//! Decides how a tenant joins and leaves a reader of many tenants: a shared connector, or one filter of a service.
//!
//! Each membership is a stored record, which exists before its session does and until that is deleted. So no session is
//! forgotten, whenever a node dies. The next step follows from the record alone, and any node can take it.
//!
//! A reader that no longer selects a tenant stops taking its messages, and delivers those that it has. Only the reader's deletion
//! drops them. A tenant that returns meanwhile leaves a [gap](crate::gaps).
//!
//! ```text
//! none -> Joining -> Active -> Leaving -> Draining -> Ending -> none
//!            ^---------------------+----------+
//! ```

use crate::bug::Bug;
use serde::{Deserialize, Serialize};

/// The stored state of a membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Its subscriptions may not be stored yet. A new tenant admits no client meanwhile.
    Joining,
    Active,
    /// It is no longer selected, but may still be collecting messages.
    Leaving,
    /// It only delivers its backlog, and keeps its dead letters.
    Draining,
    /// It does not run, and its sessions are to be deleted.
    Ending,
}

impl Phase {
    /// Whether its task is to deliver only the backlog.
    pub const fn is_leaving(self) -> bool {
        matches!(self, Phase::Leaving | Phase::Draining)
    }
}

/// How far the task of a membership has come. It starts again when the tenant begins to join or to leave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// This node does not run it, or it has yet to change its subscriptions.
    #[default]
    Pending,
    /// The broker has stored or refused that change.
    Subscribed,
    /// It is leaving, and has neither a backlog nor dead letters.
    Drained,
}

/// What the reader's definition says about a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Selected,
    Excluded,
    /// The operator has deleted the reader.
    Deleted,
    /// This node does not know the connector. Another edge's configuration, or a later one, may define it.
    Unknown,
}

/// The next change of a membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Store(Phase),
    /// Delete its sessions, and then its record.
    Remove,
}

/// What a node knows about one tenant and one reader.
#[derive(Clone, Copy, Debug)]
pub struct Membership {
    pub choice: Choice,
    pub phase: Option<Phase>,
    pub work: Work,
}

impl Membership {
    pub fn next_step(self) -> Option<Step> {
        let next = match (self.choice, self.phase, self.work) {
            (Choice::Excluded, Some(Phase::Draining), _) if Bug::LeavingDropsBacklog.is_injected() => {
                Phase::Ending
            }
            (_, Some(Phase::Ending), _) => return Some(Step::Remove),
            (Choice::Selected, None | Some(Phase::Leaving | Phase::Draining), _) => Phase::Joining,
            (Choice::Selected, Some(Phase::Joining), Work::Subscribed) => Phase::Active,
            (Choice::Excluded, Some(Phase::Joining | Phase::Active), _) => Phase::Leaving,
            (Choice::Excluded, Some(Phase::Leaving), Work::Subscribed) => Phase::Draining,
            (Choice::Excluded, Some(Phase::Leaving | Phase::Draining), Work::Drained)
            | (Choice::Deleted, Some(_), _) => Phase::Ending,
            (Choice::Selected, Some(Phase::Joining | Phase::Active), _)
            | (Choice::Excluded, Some(Phase::Leaving | Phase::Draining), _)
            | (Choice::Excluded | Choice::Deleted, None, _)
            | (Choice::Unknown, _, _) => return None,
        };
        Some(Step::Store(next))
    }

    /// The step that repairs what a node has done for `late`, if another node has changed the record meanwhile.
    pub const fn repair(self, late: Step) -> Option<Step> {
        match (late, self.phase) {
            // It may have deleted the session of a new membership.
            (Step::Remove, Some(Phase::Joining | Phase::Active)) => Some(Step::Store(Phase::Joining)),
            // It may have created a session after the record was removed.
            (Step::Store(Phase::Active | Phase::Draining), None) => Some(Step::Store(Phase::Ending)),
            (Step::Remove | Step::Store(_), _) => None,
        }
    }

    /// Whether the next step waits for a change of its subscriptions.
    pub const fn awaits_subscription(self) -> bool {
        matches!(
            (self.choice, self.phase),
            (Choice::Selected, Some(Phase::Joining)) | (Choice::Excluded, Some(Phase::Leaving))
        )
    }

    /// Whether the next step waits for its backlog.
    pub const fn awaits_backlog(self) -> bool {
        matches!((self.choice, self.phase), (Choice::Excluded, Some(Phase::Draining)))
    }

    /// Whether some node should run the connector for this tenant.
    pub const fn runs(self) -> bool {
        matches!(self.choice, Choice::Selected | Choice::Excluded)
            && !matches!(self.phase, None | Some(Phase::Ending))
    }

    /// Whether the reader takes exactly the messages that it should, and has no step left but to deliver them.
    pub fn is_settled(self) -> bool {
        self.next_step().is_none() && !self.awaits_subscription()
    }

    /// Whether the reader should get the tenant's messages, but could still miss one.
    pub const fn is_missing(self) -> bool {
        matches!(self.choice, Choice::Selected) && !matches!(self.phase, Some(Phase::Active))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const CHOICES: [Choice; 4] = [Choice::Selected, Choice::Excluded, Choice::Deleted, Choice::Unknown];

    /// A membership with its session.
    #[derive(Clone, Copy, Debug, PartialEq)]
    struct World {
        choice: Choice,
        phase: Option<Phase>,
        work: Work,
        has_session: bool,
        collects: bool,
        has_backlog: bool,
    }

    impl World {
        fn membership(self) -> Membership {
            Membership { choice: self.choice, phase: self.phase, work: self.work }
        }

        /// The states after each thing that the broker can do next.
        fn after_work(self) -> Vec<World> {
            let mut next = Vec::new();
            let is_leaving = self.phase.is_some_and(Phase::is_leaving);
            if self.membership().runs() && self.work == Work::Pending {
                next.push(World { work: Work::Subscribed, has_session: true, collects: !is_leaving, ..self });
            } else if self.membership().runs() && self.work == Work::Subscribed && is_leaving {
                next.push(World { work: Work::Drained, has_backlog: false, ..self });
            }
            match self.membership().next_step() {
                Some(Step::Store(phase)) => {
                    let is_owed = self.has_backlog && self.choice != Choice::Deleted;
                    assert!(phase != Phase::Ending || !is_owed, "a backlog is given up: {self:?}");
                    let keeps_task = matches!(phase, Phase::Active | Phase::Draining);
                    let work = if keeps_task { self.work } else { Work::Pending };
                    next.push(World { phase: Some(phase), work, ..self });
                }
                Some(Step::Remove) if self.has_session => {
                    next.push(World { has_session: false, collects: false, has_backlog: false, ..self });
                }
                Some(Step::Remove) => next.push(World { phase: None, ..self }),
                None => {}
            }
            next
        }

        /// The states after a crash, a message, or a change by the operator.
        fn after_events(self) -> Vec<World> {
            let mut next = Vec::from(CHOICES.map(|choice| World { choice, ..self }));
            next.push(World { work: Work::Pending, ..self });
            next.push(World { has_backlog: self.has_backlog || self.collects, ..self });
            next
        }
    }

    #[test]
    fn every_order_of_crashes_and_changes_ends_well() {
        let start = World {
            choice: Choice::Excluded,
            phase: None,
            work: Work::Pending,
            has_session: false,
            collects: false,
            has_backlog: false,
        };
        let mut seen = vec![start];
        let mut open = VecDeque::from([start]);
        while let Some(world) = open.pop_front() {
            assert!(world.phase.is_some() || !world.has_session, "a session is forgotten: {world:?}");
            if world.membership().is_settled() && world.choice != Choice::Unknown {
                assert_eq!(world.collects, world.choice == Choice::Selected, "{world:?}");
            }
            let end = std::iter::successors(Some(world), |world| world.after_work().pop()).take(12).last();
            let end = end.expect("at least the first");
            assert!(end.after_work().is_empty(), "no end: {world:?}");
            match world.choice {
                Choice::Selected => assert_eq!(end.phase, Some(Phase::Active)),
                Choice::Excluded | Choice::Deleted => assert_eq!(end.phase, None),
                Choice::Unknown => {}
            }
            for next in [world.after_work(), world.after_events()].concat() {
                if !seen.contains(&next) {
                    seen.push(next);
                    open.push_back(next);
                }
            }
        }
        assert!(seen.iter().any(|world| world.has_backlog && world.phase == Some(Phase::Draining)));
    }
}
