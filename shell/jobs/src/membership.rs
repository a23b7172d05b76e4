//! Decides how a tenant joins and leaves a shared connector.
//!
//! Each membership is a stored record, which exists before its session does and until that is deleted. So no session is
//! forgotten, whenever a node dies. The next step follows from the record alone, and any node can take it.
//!
//! ```text
//! none -> Joining -> Active <-> Leaving -> Ending -> none
//! ```

use serde::{Deserialize, Serialize};

/// The stored state of a membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Its subscriptions may not be stored yet. A new tenant admits no client meanwhile.
    Joining,
    Active,
    /// It delivers the messages that were received up to this time, in milliseconds since the epoch.
    Leaving {
        until: u64,
    },
    /// It does not run, and its sessions are to be deleted.
    Ending,
}

/// What the connector's definition says about a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Selected,
    Excluded,
    /// The operator has deleted the connector.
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

/// What a node knows about one tenant and one connector.
#[derive(Clone, Copy, Debug)]
pub struct Membership {
    pub choice: Choice,
    pub phase: Option<Phase>,
    /// This node runs it, and has done the work of its phase: it has subscribed, or delivered its last message.
    pub is_done: bool,
}

impl Membership {
    /// `until` is the time after which the messages of a tenant that starts to leave are no longer delivered.
    pub const fn next_step(self, until: u64) -> Option<Step> {
        let next = match (self.choice, self.phase) {
            (_, Some(Phase::Ending)) => return Some(Step::Remove),
            (Choice::Selected, None) => Phase::Joining,
            (Choice::Selected, Some(Phase::Joining)) if self.is_done => Phase::Active,
            // Its session has kept its subscriptions, but the routes may have changed.
            (Choice::Selected, Some(Phase::Leaving { .. })) => Phase::Joining,
            (Choice::Excluded, Some(Phase::Joining | Phase::Active)) => Phase::Leaving { until },
            (Choice::Excluded, Some(Phase::Leaving { .. })) if self.is_done => Phase::Ending,
            (Choice::Deleted, Some(_)) => Phase::Ending,
            (Choice::Selected, Some(Phase::Joining | Phase::Active))
            | (Choice::Excluded, Some(Phase::Leaving { .. }))
            | (Choice::Excluded | Choice::Deleted, None)
            | (Choice::Unknown, _) => return None,
        };
        Some(Step::Store(next))
    }

    /// Whether some node should run the connector for this tenant.
    pub const fn runs(self) -> bool {
        matches!(self.choice, Choice::Selected | Choice::Excluded)
            && matches!(self.phase, Some(Phase::Joining | Phase::Active | Phase::Leaving { .. }))
    }

    /// Whether the connector should get the tenant's messages, but could still miss one.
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
        is_done: bool,
        is_subscribed: bool,
        has_backlog: bool,
    }

    impl World {
        fn membership(self) -> Membership {
            Membership { choice: self.choice, phase: self.phase, is_done: self.is_done }
        }

        /// The states after each thing that the broker can do next.
        fn after_work(self) -> Vec<World> {
            let mut next = Vec::new();
            if self.membership().runs() && !self.is_done {
                next.push(World { is_done: true, is_subscribed: true, has_backlog: false, ..self });
            }
            match self.membership().next_step(1) {
                Some(Step::Store(phase)) => {
                    let is_owed = self.has_backlog && self.choice != Choice::Deleted;
                    assert!(phase != Phase::Ending || !is_owed, "a backlog is given up: {self:?}");
                    let is_done = self.is_done && phase == Phase::Active;
                    next.push(World { phase: Some(phase), is_done, ..self });
                }
                Some(Step::Remove) if self.is_subscribed => {
                    next.push(World { is_subscribed: false, has_backlog: false, ..self });
                }
                Some(Step::Remove) => next.push(World { phase: None, ..self }),
                None => {}
            }
            next
        }

        /// The states after a crash, a message, or a change by the operator.
        fn after_events(self) -> Vec<World> {
            let mut next = Vec::from(CHOICES.map(|choice| World { choice, ..self }));
            next.push(World { is_done: false, ..self });
            let collects = self.is_subscribed && matches!(self.phase, Some(Phase::Joining | Phase::Active));
            next.push(World { has_backlog: self.has_backlog || collects, ..self });
            next
        }
    }

    #[test]
    fn every_order_of_crashes_and_changes_ends_well() {
        let start = World {
            choice: Choice::Excluded,
            phase: None,
            is_done: false,
            is_subscribed: false,
            has_backlog: false,
        };
        let mut seen = vec![start];
        let mut open = VecDeque::from([start]);
        while let Some(world) = open.pop_front() {
            assert!(world.phase.is_some() || !world.is_subscribed, "a session is forgotten: {world:?}");
            assert!(world.phase != Some(Phase::Active) || world.is_subscribed, "{world:?}");
            let end = std::iter::successors(Some(world), |world| world.after_work().pop()).take(10).last();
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
        assert!(
            seen.iter().any(|world| world.has_backlog && matches!(world.phase, Some(Phase::Leaving { .. })))
        );
    }
}
