//! Takes a session over from the store, because its client has connected here or its node has departed.
//!
//! The record is read and then rewritten with this node as the owner, conditional on the revision that was
//! read. The previous owner can then no longer write, so a second read returns the session's final state.
//! The custodian of a [dormant](dormant) session omits the write.

use super::dormant;
use crate::cluster::custody::mark_dormant;
use crate::cluster::records::{owner, owner_put};
use crate::codec::{Connect, Reason};
use crate::conn::handshake::Admission;
use crate::conn::owner::OwnerStatus;
use crate::effect::{Effect, LogEvent};
use crate::ids::{ConnId, NodeId, SessionId, TenantId};
use crate::invariant::DebugExpect;
use crate::peer::broadcast::Broadcast;
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::persistence::cursor_pages::copy_from_page;
use crate::report::client_events;
use crate::session::ClientKey;
use crate::session::maybe_sent::has_unlisted_deliveries;
use crate::session::record::SessionRecord;
use crate::shard::Shard;
use crate::shard::owner_checks;
use crate::store::key::{Key, Space};
use crate::store::partitioned::owner_key;
use crate::store::port::{CommitResult, Expect, Refusal, Write};
use crate::store::position::Seq;
use crate::store::read::{Read, ReadResult};
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// A session takeover in progress.
#[derive(Debug, Default)]
pub(crate) struct Takeover {
    /// The connection that is waiting for the session.
    waiting: Option<(ConnId, Box<Admission>)>,
    /// The revision at which this node claimed the record, or found it dormant.
    claimed: Option<Seq>,
    /// Until then, a node that still lists the client as connected may finish with it.
    handover_ends: Mono,
    /// It waits for `handover_ends`, or for a change of the record.
    awaits_owner: bool,
    /// The record has changed since the last read began.
    has_changed: bool,
    /// A store operation is in flight.
    in_flight: bool,
    /// The client was connected to the other node until now or very recently.
    moves: bool,
}

crate::field::fields! { Takeover { waiting, claimed, handover_ends, awaits_owner, has_changed, in_flight, moves } }

impl Takeover {
    pub(super) const fn is_wanted(&self) -> bool {
        self.waiting.is_some()
    }
}

/// Time for a change in a tenant's connection count to reach the other nodes, in ms.
const USAGE_REPORT_DELAY_MS: u64 = 500;
/// Time for the previous node to store a client's last acknowledgements and its DISCONNECT, in ms. A claim makes those
/// writes fail, so the client would receive the messages again.
const HANDOVER_MS: u64 = 200;

/// The filters among a client's records.
fn filters_in<'a>(records: &'a [(Key, Bytes, Seq)], client: &str) -> impl Iterator<Item = &'a str> {
    records.iter().filter_map(|(key, ..)| match key.split()? {
        (Space::Filter, _, rest) => core::str::from_utf8(rest.get(client.len() + 1..)?).ok(),
        _ => None,
    })
}

impl Shard {
    /// Locates the session for an admitted CONNECT. In a cluster, the owner is certain only once this shard
    /// has seen all earlier writes.
    pub(crate) fn locate_session(&mut self, id: ConnId, admission: Box<Admission>) {
        // If the barrier fails, the CONNECT is still newer than everything this shard has seen.
        let seen = self.cx.clients.head.get(crate::store::position::EMBEDDED);
        if self.cx.is_clustered()
            && let Some(conn) = self.cx.clients.conn(id)
        {
            conn.set_arrival(conn.arrival().max(seen));
        }
        if self.cx.is_cut_off() || self.cx.lacks_quorum && !self.needs_store(&admission) {
            self.connect_while_cut_off(id, &admission);
            return;
        }
        let client: ClientKey = (admission.identity.tenant, Box::from(&*admission.client_id));
        if self.cx.is_clustered() && dormant::unload(self, &client) {
            self.take_over(client, Some((id, admission)));
        } else if self.needs_end_of_log(&client, &admission) {
            self.cx.read(Op::ConnectBarrier { conn: id, admission }, Read::Barrier);
        } else if !self.cx.is_clustered() || self.is_owned(&client) {
            self.continue_connect(id, &admission);
        } else if let Some(cluster) = self.cluster.as_mut() {
            cluster.lookups_until =
                self.cx.clients.now.mono.after_millis(2 * self.cx.clients.settings.store_deadline_ms);
            self.cx.read(
                Op::ConnectBarrier { conn: id, admission },
                Read::Session { tenant: client.0, client: client.1 },
            );
        }
    }

    /// Continues a CONNECT after its store lookup. `found` holds the CONNECT's position in the store's order,
    /// and whether the store reported a session. It is `None` if the read failed, so that only local
    /// knowledge is available.
    pub(crate) fn session_located(
        &mut self,
        id: ConnId,
        admission: Box<Admission>,
        found: Option<(Seq, bool)>,
    ) {
        let (at, stored) = found.unzip();
        if !self.is_still_connecting(id) {
            return;
        }
        if at.is_none() && self.cx.is_cut_off() {
            self.connect_while_cut_off(id, &admission);
            return;
        }
        let client: ClientKey = (admission.identity.tenant, Box::from(&*admission.client_id));
        if dormant::unload(self, &client) {
            return self.take_over(client, Some((id, admission)));
        }
        // The session may have moved here during the read.
        let owned = self.is_owned(&client);
        if let (Some(conn), Some(at)) = (self.cx.clients.conn(id), at) {
            conn.set_arrival(at);
        }
        let Some(cluster) = self.cluster.as_mut().debug_expect("only a cluster node looks sessions up")
        else {
            return;
        };
        if found.is_none() {
            if !owned && admission.packet().is_ok_and(|connect| !connect.clean_start) {
                return self.refuse_admission(id, Reason::SERVER_UNAVAILABLE);
            }
            cluster.unverified.insert(client.clone());
        }
        if !owned
            && (stored == Some(true)
                || cluster.remote_sessions.contains_key(&client)
                || cluster.takeovers.contains_key(&client))
        {
            self.take_over(client, Some((id, admission)));
            return;
        }
        self.continue_connect(id, &admission);
    }

    /// Handles a CONNECT while this node is cut off from the store. Only a session that needs no storage can
    /// start. Other clients are refused immediately, so that they try another node sooner.
    fn connect_while_cut_off(&mut self, id: ConnId, admission: &Admission) {
        if self.needs_store(admission) {
            return self.refuse_admission(id, Reason::SERVER_UNAVAILABLE);
        }
        if let Some(cluster) = &mut self.cluster {
            cluster.unverified.insert((admission.identity.tenant, Box::from(&*admission.client_id)));
        }
        self.continue_connect(id, admission);
    }

    /// Whether a CONNECT cannot be accepted without the store. Without a quorum, no other node could store a will either.
    fn needs_store(&mut self, admission: &Admission) -> bool {
        let tenant = admission.identity.tenant;
        let client: ClientKey = (tenant, Box::from(&*admission.client_id));
        let is_elsewhere = self
            .cluster
            .as_ref()
            .is_some_and(|c| c.remote_sessions.contains_key(&client) || c.takeovers.contains_key(&client));
        let here = self.cx.tenants.session_of(&client).and_then(|id| self.cx.clients.session(id));
        let is_kept = here.is_some_and(|s| s.is_persistent() || s.is_busy() || s.is_stored());
        let caps = self.quotas.caps(&self.cx.clients.settings, tenant);
        let needs = |connect: &Connect<'_>| {
            connect.will.is_some() && !self.cx.lacks_quorum
                || caps.expiry(connect, admission, &self.cx.clients.settings) > 0
                || !connect.clean_start
        };
        is_elsewhere || is_kept || admission.packet().is_ok_and(|connect| needs(&connect))
    }

    /// Whether a client's session is on this shard and has a stored record.
    fn is_owned(&mut self, client: &ClientKey) -> bool {
        let here = self.cx.tenants.session_of(client).and_then(|id| self.cx.clients.session(id));
        here.is_some_and(|s| s.is_stored())
    }

    /// Whether a CONNECT resumes a session whose previous node may have delivered messages that this shard has yet to see.
    /// They need the DUP flag [MQTT-3.3.1-1].
    fn needs_end_of_log(&mut self, client: &ClientKey, admission: &Admission) -> bool {
        if !self.cx.is_clustered() || self.cx.lacks_quorum {
            return false;
        }
        let here = self.cx.tenants.session_of(client).and_then(|id| self.cx.clients.session(id));
        here.is_some_and(|s| s.is_stored() && s.conn().is_none() && s.has_unlisted_deliveries())
            && admission.packet().is_ok_and(|connect| !connect.clean_start)
    }

    fn continue_connect(&mut self, id: ConnId, admission: &Admission) {
        // The tenant may have been deleted while the CONNECT waited for the store.
        if self.is_still_connecting(id) && !self.cx.serves(admission.identity.tenant) {
            self.refuse_admission(id, Reason::NOT_AUTHORIZED);
            return;
        }
        if self.is_still_connecting(id)
            && let Ok(connect) = admission.packet()
        {
            self.choose_session(id, &connect, admission);
        }
    }

    /// Starts taking over a client's session. It is claimed only if it is orphaned or a connection is waiting
    /// for it.
    pub(crate) fn take_over(&mut self, client: ClientKey, waiting: Option<(ConnId, Box<Admission>)>) {
        let Some(cluster) = self.cluster.as_mut().debug_expect("only a cluster node takes sessions over")
        else {
            return;
        };
        let is_new = !cluster.takeovers.contains_key(&client);
        let takeover = cluster.takeovers.entry(client.clone()).or_default();
        if is_new && let Some((_, admission)) = &waiting {
            self.takeover_turns.request(&client, self.cx.shards);
            if admission.packet().is_ok_and(|connect| !connect.clean_start) {
                takeover.handover_ends = self.cx.clients.now.mono.after_millis(HANDOVER_MS);
            }
        }
        let begins = !takeover.in_flight && !self.takeover_turns.is_waiting(&client);
        if let Some(waiting) = waiting
            && let Some((displaced, _)) = takeover.waiting.replace(waiting)
        {
            // Only the latest CONNECT waits; it displaces an earlier one, and keeps its place in the queue.
            self.refuse_admission(displaced, Reason::SERVER_BUSY);
        }
        if begins {
            self.read_session_records(client);
        }
    }

    /// Like `take_over`, after a short delay. Used when the session's stored state is uncertain.
    pub(crate) fn take_over_later(&mut self, client: ClientKey) {
        let Some(cluster) = self.cluster.as_mut().debug_expect("only a cluster node takes sessions over")
        else {
            return;
        };
        cluster.takeovers.entry(client).or_default();
        self.cx.arm_retry();
    }

    /// Retries failed group elections and session takeovers.
    pub(crate) fn retry_takeovers(&mut self) {
        self.groups.retry_elections(&mut self.cx);
        dormant::release_next(self);
        let Some(cluster) = &mut self.cluster else { return };
        let idle: Vec<ClientKey> = cluster
            .takeovers
            .iter()
            .filter(|(client, takeover)| !takeover.in_flight && !self.takeover_turns.is_waiting(client))
            .map(|(client, _)| client.clone())
            .collect();
        for client in idle {
            self.read_session_records(client);
        }
        self.start_waiting_takeovers();
    }

    /// Starts the takeovers whose turn has come.
    pub(crate) fn start_waiting_takeovers(&mut self) {
        while let Some(client) = self.takeover_turns.start_next(self.cx.shards) {
            if self.cx.is_cut_off() || self.cx.lacks_quorum {
                self.takeover_failed(&client);
                continue;
            }
            // A client that has given up needs no claim.
            let waiting = self.takeover_mut(&client).and_then(|takeover| takeover.waiting.take());
            let waiting = waiting.filter(|(conn, _)| self.is_still_connecting(*conn));
            self.take_over(client, waiting);
        }
    }

    /// Notes that a session's record has changed, and continues a takeover that waits for the previous node.
    pub(super) fn takeover_record_changed(&mut self, client: &ClientKey, revision: Seq) {
        let Some(takeover) = self.takeover_mut(client) else { return };
        takeover.has_changed |= takeover.claimed != Some(revision);
        if takeover.awaits_owner {
            self.read_session_records(client.clone());
        }
    }

    /// Delays a claim briefly if another running node lists the client as connected, and asks that node to store its
    /// cursor. Returns true if it does.
    fn waits_for_handover(&mut self, client: &ClientKey, record: &SessionRecord, revision: Seq) -> bool {
        let is_connected_elsewhere = record.away_since.is_none()
            && Some(record.node) != self.cx.node()
            && self.cx.is_live(record.node);
        let Some(cluster) = &mut self.cluster else { return false };
        let has_changed = cluster.remote_sessions.get(client).is_some_and(|seen| seen.revision > revision);
        let Some(takeover) = cluster.takeovers.get_mut(client) else { return false };
        takeover.awaits_owner = is_connected_elsewhere
            && record.persistent
            && !has_changed
            && self.cx.clients.now.mono < takeover.handover_ends;
        if takeover.awaits_owner {
            self.cx.arm_retry();
            let (tenant, client) = client.clone();
            self.cx.effects.push(Effect::Broadcast(Broadcast::Claim {
                tenant,
                client,
                principal: record.principal.clone(),
                at: revision,
            }));
        }
        takeover.awaits_owner
    }

    /// Cancels the takeovers of a tenant that is being deleted. Those with an operation in flight end when it
    /// completes.
    pub(crate) fn cancel_takeovers(&mut self, tenant: TenantId) {
        let idle = self.cluster.iter().flat_map(|c| &c.takeovers);
        let idle = idle.filter(|(client, takeover)| client.0 == tenant && !takeover.in_flight);
        for client in idle.map(|(client, _)| client.clone()).collect::<Vec<_>>() {
            self.refuse_takeover(&client, Reason::NOT_AUTHORIZED);
        }
        self.takeover_turns.forget_tenant(tenant);
        self.start_waiting_takeovers();
    }

    fn read_session_records(&mut self, client: ClientKey) {
        if !self.cx.serves(client.0) {
            self.refuse_takeover(&client, Reason::NOT_AUTHORIZED);
            return;
        }
        let Some(takeover) = self
            .cluster
            .as_mut()
            .and_then(|c| c.takeovers.get_mut(&client))
            .debug_expect("the takeover has been registered")
        else {
            return;
        };
        takeover.in_flight = true;
        takeover.awaits_owner = false;
        takeover.has_changed = false;
        let at_least = takeover.claimed.unwrap_or_default();
        let read = Read::Client { tenant: client.0, client: client.1.clone(), at_least };
        self.cx.read(Op::Takeover { client }, read);
    }

    fn takeover_mut(&mut self, client: &ClientKey) -> Option<&mut Takeover> {
        self.cluster.as_mut()?.takeovers.get_mut(client)
    }

    /// Handles the result of reading a client's records. After the first read, this node claims the session
    /// record. After the second, it builds the session, unless another node has changed the record again.
    pub(crate) fn takeover_read(&mut self, client: ClientKey, result: ReadResult) {
        // The takeover is gone if its tenant was deleted during the read.
        let Some(takeover) = self.takeover_mut(&client) else { return };
        takeover.in_flight = false;
        let claimed = takeover.claimed;
        let has_changed = takeover.has_changed;
        let is_wanted = takeover.is_wanted();
        if !self.cx.serves(client.0) {
            self.refuse_takeover(&client, Reason::NOT_AUTHORIZED);
            return;
        }
        let ReadResult::Client { records } = result else {
            self.takeover_failed(&client);
            return;
        };
        if let Some(id) = self.cx.tenants.session_of(&client)
            && !self.yields_to_stored(&client, id)
        {
            return;
        }
        // The next read's barrier waits until the other nodes route these filters here.
        for filter in filters_in(&records, &client.1).filter(|filter| !filter.starts_with("$share/")) {
            self.cx.add_demand(client.0, filter);
        }
        let key = self.cx.tenants.key(client.0, Space::Session, &[client.1.as_bytes()]);
        let record = records.iter().find(|(k, ..)| *k == key).map(|(_, value, revision)| (value, *revision));
        match (record, claimed) {
            // Another node may have created the session while the response waited for its barrier.
            (None, _) if has_changed => self.read_session_records(client),
            (None, _) => self.finish_takeover(&client, None),
            (Some((value, revision)), None) => self.claim(client, key, value, revision, &records),
            (Some((value, revision)), Some(claimed)) if revision == claimed => {
                let departed =
                    owner(value).map(|(node, _)| node).filter(|node| Some(*node) != self.cx.node());
                if departed.is_some_and(|node| is_wanted || has_changed || !self.is_custodian_of(node)) {
                    return self.read_again(client, None);
                }
                // Another node may have claimed it, and even ended it, while the response waited for its barrier.
                if has_changed
                    || self
                        .cluster
                        .as_ref()
                        .and_then(|cluster| cluster.remote_sessions.get(&client))
                        .is_some_and(|other| other.revision > claimed)
                {
                    return self.read_session_records(client);
                }
                let id = self.rebuild_from(&client, records);
                if let Some((id, node)) = id.zip(departed) {
                    self.cx.custody.add_session(key, id, node, revision);
                }
                self.finish_takeover(&client, id);
            }
            // Another writer changed the record after the claim.
            (Some((value, revision)), Some(_)) => {
                if let Some(takeover) = self.takeover_mut(&client) {
                    takeover.claimed = None;
                }
                self.claim(client, key, value, revision, &records);
            }
        }
    }

    fn read_again(&mut self, client: ClientKey, claimed: Option<Seq>) {
        if let Some(takeover) = self.takeover_mut(&client) {
            takeover.claimed = claimed;
        }
        self.read_session_records(client);
    }

    fn is_custodian_of(&self, node: NodeId) -> bool {
        self.cx.membership.as_ref().is_some_and(|membership| membership.is_custodian_of(node))
    }

    /// Resolves the conflict with a local session that was created during the read. Returns true if it yields
    /// to the stored one.
    fn yields_to_stored(&mut self, client: &ClientKey, id: SessionId) -> bool {
        let here = self.cx.clients.session(id).map(|s| (s.is_busy(), s.is_stored()));
        match here {
            // A CONNECT is being stored. The store will refuse either it or the claim, so retry afterwards.
            Some((true, _)) => {
                self.cx.arm_retry();
                false
            }
            Some((false, true)) => {
                self.finish_takeover(client, None);
                false
            }
            Some((false, false)) => {
                self.disown_session(id);
                true
            }
            None => true,
        }
    }

    /// Rewrites the session record with this node as its owner.
    fn claim(
        &mut self,
        client: ClientKey,
        key: Key,
        value: &Bytes,
        revision: Seq,
        records: &[(Key, Bytes, Seq)],
    ) {
        let wall = self.cx.clients.now.wall;
        let shard = self.cx.me.0;
        let Some(me) = self.cx.node().debug_expect("only a cluster node takes sessions over") else { return };
        let Some(mut record) = SessionRecord::decode(value) else {
            self.cx.log(LogEvent::BadRecord { space: "session" });
            self.refuse_takeover(&client, Reason::IMPLEMENTATION_SPECIFIC_ERROR);
            return;
        };
        let needs_owner_check = |(conn, admission): &mut (ConnId, Box<Admission>)| {
            admission.identity.principal != record.principal
                && self.owner_checks.status(*conn, record.principal.as_deref()) == OwnerStatus::Protected
        };
        let takeover = self.cluster.as_mut().and_then(|cluster| cluster.takeovers.get_mut(&client));
        if let Some((conn, admission)) =
            takeover.and_then(|takeover| takeover.waiting.take_if(needs_owner_check))
        {
            owner_checks::begin(
                self,
                conn,
                record.principal.clone(),
                record.flags.has_listed_owner,
                admission,
            );
        }
        let wanted = self.takeover_mut(&client).is_some_and(|b| b.waiting.is_some());
        let has_groups = filters_in(records, &client.1).any(|filter| filter.starts_with("$share/"));
        if !wanted && record.node != me {
            let is_dormant = record.flags.is_dormant && !self.cx.is_live(record.node);
            let is_heir = if is_dormant {
                self.is_custodian_of(record.node)
            } else {
                self.inherits(&client, record.node)
            };
            if !is_heir {
                // Another node owns the session or will load it. A dormant one's record will not change to show that.
                if is_dormant
                    && let Some(cluster) = &mut self.cluster
                    && cluster.remote_sessions.get(&client).is_some_and(|seen| seen.revision <= revision)
                {
                    cluster.remote_sessions.remove(&client);
                }
                return self.finish_takeover(&client, None);
            }
            if is_dormant && !has_groups {
                return self.read_again(client, Some(revision));
            }
        }
        if self.waits_for_handover(&client, &record, revision) {
            return;
        }
        if !self.cx.is_live(record.node) {
            client_events::emit_owed(&mut self.cx, (client.0, &client.1), &record);
        }
        crate::shard::presence::mark_if_connected(&self.cx, client.0, &client.1, &mut record);
        // A redirected client can arrive before its old node has recorded the disconnect.
        record.moved |= record.away_since.is_none() && self.cx.is_leaving(record.node);
        self.cx.custody.forget_claimed(&key);
        let mut writes = Vec::from_iter(copy_from_page(records));
        if record.node != me
            && let Some((_, tenant, name)) = key.split()
        {
            writes.push(owner_put(tenant, me, name));
            writes.push(Write::Delete { key: owner_key(tenant, record.node, name), expect: Expect::Any });
        }
        record.node = me;
        record.owner = shard;
        record.cursor_page = None;
        record.epoch += 1;
        if has_unlisted_deliveries(&record) {
            record.flags.has_unlisted_deliveries = true;
        }
        let away_since = *record.away_since.get_or_insert(wall);
        record.flags.is_dormant = false;
        mark_dormant(&mut record, &client.1, has_groups);
        writes.push(Write::Put { key, value: record.encode(), expect: Expect::Revision(revision) });
        if let Some(takeover) = self.takeover_mut(&client) {
            takeover.in_flight = true;
            // If the wall clock was set back, the time offline is unknown.
            takeover.moves = wall >= away_since && wall.millis_since(away_since) < USAGE_REPORT_DELAY_MS;
        }
        let durability = self.cx.durability();
        self.cx.commit(Op::Takeover { client }, writes, durability);
    }

    /// Handles the result of claiming a session record.
    pub(crate) fn claim_stored(&mut self, client: ClientKey, result: &CommitResult) {
        let Some(takeover) = self.takeover_mut(&client) else { return };
        takeover.in_flight = false;
        match result {
            CommitResult::Done { last } => self.read_again(client, Some(*last)),
            CommitResult::Refused(Refusal::Conflict { .. }) => self.read_session_records(client),
            CommitResult::Refused(_) | CommitResult::Unknown => self.takeover_failed(&client),
        }
    }

    /// Refuses the waiting client after a store failure, and schedules a retry of the takeover.
    fn takeover_failed(&mut self, client: &ClientKey) {
        self.takeover_turns.end(client);
        let waiting = self.takeover_mut(client).and_then(|b| b.waiting.take());
        if let Some((conn, _)) = waiting {
            self.refuse_admission(conn, Reason::SERVER_UNAVAILABLE);
        }
        self.cx.arm_retry();
    }

    fn refuse_takeover(&mut self, client: &ClientKey, reason: Reason) {
        self.takeover_turns.end(client);
        let Some(takeover) = self.cluster.as_mut().and_then(|c| c.takeovers.remove(client)) else { return };
        if let Some((conn, _)) = takeover.waiting {
            self.refuse_admission(conn, reason);
        }
    }

    /// Finishes a takeover. `id` is the loaded session, or `None` if there was none to load.
    fn finish_takeover(&mut self, client: &ClientKey, id: Option<SessionId>) {
        self.takeover_turns.end(client);
        let Some(cluster) = self.cluster.as_mut().debug_expect("only a cluster node takes sessions over")
        else {
            return;
        };
        let takeover = cluster.takeovers.remove(client);
        let moves = takeover.as_ref().is_some_and(|b| b.moves);
        let wanted = takeover.and_then(|b| b.waiting);
        cluster.loaded += u64::from(id.is_some() && wanted.is_none());
        if id.is_some() || wanted.is_some() {
            cluster.remote_sessions.remove(client);
        }
        let remote_uid = cluster.remote_sessions.get(client).map(|e| e.uid);
        let here = id.and_then(|id| self.cx.clients.session(id)).map(|s| s.uid());
        self.groups.settle_orphans(&mut self.cx, client, here.or(remote_uid));
        match wanted {
            Some((conn, admission)) if self.is_still_connecting(conn) => {
                if let Some(conn) = self.cx.clients.conn(conn) {
                    conn.quota_mut().set_moved(moves);
                }
                if let Some(id) = id {
                    let at =
                        self.cx.clients.now.mono.after_millis(self.cx.clients.settings.store_deadline_ms);
                    self.cx.set_timer(at, Timer::LoadedSession(id));
                }
                self.continue_connect(conn, &admission);
            }
            Some(_) | None => {
                if let Some(id) = id {
                    self.after_restart(id);
                }
            }
        }
    }

    /// Treats a session as offline on this node if the connection for which it was loaded was refused.
    pub(crate) fn check_loaded_session(&mut self, id: SessionId) {
        if self.cx.clients.session(id).is_some_and(|s| s.conn().is_none() && !s.is_busy()) {
            self.after_restart(id);
        }
    }

    /// Drops a session and reloads it from the store, after a write of its record timed out or conflicted.
    /// Closes its connection, if it has one.
    pub(crate) fn reload_session(&mut self, id: SessionId) {
        let Some(client) = self.cx.client_of(id) else { return };
        self.take_over_later(client);
        self.disown_session(id);
    }
}
