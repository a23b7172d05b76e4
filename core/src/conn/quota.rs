//! The quota that one connection holds or waits for.

use crate::sparse::{Empty, Sparse};
use alloc::boxed::Box;
use core::mem::take;

/// Why reading from a connection is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// The tenant's publish rate is exhausted.
    Rate,
    /// A quota request to the home shard is pending.
    Home,
    /// A SUBSCRIBE waits until the node has loaded its offline sessions.
    Loading,
}

/// The home shard's response for a retained publish.
#[derive(Clone, Debug)]
pub(crate) struct RetainDecision {
    pub topic: Box<str>,
    pub size: u64,
    /// Quota was reserved.
    pub held: bool,
    pub refused: bool,
}

/// The quota state of one connection.
#[derive(Debug, Default)]
pub(crate) struct ConnQuota {
    /// The tenant has packet limits.
    limited: bool,
    /// The tenant has delivery limits.
    out_limited: bool,
    /// The connection counts towards the connection limit.
    slot: bool,
    /// Quota is reserved for a persistent session that has not been created yet.
    session_slot: bool,
    /// The session came from another node, which is about to release its slot.
    moved: bool,
    /// The CONNECT has been checked and counted towards the rate.
    checked: bool,
    wait: Option<Wait>,
    grants: Sparse<Grants>,
}

/// The state that only a connection of a limited tenant needs.
#[derive(Debug, Default)]
struct Grants {
    /// Publishes left in this connection's turn while others wait.
    turn: u32,
    /// The session is waiting for delivery tokens.
    out_waiting: bool,
    /// Deliveries left in the session's turn while others wait.
    out_turn: u32,
    /// The number of new filters granted by the home shard.
    filters: Option<u32>,
    /// The home shard's response for the next retained publish.
    retain: Option<Box<RetainDecision>>,
}

impl Empty for Grants {
    const EMPTY: &'static Grants =
        &Grants { turn: 0, out_waiting: false, out_turn: 0, filters: None, retain: None };
}

crate::field::fields! {
    ConnQuota { limited, out_limited, slot, session_slot, moved, checked, wait, grants }
    Grants { turn, out_waiting, out_turn, filters, retain }
}
crate::field::variants! { Wait { 0 Rate, 1 Home, 2 Loading } }

/// The quota that a closing connection gives back.
pub(crate) struct Released {
    pub slot: bool,
    pub session_slot: bool,
    pub filters: u32,
    pub retain: Option<Box<RetainDecision>>,
}

impl ConnQuota {
    /// Records which kinds of limit the tenant has. The shard has just reported its usage without the grant of a waiting
    /// SUBSCRIBE, which must therefore request it again.
    pub fn apply_limits(&mut self, packets: bool, deliveries: bool) {
        self.limited = packets;
        self.out_limited = deliveries;
        self.take_filters();
    }

    pub const fn limits_packets(&self) -> bool {
        self.limited
    }

    pub const fn limits_deliveries(&self) -> bool {
        self.out_limited
    }

    /// Returns true the first time that the CONNECT is checked.
    pub const fn begin_check(&mut self) -> bool {
        !core::mem::replace(&mut self.checked, true)
    }

    /// Whether the client carried its slot over from another node.
    pub const fn is_moved(&self) -> bool {
        self.moved
    }

    pub const fn set_moved(&mut self, moved: bool) {
        self.moved = moved;
    }

    pub const fn has_slot(&self) -> bool {
        self.slot
    }

    pub const fn has_session_slot(&self) -> bool {
        self.session_slot
    }

    /// Returns false if the connection already had a slot.
    pub const fn occupy_slot(&mut self) -> bool {
        !core::mem::replace(&mut self.slot, true)
    }

    /// Returns false if the connection already had the reservation.
    pub const fn reserve_session(&mut self) -> bool {
        !core::mem::replace(&mut self.session_slot, true)
    }

    /// Gives the slot up to the connection that takes this one over.
    pub const fn hand_over_slot(&mut self) {
        debug_assert!(self.slot);
        self.slot = false;
    }

    /// Removes the reservation for a persistent session, and returns whether there was one.
    pub fn take_session_slot(&mut self) -> bool {
        take(&mut self.session_slot)
    }

    pub fn release(&mut self) -> Released {
        Released {
            slot: take(&mut self.slot),
            session_slot: take(&mut self.session_slot),
            filters: self.take_filters(),
            retain: self.take_retain_decision(),
        }
    }

    /// Whether the next packet waits for tokens, for the home shard or for the loading of sessions.
    pub const fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    pub const fn wait_for_home(&mut self) {
        self.wait = Some(Wait::Home);
    }

    pub const fn wait_for_loading(&mut self) {
        self.wait = Some(Wait::Loading);
    }

    pub const fn loading_ended(&mut self) {
        self.wait = None;
    }

    pub const fn connect_decided(&mut self) {
        self.wait = None;
    }

    /// `granted` is `None` if the response is outdated, so that the SUBSCRIBE has to repeat its request.
    pub fn filters_decided(&mut self, granted: Option<u32>) {
        self.wait = None;
        self.grants.filters = granted;
    }

    pub fn has_filter_grant(&self) -> bool {
        self.grants.filters.is_some()
    }

    /// Uses one of the granted filters. Returns false if none is left.
    pub fn take_filter(&mut self) -> bool {
        let Some(grants) = self.grants.if_allocated() else { return false };
        grants.filters.as_mut().filter(|left| **left > 0).map(|left| *left -= 1).is_some()
    }

    /// Ends the grant and returns the number of unused filters.
    pub fn take_filters(&mut self) -> u32 {
        self.grants.if_allocated().and_then(|grants| grants.filters.take()).unwrap_or(0)
    }

    pub fn retain_decided(&mut self, response: RetainDecision) {
        self.wait = None;
        self.grants.retain = Some(Box::new(response));
    }

    /// Whether the home shard has responded for a retained publish of this topic and size.
    pub fn has_retain_decision(&self, topic: &str, size: u64) -> bool {
        self.grants.retain.as_ref().is_some_and(|response| *response.topic == *topic && response.size == size)
    }

    pub fn take_retain_decision(&mut self) -> Option<Box<RetainDecision>> {
        self.grants.if_allocated()?.retain.take()
    }

    /// Whether the connection may publish although others are waiting for tokens.
    pub fn has_publish_turn(&self) -> bool {
        self.grants.turn > 0
    }

    pub fn count_publish(&mut self) {
        if let Some(grants) = self.grants.if_allocated() {
            grants.turn = grants.turn.saturating_sub(1);
        }
    }

    pub fn wait_to_publish(&mut self) {
        self.wait = Some(Wait::Rate);
        self.grants.turn = 0;
    }

    pub fn waits_to_publish(&self) -> bool {
        self.wait == Some(Wait::Rate)
    }

    pub fn begin_publish_turn(&mut self, publishes: u32) {
        debug_assert!(self.waits_to_publish());
        self.wait = None;
        self.grants.turn = publishes;
    }

    /// Whether the session may receive although others are waiting for tokens.
    pub fn has_delivery_turn(&self) -> bool {
        self.grants.out_turn > 0
    }

    pub fn count_delivery(&mut self) {
        if let Some(grants) = self.grants.if_allocated() {
            grants.out_turn = grants.out_turn.saturating_sub(1);
        }
    }

    pub fn wait_for_delivery(&mut self) {
        self.grants.out_waiting = true;
        self.grants.out_turn = 0;
    }

    pub fn waits_for_delivery(&self) -> bool {
        self.grants.out_waiting
    }

    pub fn begin_delivery_turn(&mut self, deliveries: u32) {
        debug_assert!(self.grants.out_waiting);
        self.grants.out_waiting = false;
        self.grants.out_turn = deliveries;
    }

    /// The size of the parts that are allocated on first use, without their contents.
    pub fn boxed_bytes(&self) -> usize {
        self.grants.boxed_bytes()
    }
}
