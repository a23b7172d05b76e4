//! The interest of the other edges, for routing QoS 0 messages. Each edge repeats its filters to every peer until the peer
//! acknowledges them. A peer whose filters are unknown receives everything.
//!
//! An edge's *interest* is a list of topic filters that covers its subscriptions. Its version increases with each
//! change. A [`Notice`] both carries the sender's filters and acknowledges the receiver's.

use mast_core::ids::NodeId;
use mast_core::store::key::{Key, Space};
use mast_core::topic::{ListId, Subscriber, TopicIndex};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a change of interest waits for a peer. A peer that exceeds it is not waited for again until it responds.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a peer without a lease is remembered after its last notice.
const UNLEASED_TIMEOUT: Duration = Duration::from_secs(30);

/// The message in which two edges exchange their interest.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Notice {
    node: u64,
    version: u64,
    /// `tenant/filter` entries; omitted if the receiver has acknowledged this version.
    filters: Option<Vec<String>>,
    /// The receiver's version that the sender has applied; 0 for none.
    applied: u64,
    /// Whether the sender's link is paced.
    paced: bool,
    /// What the sender knows of the receiver's link.
    known_paced: Option<bool>,
    /// The server on which the sender subscribes, if others can have a shortcut to it.
    home: Option<String>,
    /// What the sender knows of the receiver's home.
    known_home: Option<String>,
    /// The receiver has not confirmed `paced` or `home` yet.
    wants_response: bool,
    /// Always true. It is part of format level 7, whose edges otherwise omit the tenant's identity header.
    identity: bool,
}

#[derive(Debug, Default)]
struct Peer {
    /// The peer has a lease record in the state bucket.
    leased: bool,
    last_notice: Option<Instant>,
    filters: Vec<String>,
    /// The version of `filters`; 0 while they are unknown.
    version: u64,
    /// The version of this edge's filters that the peer has applied.
    acknowledged: u64,
    /// When this edge first sent filters to which the peer has not responded.
    waiting_since: Option<Instant>,
    /// Whether its link is paced; `None` before its first notice.
    paced: Option<bool>,
    /// What it knows of this edge's link.
    known_paced: Option<bool>,
    home: Option<Arc<str>>,
    /// What it knows of this edge's home.
    known_home: Option<String>,
}

impl Peer {
    /// A peer that names no home has no use for this edge's.
    fn has_outdated(&self, paced: bool, home: Option<&str>) -> bool {
        let has_outdated_pace = self.paced.is_some() && self.known_paced != Some(paced);
        let has_outdated_home = self.home.is_some() && self.known_home.as_deref() != home;
        has_outdated_pace || has_outdated_home
    }
}

#[derive(Clone, Copy, Debug)]
struct Route(NodeId);

impl Subscriber for Route {
    type Key = NodeId;
    fn key(&self) -> NodeId {
        self.0
    }
}

/// The routing table of one edge. It performs no I/O.
#[derive(Debug)]
pub(super) struct Peers {
    /// `None` until the edge starts routing.
    node: Option<NodeId>,
    version: u64,
    filters: Vec<String>,
    /// Whether this edge's link is paced.
    paced: bool,
    home: Option<String>,
    peers: BTreeMap<NodeId, Peer>,
    /// The peers' filters, with the tenant as their first level.
    index: TopicIndex<Route>,
    /// Buffers that [`Peers::route`] reuses, so that it does not allocate.
    scratch: (String, Vec<ListId>),
}

impl Peers {
    pub fn new(seed: u64) -> Peers {
        let (peers, scratch) = Default::default();
        Peers {
            node: None,
            version: 1,
            filters: vec!["#".to_owned()],
            paced: false,
            home: None,
            peers,
            index: TopicIndex::new(seed),
            scratch,
        }
    }

    pub fn start(&mut self, node: NodeId) {
        self.node = Some(node);
    }

    /// Follows the lease records; other keys are ignored.
    pub fn record_seen(&mut self, key: &Key, exists: bool) {
        let Some((Space::Node, _, number)) = key.split() else { return };
        let Ok(node) = number.try_into().map(u64::from_be_bytes).map(NodeId) else { return };
        if !exists {
            self.remove(node);
        } else if Some(node) != self.node {
            self.peer(node).leased = true;
        }
    }

    /// A peer's state. A new peer receives all topics until its filters are known.
    fn peer(&mut self, node: NodeId) -> &mut Peer {
        self.peers.entry(node).or_insert_with(|| {
            self.index.insert("#", Route(node));
            Peer { filters: vec!["#".to_owned()], ..Peer::default() }
        })
    }

    fn set_routes(&mut self, node: NodeId, filters: Vec<String>) {
        for filter in std::mem::take(&mut self.peer(node).filters) {
            self.index.remove(&filter, node);
        }
        for filter in &filters {
            self.index.insert(filter, Route(node));
        }
        self.peer(node).filters = filters;
    }

    fn remove(&mut self, node: NodeId) {
        self.set_routes(node, Vec::new());
        self.peers.remove(&node);
    }

    /// Sets this edge's own filters.
    pub fn set_own(&mut self, version: u64, filters: Vec<String>) {
        self.version = version;
        self.filters = filters;
    }

    pub const fn set_paced(&mut self, paced: bool) {
        self.paced = paced;
    }

    /// Whether messages to a peer should go through a paced channel.
    pub fn needs_channel(&self, node: NodeId) -> bool {
        self.peers.get(&node).and_then(|peer| peer.paced).is_some_and(|paced| paced || self.paced)
    }

    pub fn set_home(&mut self, home: String) {
        self.home = Some(home);
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.peers.contains_key(&node)
    }

    /// A peer's home, unless that is this edge's too.
    pub fn other_home(&self, node: NodeId) -> Option<&Arc<str>> {
        self.peers.get(&node)?.home.as_ref().filter(|home| self.home.as_deref() != Some(home))
    }

    /// The servers to which this edge should have a shortcut.
    pub fn shortcuts(&self) -> BTreeSet<String> {
        let direct = self.peers.keys().filter(|node| !self.needs_channel(**node));
        direct.filter_map(|node| Some(self.other_home(*node)?.to_string())).collect()
    }

    fn notice(&mut self, to: NodeId, now: Instant) -> Option<(NodeId, Notice)> {
        let peer = self.peers.get_mut(&to)?;
        let filters = (peer.acknowledged < self.version).then(|| {
            peer.waiting_since.get_or_insert(now);
            self.filters.clone()
        });
        let notice = Notice {
            node: self.node?.0,
            version: self.version,
            filters,
            applied: peer.version,
            paced: self.paced,
            known_paced: peer.paced,
            home: self.home.clone(),
            known_home: peer.home.as_deref().map(str::to_owned),
            wants_response: peer.has_outdated(self.paced, self.home.as_deref()),
            identity: true,
        };
        Some((to, notice))
    }

    /// The notices to send or repeat. Also forgets peers that never got a lease.
    pub fn due(&mut self, now: Instant) -> Vec<(NodeId, Notice)> {
        let mut due = Vec::new();
        for node in Vec::from_iter(self.peers.keys().copied()) {
            let peer = &self.peers[&node];
            if !peer.leased && peer.last_notice.is_none_or(|at| now - at > UNLEASED_TIMEOUT) {
                self.remove(node);
            } else if peer.version == 0
                || peer.acknowledged < self.version
                || peer.has_outdated(self.paced, self.home.as_deref())
            {
                due.extend(self.notice(node, now));
            }
        }
        due
    }

    /// Applies a notice and returns the response, if it needs one.
    pub fn receive(&mut self, notice: Notice, now: Instant) -> Option<(NodeId, Notice)> {
        let respond = notice.filters.is_some() || notice.applied == 0 || notice.wants_response;
        let node = NodeId(notice.node);
        let peer = self.peer(node);
        peer.paced = Some(notice.paced);
        peer.known_paced = notice.known_paced;
        peer.home = notice.home.map(Arc::from);
        peer.known_home = notice.known_home;
        peer.last_notice = Some(now);
        peer.acknowledged = notice.applied;
        peer.waiting_since = None;
        if let Some(filters) = notice.filters
            && notice.version > peer.version
        {
            peer.version = notice.version;
            self.set_routes(node, filters);
        }
        respond.then(|| self.notice(node, now))?
    }

    /// Whether all responsive peers route by this edge's current filters.
    pub fn is_settled(&self, now: Instant) -> bool {
        let late = |peer: &Peer| peer.waiting_since.is_some_and(|since| now - since >= ACK_TIMEOUT);
        self.node.is_none() || self.peers.values().all(|peer| peer.acknowledged >= self.version || late(peer))
    }

    /// Replaces `nodes` with the peers that want a topic.
    pub fn route(&mut self, tenant: &str, topic: &str, nodes: &mut Vec<NodeId>) {
        let (path, lists) = &mut self.scratch;
        path.clear();
        path.extend([tenant, "/", topic]);
        lists.clear();
        self.index.matches(path, lists);
        nodes.clear();
        nodes.extend(lists.iter().flat_map(|list| self.index.list(*list)).map(|route| route.0));
        nodes.sort_unstable();
        nodes.dedup();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::cluster::node_key;
    use mast_core::ids::NodeId;

    fn edges() -> [Peers; 2] {
        [0, 1].map(|n| {
            let mut edge = Peers::new(0);
            edge.start(NodeId(n));
            edge.record_seen(&node_key(NodeId(1 - n)), true);
            edge
        })
    }

    fn copies(edge: &mut Peers, tenant: &str, topic: &str) -> usize {
        let mut nodes = Vec::new();
        edge.route(tenant, topic, &mut nodes);
        nodes.len()
    }

    #[test]
    fn a_filter_that_peer_edges_acknowledged_is_routed_despite_lost_updates_and_expired_leases() {
        let (mut edges, mut rng, now) = (edges(), mast_core::rng::Rng::new(1), Instant::now());
        for version in 2..500 {
            let topic = format!("${version}/x");
            edges[1].set_own(version, vec![format!("t/{topic}"), format!("t/${version}/+")]);
            for _ in 0..100 {
                let mut network: Vec<_> = edges.iter_mut().flat_map(|edge| edge.due(now)).collect();
                while let Some((to, notice)) = network.pop()
                    && rng.next_u64() & 3 != 0
                {
                    network.extend(edges[to.0 as usize].receive(notice, now));
                }
                assert!(!edges[1].is_settled(now) || copies(&mut edges[0], "t", &topic) == 1);
            }
            assert!(edges.iter_mut().all(|edge| edge.is_settled(now) && edge.due(now).is_empty()));
            assert_eq!(copies(&mut edges[0], "t", "other") + copies(&mut edges[0], "u", &topic), 0);
            for exists in [version % 3 > 0, true] {
                edges[version as usize % 2].record_seen(&node_key(NodeId(1 - version % 2)), exists);
            }
        }
    }

    #[test]
    fn an_edge_wants_a_shortcut_to_the_current_home_of_another_while_both_links_are_fast() {
        let (mut edges, now) = (edges(), Instant::now());
        edges[0].set_home("a".to_owned());
        for (home, paced, wanted) in
            [("b", false, Some("b")), ("c", false, Some("c")), ("c", true, None), ("a", false, None)]
        {
            edges[1].set_home(home.to_owned());
            edges[1].set_paced(paced);
            let mut network: Vec<_> = edges.iter_mut().flat_map(|edge| edge.due(now)).collect();
            while let Some((to, notice)) = network.pop() {
                network.extend(edges[to.0 as usize].receive(notice, now));
            }
            assert_eq!(edges[0].shortcuts(), wanted.iter().map(|home| home.to_string()).collect());
            assert!(edges.iter_mut().all(|edge| edge.due(now).is_empty()));
        }
    }

    #[test]
    fn an_unresponsive_peer_gets_all_topics_and_delays_only_one_filter_change() {
        let ([mut edge, _], now) = (edges(), Instant::now());
        assert_eq!(edge.due(now).len(), 1);
        assert!(!edge.is_settled(now));
        edge.set_own(2, Vec::new());
        assert!(edge.is_settled(now + ACK_TIMEOUT));
        assert_eq!(copies(&mut edge, "t", "a"), 1);
    }
}
