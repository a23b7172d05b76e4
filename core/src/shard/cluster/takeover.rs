//! Takes a session over from the store, because its client has connected here or its node has departed.
//!
//! The record is read and then rewritten with this node as the owner, conditional on the revision that was
//! read. The previous owner can then no longer write, so a second read returns the session's final state.

use crate::codec::{Connect, Reason};
use crate::conn::handshake::Admission;
use crate::effect::LogEvent;
use crate::ids::{ConnId, SessionId, TenantId};
use crate::invariant::DebugExpect;
use crate::pending::ops::Op;
use crate::pending::timer::Timer;
use crate::session::ClientKey;
use crate::session::record::SessionRecord;
use crate::shard::Shard;
use crate::store::key::{Key, Space};
use crate::store::partitioned::{Query, owner_key};
use crate::store::port::{CommitResult, Expect, Read, ReadResult, Refusal, Write};
use crate::store::position::Seq;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// A session takeover in progress.
#[derive(Debug, Default)]
pub(crate) struct Bringing {
    /// The connection that is waiting for the session.
    waiting: Option<(ConnId, Box<Admission>)>,
    /// The revision at which this node claimed the record.
    claimed: Option<Seq>,
    /// A store operation is in flight.
    asked: bool,
    /// The client was connected to the other node until now or very recently.
    moves: bool,
}

crate::field::fields! { Bringing { waiting, claimed, asked, moves } }

/// Time for a change in a tenant's connection count to reach the other nodes, in ms.
const JUST_MS: u64 = 500;

impl Shard {
    /// Locates the session for an admitted CONNECT. In a cluster, the owner is certain only once this shard
    /// has seen all earlier writes.
    pub(crate) fn arrive(&mut self, id: ConnId, admission: Box<Admission>) {
        // If the barrier fails, the CONNECT is still newer than everything this shard has seen.
        let seen = self.cx.plane.head.get(crate::store::position::EMBEDDED);
        if self.cx.is_clustered()
            && let Some(conn) = self.cx.plane.conn(id)
        {
            conn.set_arrival(conn.arrival().max(seen));
        }
        if self.cx.is_cut_off() {
            self.arrive_alone(id, &admission);
            return;
        }
        let client: ClientKey = (admission.identity.tenant, Box::from(&*admission.client_id));
        if !self.cx.is_clustered() || self.is_owned(&client) {
            self.choose(id, &admission);
        } else if let Some(cluster) = self.cluster.as_mut().filter(|_| self.cx.is_partitioned()) {
            cluster.lookups_until =
                self.cx.plane.now.mono.after_millis(2 * self.cx.plane.settings.gate_deadline_ms);
            self.cx.read(
                Op::Arrive { conn: id, admission },
                Query::Session { tenant: client.0, client: client.1 }.into(),
            );
        } else {
            self.cx.read(Op::Arrive { conn: id, admission }, Read::Barrier);
        }
    }

    /// Continues a CONNECT after its read barrier. If `found` is `None`, the read failed and only local
    /// knowledge is available.
    pub(crate) fn arrived(&mut self, id: ConnId, admission: Box<Admission>, found: Option<(Seq, bool)>) {
        let (at, stored) = found.unzip();
        if !self.still_connecting(id) {
            return;
        }
        if at.is_none() && self.cx.is_cut_off() {
            self.arrive_alone(id, &admission);
            return;
        }
        let client: ClientKey = (admission.identity.tenant, Box::from(&*admission.client_id));
        // The session may have moved here during the read.
        let owned = self.is_owned(&client);
        if let (Some(conn), Some(at)) = (self.cx.plane.conn(id), at) {
            conn.set_arrival(at);
        }
        let Some(cluster) = self.cluster.as_mut().debug_expect("only a cluster node looks sessions up")
        else {
            return;
        };
        if found.is_none() && self.cx.is_partitioned() {
            if !owned && admission.packet().is_ok_and(|connect| !connect.clean_start) {
                return self.refuse_admission(id, Reason::SERVER_UNAVAILABLE);
            }
            cluster.unverified.insert(client.clone());
        }
        if !owned
            && (stored == Some(true)
                || cluster.elsewhere.contains_key(&client)
                || cluster.bringing.contains_key(&client))
        {
            self.bring(client, Some((id, admission)));
            return;
        }
        self.choose(id, &admission);
    }

    /// Handles a CONNECT while this node is cut off from the store. Only a session that needs no storage can
    /// start. Other clients are refused immediately, so that they try another node sooner.
    fn arrive_alone(&mut self, id: ConnId, admission: &Admission) {
        let tenant = admission.identity.tenant;
        let client: ClientKey = (tenant, Box::from(&*admission.client_id));
        let is_elsewhere = self
            .cluster
            .as_ref()
            .is_some_and(|c| c.elsewhere.contains_key(&client) || c.bringing.contains_key(&client));
        let here = self.cx.tenants.session_of(&client).and_then(|id| self.cx.plane.session(id));
        let is_kept = here.is_some_and(|s| s.is_persistent() || s.is_busy() || s.is_stored());
        let caps = self.quotas.caps(&self.cx.plane.settings, tenant);
        let needs = |connect: &Connect<'_>| {
            connect.will.is_some()
                || caps.expiry(connect, admission, &self.cx.plane.settings) > 0
                || self.cx.is_partitioned() && !connect.clean_start
        };
        if is_elsewhere || is_kept || admission.packet().is_ok_and(|connect| needs(&connect)) {
            self.refuse_admission(id, Reason::SERVER_UNAVAILABLE);
        } else {
            if let Some(cluster) = self.cluster.as_mut().filter(|_| self.cx.is_partitioned()) {
                cluster.unverified.insert(client);
            }
            self.choose(id, admission);
        }
    }

    /// Whether a client's session is on this shard and has a stored record.
    fn is_owned(&mut self, client: &ClientKey) -> bool {
        let here = self.cx.tenants.session_of(client).and_then(|id| self.cx.plane.session(id));
        here.is_some_and(|s| s.is_stored())
    }

    fn choose(&mut self, id: ConnId, admission: &Admission) {
        // The tenant may have been deleted while the CONNECT waited for the store.
        if self.still_connecting(id) && !self.cx.serves(admission.identity.tenant) {
            self.refuse_admission(id, Reason::NOT_AUTHORIZED);
            return;
        }
        if let (true, Ok(connect)) = (self.still_connecting(id), admission.packet()) {
            self.choose_session(id, &connect, admission);
        }
    }

    /// Starts taking over a client's session. It is claimed only if it is orphaned or a connection is waiting
    /// for it.
    pub(crate) fn bring(&mut self, client: ClientKey, waiting: Option<(ConnId, Box<Admission>)>) {
        let Some(cluster) = self.cluster.as_mut().debug_expect("only a cluster node takes sessions over")
        else {
            return;
        };
        let bringing = cluster.bringing.entry(client.clone()).or_default();
        let begins = !bringing.asked;
        if let Some(waiting) = waiting
            && let Some((loser, _)) = bringing.waiting.replace(waiting)
        {
            // Only the latest CONNECT waits; it displaces an earlier one.
            self.refuse_admission(loser, Reason::SERVER_BUSY);
        }
        if begins {
            self.look_up(client);
        }
    }

    /// Like `bring`, after a short delay. Used when the session's stored state is uncertain.
    pub(crate) fn bring_later(&mut self, client: ClientKey) {
        let Some(cluster) = self.cluster.as_mut().debug_expect("only a cluster node takes sessions over")
        else {
            return;
        };
        cluster.bringing.entry(client).or_default();
        self.cx.arm_retry();
    }

    /// Retries failed group elections and session takeovers.
    pub(crate) fn bring_due(&mut self) {
        self.groups.retry_elections(&mut self.cx);
        let Some(cluster) = &mut self.cluster else { return };
        let idle: Vec<ClientKey> =
            cluster.bringing.iter().filter(|(_, b)| !b.asked).map(|(client, _)| client.clone()).collect();
        for client in idle {
            self.look_up(client);
        }
    }

    /// Cancels the takeovers of a tenant that is being deleted. Those with an operation in flight end when it
    /// completes.
    pub(crate) fn bring_none(&mut self, tenant: TenantId) {
        let idle = self.cluster.iter().flat_map(|c| &c.bringing);
        let idle = idle.filter(|(client, bringing)| client.0 == tenant && !bringing.asked);
        for client in idle.map(|(client, _)| client.clone()).collect::<Vec<_>>() {
            self.bring_refused(&client, Reason::NOT_AUTHORIZED);
        }
    }

    fn look_up(&mut self, client: ClientKey) {
        if !self.cx.serves(client.0) {
            self.bring_refused(&client, Reason::NOT_AUTHORIZED);
            return;
        }
        let Some(bringing) = self
            .cluster
            .as_mut()
            .and_then(|c| c.bringing.get_mut(&client))
            .debug_expect("the takeover has been registered")
        else {
            return;
        };
        bringing.asked = true;
        let at_least = bringing.claimed.unwrap_or_default();
        let read = Read::Client { tenant: client.0, client: client.1.clone(), at_least };
        self.cx.read(Op::Bring { client }, read);
    }

    fn bringing(&mut self, client: &ClientKey) -> Option<&mut Bringing> {
        self.cluster.as_mut()?.bringing.get_mut(client)
    }

    /// Handles the result of reading a client's records.
    pub(crate) fn brought(&mut self, client: ClientKey, result: ReadResult) {
        // The takeover is gone if its tenant was deleted during the read.
        let Some(bringing) = self.bringing(&client) else { return };
        bringing.asked = false;
        let claimed = bringing.claimed;
        if !self.cx.serves(client.0) {
            self.bring_refused(&client, Reason::NOT_AUTHORIZED);
            return;
        }
        let ReadResult::Client { records } = result else {
            self.bring_failed(&client);
            return;
        };
        if let Some(id) = self.cx.tenants.session_of(&client)
            && !self.makes_way(&client, id)
        {
            return;
        }
        // The next read's barrier waits until the other nodes route these filters here.
        for (_, _, rest) in
            records.iter().filter_map(|(key, ..)| key.split()).filter(|(space, ..)| *space == Space::Filter)
        {
            let filter = rest.get(client.1.len() + 1..).and_then(|filter| core::str::from_utf8(filter).ok());
            if let Some(filter) = filter.filter(|filter| !filter.starts_with("$share/")) {
                self.cx.want(client.0, filter);
            }
        }
        let key = self.cx.tenants.key(client.0, Space::Session, &[client.1.as_bytes()]);
        let record = records.iter().find(|(k, ..)| *k == key).map(|(_, value, revision)| (value, *revision));
        match (record, claimed) {
            (None, _) => self.bring_ended(&client, None),
            (Some((value, revision)), None) => self.claim(client, key, value, revision),
            (Some((_, revision)), Some(claimed)) if revision == claimed => {
                // Another node may have claimed it while the response waited for its barrier.
                if self
                    .cluster
                    .as_ref()
                    .and_then(|cluster| cluster.elsewhere.get(&client))
                    .is_some_and(|other| other.revision > claimed)
                {
                    return self.look_up(client);
                }
                let id = self.rebuild_from(&client, records, claimed);
                self.bring_ended(&client, id);
            }
            // Another writer changed the record after the claim.
            (Some((value, revision)), Some(_)) => {
                if let Some(bringing) = self.bringing(&client) {
                    bringing.claimed = None;
                }
                self.claim(client, key, value, revision);
            }
        }
    }

    /// Resolves the conflict with a local session that was created during the read. Returns true if it yields
    /// to the stored one.
    fn makes_way(&mut self, client: &ClientKey, id: SessionId) -> bool {
        let here = self.cx.plane.session(id).map(|s| (s.is_busy(), s.is_stored()));
        match here {
            // A CONNECT is being stored. The store will refuse either it or the claim, so retry afterwards.
            Some((true, _)) => {
                self.cx.arm_retry();
                false
            }
            Some((false, true)) => {
                self.bring_ended(client, None);
                false
            }
            Some((false, false)) => {
                self.lose_session(id);
                true
            }
            None => true,
        }
    }

    /// Rewrites the session record with this node as its owner.
    fn claim(&mut self, client: ClientKey, key: Key, value: &Bytes, revision: Seq) {
        let (wall, shard) = (self.cx.plane.now.wall, self.cx.me.0);
        let Some(me) = self.cx.node().debug_expect("only a cluster node takes sessions over") else { return };
        let Some(mut record) = SessionRecord::decode(value) else {
            self.cx.log(LogEvent::BadRecord { space: "session" });
            self.bring_refused(&client, Reason::IMPLEMENTATION_SPECIFIC_ERROR);
            return;
        };
        let stranger =
            |(_, admission): &mut (ConnId, Box<Admission>)| admission.identity.principal != record.principal;
        let refused = self.bringing(&client).and_then(|b| b.waiting.take_if(stranger));
        if let Some((conn, _)) = refused {
            // Only the principal that owns a session may take it over (MQTT 5, 5.4.2).
            self.refuse_admission(conn, Reason::NOT_AUTHORIZED);
        }
        let wanted = self.bringing(&client).is_some_and(|b| b.waiting.is_some());
        if !wanted && record.node != me && !self.inherits(&client, record.node) {
            // Another node owns the session or will inherit it.
            self.bring_ended(&client, None);
            return;
        }
        // A redirected client can arrive before its old node has recorded the disconnect.
        record.moved |= record.away_since.is_none() && self.cx.is_leaving(record.node);
        let previous =
            key.split().filter(|_| self.cx.is_partitioned() && record.node != me).map(|(_, tenant, name)| {
                Write::Delete { key: owner_key(tenant, record.node, name), expect: Expect::Any }
            });
        record.node = me;
        record.owner = shard;
        record.epoch += 1;
        let away_since = *record.away_since.get_or_insert(wall);
        let put = Write::Put { key, value: record.encode(), expect: Expect::Revision(revision) };
        if let Some(bringing) = self.bringing(&client) {
            bringing.asked = true;
            // If the wall clock was set back, the time offline is unknown.
            bringing.moves = wall >= away_since && wall.millis_since(away_since) < JUST_MS;
        }
        let class = self.cx.class();
        self.cx.commit(Op::Bring { client }, previous.into_iter().chain([put]).collect(), class);
    }

    /// Handles the result of claiming a session record.
    pub(crate) fn claimed(&mut self, client: ClientKey, result: &CommitResult) {
        let Some(bringing) = self.bringing(&client) else { return };
        bringing.asked = false;
        match result {
            CommitResult::Done { last } => {
                bringing.claimed = Some(*last);
                self.look_up(client);
            }
            CommitResult::Refused(Refusal::Conflict { .. }) => self.look_up(client),
            CommitResult::Refused(_) | CommitResult::Unknown => self.bring_failed(&client),
        }
    }

    /// Refuses the waiting client after a store failure, and schedules a retry of the takeover.
    fn bring_failed(&mut self, client: &ClientKey) {
        let waiting = self.bringing(client).and_then(|b| b.waiting.take());
        if let Some((conn, _)) = waiting {
            self.refuse_admission(conn, Reason::SERVER_UNAVAILABLE);
        }
        self.cx.arm_retry();
    }

    fn bring_refused(&mut self, client: &ClientKey, reason: Reason) {
        let Some(bringing) = self.cluster.as_mut().and_then(|c| c.bringing.remove(client)) else { return };
        if let Some((conn, _)) = bringing.waiting {
            self.refuse_admission(conn, reason);
        }
    }

    /// Finishes a takeover. `id` is the loaded session, or `None` if there was none to load.
    fn bring_ended(&mut self, client: &ClientKey, id: Option<SessionId>) {
        let Some(cluster) = self.cluster.as_mut().debug_expect("only a cluster node takes sessions over")
        else {
            return;
        };
        let bringing = cluster.bringing.remove(client);
        let moves = bringing.as_ref().is_some_and(|b| b.moves);
        let wanted = bringing.and_then(|b| b.waiting);
        if id.is_some() || wanted.is_some() {
            cluster.elsewhere.remove(client);
        }
        let lives = cluster.elsewhere.get(client).map(|e| e.uid);
        let here = id.and_then(|id| self.cx.plane.session(id)).map(|s| s.uid());
        self.groups.settle_orphans(&mut self.cx, client, here.or(lives));
        match wanted {
            Some((conn, admission)) if self.still_connecting(conn) => {
                if let Some(conn) = self.cx.plane.conn(conn) {
                    conn.quota_mut().set_moved(moves);
                }
                if let Some(id) = id {
                    let at = self.cx.plane.now.mono.after_millis(self.cx.plane.settings.gate_deadline_ms);
                    self.cx.at(at, Timer::Brought(id));
                }
                self.choose(conn, &admission);
            }
            Some(_) | None => {
                if let Some(id) = id {
                    self.after_restart(id);
                }
            }
        }
    }

    /// Treats a session as offline on this node if the connection for which it was loaded was refused.
    pub(crate) fn brought_for(&mut self, id: SessionId) {
        if self.cx.plane.session(id).is_some_and(|s| s.conn().is_none() && !s.is_busy()) {
            self.after_restart(id);
        }
    }

    /// Drops a session and reloads it from the store, after a write of its record timed out or conflicted.
    /// Closes its connection, if it has one.
    pub(crate) fn doubt_session(&mut self, id: SessionId) {
        let Some(client) = self.cx.client_of(id) else { return };
        self.bring_later(client);
        self.lose_session(id);
    }
}
