//! A shard's view of the other nodes in its cluster: which are live, which own each session, and their
//! watermarks. All of it is derived from the store's total order of records, which every node follows, so the
//! nodes agree without querying each other (docs/adr/0005).
//!
//! One node owns a session at a time, but its client can reconnect to any node. That node claims the session
//! with a conditional write of its record, and then reads the rest ([`takeover`]). The previous owner sees the
//! new record and drops the session. Its writes in flight are refused, because they are conditional on the
//! old record.
//!
//! A *watermark* is the log position that a shard's idle, connected sessions have reached; a node that takes
//! such a session over resumes it from there. A shard's *run* is its lifetime until a restart. A session that
//! needs no storage has no record, so its node broadcasts a *claim* instead, and other nodes drop their
//! connection with that client ID.

pub(super) mod claims;
mod dormant;
mod lease;
mod owner_index;
mod takeover;
pub(super) mod takeover_turns;
pub(crate) mod trimming;

use crate::cluster::records::{ALL_DORMANT, is_dormant};
use crate::codec::Reason;
use crate::conn::Conn;
use crate::delivery::sharing;
use crate::effect::{Effect, LogEvent};
use crate::ids::{ConnId, NodeId, SessionId, SessionUid, TenantId};
use crate::peer::GroupRef;
use crate::peer::broadcast::Broadcast;
use crate::peer::delivery::Outcome;
use crate::pending::ops::Op;
use crate::session::ClientKey;
use crate::session::record::SessionRecord;
use crate::shard::Shard;
use crate::shard::cluster::takeover::Takeover;
use crate::store::key::Space;
use crate::store::partitioned::{RetainedTotals, parse_owner_key};
use crate::store::port::CommittedRecord;
use crate::store::position::{Position, Seq};
use crate::store::read::{Read, ReadResult};
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};

/// A session that another node owns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteSession {
    pub owner: NodeId,
    pub uid: SessionUid,
    pub revision: Seq,
    /// Its client is disconnected, so a takeover need not wait for the grace period.
    pub offline: bool,
    /// When this shard saw the record.
    pub seen: Mono,
}

/// Sessions that other nodes own. Each shard tracks the clients that would be its own.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    /// Only the recent changes that can race with a lookup or a write.
    remote_sessions: BTreeMap<ClientKey, RemoteSession>,
    takeovers: BTreeMap<ClientKey, Takeover>,
    owner_index: owner_index::OwnerIndexScans,
    /// Each node's head in the log at its last lease renewal.
    heads: BTreeMap<NodeId, Position>,
    /// No session lookup is in progress after this time.
    lookups_until: Mono,
    /// Clients that were accepted while the store could not say whether they have a session.
    unverified: BTreeSet<ClientKey>,
    /// The number of finished takeovers for which no client waited.
    loaded: u64,
}

crate::field::fields! { Cluster { remote_sessions, takeovers, owner_index, heads, lookups_until, unverified, loaded } }

impl Cluster {
    pub fn is_unverified(&self, client: &ClientKey) -> bool {
        self.unverified.contains(client)
    }

    pub const fn loaded(&self) -> u64 {
        self.loaded
    }

    /// The clients whose sessions are being loaded.
    pub fn loading(&self) -> impl Iterator<Item = &ClientKey> {
        self.takeovers.keys()
    }

    /// Drops the state of a tenant that has been deleted on all nodes.
    pub fn forget_tenant(&mut self, tenant: TenantId) {
        self.remote_sessions.retain(|client, _| client.0 != tenant);
        self.takeovers.retain(|client, _| client.0 != tenant);
    }
}

impl Shard {
    /// The filters that the last poll requested. The store must have them before that poll's effects.
    #[inline]
    pub fn requested_filters(&self) -> Option<&crate::cluster::FilterReport> {
        self.cx.demand.report()
    }

    /// Applies a shared record that this or another node has committed.
    pub(crate) fn record_seen(&mut self, record: &CommittedRecord) {
        let Some((space, tenant, rest)) = record.key.split() else { return };
        match space {
            Space::Session => {
                let Some(tenant) = self.cx.tenancy.registry.id(tenant) else { return };
                let Ok(client) = core::str::from_utf8(rest) else { return };
                if self.cx.shard_for(tenant, client) != self.cx.me {
                    return;
                }
                let owner = match &record.value {
                    None => None,
                    Some(value) => match SessionRecord::decode(value) {
                        Some(session) => Some(RemoteSession {
                            owner: session.node,
                            uid: session.uid,
                            revision: record.seq,
                            offline: session.away_since.is_some(),
                            seen: self.cx.clients.now.mono,
                        }),
                        None => {
                            self.cx.log(LogEvent::BadRecord { space: "session" });
                            return;
                        }
                    },
                };
                let client = (tenant, Box::from(client));
                // This node may have been cut off for the owner's whole life, and still become its custodian.
                if let Some(RemoteSession { owner, .. }) = owner
                    && !self.cx.is_live(owner)
                    && Some(owner) != self.cx.node()
                    && record.value.as_deref().is_some_and(is_dormant)
                {
                    self.search_again(owner);
                }
                self.takeover_record_changed(&client, record.seq);
                self.owner_seen(client, owner, record.seq);
            }
            Space::Owner => {
                if let (Some(cluster), Some((_, node, _))) = (&mut self.cluster, parse_owner_key(&record.key))
                {
                    if record.value.as_deref() == Some(ALL_DORMANT.as_bytes()) {
                        self.cx.custody.add_owner(node, false);
                    } else {
                        cluster.owner_index.add(node);
                    }
                }
            }
            Space::Watermark => {
                if let Some((tenant, totals)) = RetainedTotals::decode(record) {
                    self.retained_totals_seen(tenant, totals);
                }
            }
            Space::Node => self.node_seen(rest, record.value.as_deref(), record.seq),
            Space::Group => {
                if let Some(tenant) = self.cx.tenancy.registry.id(tenant) {
                    self.groups.record_seen(
                        &mut self.cx,
                        &self.quotas,
                        tenant,
                        rest,
                        record.value.as_deref(),
                        record.seq,
                    );
                }
            }
            Space::Admin | Space::Filter | Space::Cursor | Space::Window | Space::Inbound | Space::Outbox => {
            }
        }
    }

    fn retained_totals_seen(&mut self, tenant: &str, totals: RetainedTotals) {
        let id = self.cx.tenancy.registry.id(tenant).filter(|id| self.cx.home(*id) == self.cx.me);
        if let Some(tenant) = id.and_then(|id| self.cx.tenants.state_mut(id)) {
            tenant.retained_totals = Some((totals.count, totals.bytes));
            tenant.recount_retained();
        }
    }

    /// Forgets old changes of ownership and looks up the unverified clients.
    pub(crate) fn review_directory(&mut self) {
        let Some(cluster) = self.cluster.as_mut() else { return };
        let now = self.cx.clients.now.mono;
        let keep_ms = 2 * self.cx.clients.settings.store_deadline_ms;
        cluster.remote_sessions.retain(|client, session| {
            now < session.seen.after_millis(keep_ms) || self.groups.has_orphans(client)
        });
        self.persistence.pages().sweep(&mut self.cx, |client| cluster.takeovers.contains_key(client));
        self.cx.custody.forget_outdated(&self.cx.clients);
        cluster.unverified.retain(|client| self.cx.tenants.session_of(client).is_some());
        while !self.cx.is_cut_off()
            && !self.cx.lacks_quorum
            && let Some(client) = cluster.unverified.pop_first()
        {
            let query = Read::Session { tenant: client.0, client: client.1.clone() };
            self.cx.read(Op::Verify { client }, query);
        }
    }

    /// Disconnects an unverified client that turns out to have a stored session. Its next CONNECT then discards or resumes it.
    pub(crate) fn verification_read(&mut self, client: ClientKey, result: ReadResult) {
        let unstored = self
            .cx
            .tenants
            .session_of(&client)
            .filter(|id| self.cx.clients.session(*id).is_some_and(|s| !s.is_busy() && !s.is_stored()));
        let (Some(id), Some(cluster)) = (unstored, &mut self.cluster) else { return };
        match result {
            ReadResult::Session { stored: true, .. } => self.disown_session(id),
            ReadResult::Session { stored: false, .. } => self.store_will(id),
            _ => cluster.unverified.extend([client]),
        }
    }

    /// Stores the will of a client that connected while the store had no quorum.
    fn store_will(&mut self, id: SessionId) {
        let Some(session) = self.cx.clients.session(id).filter(|s| s.conn().is_some() && s.needs_record())
        else {
            return;
        };
        session.begin_record_write();
        let write = crate::persistence::session_write(&mut self.cx, id);
        self.cx.commit(Op::Offline { session: id, cursor: false }, alloc::vec![write], self.cx.durability());
    }

    /// Handles a change of a session's record. `owner` is `None` if the session ended.
    fn owner_seen(&mut self, client: ClientKey, owner: Option<RemoteSession>, seq: Seq) {
        let me = self.cx.node();
        self.groups.settle_orphans(&mut self.cx, &client, owner.map(|session| session.uid));
        let here = self.cx.tenants.session_of(&client);
        let Some(cluster) = &mut self.cluster else { return };
        let Some(remote_sessions) = owner.filter(|session| Some(session.owner) != me) else {
            if cluster.remote_sessions.get(&client).is_some_and(|e| e.revision < seq) {
                cluster.remote_sessions.remove(&client);
            }
            let owned_here = owner.is_some();
            let loading = cluster.takeovers.contains_key(&client);
            match here.and_then(|id| self.cx.clients.session(id)) {
                // A write that timed out was applied after all: this node owns the session but has not loaded
                // it.
                None if owned_here && !loading => self.take_over_later(client),
                // As above, but the client has reconnected since. Adopt the revision, so that the record is
                // deleted when this session ends.
                Some(session) if owned_here && !session.is_busy() && !session.is_stored() => {
                    session.stored_mut().assume_revision(Some(seq));
                }
                Some(session) if !owned_here => {
                    session.stored_mut().note_deletion(seq);
                    // Only the result of a write in flight shows whether it came before the deletion.
                    if !session.is_busy()
                        && let Some(id) = here
                    {
                        self.survives_deletion(id);
                    }
                }
                _ => {}
            }
            return;
        };
        // If a CONNECT is being stored, its result decides the ownership.
        let connects = |s: &crate::session::Session| s.is_busy() && s.conn().is_some();
        let known = here
            .and_then(|id| self.cx.clients.session(id))
            .map(|s| (s.stored().revision(), s.stored().since(), connects(s)));
        if known.is_some_and(|(revision, since, _)| revision.map_or(since > seq, |revision| revision >= seq))
        {
            // The local session is newer than this record, or was loaded from it.
            return;
        }
        let owner = remote_sessions.owner;
        let is_departed = self.cx.membership.as_ref().is_some_and(|membership| membership.is_departed(owner));
        if is_departed || self.cx.custody.has_owner(owner) {
            self.search_again(owner);
        }
        if let Some(cluster) = &mut self.cluster
            && (here.is_some()
                || remote_sessions.seen < cluster.lookups_until
                || cluster.remote_sessions.contains_key(&client)
                || cluster.takeovers.contains_key(&client)
                || self.groups.has_orphans(&client))
        {
            cluster.remote_sessions.insert(client, remote_sessions);
        }
        if let (Some(id), Some((_, _, false))) = (here, known) {
            self.disown_session(id);
        }
    }

    /// Acts on a noted deletion of a session's record. Returns false if the session has ended.
    pub(crate) fn survives_deletion(&mut self, id: SessionId) -> bool {
        let Some(session) = self.cx.clients.session(id) else { return false };
        if !session.stored_mut().take_deletion() {
            return true;
        }
        if session.is_persistent() || session.will().is_some() {
            // Another node took the session over and ended it, and only the second write was seen. That node has
            // published the will.
            self.disown_session(id);
            return false;
        }
        // This session has nothing to remove when it ends.
        session.stored_mut().assume_revision(None);
        true
    }

    /// Drops a session that another node owns, without writing to the store or publishing its will.
    pub(crate) fn disown_session(&mut self, id: SessionId) {
        let Some(session) = self.cx.clients.session(id) else { return };
        let mut groups = session.disown();
        let persistent = session.is_persistent();
        let uid = session.uid();
        let conn = session.conn();
        let client = session.client_key();
        if persistent {
            groups.extend(self.groups.disown_departures(&mut self.cx, id));
        }
        if let Some(conn) = conn {
            let hold = self.cx.clients.conn(conn).map(Conn::take_unprocessed);
            self.count_unprocessed(conn, id, &hold.unwrap_or_default());
            self.cx.clients.counters.takeovers += 1;
            self.cx.log(LogEvent::TakenOver { conn });
            // [MQTT-3.1.4-3]
            self.disconnect(conn, Reason::SESSION_TAKEN_OVER);
        }
        if persistent {
            sharing::return_unsent(&mut self.cx, id, Outcome::Unsure);
        }
        // Does nothing if the session already ended with its connection.
        let writes = self.end_session_writes(id);
        debug_assert!(writes.is_empty(), "a disowned session needs no writes");
        if persistent {
            // It does not leave the groups that it was joining either. Those memberships now belong to the
            // other node.

            let group = GroupRef { leader: self.cx.me, idx: 0, generation: 0 };
            for token in self.groups.pending_joins(id) {
                self.join_answered(token, id, group, false);
                self.groups.add_orphan(self.cx.clients.now.mono, &client, uid, id, token);
            }
            for group in groups {
                let token = self.cx.new_token();
                self.groups.add_orphan(self.cx.clients.now.mono, &client, uid, id, token);
                self.orphan_joined(token, group, true);
            }
        }
    }

    /// Checks ownership after this node wrote a session's record at revision `last`. If another node has
    /// written or deleted it since, drops the session and returns false.
    pub(crate) fn still_owned(&mut self, id: SessionId, last: Seq) -> bool {
        let Some(client) = self.cx.client_of(id) else { return true };
        let Some(cluster) = &mut self.cluster else { return true };
        match cluster.remote_sessions.get(&client) {
            Some(remote_sessions) if remote_sessions.revision > last => {
                self.disown_session(id);
                false
            }
            Some(_) => {
                cluster.remote_sessions.remove(&client);
                self.survives_deletion(id)
            }
            None => self.survives_deletion(id),
        }
    }

    /// A group responded to a join. Returns true if the session has moved to another node since.
    pub(crate) fn orphan_joined(&mut self, token: u64, group: GroupRef, ok: bool) -> bool {
        let Some(client) = self.groups.orphan_joined(token, group, ok) else { return false };
        if let Some(cluster) =
            self.cluster.as_ref().filter(|cluster| !cluster.takeovers.contains_key(&client))
        {
            let remote_sessions = cluster.remote_sessions.get(&client).map(|e| e.uid);
            let here = self
                .cx
                .tenants
                .session_of(&client)
                .and_then(|id| self.cx.clients.session(id))
                .map(|s| s.uid());
            self.groups.settle_orphans(&mut self.cx, &client, remote_sessions.or(here));
        }
        true
    }

    /// Whether a connection is admitted and still waiting for its session.
    pub(crate) fn is_still_connecting(&mut self, id: ConnId) -> bool {
        self.cx.clients.conn(id).is_some_and(|c| c.is_connecting())
    }

    /// Broadcasts that a client without a stored session is online here, so that other nodes drop their
    /// connection for it.
    pub(crate) fn claim_client(&mut self, id: SessionId) {
        let Some(session) = self.cx.clients.session(id).filter(|s| !s.is_stored()) else { return };
        let tenant = session.tenant();
        let client = Box::<str>::from(session.client_id());
        let at = session.stored().since();
        let principal = session.principal().map(Box::from);
        // Other nodes may exist even if their leases are not visible yet.
        if self.cx.is_clustered() {
            self.cx.effects.push(Effect::Broadcast(Broadcast::Claim { tenant, client, principal, at }));
        }
    }

    /// Starts repeating the claims of all connected clients, after this node was cut off.
    pub(crate) fn claim_all_clients(&mut self) {
        self.claims.restart(self.cx.clients.conns.len());
        self.claim_next_clients();
    }

    pub(crate) fn claim_next_clients(&mut self) {
        for session in self.claims.step(&mut self.cx) {
            self.claim_client(session);
        }
    }

    /// Handles a broadcast from another node.
    pub(crate) fn handle_broadcast(&mut self, from: NodeId, broadcast_message: Broadcast) {
        match broadcast_message {
            Broadcast::Route(message) => self.handle_routed(message),
            Broadcast::Used(usage) => self.quotas.usage_reported(&mut self.cx, from, &usage),
            Broadcast::Claim { tenant, client, principal, at } => {
                let Some(id) = self.cx.tenants.session_of(&(tenant, client)) else { return };
                let Some(me) = self.cx.node() else { return };
                let Some(session) = self.cx.clients.session(id) else { return };
                if session.is_stored() {
                    if session.stored().has_moved() && !session.is_busy() {
                        session.stored_mut().want_cursor();
                        crate::persistence::store_cursor(&mut self.cx, id);
                    }
                    return;
                }
                let online: Option<ConnId> = session.conn();
                let is_older = (session.stored().since(), me) < (at, from);
                // Only the user that owns a session may take it over (MQTT 5, 5.4.2). If the users differ,
                // the later connection loses.
                let is_taken_over = is_older == (session.principal() == principal.as_deref());
                if is_taken_over {
                    self.disown_session(id);
                } else if online.is_some() {
                    // The other node missed this node's claim, so repeat it.
                    self.claim_client(id);
                }
            }
        }
    }
}
