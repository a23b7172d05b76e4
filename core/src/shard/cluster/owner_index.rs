//! Finds the sessions of departed nodes, so that they can be taken over. A partitioned store keeps an *owner
//! index*, which lists each node's sessions. A *pass* reads one node's list page by page, and passes are
//! repeated until none of this shard's clients is left in it, apart from dormant ones that need not be loaded here.

use crate::cluster::membership::Membership;
use crate::cluster::records::OwnedSession;
use crate::context::Context;
use crate::ids::NodeId;
use crate::pending::ops::Op;
use crate::session::ClientKey;
use crate::store::position::Seq;
use crate::store::read::{Read, ReadResult};
use crate::time::Mono;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// What a pass over the index found.
#[derive(Clone, Copy, Debug, Default)]
struct Found {
    /// The departed node still owns sessions of clients that belong to this shard.
    any: bool,
    /// Some are due for takeover, here or on another node.
    due: bool,
}

/// The progress of the passes over one departed node's sessions.
#[derive(Debug, Default)]
struct Sweep {
    /// Where each pass starts. Earlier pages have none of this shard's clients.
    first: Seq,
    /// Where the next page starts.
    after: Seq,
    reading: bool,
    /// What the pass in progress has found so far.
    current: Found,
    /// What the last complete pass found. `None` before the first one ends, and after `add` has made the
    /// result outdated.
    last: Option<Found>,
}

#[derive(Debug, Default)]
pub(crate) struct OwnerIndexScans {
    nodes: BTreeMap<NodeId, Sweep>,
}

crate::field::fields! {
    Found { any, due }
    Sweep { first, after, reading, current, last }
    OwnerIndexScans { nodes }
}

impl OwnerIndexScans {
    /// Records that a departed node may own a session that no pass has seen.
    pub fn add(&mut self, node: NodeId) {
        let sweep = self.nodes.entry(node).or_default();
        sweep.last = None;
        // A dormant session on an earlier page may have changed, or have a new custodian.
        sweep.first = Seq(0);
        if sweep.reading || sweep.after > Seq(0) {
            sweep.current = Found { any: true, due: true };
        }
    }

    /// The nodes that may still own sessions.
    pub fn owners(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, sweep)| sweep.last.is_none_or(|found| found.any)).map(|(node, _)| *node)
    }

    /// Whether a session may be waiting for its takeover.
    pub fn is_busy(&self) -> bool {
        self.nodes.values().any(|sweep| sweep.last.is_none_or(|found| found.due))
    }

    /// Reads the next page of each index that may have sessions to take over.
    pub fn read(&mut self, cx: &mut Context) {
        let departed: BTreeMap<NodeId, Mono> = cx.membership.iter().flat_map(Membership::departed).collect();
        self.nodes.retain(|node, sweep| sweep.reading || departed.contains_key(node));
        for (node, sweep) in self.nodes.iter_mut().filter(|(_, sweep)| !sweep.reading) {
            if sweep.last.is_none_or(|found| found.due || found.any && departed[node] <= cx.clients.now.mono)
            {
                sweep.reading = true;
                cx.read(Op::Owned { node: *node }, Read::Owned { node: *node, after: sweep.after });
            }
        }
    }

    /// Returns the clients that are due for takeover on this node, and whether the pass continues.
    pub fn page_read(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        result: ReadResult,
    ) -> Option<(Vec<ClientKey>, bool)> {
        let sweep = self.nodes.get_mut(&node)?;
        let membership = cx.membership.as_ref()?;
        sweep.reading = false;
        let ReadResult::Owned { sessions, next } = result else { return None };
        let is_custodian = membership.is_custodian_of(node);
        let mut due = Vec::new();
        for entry in sessions {
            let OwnedSession { client, is_offline, is_dormant } = OwnedSession::decode(entry);
            let tenant = client.0;
            if !cx.serves(tenant) || cx.shard_for(tenant, &client.1) != cx.me || membership.is_live(node) {
                continue;
            }
            if is_dormant {
                cx.custody.add_owner(node, is_custodian);
                let loaded = cx.tenants.session_of(&client).and_then(|id| cx.clients.session(id));
                if !is_custodian || loaded.is_some_and(|session| session.is_stored()) {
                    continue;
                }
            }
            sweep.current.any = true;
            if membership.may_take_over(node, is_offline, cx.clients.now.mono) {
                sweep.current.due = true;
                if is_dormant || cx.successor_for(&client) == cx.node() {
                    due.push(client);
                }
            }
        }
        match next {
            Some(next) if sweep.current.any => sweep.after = next,
            Some(next) => (sweep.first, sweep.after) = (next, next),
            None => (sweep.after, sweep.last) = (sweep.first, Some(core::mem::take(&mut sweep.current))),
        }
        Some((due, next.is_some()))
    }
}
