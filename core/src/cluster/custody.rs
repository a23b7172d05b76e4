//! Lets the offline sessions of a departed node move without a write.
//!
//! A *dormant* session is offline, and has no will, presence message or group to attend to. Its record keeps naming the departed
//! node, while that node's *custodian* has it in memory, to list it, count it and let it expire. Every write of an offline
//! session is conditional on its record, so it does no harm if two nodes briefly take themselves for the custodian.

use super::membership::Membership;
use super::records::owner_put;
use crate::clients::Clients;
use crate::ids::{NodeId, SessionId};
use crate::session::record::SessionRecord;
use crate::store::key::Key;
use crate::store::partitioned::owner_key;
use crate::store::port::{Expect, Write};
use crate::store::position::Seq;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The most sessions that a shard gives up in one step.
const RELEASE_STEP: usize = 2048;

/// Marks a record if its session is dormant. The broker's own clients are never dormant.
pub(crate) fn mark_dormant(record: &mut SessionRecord, client: &str, has_groups: bool) {
    let is_waiting = record.persistent && record.expiry_secs > 0 && record.away_since.is_some();
    let owes_presence = record.flags.owes_presence;
    if is_waiting && record.will.is_none() && !owes_presence && !has_groups && !client.starts_with('$') {
        record.flags.is_dormant = true;
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Loaded {
    session: SessionId,
    owner: NodeId,
    revision: Seq,
}

impl Loaded {
    /// False once the session has ended or moved, or this node has written its record and so become the owner.
    fn is_current(&self, clients: &Clients) -> bool {
        clients.sessions.revision(self.session) == Some(self.revision)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Custody {
    /// The departed nodes with dormant sessions, and whether this node was their custodian at the last change of membership.
    owners: BTreeMap<NodeId, bool>,
    /// By the key of their record.
    sessions: BTreeMap<Key, Loaded>,
    /// The sessions that another node has to load now.
    releasing: Vec<Key>,
}

crate::field::fields! {
    Loaded { session, owner, revision }
    Custody { owners, sessions, releasing }
}

impl Custody {
    /// Notes that a departed node has dormant sessions, and whether this node is loading them.
    pub fn add_owner(&mut self, node: NodeId, is_loading: bool) {
        self.owners.entry(node).or_insert(is_loading);
    }

    pub fn has_owner(&self, node: NodeId) -> bool {
        self.owners.contains_key(&node)
    }

    pub fn has_sessions(&self) -> bool {
        !self.sessions.is_empty()
    }

    pub fn add_session(&mut self, key: Key, session: SessionId, owner: NodeId, revision: Seq) {
        self.sessions.insert(key, Loaded { session, owner, revision });
    }

    /// The session with this record, if this node has loaded it without owning it, and has nothing to write.
    pub fn idle_session(&self, clients: &Clients, key: &Key) -> Option<SessionId> {
        let id = self.sessions.get(key).filter(|loaded| loaded.is_current(clients))?.session;
        let session = clients.sessions.get(id.idx, id.generation)?;
        (!session.is_busy() && !session.stored().is_leaving()).then_some(id)
    }

    /// A claim updates the owner index itself.
    pub fn forget_claimed(&mut self, key: &Key) {
        self.sessions.remove(key);
    }

    pub fn forget_outdated(&mut self, clients: &Clients) {
        self.sessions.retain(|_, loaded| loaded.is_current(clients));
    }

    /// Follows a change of membership. Returns the nodes whose sessions this node has to load. That search adds them again if
    /// they still have any.
    pub fn follow(&mut self, membership: &Membership) -> Vec<NodeId> {
        let mut gained = Vec::new();
        self.owners.retain(|node, is_custodian| {
            let was_custodian = core::mem::replace(is_custodian, membership.is_custodian_of(*node));
            let is_gained = *is_custodian && !was_custodian;
            gained.extend(is_gained.then_some(*node));
            !is_gained && !membership.is_live(*node)
        });
        let mut is_kept = BTreeMap::new();
        let lost = self.sessions.iter().filter(|(_, Loaded { owner, .. })| {
            !*is_kept.entry(*owner).or_insert_with(|| membership.is_custodian_of(*owner))
        });
        self.releasing = lost.map(|(key, _)| key.clone()).collect();
        gained
    }

    /// The next sessions to remove from memory.
    pub fn take_released(&mut self, clients: &Clients) -> Vec<SessionId> {
        let keys = self.releasing.split_off(self.releasing.len().saturating_sub(RELEASE_STEP));
        keys.iter().filter_map(|key| self.idle_session(clients, key)).collect()
    }

    pub const fn is_releasing(&self) -> bool {
        !self.releasing.is_empty()
    }

    /// The changes to the owner index if `write` is this node's first of a dormant session's record.
    pub(super) fn index_writes(&self, own: NodeId, write: &Write) -> Option<Vec<Write>> {
        let (Write::Put { key, expect, .. } | Write::Delete { key, expect }) = write else { return None };
        let loaded = self.sessions.get(key).filter(|loaded| *expect == Expect::Revision(loaded.revision))?;
        let (_, tenant, client) = key.split()?;
        let mut writes =
            alloc::vec![Write::Delete { key: owner_key(tenant, loaded.owner, client), expect: Expect::Any }];
        if matches!(write, Write::Put { .. }) {
            writes.push(owner_put(tenant, own, client));
        }
        Some(writes)
    }
}
