//! Who is there. Each node writes its record again and again; one that is silent for too long is struck off by whoever
//! notices first. The other nodes divide its sessions by hash: offline ones at once, the rest after a grace period.

use crate::cluster::{ClientKey, Elsewhere};
use crate::ids::{NodeId, ShardIx};
use crate::shard::Shard;
use crate::shard::ops::Op;
use crate::shard::peer::PeerMsg;
use crate::shard::timers::Timer;
use crate::store::key::{Key, Space};
use crate::store::port::{Expect, Write};
use crate::store::position::Seq;
use crate::tenant::registry::OWN;
use crate::time::Mono;
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::BuildHasher;

/// Format of a node's record.
const FORMAT: u8 = 1;
/// Behind it: the node sends its clients to others.
const LEAVING: u8 = 1;
/// Sessions that a shard takes over at a time.
const AT_ONCE: usize = 128;
/// How often it looks for more, ms.
const TAKE_MS: u64 = 100;
/// The same interval while there is nothing to take over before a grace period ends.
const IDLE_MS: u64 = 1000;

/// Another node, or this one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Neighbour {
    revision: Seq,
    heard: Mono,
    /// It sends its clients to others.
    pub leaving: bool,
}

crate::field::fields! { Neighbour { revision, heard, leaving } }

/// A node that is gone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Departure {
    /// From when on its sessions are taken over.
    at: Mono,
    /// Whether the other shards of this node know of sessions that it has left.
    peers: Peers,
}

crate::field::fields! { Departure { at, peers } }

/// What the other shards of this node say of a node that is gone: each follows the clients that would be its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peers {
    /// Not asked, or one had some.
    Unknown,
    /// So many have not answered.
    Asked(u16),
    /// None has any, since then.
    Bare(Mono),
}

crate::field::variants! { Peers { 0 Unknown, 1 Asked(left), 2 Bare(since) } }

impl Shard {
    /// The shard that speaks for the node.
    fn speaks(&self) -> bool {
        self.cluster.is_some() && self.me == ShardIx(0)
    }

    /// The first sign of life, once this shard knows what there is.
    pub(crate) fn begin_lease(&mut self) {
        let Some(cluster) = &self.cluster else { return };
        let grace = self.plane.now.mono.after_millis(cluster.config.grace_ms);
        let known: alloc::collections::BTreeSet<NodeId> = cluster
            .elsewhere
            .values()
            .map(|e| e.owner)
            .chain(cluster.led.values().map(|l| l.leader))
            .collect();
        let lost: Vec<NodeId> = known.into_iter().filter(|node| !cluster.nodes.contains_key(node)).collect();
        for node in lost {
            self.depart(node, grace);
        }
        self.begin_sharing();
        if self.speaks() {
            self.lease_due();
        }
    }

    fn depart(&mut self, node: NodeId, at: Mono) {
        if let Some(cluster) = &mut self.cluster {
            let begins = cluster.departed.is_empty();
            cluster.departed.insert(node, Departure { at, peers: Peers::Unknown });
            if begins {
                self.at(self.plane.now.mono, Timer::Inherit);
            }
        }
    }

    /// Renews this node's record, and strikes off who was not heard of.
    pub(crate) fn lease_due(&mut self) {
        let now = self.plane.now.mono;
        let Some(cluster) = &self.cluster else { return };
        let (me, lease) = (cluster.config.node, cluster.config.lease_ms * 1000);
        // Who does not hear of itself cannot judge others; nor do they count as silent for the time when it did not.
        let hears = cluster.nodes.get(&me).is_some_and(|n| now.micros_since(n.heard) < lease / 2);
        let silence = |n: &Neighbour| now.micros_since(n.heard.max(cluster.hears_since));
        let silent: Vec<(NodeId, Seq)> = cluster
            .nodes
            .iter()
            .filter(|(node, n)| **node != me && hears && silence(n) > lease)
            .map(|(node, n)| (*node, n.revision))
            .collect();
        self.at(now.after_micros(lease / 4), Timer::Lease);
        self.renew_lease();
        for (node, revision) in silent {
            let delete = Write::Delete { key: node_key(node), expect: Expect::Revision(revision) };
            let class = self.class();
            self.commit(Op::Lease, alloc::vec![delete], class);
        }
    }

    /// True if this node has not heard of its own signs of life for longer than any answer is waited for, though it could
    /// have: the store does not reach it, and may well reach others.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| self.is_unheard_since(cluster.woke))
    }

    /// The same, and also true where it stood still for so long.
    pub(crate) fn knows_little(&self) -> bool {
        self.is_unheard_since(Mono::default())
    }

    fn is_unheard_since(&self, woke: Mono) -> bool {
        let Some(cluster) = &self.cluster else { return false };
        let patience = self.plane.settings.gate_deadline_ms + cluster.config.lease_ms / 4;
        let own = cluster.nodes.get(&cluster.config.node);
        own.is_some_and(|own| self.plane.now.mono.micros_since(own.heard.max(woke)) > patience * 1000)
    }

    /// Writes this node's record.
    pub(crate) fn renew_lease(&mut self) {
        let Some(cluster) = self.cluster.as_ref().filter(|_| self.speaks() && !self.draining) else { return };
        let leaving = cluster.moving.is_on();
        let value = Bytes::from_static(if leaving { &[FORMAT, LEAVING] } else { &[FORMAT] });
        let put = Write::Put { key: node_key(cluster.config.node), value, expect: Expect::Any };
        let class = self.class();
        self.commit(Op::Lease, alloc::vec![put], class);
    }

    /// A node's record was written, or removed.
    pub(crate) fn node_seen(&mut self, number: &[u8], value: Option<&[u8]>, seq: Seq) {
        let Ok(number) = number.try_into() else { return };
        let node = NodeId(u64::from_be_bytes(number));
        let now = self.plane.now.mono;
        let Some(cluster) = &mut self.cluster else { return };
        let grace = now.after_millis(cluster.config.grace_ms);
        if let Some(value) = value {
            if node == cluster.config.node {
                let before = cluster.nodes.get(&node).map(|n| n.heard);
                // Renewals come at every quarter.
                if before.is_none_or(|heard| now.micros_since(heard) > cluster.config.lease_ms * 500) {
                    cluster.hears_since = now;
                }
            }
            let leaving = value.get(1) == Some(&LEAVING);
            let is_back =
                cluster.nodes.insert(node, Neighbour { revision: seq, heard: now, leaving }).is_none();
            cluster.departed.remove(&node);
            if leaving && self.node() == Some(node) {
                self.begin_moving();
            }
            if is_back && self.node() != Some(node) {
                self.write_again(node);
                self.members_are_back(node);
                self.repeat_usage();
            }
        } else if node == cluster.config.node {
            self.was_forgotten();
        } else if let Some(gone) = cluster.nodes.remove(&node) {
            self.depart(node, grace);
            self.forget_node(node, gone.revision);
        }
        // This node's own record comes back with the next renewal; until then its sessions are still its own, and
        // each that another takes is noticed by itself.
    }

    /// Takes over sessions of nodes that are gone.
    pub(crate) fn inherit_due(&mut self) {
        let now = self.plane.now.mono;
        let Some(cluster) = &self.cluster else { return };
        let room = AT_ONCE.saturating_sub(cluster.bringing.len());
        let due = |e: &Elsewhere| cluster.departed.get(&e.owner).is_some_and(|d| e.offline || d.at <= now);
        let soon = now.after_millis(IDLE_MS);
        let busy = cluster.departed.values().any(|d| d.at <= soon) || cluster.elsewhere.values().any(due);
        let ours: Vec<ClientKey> = cluster
            .elsewhere
            .iter()
            .filter(|(client, e)| due(e) && !cluster.bringing.contains_key(client))
            .filter(|(client, _)| self.serves(client.0))
            .filter(|(client, _)| self.heir_of(client) == self.node() && self.session_of(client).is_none())
            .take(room)
            .map(|(client, _)| client.clone())
            .collect();
        // Of whom nobody has anything left there is nothing to wait for.
        let owners: alloc::collections::BTreeSet<NodeId> =
            cluster.elsewhere.values().map(|e| e.owner).collect();
        let (mut over, mut ask) = (false, Vec::new());
        let others = self.shards - 1;
        if let Some(cluster) = &mut self.cluster {
            let grace = cluster.config.grace_ms * 1000;
            cluster.departed.retain(|node, departure| {
                if departure.at > now || owners.contains(node) {
                    departure.peers = Peers::Unknown;
                    return true;
                }
                if departure.peers == Peers::Unknown {
                    departure.peers = if others == 0 { Peers::Bare(now) } else { Peers::Asked(others) };
                    ask.push(*node);
                }
                // Sessions that were taken over last join their groups about now.
                let waits =
                    !matches!(departure.peers, Peers::Bare(since) if now.micros_since(since) >= grace);
                over |= !waits;
                waits
            });
            over |= cluster.departed.is_empty();
            if !cluster.departed.is_empty() {
                self.at(if busy { now.after_millis(TAKE_MS) } else { soon }, Timer::Inherit);
            }
        }
        for node in ask {
            for peer in self.peers() {
                self.send(peer, PeerMsg::Remains { node, any: None });
            }
        }
        if over {
            self.forget_groups();
        }
        for client in ours {
            self.bring(client, None);
        }
    }

    /// Offline sessions of departed nodes, and sessions that are being loaded here.
    pub(crate) fn orphans(&self) -> usize {
        let Some(cluster) = &self.cluster else { return 0 };
        let orphaned =
            cluster.elsewhere.iter().filter(|(_, e)| e.offline && !cluster.nodes.contains_key(&e.owner));
        orphaned.filter(|(client, _)| self.serves(client.0)).count() + cluster.bringing.len()
    }

    pub(crate) fn remains_asked(&mut self, from: ShardIx, node: NodeId) {
        let any = self.cluster.as_ref().is_some_and(|c| c.elsewhere.values().any(|e| e.owner == node));
        self.send(from, PeerMsg::Remains { node, any: Some(any) });
    }

    pub(crate) fn remains_told(&mut self, node: NodeId, any: bool) {
        let now = self.plane.now.mono;
        let Some(departure) = self.cluster.as_mut().and_then(|c| c.departed.get_mut(&node)) else { return };
        let Peers::Asked(left) = departure.peers else { return };
        departure.peers = match left {
            // Asked again in a moment.
            _ if any => Peers::Unknown,
            0 | 1 => Peers::Bare(now),
            _ => Peers::Asked(left - 1),
        };
    }

    /// Whether a session that `owner` had is to be taken over here.
    pub(crate) fn inherits(&self, client: &ClientKey, owner: NodeId) -> bool {
        self.cluster.as_ref().is_some_and(|c| !c.nodes.contains_key(&owner))
            && self.heir_of(client) == self.node()
    }

    /// The node that takes over a client's session: all nodes choose the same.
    pub(crate) fn heir_of(&self, client: &ClientKey) -> Option<NodeId> {
        let name = self.tenants.get(client.0.0 as usize).map(|t| &*t.name)?;
        let hasher = foldhash::fast::FixedState::with_seed(0);
        let nodes = &self.cluster.as_ref()?.nodes;
        let rank =
            |(node, n): &(&NodeId, &Neighbour)| (!n.leaving, hasher.hash_one((node.0, name, &*client.1)));
        nodes.iter().max_by_key(rank).map(|(node, _)| *node)
    }
}

/// The key of a node's lease. Deleting it makes the other nodes take over that node's groups and sessions.
#[must_use]
pub fn node_key(node: NodeId) -> Key {
    Key::new(Space::Node, OWN, &[&node.0.to_be_bytes()])
}
