//! Places in shared subscriptions whose session went to another node. They are the other node's to take or to leave, but if
//! the session had ended there before this node's join was heard, nobody there knows of it, and the member would stay for
//! ever.

use crate::cluster::ClientKey;
use crate::ids::{SessionId, SessionUid, TenantId};
use crate::shard::Shard;
use crate::shard::peer::{GroupRef, MemberRef, PeerMsg};
use crate::time::Mono;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// Long after that the other node has taken the place, ms.
const KEPT_MS: u64 = 60_000;

/// One such place, or a join that asks for it.
#[derive(Debug)]
struct Stray {
    token: u64,
    uid: SessionUid,
    session: SessionId,
    /// The group, once it has answered.
    group: Option<GroupRef>,
    left: Mono,
}

crate::field::fields! { Stray { token, uid, session, group, left } }

/// All of a shard. Looked up for each session that moves, and when many move there are many.
#[derive(Debug, Default)]
pub(crate) struct Strays {
    of: BTreeMap<ClientKey, Vec<Stray>>,
    /// Whose the joins are that have no answer, by token.
    joins: BTreeMap<u64, ClientKey>,
    /// In the order in which they came.
    left: VecDeque<(Mono, ClientKey)>,
}

crate::field::fields! { Strays { of, joins, left } }

impl Strays {
    pub fn forget_tenant(&mut self, tenant: TenantId) {
        self.of.retain(|client, _| client.0 != tenant);
        self.joins.retain(|_, client| client.0 != tenant);
    }

    /// Takes out those that are old.
    fn prune(&mut self, now: Mono) -> Vec<Stray> {
        let mut gone = Vec::new();
        let is_old = |left: Mono| now.micros_since(left) >= KEPT_MS * 1000;
        while self.left.front().is_some_and(|(left, _)| is_old(*left))
            && let Some((_, client)) = self.left.pop_front()
        {
            let Some(of) = self.of.get_mut(&client) else { continue };
            for old in of.extract_if(.., |stray| is_old(stray.left)) {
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

impl Shard {
    /// The session goes from here: a join of it that is on its way is a stray from now on.
    pub(crate) fn stray(&mut self, client: &ClientKey, uid: SessionUid, session: SessionId, token: u64) {
        let left = self.plane.now.mono;
        if let Some(strays) = self.cluster.as_mut().map(|c| &mut c.strays) {
            let stray = Stray { token, uid, session, group: None, left };
            strays.of.entry(client.clone()).or_default().push(stray);
            strays.joins.insert(token, client.clone());
            strays.left.push_back((left, client.clone()));
        }
    }

    /// A group answered a join. True if it was a stray.
    pub(crate) fn stray_joined(&mut self, token: u64, group: GroupRef, ok: bool) -> bool {
        let Some(cluster) = &mut self.cluster else { return false };
        let Some(client) = cluster.strays.joins.remove(&token) else { return false };
        let Some(of) = cluster.strays.of.get_mut(&client) else { return true };
        of.retain(|stray| ok || stray.token != token);
        for stray in of.iter_mut().filter(|stray| stray.token == token) {
            stray.group = Some(group);
        }
        let lives = cluster.elsewhere.get(&client).map(|e| e.uid);
        if !cluster.bringing.contains_key(&client) {
            let here = self.session_of(&client).and_then(|id| self.plane.session(id)).map(|s| s.uid);
            self.settle_strays(&client, lives.or(here));
        }
        true
    }

    /// A join was answered that had been answered before: it was sent to two leaders, or twice to one. If the session left
    /// in between, it has to leave again. If not, the leader has just taken it for connected, or not, as it was when it asked.
    pub(crate) fn joined_again(&mut self, id: SessionId, group: GroupRef) {
        let session = self.plane.session(id);
        if session.is_some_and(|s| s.subscriptions.values().any(|s| s.group == Some(group))) {
            self.tell_presence(id);
        } else {
            let member = MemberRef { shard: self.me, session: id, uid: SessionUid(0) };
            self.send(group.leader, PeerMsg::GroupLeave { group, member });
        }
    }

    /// A client's session is `uid`, or there is none: strays of others leave their groups.
    pub(crate) fn settle_strays(&mut self, client: &ClientKey, uid: Option<SessionUid>) {
        let Some(strays) = self.cluster.as_mut().map(|c| &mut c.strays) else { return };
        let Some(of) = strays.of.get_mut(client) else { return };
        let ended = |stray: &mut Stray| Some(stray.uid) != uid && stray.group.is_some();
        let leaving: Vec<Stray> = of.extract_if(.., ended).collect();
        if of.is_empty() {
            strays.of.remove(client);
        }
        self.leave_strays(leaving);
    }

    /// Places that nobody has taken for so long are nobody's: the other node's session had left the group before this node's
    /// join was heard.
    pub(crate) fn strays_due(&mut self) {
        let now = self.plane.now.mono;
        let old = self.cluster.as_mut().map(|c| c.strays.prune(now));
        self.leave_strays(old.unwrap_or_default());
    }

    fn leave_strays(&mut self, strays: Vec<Stray>) {
        let me = self.me;
        for Stray { group, session, .. } in strays {
            let Some(group) = group else { continue };
            // Only the place that this join took: a session of that name that came later has its own.
            let member = MemberRef { shard: me, session, uid: SessionUid(0) };
            self.send(group.leader, PeerMsg::GroupLeave { group, member });
        }
    }
}
