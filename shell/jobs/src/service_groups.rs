//! Decides how a tenant gets and loses one group of a service.
//!
//! A record is stored before the group's anchor is created, and removed after the anchor is deleted. So no anchor is forgotten,
//! whenever a node dies. A node first does the [`Work`] of the phase that it sees, and then stores the next phase.
//!
//! ```text
//! none -> Joining -> Active -> Ending -> none
//! ```

use serde::{Deserialize, Serialize};

/// The stored state of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Its anchor may not have subscribed. A new tenant admits no client meanwhile.
    Joining,
    Active,
    /// Its backlog is to be dropped, even if the service selects the tenant again.
    Ending,
}

/// What a node does before it stores the next phase. Each can be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    CreateAnchor,
    DeleteAnchor,
}

/// What a node knows about a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group {
    /// The service exists, selects the tenant and has the filter.
    pub is_wanted: bool,
    pub phase: Option<Phase>,
}

impl Group {
    pub const fn is_settled(self) -> bool {
        matches!((self.is_wanted, self.phase), (true, Some(Phase::Active)) | (false, None))
    }

    pub const fn work(self) -> Option<Work> {
        match self.phase {
            Some(Phase::Joining) if self.is_wanted => Some(Work::CreateAnchor),
            Some(Phase::Ending) => Some(Work::DeleteAnchor),
            Some(Phase::Joining | Phase::Active) | None => None,
        }
    }

    /// The phase to store after `done`. Another node may have moved on during that work, which is then undone.
    pub const fn next_phase(self, done: Option<Work>) -> Option<Phase> {
        match (self.phase, done) {
            (Some(Phase::Ending), Some(Work::DeleteAnchor)) => None,
            (Some(Phase::Ending), _) => Some(Phase::Ending),
            (Some(_), _) | (None, Some(Work::CreateAnchor)) if !self.is_wanted => Some(Phase::Ending),
            (None, _) if !self.is_wanted => None,
            (None, _) | (Some(Phase::Active), Some(Work::DeleteAnchor)) => Some(Phase::Joining),
            (Some(Phase::Joining), Some(Work::CreateAnchor)) | (Some(Phase::Active), _) => {
                Some(Phase::Active)
            }
            (Some(Phase::Joining), _) => Some(Phase::Joining),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq)]
    struct World {
        group: Group,
        has_anchor: bool,
    }

    impl World {
        fn after_work(self, work: Option<Work>) -> World {
            World { has_anchor: work.map_or(self.has_anchor, |work| work == Work::CreateAnchor), ..self }
        }

        fn after_step(self, work: Option<Work>) -> World {
            World {
                group: Group { phase: self.group.next_phase(work), ..self.group },
                ..self.after_work(work)
            }
        }
    }

    #[test]
    fn every_order_of_crashes_changes_and_late_work_ends_with_the_right_anchor() {
        let mut seen = vec![World { group: Group { is_wanted: false, phase: None }, has_anchor: false }];
        let mut visited = 0;
        while let Some(&world) = seen.get(visited) {
            visited += 1;
            let end = (0..5).fold(world, |world, _| world.after_step(world.group.work()));
            assert!(end.group.is_settled() && end.has_anchor == world.group.is_wanted, "{world:?}");
            assert!(world.group.phase != Some(Phase::Active) || world.has_anchor, "{world:?}");
            let changed =
                World { group: Group { is_wanted: !world.group.is_wanted, ..world.group }, ..world };
            let crashed = world.after_work(world.group.work());
            let steps =
                [None, Some(Work::CreateAnchor), Some(Work::DeleteAnchor)].map(|work| world.after_step(work));
            for next in steps.into_iter().chain([changed, crashed]) {
                if !seen.contains(&next) {
                    seen.push(next);
                }
            }
        }
        assert!(seen.iter().any(|world| world.group.phase == Some(Phase::Ending) && world.group.is_wanted));
    }
}
