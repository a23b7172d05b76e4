//! Moving a node's clients to other nodes, before it stops. The others hear of it by the node's record before the first
//! client is told: a session that comes from there was sent away, so its will waits as for a node that is gone.

use crate::codec::{Property, PropsBuf};
use crate::conn::Phase;
use crate::ids::ConnId;
use crate::session::Session;
use crate::shard::context::Context;
use crate::shard::input::LogEvent;
use crate::time::{Mono, Now};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// How often a piece of the clients is moved, ms.
pub(super) const MOVE_MS: u64 = 50;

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

    /// Counts the references that were told.
    told: usize,
}

crate::field::fields! { Moving { order, begun, moved, told } }

impl Moving {
    pub fn set_order(&mut self, order: Option<MoveOrder>) {
        (self.order, self.begun) = (order, None);
    }

    /// Whether clients go elsewhere.
    pub fn is_on(&self) -> bool {
        self.order.is_some()
    }

    /// Starts the drain once this node's lease shows it as leaving. Returns true if it started now.
    pub(super) fn try_start(&mut self, cx: &mut Context) -> bool {
        let starts = cx.node().is_some_and(|me| cx.is_leaving(me)) && self.is_on() && self.begun.is_none();
        if starts {
            self.begun = Some((cx.plane.now.mono, cx.plane.conns.iter().flatten().count() as u64));
            self.moved = 0;
        }
        starts
    }

    /// The connections that are due to move; `None` if no drain is running.
    pub(super) fn take_due(&mut self, cx: &mut Context) -> Option<Vec<ConnId>> {
        let (order, (since, total)) = (self.order.as_ref()?, self.begun?);
        let passed = cx.plane.now.mono.micros_since(since) / 1000;
        let due = match total.saturating_mul(passed).checked_div(order.within_ms) {
            Some(due) if passed < order.within_ms => due.saturating_sub(self.moved),
            _ => u64::MAX,
        };
        let online = cx.plane.conns.iter().flatten().filter(|c| c.phase == Phase::Online);
        let ids: Vec<ConnId> =
            online.map(|c| c.id).take(usize::try_from(due).unwrap_or(usize::MAX)).collect();
        self.moved += ids.len() as u64;
        Some(ids)
    }

    /// Where the next client is sent: one node after the other.
    pub(super) fn next_reference(&mut self, cx: &mut Context) -> PropsBuf {
        let mut props = PropsBuf::new();

        let Some(order) = self.order.as_ref().filter(|order| !order.references.is_empty()) else {
            return props;
        };
        let reference = &order.references[self.told % order.references.len()];
        self.told = self.told.wrapping_add(1);
        if props.push(&Property::ServerReference(reference)).is_err() {
            cx.log(LogEvent::Invariant { what: "a Server Reference is too long" });
        }
        props
    }
}

impl Session {
    /// See [`Shard::awaits_moved`].
    pub fn awaits_moved(&self, hold_secs: u32, now: Now) -> bool {
        let away = self.away.filter(|_| self.moved && self.will.is_some() && self.conn.is_none());
        away.is_some_and(|away| away.left_of(hold_secs, now) > 0)
    }

    /// Milliseconds that are left of `secs` seconds of absence, after which its will goes out or it ends.
    pub fn absence_left(&self, secs: u32, hold_secs: u32, now: Now) -> u64 {
        let secs = if self.moved && self.will.is_some() { secs.max(hold_secs) } else { secs };
        self.away.map_or(0, |away| away.left_of(secs, now))
    }
}
