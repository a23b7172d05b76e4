//! Moving a node's clients to other nodes, before it stops. The others hear of it by the node's record before the first
//! client is told: a session that comes from there was sent away, so its will waits as for a node that is gone.

use crate::codec::{Property, PropsBuf, Reason};
use crate::conn::Phase;
use crate::ids::{ConnId, NodeId, SessionId};
use crate::session::Session;
use crate::shard::Shard;
use crate::shard::input::LogEvent;
use crate::shard::timers::Timer;
use crate::time::{Mono, Now};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// How often a piece of the clients is moved, ms.
const MOVE_MS: u64 = 50;

/// An order to move the clients of this node to others, and to let none in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveOrder {
    /// Their connections are ended evenly over so long, ms.
    pub within_ms: u64,
    /// Addresses of other nodes: each MQTT 5 client is told one of them (Server Reference). May be empty.
    pub references: Arc<[Box<str>]>,
}

/// How far it is.
#[derive(Debug, Default)]
pub(crate) struct Moving {
    order: Option<MoveOrder>,
    /// When the first could be moved, and how many there were. `None`: other nodes do not know yet.
    begun: Option<(Mono, u64)>,
    moved: u64,
    /// The timer is armed.
    armed: bool,
    /// Counts the references that were told.
    told: usize,
}

crate::field::fields! { Moving { order, begun, moved, armed, told } }

impl Moving {
    /// Whether clients go elsewhere.
    pub fn is_on(&self) -> bool {
        self.order.is_some()
    }
}

impl Shard {
    /// Begins to move this node's clients, or ends it.
    pub(crate) fn move_clients(&mut self, order: Option<MoveOrder>) {
        let Some(cluster) = &mut self.cluster else { return };
        cluster.moving.order = order;
        cluster.moving.begun = None;
        self.renew_lease();
        self.begin_moving();
    }

    /// Begins, if there is an order and the other nodes know.
    pub(crate) fn begin_moving(&mut self) {
        let there = self.plane.conns.iter().flatten().count() as u64;
        let now = self.plane.now.mono;
        if !self.node().is_some_and(|me| self.is_leaving(me)) {
            return;
        }
        let Some(cluster) = &mut self.cluster else { return };
        if cluster.moving.is_on() && cluster.moving.begun.is_none() {
            cluster.moving.begun = Some((now, there));
            cluster.moving.moved = 0;
            self.move_some();
        }
    }

    /// Whether a node is known to send its clients away.
    pub(crate) fn is_leaving(&self, node: NodeId) -> bool {
        self.cluster.as_ref().and_then(|c| c.nodes.get(&node)).is_some_and(|n| n.leaving)
    }

    pub(crate) fn move_due(&mut self) {
        if let Some(cluster) = &mut self.cluster {
            cluster.moving.armed = false;
        }
        self.move_some();
    }

    /// Moves as many as it is time for.
    fn move_some(&mut self) {
        let now = self.plane.now.mono;
        let Some(cluster) = &mut self.cluster else { return };
        let moving = &mut cluster.moving;
        let (Some(order), Some((since, there))) = (&moving.order, moving.begun) else { return };
        let passed = now.micros_since(since) / 1000;
        let due = match there.saturating_mul(passed).checked_div(order.within_ms) {
            Some(due) if passed < order.within_ms => due.saturating_sub(moving.moved),
            _ => u64::MAX,
        };
        let online = self.plane.conns.iter().flatten().filter(|c| c.phase == Phase::Online);
        let ids: Vec<ConnId> =
            online.map(|c| c.id).take(usize::try_from(due).unwrap_or(usize::MAX)).collect();
        moving.moved += ids.len() as u64;
        for id in ids {
            self.move_away(id);
        }
        // One whose CONNACK waits for the store follows once it has it.
        let left = self.plane.conns.iter().flatten().any(|c| c.phase != Phase::Closing);
        if let Some(cluster) = &mut self.cluster
            && left
            && !core::mem::replace(&mut cluster.moving.armed, true)
        {
            self.at(now.after_millis(MOVE_MS), Timer::Move);
        }
    }

    fn move_away(&mut self, id: ConnId) {
        let session = self.plane.conn(id).map(|c| c.session);
        if let Some(session) = session.and_then(|s| self.plane.session(s)).filter(|s| s.conn == Some(id)) {
            session.moved = true;
        }
        self.plane.counters.moved += 1;
        let reference = self.next_reference();
        self.disconnect_saying(id, Reason::USE_ANOTHER_SERVER, reference.as_props());
    }

    /// Where the next client is sent: one node after the other.
    fn next_reference(&mut self) -> PropsBuf {
        let mut props = PropsBuf::new();
        let Some(cluster) = &mut self.cluster else { return props };
        let moving = &mut cluster.moving;
        let Some(order) = moving.order.as_ref().filter(|order| !order.references.is_empty()) else {
            return props;
        };
        let reference = &order.references[moving.told % order.references.len()];
        moving.told = moving.told.wrapping_add(1);
        if props.push(&Property::ServerReference(reference)).is_err() {
            self.log(LogEvent::Invariant { what: "a Server Reference is too long" });
        }
        props
    }

    /// Refuses a CONNECT that has to go to another node. False if it may stay.
    pub(crate) fn sends_elsewhere(&mut self, id: ConnId) -> bool {
        if !self.cluster.as_ref().is_some_and(|c| c.moving.is_on()) {
            return false;
        }
        let reference = self.next_reference();
        self.refuse_saying(id, Reason::USE_ANOTHER_SERVER, reference.as_props());
        true
    }

    /// Seconds for which the will of a client that was moved waits for it: as long as for the clients of a node that is
    /// gone.
    pub(crate) fn patience(&self) -> u32 {
        let millis = self.cluster.as_ref().map_or(0, |c| c.config.lease_ms + c.config.grace_ms);
        u32::try_from(millis.div_ceil(1000)).unwrap_or(u32::MAX)
    }

    /// Whether a session is one of a client that was moved, and its will still waits for it to come back.
    pub(crate) fn awaits_moved(&mut self, id: SessionId) -> bool {
        let (now, patience) = (self.plane.now, self.patience());
        self.plane.session(id).is_some_and(|s| s.awaits_moved(patience, now))
    }
}

impl Session {
    /// See [`Shard::awaits_moved`].
    pub fn awaits_moved(&self, patience: u32, now: Now) -> bool {
        let away = self.away.filter(|_| self.moved && self.will.is_some() && self.conn.is_none());
        away.is_some_and(|away| away.left_of(patience, now) > 0)
    }

    /// Milliseconds that are left of `secs` seconds of absence, after which its will goes out or it ends.
    pub fn absence_left(&self, secs: u32, patience: u32, now: Now) -> u64 {
        let secs = if self.moved && self.will.is_some() { secs.max(patience) } else { secs };
        self.away.map_or(0, |away| away.left_of(secs, now))
    }
}
