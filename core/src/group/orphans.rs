//! Places in shared subscriptions whose session went to another node. They are the other node's to take or to leave, but if
//! the session had ended there before this node's join was heard, nobody there knows of it, and the member would stay for
//! ever.

use crate::group::Groups;
use crate::ids::{SessionId, SessionUid, TenantId};
use crate::session::ClientKey;
use crate::shard::context::Context;
use crate::shard::peer::{GroupRef, MemberRef, PeerMsg};
use crate::time::Mono;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// Long after that the other node has taken the place, ms.
const KEPT_MS: u64 = 60_000;

/// One such place, or a join that asks for it.
#[derive(Debug)]
struct Orphan {
    token: u64,
    uid: SessionUid,
    session: SessionId,
    /// The group, once it has answered.
    group: Option<GroupRef>,
    left: Mono,
}

crate::field::fields! { Orphan { token, uid, session, group, left } }

/// All of a shard. Looked up for each session that moves, and when many move there are many.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    of: BTreeMap<ClientKey, Vec<Orphan>>,
    /// Whose the joins are that have no answer, by token.
    joins: BTreeMap<u64, ClientKey>,
    /// In the order in which they came.
    left: VecDeque<(Mono, ClientKey)>,
}

crate::field::fields! { Orphans { of, joins, left } }

impl Orphans {
    pub fn forget_tenant(&mut self, tenant: TenantId) {
        self.of.retain(|client, _| client.0 != tenant);
        self.joins.retain(|_, client| client.0 != tenant);
    }

    /// Takes out those that are old.
    fn prune(&mut self, now: Mono) -> Vec<Orphan> {
        let mut gone = Vec::new();
        let is_old = |left: Mono| now.micros_since(left) >= KEPT_MS * 1000;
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
    /// The session goes from here: a join of it that is on its way is a orphan from now on.
    pub(crate) fn add_orphan(
        &mut self,
        cx: &mut Context,
        client: &ClientKey,
        uid: SessionUid,
        session: SessionId,
        token: u64,
    ) {
        let left = cx.plane.now.mono;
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

    /// A client's session is `uid`, or there is none: orphans of others leave their groups.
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

    /// Places that nobody has taken for so long are nobody's: the other node's session had left the group before this node's
    /// join was heard.
    pub(crate) fn expire_orphans(&mut self, cx: &mut Context) {
        let now = cx.plane.now.mono;
        let old = self.orphans.prune(now);
        remove_orphans(cx, old);
    }
}

fn remove_orphans(cx: &mut Context, orphans: Vec<Orphan>) {
    let me = cx.me;
    for Orphan { group, session, .. } in orphans {
        let Some(group) = group else { continue };
        // Only the place that this join took: a session of that name that came later has its own.
        let member = MemberRef { shard: me, session, uid: SessionUid(0) };
        cx.send(group.leader, PeerMsg::GroupLeave { group, member });
    }
}
