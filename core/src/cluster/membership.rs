//! Cluster membership: which nodes hold a lease, which have departed, and which node inherits a session.
//!
//! Each node renews a *lease*, a record in the store, to show that it is alive. A node whose lease is deleted
//! has *departed*. Its connected clients get a *grace period* to return, after which the remaining nodes take
//! their sessions over. The node is *gone* once it owns only dormant sessions and a further grace period has passed.

use super::ClusterConfig;
use crate::ids::NodeId;
use crate::store::position::Seq;
use crate::time::Mono;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::hash::BuildHasher;

/// A node's latest lease renewal.
#[derive(Clone, Copy, Debug)]
struct Lease {
    revision: Seq,
    seen: Mono,
    /// The node is draining its clients to other nodes.
    leaving: bool,
}

/// A node that lost its lease and may still own sessions or groups.
#[derive(Clone, Copy, Debug)]
struct Departure {
    grace_ends: Mono,
    remains: Remains,
}

/// Whether the other shards of this node still know sessions of a departed node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remains {
    /// Not requested yet, or a shard still had some.
    Unknown,
    /// The number of responses that are outstanding.
    Requested(u16),
    /// No shard has known of any since this time.
    NoneSince(Mono),
}

/// One shard's view of the nodes, built from their lease records.
#[derive(Debug)]
pub(crate) struct Membership {
    config: ClusterConfig,
    leases: BTreeMap<NodeId, Lease>,
    departed: BTreeMap<NodeId, Departure>,
    /// This node has seen its own renewals without a gap since then.
    connected_since: Mono,
    /// The end of this process's last stall.
    resumed: Mono,
}

crate::field::fields! {
    Lease { revision, seen, leaving }
    Departure { grace_ends, remains }
    Membership { config, leases, departed, connected_since, resumed }
}
crate::field::variants! { Remains { 0 Unknown, 1 Requested(left), 2 NoneSince(since) } }

impl Membership {
    pub fn new(config: ClusterConfig) -> Membership {
        let (leases, departed, connected_since, resumed) = Default::default();
        Membership { config, leases, departed, connected_since, resumed }
    }

    pub const fn config(&self) -> ClusterConfig {
        self.config
    }

    /// Changes the lease period. The other nodes get a whole period from now on to do the same.
    pub const fn set_lease_ms(&mut self, lease_ms: u64, now: Mono) {
        (self.config.lease_ms, self.connected_since) = (lease_ms, now);
    }

    /// The nodes that hold a lease, including this one.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = NodeId> {
        self.leases.keys().copied()
    }

    pub fn is_live(&self, node: NodeId) -> bool {
        self.leases.contains_key(&node)
    }

    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.leases.get(&node).is_some_and(|lease| lease.leaving)
    }

    /// Whether a node has no lease and all its sessions have been taken over.
    pub fn is_gone(&self, node: NodeId) -> bool {
        !self.is_live(node) && !self.departed.contains_key(&node)
    }

    /// The departed nodes, with the ends of their grace periods.
    pub fn departed(&self) -> impl Iterator<Item = (NodeId, Mono)> {
        self.departed.iter().map(|(node, departure)| (*node, departure.grace_ends))
    }

    /// The earliest end of a departed node's grace period. It may be in the past.
    pub fn first_grace_end(&self) -> Option<Mono> {
        self.departed.values().map(|departure| departure.grace_ends).min()
    }

    /// Whether this node has not seen its own renewal for a whole lease period.
    pub fn has_lapsed(&self, now: Mono) -> bool {
        let own = self.leases.get(&self.config.node);
        own.is_some_and(|lease| now.micros_since(lease.seen) > self.config.lease_ms * 1000)
    }

    /// Records a lease renewal. Returns true if the node had no lease.
    pub fn renewed(&mut self, node: NodeId, revision: Seq, leaving: bool, now: Mono) -> bool {
        let before = self.leases.insert(node, Lease { revision, seen: now, leaving });
        // A lease is renewed four times per period, so half a period is a gap.
        let gap = before.is_none_or(|lease| now.micros_since(lease.seen) > self.config.lease_ms * 500);
        if node == self.config.node && gap {
            self.connected_since = now;
        }
        self.departed.remove(&node);
        before.is_none()
    }

    /// The time since a node's last renewal was seen.
    pub fn silent_ms(&self, node: NodeId, now: Mono) -> Option<u64> {
        Some(now.micros_since(self.leases.get(&node)?.seen) / 1000)
    }

    /// Removes a lease and returns the revision of its last renewal.
    pub fn revoke(&mut self, node: NodeId) -> Option<Seq> {
        self.leases.remove(&node).map(|lease| lease.revision)
    }

    /// Starts a node's grace period. Returns true if no other departure is in progress.
    pub fn depart(&mut self, node: NodeId, now: Mono) -> bool {
        let first = self.departed.is_empty();
        let grace_ends = now.after_millis(self.config.grace_ms);
        self.departed.insert(node, Departure { grace_ends, remains: Remains::Unknown });
        first
    }

    /// The leases of other nodes that have expired. Time in which this node missed its own renewals does not count.
    pub fn expired(&self, now: Mono) -> Vec<(NodeId, Seq)> {
        let (me, period) = (self.config.node, self.config.lease_ms * 1000);
        let connected = self.leases.get(&me).is_some_and(|own| now.micros_since(own.seen) < period / 2);
        let age = |lease: &Lease| now.micros_since(lease.seen.max(self.connected_since));
        let expired =
            self.leases.iter().filter(|(node, lease)| **node != me && connected && age(lease) > period);
        expired.map(|(node, lease)| (*node, lease.revision)).collect()
    }

    /// Records that the process has just resumed after a stall.
    pub const fn resume(&mut self, now: Mono) {
        self.resumed = now;
    }

    /// Whether this node has run for longer than the store's timeout without seeing its own renewal.
    pub fn is_cut_off(&self, now: Mono, timeout_ms: u64) -> bool {
        self.is_unseen_since(self.resumed, now, timeout_ms)
    }

    /// Whether this view is current and has been for a whole grace period.
    pub fn is_stable(&self, now: Mono, timeout_ms: u64) -> bool {
        !self.is_unseen_since(Mono::default(), now, timeout_ms)
            && now.micros_since(self.connected_since) >= self.config.grace_ms * 1000
    }

    fn is_unseen_since(&self, since: Mono, now: Mono, timeout_ms: u64) -> bool {
        let limit = (timeout_ms + self.config.lease_ms / 4) * 1000;
        self.leases.get(&self.config.node).is_some_and(|own| now.micros_since(own.seen.max(since)) > limit)
    }

    /// Whether a session of `owner` is due for takeover. Offline sessions do not wait for the grace period.
    pub fn may_take_over(&self, owner: NodeId, offline: bool, now: Mono) -> bool {
        self.departed.get(&owner).is_some_and(|departure| offline || departure.grace_ends <= now)
    }

    /// Ends the departures of nodes that own nothing, given the `owners` of the sessions that this shard tracks.
    /// Returns whether one ended or none is left, and the nodes about which to query the other shards.
    pub fn review_departures(
        &mut self,
        owners: &BTreeSet<NodeId>,
        other_shards: u16,
        now: Mono,
    ) -> (bool, Vec<NodeId>) {
        let (before, grace, mut query) = (self.departed.len(), self.config.grace_ms * 1000, Vec::new());
        self.departed.retain(|node, Departure { grace_ends, remains }| {
            if *grace_ends > now || owners.contains(node) {
                *remains = Remains::Unknown;
            } else if *remains == Remains::Unknown {
                *remains = if other_shards == 0 {
                    Remains::NoneSince(now)
                } else {
                    Remains::Requested(other_shards)
                };
                query.push(*node);
            }
            // The sessions that were taken over last need time to rejoin their groups.
            !matches!(*remains, Remains::NoneSince(since) if now.micros_since(since) >= grace)
        });
        (self.departed.len() < before || before == 0, query)
    }

    /// Records whether another shard still tracks `any` session of a departed node.
    pub fn remains_reported(&mut self, node: NodeId, any: bool, now: Mono) {
        let Some(departure) = self.departed.get_mut(&node) else { return };
        let Remains::Requested(left) = departure.remains else { return };
        departure.remains = match left {
            _ if any => Remains::Unknown,
            0 | 1 => Remains::NoneSince(now),
            _ => Remains::Requested(left - 1),
        };
    }

    /// Whether this node has to load the dormant sessions of another. A later run of the same edge comes first; its ID has
    /// the same upper half. This node counts even before its first lease, so that it loads them as soon as it starts.
    pub fn is_custodian_of(&self, owner: NodeId) -> bool {
        let hasher = foldhash::fast::FixedState::with_seed(0);
        let rank = |node: NodeId| (node.0 >> 32 == owner.0 >> 32, hasher.hash_one((node.0, owner.0)));
        let own = self.config.node;
        owner != own && !self.is_live(owner) && self.nodes().all(|node| rank(node) <= rank(own))
    }

    pub fn is_departed(&self, node: NodeId) -> bool {
        self.departed.contains_key(&node)
    }

    /// The node that takes over a client's session. All nodes with the same view choose the same one.
    pub fn successor(&self, tenant: &str, client: &str) -> Option<NodeId> {
        let hasher = foldhash::fast::FixedState::with_seed(0);
        let rank =
            |(node, lease): &(&NodeId, &Lease)| (!lease.leaving, hasher.hash_one((node.0, tenant, client)));
        self.leases.iter().max_by_key(rank).map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);

    fn second(n: u64) -> Mono {
        Mono(n * 1_000_000)
    }

    fn pair() -> Membership {
        let mut view = Membership::new(ClusterConfig { node: ME, lease_ms: 4000, grace_ms: 10_000 });
        assert!(view.renewed(ME, Seq(1), false, second(0)) && view.renewed(PEER, Seq(2), false, second(0)));
        view
    }

    #[test]
    fn a_peers_lease_expires_only_after_this_node_has_been_connected_for_the_whole_lease_time() {
        let mut view = pair();
        assert_eq!(view.expired(second(60)), []);
        for now in 60..=64 {
            view.renewed(ME, Seq(now), false, second(now));
            assert_eq!(view.expired(second(now)), []);
        }
        assert_eq!(view.expired(second(65)), [(PEER, Seq(2))]);
    }

    #[test]
    fn a_node_that_resumes_from_a_pause_does_not_consider_itself_partitioned() {
        let mut view = pair();
        assert!(view.is_cut_off(second(60), 5000));
        view.resume(second(60));
        assert!(!view.is_cut_off(second(60), 5000) && !view.is_stable(second(60), 5000));
    }

    #[test]
    fn a_departed_node_is_gone_only_a_grace_period_after_every_shard_has_cleaned_up() {
        let (mut view, nobody) = (pair(), BTreeSet::new());
        assert_eq!(view.revoke(PEER), Some(Seq(2)));
        view.depart(PEER, second(0));
        assert!(view.may_take_over(PEER, true, second(9)) && !view.may_take_over(PEER, false, second(9)));
        assert_eq!(view.review_departures(&nobody, 2, second(10)), (false, alloc::vec![PEER]));
        view.remains_reported(PEER, false, second(10));
        assert!(!view.review_departures(&nobody, 2, second(30)).0);
        view.remains_reported(PEER, false, second(30));
        assert!(!view.review_departures(&nobody, 2, second(39)).0);
        assert!(view.review_departures(&nobody, 2, second(40)).0 && view.is_gone(PEER));
    }

    #[test]
    fn a_draining_node_is_never_chosen_as_successor_of_another_node() {
        let mut view = pair();
        let heirs = |view: &Membership| {
            BTreeSet::from_iter((0..50).filter_map(|n| view.successor("t", &alloc::format!("{n}"))))
        };
        assert_eq!(heirs(&view), [ME, PEER].into());
        view.renewed(PEER, Seq(3), true, second(1));
        assert_eq!(heirs(&view), [ME].into());
    }
}
