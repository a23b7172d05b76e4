//! Group memberships whose session moved to another node. That node normally takes them over or leaves the group. If the
//! session ended there before this node's join reached the leader, that node does not know of the membership, which would
//! otherwise remain forever.
//!
//! This node therefore remembers each such membership as an *orphan*. It asks the leader to remove the
//! membership when it sees that the session has ended, or after `ORPHAN_TTL_MS`. If the session has rejoined
//! from its new node by then, the leader ignores the request.

use crate::context::Context;
use crate::group::Groups;
use crate::ids::{SessionId, SessionUid, TenantId};
use crate::peer::{GroupRef, MemberRef, PeerMsg};
use crate::session::ClientKey;
use crate::time::Mono;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// How long an orphan is tracked, in ms. Much longer than the other node needs to take over the membership.
const ORPHAN_TTL_MS: u64 = 60_000;

/// An orphaned membership, or a pending join for one.
#[derive(Debug)]
struct Orphan {
    token: u64,
    uid: SessionUid,
    session: SessionId,
    /// The group, once its leader has responded.
    group: Option<GroupRef>,
    /// When the session left this node.
    left: Mono,
}

crate::field::fields! { Orphan { token, uid, session, group, left } }

/// All orphans of a shard. Indexed because every session move looks them up, and a mass move creates many.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    of: BTreeMap<ClientKey, Vec<Orphan>>,
    /// The client of each pending join, by token.
    joins: BTreeMap<u64, ClientKey>,
    /// Expiry queue, oldest first.
    left: VecDeque<(Mono, ClientKey)>,
}

crate::field::fields! { Orphans { of, joins, left } }

impl Orphans {
    pub fn forget_tenant(&mut self, tenant: TenantId) {
        self.of.retain(|client, _| client.0 != tenant);
        self.joins.retain(|_, client| client.0 != tenant);
    }

    /// Removes and returns the expired orphans.
    fn prune(&mut self, now: Mono) -> Vec<Orphan> {
        let mut gone = Vec::new();
        let is_old = |left: Mono| now.micros_since(left) >= ORPHAN_TTL_MS * 1000;
        while self.left.front().is_some_and(|(left, _)| is_old(*left))
            && let Some((_, client)) = self.left.pop_front()
        {
            let Some(of) = self.of.get_mut(&client) else { continue };
            for old in of.extract_if(.., |orphan| is_old(orphan.left)) {
                self.joins.remove(&old.token);
                gone.push(old);
            }
            if of.is_empty() {
                self.of.remove(&client);
            }
        }
        gone
    }
}

impl Groups {
    pub(crate) fn has_orphans(&self, client: &ClientKey) -> bool {
        self.orphans.of.contains_key(client)
    }

    /// Marks a pending join as orphaned because its session is leaving this node.
    pub(crate) fn add_orphan(
        &mut self,
        now: Mono,
        client: &ClientKey,
        uid: SessionUid,
        session: SessionId,
        token: u64,
    ) {
        let left = now;
        let orphans = &mut self.orphans;
        let orphan = Orphan { token, uid, session, group: None, left };
        orphans.of.entry(client.clone()).or_default().push(orphan);
        orphans.joins.insert(token, client.clone());
        orphans.left.push_back((left, client.clone()));
    }

    /// Records a group's response to an orphaned join. Returns its client, or `None` if the join is not orphaned.
    pub(crate) fn orphan_joined(&mut self, token: u64, group: GroupRef, ok: bool) -> Option<ClientKey> {
        let client = self.orphans.joins.remove(&token)?;
        if let Some(of) = self.orphans.of.get_mut(&client) {
            of.retain(|orphan| ok || orphan.token != token);
            for orphan in of.iter_mut().filter(|orphan| orphan.token == token) {
                orphan.group = Some(group);
            }
        }
        Some(client)
    }

    /// Removes a client's orphans from their groups, except those of its current session `uid`, if it has one.
    pub(crate) fn settle_orphans(&mut self, cx: &mut Context, client: &ClientKey, uid: Option<SessionUid>) {
        let orphans = &mut self.orphans;
        let Some(of) = orphans.of.get_mut(client) else { return };
        let ended = |orphan: &mut Orphan| Some(orphan.uid) != uid && orphan.group.is_some();
        let leaving: Vec<Orphan> = of.extract_if(.., ended).collect();
        if of.is_empty() {
            orphans.of.remove(client);
        }
        remove_orphans(cx, leaving);
    }

    /// Removes memberships that were not taken over in time: the session on the other node had left the group before this
    /// node's join reached the leader.
    pub(crate) fn expire_orphans(&mut self, cx: &mut Context) {
        let now = cx.clients.now.mono;
        let old = self.orphans.prune(now);
        remove_orphans(cx, old);
    }
}

fn remove_orphans(cx: &mut Context, orphans: Vec<Orphan>) {
    let me = cx.me;
    for Orphan { group, session, .. } in orphans {
        let Some(group) = group else { continue };
        // Remove only the membership that this join created: a later session of the same client has its own.
        let member = MemberRef { shard: me, session, uid: SessionUid(0) };
        cx.send(group.leader, PeerMsg::GroupLeave { group, member });
    }
}
