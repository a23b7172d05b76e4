//! The fan-outs that wait in a shard.
//!
//! A burst of unlogged messages can queue seconds of work before its publishers are slowed. With several tenants, such a
//! burst is *set aside*: it keeps its order among its tenant's entries, but runs only while nothing else waits.

use super::fanout::Work;
use crate::field::{Field, Sink, Source};
use crate::ids::TenantId;
use crate::peer::{GroupJoin, MemberRef};
use crate::pending::turns::TenantTurns;
use crate::store::notice::StoreNotice;
use crate::store::port::Committed;
use alloc::boxed::Box;
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Unlogged messages are set aside while more entries than this wait.
const MAX_AHEAD: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct FanoutQueue {
    main: VecDeque<Work>,
    /// Each entry is later than all entries of its tenant in `main`.
    aside: TenantTurns<Work>,
    /// Derived from the entries, and so not in a snapshot.
    joins: QueuedJoins,
}

/// A member, and its group's name and filter.
type JoinKey = (MemberRef, Box<str>, Box<str>);

fn key_of(join: &GroupJoin) -> JoinKey {
    (join.member, join.group.clone(), join.filter.clone())
}

/// Counts the [`Work::Join`] entries, so that a join need not search a long queue.
#[derive(Debug, Default)]
struct QueuedJoins(BTreeMap<JoinKey, usize>);

impl QueuedJoins {
    fn add(&mut self, work: &Work) {
        if let Work::Join(join) = work {
            *self.0.entry(key_of(join)).or_default() += 1;
        }
    }

    fn remove(&mut self, work: &Work) {
        if let Work::Join(join) = work
            && let Entry::Occupied(mut count) = self.0.entry(key_of(join))
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl Field for FanoutQueue {
    fn put(&self, out: &mut Sink) {
        self.aside.put(out);
        self.main.put(out);
    }

    fn take(from: &mut Source<'_>) -> Option<Self> {
        let aside: TenantTurns<Work> = Field::take(from)?;
        let main: VecDeque<Work> = Field::take(from)?;
        let mut joins = QueuedJoins::default();
        for work in main.iter().chain(aside.iter()) {
            joins.add(work);
        }
        Some(FanoutQueue { main, aside, joins })
    }
}

impl FanoutQueue {
    pub fn len(&self) -> usize {
        self.main.len() + self.aside.len()
    }

    pub fn is_empty(&self) -> bool {
        self.main.is_empty() && self.aside.is_empty()
    }

    /// Whether a join of the same member to the same group is queued.
    pub(super) fn has_earlier_join(&self, join: &GroupJoin) -> bool {
        self.joins.0.contains_key(&key_of(join))
    }

    /// Adds an entry that concerns one tenant. `is_shared` is whether the node has others.
    pub(super) fn push(&mut self, tenant: TenantId, work: Work, is_shared: bool) {
        self.joins.add(&work);
        let is_burst = is_shared && self.main.len() > MAX_AHEAD && matches!(work, Work::Offer { .. });
        if is_burst || self.aside.has(tenant) {
            self.aside.push(tenant, work);
        } else {
            self.main.push_back(work);
        }
    }

    /// Adds stored messages, after everything that their tenants have waiting.
    pub(super) fn push_committed(&mut self, batch: Arc<Committed>) {
        if !self.aside.is_empty() {
            for entry in &batch.entries {
                self.main.extend(self.aside.take(entry.append.message.tenant));
            }
        }
        self.main.push_back(Work::Committed { batch, next: 0 });
    }

    pub(super) fn push_notices(&mut self, notices: Vec<StoreNotice>) {
        self.main.push_back(Work::Notices(notices));
    }

    pub(super) fn pop(&mut self) -> Option<Work> {
        let work = self.main.pop_front().or_else(|| self.aside.pop())?;
        self.joins.remove(&work);
        Some(work)
    }

    /// Puts the rest of the entry that has just been popped back, after the first `index` entries.
    pub(super) fn put_back(&mut self, index: usize, work: Work) {
        self.main.insert(index, work);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::fixture::TENANT;
    use crate::ids::{SessionId, SessionUid, ShardIx};
    use crate::message::QoS;
    use crate::store::position::Seq;

    fn join(group: &str) -> GroupJoin {
        let session = SessionId { idx: 0, generation: 0 };
        GroupJoin {
            tenant: TENANT,
            group: group.into(),
            filter: "#".into(),
            member: MemberRef { shard: ShardIx(1), session, uid: SessionUid(1) },
            qos: QoS::AtLeastOnce,
            persistent: false,
            window: 1,
            start: None,
            since: Seq(0),
            holds: Default::default(),
            token: 0,
        }
    }

    #[test]
    fn a_join_waits_for_all_earlier_joins_of_its_member_to_its_group() {
        let mut queue = FanoutQueue::default();
        for _ in 0..2 {
            queue.push(TENANT, Work::Join(Box::new(join("g"))), false);
        }
        assert!(!queue.has_earlier_join(&join("h")));
        for is_queued in [true, false] {
            assert!(queue.pop().is_some());
            assert_eq!(queue.has_earlier_join(&join("g")), is_queued);
        }
    }
}
