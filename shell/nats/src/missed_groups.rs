//! Repeats the announcement of a group's record after a write of it has conflicted.
//!
//! A shard ignores the records of a tenant that it does not know yet, as happens when an edge catches up after the tenant
//! was created. An idle group's record is not written again, so that shard would lose every election without ever learning
//! who leads the group.

use crate::plan::Commit;
use crate::shared::{Shared, empty_announcement};
use crate::wire::Stored;
use mast_core::store::key::Space;
use mast_core::store::port::{Committed, CommittedRecord, Expect};
use mast_core::store::position::Seq;
use std::collections::HashMap;

/// The group records that refused commits should have known.
pub(crate) struct MissedGroups {
    /// The feed delivers the changes after this sequence itself.
    announced: u64,
    records: Vec<CommittedRecord>,
}

impl MissedGroups {
    pub fn new(shared: &Shared) -> MissedGroups {
        MissedGroups { announced: shared.announced(), records: Vec::new() }
    }

    /// Adds the current state of the group records that a refused commit depends on.
    pub fn add(&mut self, shared: &Shared, commit: &Commit, found: &HashMap<String, Stored>) {
        for condition in &commit.conditions {
            let Some(key) = shared.subjects.read(&condition.subject) else { continue };
            let (seq, value) = match (found.get(&condition.subject), condition.expect) {
                (Some(stored), _) => (stored.revision(), (!stored.is_removal()).then(|| stored.body.clone())),
                // The tombstone has expired. This sequence removes only the revision that the shard expected.
                (None, Expect::Revision(revision)) => (revision.0 + 1, None),
                (None, _) => continue,
            };
            if key.space() == Some(Space::Group) && seq <= self.announced {
                self.records.push(CommittedRecord { seq: Seq(seq), key, value });
            }
        }
    }

    /// Shards ignore the records that they already have.
    pub fn announce(mut self, shared: &Shared) {
        if !self.records.is_empty() {
            self.records.sort_by_key(|record| record.seq);
            shared.broadcast(Committed { records: self.records, ..empty_announcement(0) });
        }
    }
}
