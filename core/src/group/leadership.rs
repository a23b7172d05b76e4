//! What a shard knows about the leaders of groups, and its own part in their elections.
//!
//! In a cluster, a group's *record* in the store names its leader and holds its cursor. Every shard has a copy of every record.
//! Only the leader assigns messages, and it writes the cursor about once a second, conditional on the record's revision.
//!
//! When the leader's node loses its lease or shuts down, the group pauses, and each node rejoins its own sessions
//! (`rejoin.rs`). A join that finds no live leader makes its shard a *candidate*, which writes the record conditionally. The
//! first write wins, and the other candidates forward their joins to the winner. A former leader *steps down* when it sees that
//! write, or when its own conflicts.
//!
//! The winner inherits only the cursor, and reads the log from there. It thus repeats the deliveries that were unacknowledged or
//! newer than the cursor, except the QoS 2 deliveries of persistent members (`roster.rs`, `completions.rs`). Only messages that are
//! not in the log, at QoS 0, are lost, unless no member of an undeclared group returns within the grace period. Members on
//! other nodes stay connected, and see a pause and those duplicates.
//!
//! A single node has no elections, and uses only the table of the groups led here. `election.rs` performs the reads and
//! writes. docs/adr/0013-streams-and-declared-groups.md lists the transitions and times, under "Leadership" and "A change of
//! leader".

use crate::ids::{NodeId, ShardIx, TenantId};
use crate::peer::{GroupJoin, GroupName};
use crate::session::record::{GroupCursor, GroupRecord};
use crate::store::port::{CommitResult, Refusal};
use crate::store::position::Seq;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The last known state of a group's record.
#[derive(Debug)]
pub(super) struct LeaderRecord {
    leader: NodeId,
    shard: ShardIx,
    revision: Seq,
    cursor: GroupCursor,
    /// This shard has a write of the cursor in flight.
    writing: bool,
}

impl LeaderRecord {
    pub fn leader(&self) -> NodeId {
        self.leader
    }

    /// The leader's node and shard.
    pub fn place(&self) -> (NodeId, ShardIx) {
        (self.leader, self.shard)
    }

    pub fn revision(&self) -> Seq {
        self.revision
    }

    pub fn cursor(&self) -> &GroupCursor {
        &self.cursor
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Campaign {
    /// The next join or retry starts a write.
    #[default]
    Idle,
    /// The write that would make this shard the leader is in flight.
    Writing,
}

/// Joins that wait for this shard to become a group's leader.
#[derive(Debug, Default)]
struct Candidacy {
    joins: Vec<GroupJoin>,
    campaign: Campaign,
}

crate::field::variants! { Campaign { 0 Idle, 1 Writing } }
crate::field::fields! {
    LeaderRecord { leader, shard, revision, cursor, writing }
    Candidacy { joins, campaign }
}

/// The result of [`Leadership::win_election`].
pub(super) struct WonElection {
    pub joins: Vec<GroupJoin>,
    /// The record that the election has replaced.
    pub former: Option<LeaderRecord>,
}

/// A group can be in several of these tables while writes are in flight.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    /// The ID of each group that this shard leads.
    led: BTreeMap<GroupName, (u32, u32)>,
    /// The records of all groups in the cluster.
    records: BTreeMap<GroupName, LeaderRecord>,
    /// The groups that this shard is trying to become the leader of.
    candidacies: BTreeMap<GroupName, Candidacy>,
    /// Empty groups whose record could not be deleted yet.
    resigning: Vec<GroupName>,
}

impl Leadership {
    /// The ID of a group, if this shard leads it.
    pub fn id_of(&self, name: &GroupName) -> Option<(u32, u32)> {
        self.led.get(name).copied()
    }

    pub fn leads(&self, name: &GroupName) -> bool {
        self.led.contains_key(name)
    }

    pub fn led_names(&self) -> impl ExactSizeIterator<Item = &GroupName> {
        self.led.keys()
    }

    /// The IDs of the groups led here, in the order of their names.
    pub fn led_ids(&self) -> Vec<(u32, u32)> {
        self.led.values().copied().collect()
    }

    /// The IDs of a tenant's groups that are led here.
    pub fn led_ids_of(&self, tenant: TenantId) -> impl Iterator<Item = (u32, u32)> {
        let first: GroupName = (tenant, "".into(), "".into());
        self.led.range(first..).take_while(move |(name, _)| name.0 == tenant).map(|(_, id)| *id)
    }

    pub fn record(&self, name: &GroupName) -> Option<&LeaderRecord> {
        self.records.get(name)
    }

    pub fn records(&self) -> impl Iterator<Item = (&GroupName, &LeaderRecord)> {
        self.records.iter()
    }

    pub fn candidacy_count(&self) -> usize {
        self.candidacies.len()
    }

    /// The candidacies that have no write in flight.
    pub fn idle_candidacies(&self) -> Vec<GroupName> {
        let idle = self.candidacies.iter().filter(|(_, candidacy)| candidacy.campaign == Campaign::Idle);
        idle.map(|(name, _)| name.clone()).collect()
    }

    pub fn begin_leading(&mut self, name: GroupName, id: (u32, u32)) {
        let former = self.led.insert(name, id);
        debug_assert!(former.is_none(), "a shard has one group of each name");
    }

    pub fn end_leading(&mut self, name: &GroupName) {
        let id = self.led.remove(name);
        debug_assert!(id.is_some(), "only a group that is led here can end");
    }

    /// Has a join wait for an election. Returns true if the caller has to start that election's write.
    pub fn campaign(&mut self, name: GroupName, join: GroupJoin) -> bool {
        let candidacy = self.candidacies.entry(name).or_default();
        candidacy.joins.retain(|other| (other.token, other.member) != (join.token, join.member));
        candidacy.joins.push(join);
        core::mem::replace(&mut candidacy.campaign, Campaign::Writing) == Campaign::Idle
    }

    /// Ends a candidacy whose write has made this shard the leader. The record keeps its cursor.
    pub fn win_election(
        &mut self,
        name: &GroupName,
        leader: NodeId,
        shard: ShardIx,
        revision: Seq,
    ) -> WonElection {
        let joins = self.candidacies.remove(name).map(|candidacy| candidacy.joins).unwrap_or_default();
        let cursor = self.records.get(name).map(|known| known.cursor.clone()).unwrap_or_default();
        let record = LeaderRecord { leader, shard, revision, cursor, writing: false };
        // The store can announce this very write before its result arrives. Only a cursor then shows a predecessor, and
        // without one no member is owed anything.
        let is_predecessor =
            |known: &LeaderRecord| known.revision != revision || known.cursor != GroupCursor::default();
        let former = self.records.insert(name.clone(), record).filter(is_predecessor);
        WonElection { joins, former }
    }

    /// Notes that a candidacy's write has failed. Its joins keep waiting.
    pub fn lose_election(&mut self, name: &GroupName) {
        if let Some(candidacy) = self.candidacies.get_mut(name) {
            candidacy.campaign = Campaign::Idle;
        }
    }

    /// Ends an idle candidacy, and returns its joins.
    pub fn withdraw(&mut self, name: &GroupName) -> Vec<GroupJoin> {
        let Some(candidacy) = self.candidacies.remove(name) else { return Vec::new() };
        debug_assert_eq!(candidacy.campaign, Campaign::Idle, "a write in flight may still win");
        candidacy.joins
    }

    /// Returns the revision that the write has to expect; `None` if a write is in flight or `leader` does not lead the group.
    pub fn begin_cursor_write(
        &mut self,
        name: &GroupName,
        leader: NodeId,
        cursor: &GroupCursor,
    ) -> Option<Seq> {
        let known = self.records.get_mut(name).filter(|known| !known.writing && known.leader == leader)?;
        known.writing = true;
        known.cursor.clone_from(cursor);
        Some(known.revision)
    }

    /// Returns false if the group now has another leader.
    pub fn end_cursor_write(&mut self, name: &GroupName, result: &CommitResult) -> bool {
        let Some(known) = self.records.get_mut(name) else { return true };
        known.writing = false;
        match result {
            CommitResult::Done { last } => known.revision = known.revision.max(*last),
            // An earlier write with an unknown outcome was applied.
            CommitResult::Refused(Refusal::Conflict { current: Some(current), .. })
                if *current == known.revision => {}
            CommitResult::Refused(Refusal::Conflict { .. }) => return false,
            CommitResult::Refused(_) | CommitResult::Unknown => {}
        }
        true
    }

    /// Adopts the revision with which the store has refused a deletion.
    pub fn raise_revision(&mut self, name: &GroupName, revision: Seq) {
        if let Some(known) = self.records.get_mut(name) {
            known.revision = known.revision.max(revision);
        }
    }

    /// Keeps a failed deletion for a retry. Returns true if the caller has to schedule that retry.
    pub fn postpone_resignation(&mut self, name: GroupName) -> bool {
        debug_assert!(!self.leads(&name), "a group that is led here needs its record");
        self.resigning.push(name);
        self.resigning.len() == 1
    }

    /// Takes the postponed deletions, except those of groups that are led here again.
    pub fn take_resignations(&mut self) -> Vec<GroupName> {
        let mut names = core::mem::take(&mut self.resigning);
        names.retain(|name| !self.leads(name));
        names
    }

    /// Adopts a newer record that the store has announced.
    pub fn update_record(&mut self, name: GroupName, record: GroupRecord, revision: Seq) {
        let GroupRecord { leader, shard, cursor } = record;
        let former = self.records.get(&name);
        debug_assert!(former.is_none_or(|known| known.revision < revision), "revisions ascend");
        let writing = former.is_some_and(|known| known.writing);
        self.records.insert(name, LeaderRecord { leader, shard, revision, cursor, writing });
    }

    pub fn remove_record(&mut self, name: &GroupName) {
        self.records.remove(name);
    }

    pub fn forget_tenant(&mut self, tenant: TenantId) {
        self.led.retain(|name, _| name.0 != tenant);
        self.records.retain(|name, _| name.0 != tenant);
        self.candidacies.retain(|name, _| name.0 != tenant);
        self.resigning.retain(|name| name.0 != tenant);
    }
}

crate::field::fields! { Leadership { led, records, candidacies, resigning } }

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::position::{Partition, Position};

    const OWN: NodeId = NodeId(1);
    const ELECTION: Seq = Seq(9);

    /// The record that an election reports as replaced, after the store has announced one at `revision`.
    fn former_after(revision: Seq, cursor: GroupCursor) -> Option<LeaderRecord> {
        let name: GroupName = (TenantId(0), "group".into(), "a/#".into());
        let mut leadership = Leadership::default();
        leadership.update_record(
            name.clone(),
            GroupRecord { leader: OWN, shard: ShardIx(0), cursor },
            revision,
        );
        leadership.win_election(&name, OWN, ShardIx(0), ELECTION).former
    }

    #[test]
    fn a_new_group_replaces_nothing_if_its_record_is_announced_before_the_election_ends() {
        assert!(former_after(ELECTION, GroupCursor::default()).is_none());
    }

    #[test]
    fn an_election_replaces_an_older_record_and_inherits_a_cursor() {
        assert!(former_after(Seq(8), GroupCursor::default()).is_some());
        let cursor = GroupCursor { base: Position::at(Partition(0), Seq(5)), ..GroupCursor::default() };
        assert_eq!(former_after(ELECTION, cursor.clone()).map(|former| former.cursor), Some(cursor));
    }
}
