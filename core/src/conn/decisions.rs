//! A connection's decisions from its tenant's [authorization service](crate::conn::service).
//!
//! A PUBLISH or SUBSCRIBE stays in the connection's buffer until all its topics are decided, and so do the packets after it, except
//! PINGREQ. A connection has one request in progress at a time.

use crate::codec::Frame;
use crate::conn::service::Operation;
use crate::ids::ConnId;
use crate::policy::ServicePolicy;
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// The size of a connection's cache, which holds about 300 topics of 50 bytes.
const MAX_CACHE_BYTES: usize = 32 << 10;
const ENTRY_BYTES: usize = 56;

/// The decisions about one topic, with a bit for each combination of action, QoS and RETAIN.
#[derive(Debug, Default, PartialEq, Eq)]
struct Cached {
    known: u16,
    allowed: u16,
    until: Mono,
}

/// The bit of a publish is numbered like the flags of its packet.
const fn bit_of(operation: &Operation) -> u16 {
    1 << ((operation.is_subscribe as u8) << 3 | (operation.qos as u8) << 1 | operation.retain as u8)
}

/// The packet at the front of the buffer.
#[derive(Debug, Default, PartialEq, Eq)]
struct Front {
    /// The last one is decided next.
    undecided: Vec<Operation>,
    allowed: BTreeSet<Box<str>>,
    denied: BTreeSet<Box<str>>,
    /// Unused, but part of the recording format.
    has_failed: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Decisions {
    policy: ServicePolicy,
    cache: BTreeMap<Vec<u8>, Cached>,
    cache_bytes: usize,
    /// Unused, but part of the recording format.
    paused_until: Mono,
    /// `None` if the cache allows the packet, or it has not been examined.
    front: Option<Front>,
    is_requested: bool,
}

crate::field::fields! {
    Cached { known, allowed, until }
    Front { undecided, allowed, denied, has_failed }
    Decisions { policy, cache, cache_bytes, paused_until, front, is_requested }
    DecisionTable { slots }
}

/// What the packet at the front needs.
pub(crate) enum Need {
    Nothing,
    Request(Operation),
    Response,
}

impl Decisions {
    #[inline]
    fn cached(&self, topic: &[u8], bit: u16, now: Mono) -> Option<bool> {
        let entry = self.cache.get(topic)?;
        (entry.known & bit != 0 && now < entry.until).then_some(entry.allowed & bit != 0)
    }

    /// Whether the cache allows a PUBLISH that has not been examined.
    #[inline]
    pub fn allows_publish(&self, frame: &Frame<'_>, now: Mono) -> bool {
        let topic = frame
            .body
            .split_first_chunk()
            .and_then(|(len, rest)| rest.get(..u16::from_be_bytes(*len).into()));
        self.front.is_none()
            && topic.and_then(|topic| self.cached(topic, 1 << (frame.first & 7), now)) == Some(true)
    }

    /// Whether a request is in progress.
    pub const fn is_waiting(&self) -> bool {
        self.is_requested
    }

    pub const fn has_packet(&self) -> bool {
        self.front.is_some()
    }

    /// Begins a packet. The operations that are `granted` need no decision, and topics that are not listed are denied.
    pub fn begin_packet(&mut self, granted: Vec<Operation>, mut undecided: Vec<Operation>) {
        undecided.reverse();
        let allowed = granted.into_iter().map(|operation| operation.topic).collect();
        self.front = Some(Front { undecided, allowed, ..Front::default() });
    }

    /// Decides as many of the packet's operations as the cache can.
    pub fn advance(&mut self, now: Mono) -> Need {
        if self.is_requested {
            return Need::Response;
        }
        while let Some(next) = self.front.as_ref().and_then(|front| front.undecided.last()) {
            let Some(is_allowed) = self.cached(next.topic.as_bytes(), bit_of(next), now) else {
                self.is_requested = true;
                return Need::Request(next.clone());
            };
            self.decide_next(is_allowed);
        }
        Need::Nothing
    }

    fn decide_next(&mut self, is_allowed: bool) -> Option<Operation> {
        let front = self.front.as_mut()?;
        let operation = front.undecided.pop()?;
        let topics = if is_allowed { &mut front.allowed } else { &mut front.denied };
        topics.insert(operation.topic.clone());
        Some(operation)
    }

    pub const fn revision(&self) -> u64 {
        self.policy.revision
    }

    /// Takes the response to the request of [`Decisions::advance`].
    pub fn responded(&mut self, is_allowed: bool, now: Mono) {
        self.is_requested = false;
        let Some(operation) = self.decide_next(is_allowed) else { return };
        if self.policy.cache_ttl_ms > 0 {
            self.remember(&operation, is_allowed, now);
        }
    }

    fn remember(&mut self, operation: &Operation, is_allowed: bool, now: Mono) {
        let topic = operation.topic.as_bytes();
        if !self.cache.contains_key(topic) {
            let bytes = topic.len() + ENTRY_BYTES;
            if self.cache_bytes + bytes > MAX_CACHE_BYTES {
                self.cache.retain(|_, entry| now < entry.until);
                self.cache_bytes = self.cache.keys().map(|topic| topic.len() + ENTRY_BYTES).sum();
            }
            // Evicting a valid entry would make every topic miss for a client that cycles through too many.
            if self.cache_bytes + bytes > MAX_CACHE_BYTES {
                return;
            }
            self.cache_bytes += bytes;
        }
        let entry = self.cache.entry(topic.into()).or_default();
        if entry.until <= now {
            *entry = Cached { until: now.after_millis(self.policy.cache_ttl_ms), ..Cached::default() };
        }
        entry.known |= bit_of(operation);
        if is_allowed {
            entry.allowed |= bit_of(operation);
        }
    }

    /// The decisions depend on the claims, which a new credential can change.
    pub fn clear_cache(&mut self) {
        self.cache.clear();
        self.cache_bytes = 0;
    }
}

/// The decisions of the connections that need them, by slot.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DecisionTable {
    slots: Vec<Option<Box<Decisions>>>,
}

impl DecisionTable {
    /// Makes a connection use this service, or none. It forgets all decisions, including one that it waits for.
    pub fn set(&mut self, conn: ConnId, policy: Option<ServicePolicy>) {
        let slot = conn.idx as usize;
        if policy.is_some() && self.slots.len() <= slot {
            self.slots.resize_with(slot + 1, || None);
        }
        if let Some(decisions) = self.slots.get_mut(slot) {
            *decisions = policy.map(|policy| Box::new(Decisions { policy, ..Decisions::default() }));
        }
    }

    #[inline]
    pub fn get(&self, conn: ConnId) -> Option<&Decisions> {
        self.slots.get(conn.idx as usize)?.as_deref()
    }

    #[inline]
    pub fn get_mut(&mut self, conn: ConnId) -> Option<&mut Decisions> {
        self.slots.get_mut(conn.idx as usize)?.as_deref_mut()
    }

    /// Whether the packet that is being handled needed decisions, and this topic was not allowed.
    #[inline]
    pub fn denies(&self, conn: ConnId, topic: &str) -> bool {
        let front = self.get(conn).and_then(|decisions| decisions.front.as_ref());
        front.is_some_and(|front| !front.allowed.contains(topic) || front.denied.contains(topic))
    }

    #[inline]
    pub fn end_packet(&mut self, conn: ConnId) {
        if let Some(decisions) = self.get_mut(conn) {
            decisions.front = None;
        }
    }

    pub fn bytes_of(&self, conn: ConnId) -> usize {
        self.get(conn).map_or(0, |decisions| size_of::<Decisions>() + decisions.cache_bytes)
    }
}
