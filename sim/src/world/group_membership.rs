//! Checks that shared group leaders and sessions agree on group membership.

use super::World;
use std::collections::BTreeSet;

impl World {
    /// At rest, every session with a shared subscription must be a member at the group's leader, and no other session may
    /// be.
    pub(super) fn check_group_membership(&mut self) {
        let shards = || self.nodes.iter().flatten().flat_map(|n| &n.shards);
        let at_sessions: BTreeSet<_> = shards().flat_map(|shard| shard.places_wanted()).collect();
        let at_leaders: BTreeSet<_> = shards().flat_map(|shard| shard.places_given()).collect();
        if at_sessions != at_leaders {
            let missing: Vec<_> = at_sessions.difference(&at_leaders).collect();
            let orphaned: Vec<_> = at_leaders.difference(&at_sessions).collect();
            self.fail(
                "group membership",
                &format!("missing at the leaders: {missing:?}; orphaned: {orphaned:?}"),
            );
        }
    }
}
