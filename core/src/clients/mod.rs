//! The sessions and connections of a shard, with the time, settings and counters that serving them needs. Nothing here
//! accesses a topic index or the store; such work is recorded as a [`Followup`].

pub(crate) mod direct;
pub(crate) mod rates;
mod send;

use crate::clients::rates::DeliveryRates;
use crate::codec::Packet;
use crate::conn::Conn;
use crate::ids::{ConnId, SessionId, SessionUid, TenantId};
use crate::invariant::DebugExpect;
use crate::message::Message;
use crate::peer::GroupRef;
use crate::peer::delivery::Delivery;
use crate::receipt::Receipt;
use crate::session::Session;
use crate::session::table::SessionTable;
use crate::settings::Settings;
use crate::store::key::Key;
use crate::store::position::Position;
use crate::sys::drops::{DropStats, Lost, Party, Role};
use crate::sys::{Counters, Drop};
use crate::time::Now;
use crate::time::Wall;
use crate::timeline::MIN_STEP_MS;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Work that delivery defers to the shard, which has access to the indexes and the store.
#[derive(Debug)]
pub(crate) enum Followup {
    /// The session is behind and its queue has room: read the next page.
    Read(SessionId),
    /// The session's cursor must be stored before it can send more.
    Store(SessionId),
    /// The session's cursor moved.
    Moved(SessionId),
    /// Append a message to the log only for this session, which is behind.
    Spill { session: SessionId, message: Arc<Message> },
    /// A group delivery ended.
    Settled { group: GroupRef, delivery: Delivery, session: SessionId, done: bool },
    /// The session's groups have changed while it keeps completed QoS 2 messages for them.
    Completions(SessionId),
    /// The session's retained scans can continue.
    Scan(SessionId),
    /// Sessions of the tenant are waiting for delivery tokens.
    Tokens(TenantId),
    /// A client has acknowledged a command: store this receipt, even if its session has ended since.
    Receipt(Receipt),
    /// A session's copy of a command was dropped.
    CommandDropped { session: SessionId, command: Arc<Message>, reason: Drop },
    /// Delete the keys of an ended session that were too many for the commit that deleted its record.
    DeleteKeys(Vec<Key>),
}

/// Sessions, connections and their buffers.
#[derive(Debug)]
pub(crate) struct Clients {
    /// Its `wall` is [steady time](crate::timeline), for ages.
    pub now: Now,
    /// The same moment in system time, for stamps and credentials.
    pub system_now: Now,
    pub settings: Box<Settings>,
    pub sessions: SessionTable,
    pub conns: Vec<Option<Box<Conn>>>,
    pub dirty: Vec<ConnId>,
    /// The position up to which committed messages have been offered to sessions.
    pub head: Position,
    pub counters: Counters,
    /// Drop statistics per tenant.
    pub drops: DropStats,
    pub followups: Vec<Followup>,
    /// PUBLISH packets sent that [`Shard::settle`](crate::shard::Shard::settle) has not counted yet.
    pub sent: Vec<(TenantId, u64)>,
    /// The work of permission checks for deliveries that has not been charged to the step yet.
    pub rule_work: usize,
    /// Delivery rate limiters per tenant.
    pub rates: DeliveryRates,
}

impl Clients {
    /// A past steady time, by the system clock as it is set now.
    pub fn system_time(&self, steady: Wall) -> Wall {
        let offset = self.system_now.wall.0.wrapping_sub(self.now.wall.0) as i64;
        if offset.unsigned_abs() < MIN_STEP_MS {
            steady
        } else {
            Wall(steady.0.saturating_add_signed(offset))
        }
    }

    /// `None` once the socket has closed, which is normal for a handle from a timer, a response or a queue.
    #[inline]
    pub fn conn(&mut self, id: ConnId) -> Option<&mut Conn> {
        match self.conns.get_mut(id.idx as usize) {
            Some(Some(conn)) if conn.id() == id => Some(conn),
            Some(_) | None => None,
        }
    }

    /// `None` once the session has ended, which is normal for a handle from a timer, a response or a queue.
    #[inline]
    pub fn session(&mut self, id: SessionId) -> Option<&mut Session> {
        self.sessions.get_mut(id.idx, id.generation)
    }

    /// Whether a session is a service's link, or the anchor of one of its groups.
    pub fn is_service(&self, id: SessionId) -> bool {
        let session = self.sessions.get(id.idx, id.generation);
        session.is_some_and(|session| crate::identity::is_service_session(session.client_id()))
    }

    /// A connection that must exist: it was found earlier in this step, or a session is attached to it.
    #[cfg_attr(debug_assertions, track_caller)]
    pub fn live_conn(&mut self, id: ConnId) -> Option<&mut Conn> {
        self.conn(id).debug_expect("the connection exists")
    }

    /// A session that must exist: it was found earlier in this step, or its connection is online.
    #[cfg_attr(debug_assertions, track_caller)]
    pub fn live_session(&mut self, id: SessionId) -> Option<&mut Session> {
        self.session(id).debug_expect("the session exists")
    }

    /// Checks that connections and sessions refer to each other. Takes linear time.
    #[cfg(debug_assertions)]
    pub fn check_invariants(&self) {
        for conn in self.conns.iter().flatten() {
            assert!(!conn.is_closing() || conn.unprocessed().is_empty(), "a closing connection holds input");
            let session = self.sessions.get(conn.session().idx, conn.session().generation);
            let attached = session.is_some_and(|session| session.conn() == Some(conn.id()));
            assert!(attached || !conn.is_online(), "an online connection has no session");
        }
        for (session_id, session) in self.sessions.active() {
            assert_ne!(
                session.conn().is_some(),
                session.away().is_some(),
                "a session is either attached or offline"
            );
            assert!(session.is_busy() || !session.has_waiting_connect(), "a CONNECT waits for no write");
            let Some(id) = session.conn() else { continue };
            let conn =
                self.conns[id.idx as usize].as_ref().filter(|conn| conn.id() == id && !conn.is_closing());
            let conn = conn.expect("a session's connection is open");
            assert_eq!((conn.session(), conn.tenant()), (session_id, session.tenant()));
        }
    }

    /// Marks the connection as having output to write.
    #[inline]
    pub fn mark(dirty: &mut Vec<ConnId>, conn: &mut Conn) {
        if conn.mark_dirty() {
            dirty.push(conn.id());
        }
    }

    /// Appends encoded bytes for a connection.
    pub fn write(&mut self, id: ConnId, encode: impl FnOnce(&mut Conn)) {
        let Some(conn) = self.conn(id) else { return };
        encode(conn);
        conn.traffic_mut().responded();
        let idx = id.idx as usize;
        if let Some(Some(conn)) = self.conns.get_mut(idx) {
            Clients::mark(&mut self.dirty, conn);
        }
    }

    /// Appends a response. Returns false if it cannot be encoded or is too large for the client.
    pub fn write_if_fits(&mut self, id: ConnId, packet: &Packet<'_>) -> bool {
        let mut written = false;
        self.write(id, |conn| written = conn.put_if_fits(packet));
        written
    }

    /// Counts dropped messages.
    pub fn dropped(&mut self, reason: Drop, party: &Party<'_>, lost: &Lost<'_>) {
        self.drops.note((&mut self.counters, self.system_now), reason, party, lost);
    }

    /// Counts dropped messages for a session's client. Does nothing if the session has ended.
    pub fn dropped_of(&mut self, id: SessionId, role: Role, reason: Drop, lost: &Lost<'_>) {
        let Some(session) = self.sessions.get_mut(id.idx, id.generation) else { return };
        let party = Party { role, ..session.receiver() };
        self.drops.note((&mut self.counters, self.system_now), reason, &party, lost);
    }

    /// The session's unique ID, or 0 if it has ended.
    pub fn uid_of(&mut self, id: SessionId) -> SessionUid {
        self.session(id).map_or(SessionUid(0), |s| s.uid())
    }

    /// Whether a session's connection is online.
    pub(crate) fn is_attached(&mut self, id: SessionId) -> bool {
        self.session(id).and_then(|s| s.conn()).is_some_and(|conn| self.is_online(conn))
    }

    /// Whether the connection exists and is online.
    pub(crate) fn is_online(&mut self, id: ConnId) -> bool {
        self.conn(id).is_some_and(|c| c.is_online())
    }
}
