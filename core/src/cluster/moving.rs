//! Redirects a node's clients to other nodes before it stops. The node's lease announces this before the
//! first client is disconnected. Other nodes therefore know that such a client was redirected, and hold its
//! will back as after a node failure.

use crate::clients::Clients;
use crate::cluster::membership::Membership;
use crate::codec::{Property, PropsBuf};
use crate::effect::{Effect, LogEvent};
use crate::ids::ConnId;
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Interval between batches of redirected clients, in ms.
pub(crate) const REDIRECT_INTERVAL_MS: u64 = 50;

/// A request to redirect this node's clients to other nodes and to refuse new ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveOrder {
    /// The disconnects are spread evenly over this many ms.
    pub within_ms: u64,
    /// Addresses of other nodes. Each MQTT 5 client receives one as its Server Reference. May be empty.
    pub references: Arc<[Box<str>]>,
}

/// The progress of a drain.
#[derive(Debug, Default)]
pub(crate) struct Redirects {
    order: Option<MoveOrder>,
    /// When the drain started, and the number of connections at that time. `None` until the lease has
    /// announced it.
    begun: Option<(Mono, u64)>,
    moved: u64,

    /// Number of Server References sent, for round-robin selection.
    references_sent: usize,
}

crate::field::fields! { Redirects { order, begun, moved, references_sent } }

impl Redirects {
    pub fn set_order(&mut self, order: Option<MoveOrder>) {
        (self.order, self.begun) = (order, None);
    }

    /// Whether clients are being redirected.
    pub fn is_active(&self) -> bool {
        self.order.is_some()
    }

    /// Starts the drain once this node's lease shows it as leaving. Returns true if it started now.
    pub(crate) fn try_start(&mut self, clients: &Clients, membership: &Membership) -> bool {
        let starts =
            membership.is_leaving(membership.config().node) && self.is_active() && self.begun.is_none();
        if starts {
            self.begun = Some((clients.now.mono, clients.conns.iter().flatten().count() as u64));
            self.moved = 0;
        }
        starts
    }

    /// The connections that are due to move; `None` if no drain is running.
    pub(crate) fn take_due(&mut self, clients: &Clients) -> Option<Vec<ConnId>> {
        let (order, (since, total)) = (self.order.as_ref()?, self.begun?);
        let passed = clients.now.mono.micros_since(since) / 1000;
        let due = match total.saturating_mul(passed).checked_div(order.within_ms) {
            Some(due) if passed < order.within_ms => due.saturating_sub(self.moved),
            _ => u64::MAX,
        };
        let online = clients.conns.iter().flatten().filter(|c| c.is_online());
        let ids: Vec<ConnId> =
            online.map(|c| c.id()).take(usize::try_from(due).unwrap_or(usize::MAX)).collect();
        self.moved += ids.len() as u64;
        Some(ids)
    }

    /// The Server Reference for the next client, chosen round-robin.
    pub(crate) fn next_reference(&mut self, effects: &mut Vec<Effect>) -> PropsBuf {
        let mut props = PropsBuf::new();

        let Some(order) = self.order.as_ref().filter(|order| !order.references.is_empty()) else {
            return props;
        };
        let reference = &order.references[self.references_sent % order.references.len()];
        self.references_sent = self.references_sent.wrapping_add(1);
        if props.push(&Property::ServerReference(reference)).is_err() {
            effects.push(Effect::Log(LogEvent::Invariant { what: "a Server Reference is too long" }));
        }
        props
    }
}
