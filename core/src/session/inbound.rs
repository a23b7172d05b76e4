//! The packet IDs of a session's inbound QoS 2 messages.

use alloc::collections::BTreeSet;

/// Detects duplicates of QoS 2 messages that the client has not released yet [MQTT-4.3.3-10].
#[derive(Debug, Default)]
pub(crate) struct InboundIds {
    accepted: BTreeSet<u16>,
    /// IDs whose write is in flight or timed out. A resend on another connection is written again, and the store detects
    /// whether it is a duplicate.
    unsure: BTreeSet<u16>,
}

crate::field::fields! { InboundIds { accepted, unsure } }

impl crate::sparse::Empty for InboundIds {
    const EMPTY: &'static Self = &InboundIds { accepted: BTreeSet::new(), unsure: BTreeSet::new() };
}

impl InboundIds {
    pub fn is_accepted(&self, packet_id: u16) -> bool {
        self.accepted.contains(&packet_id)
    }

    /// Whether the ID is accepted or may be stored.
    pub fn contains(&self, packet_id: u16) -> bool {
        self.is_accepted(packet_id) || self.unsure.contains(&packet_id)
    }

    pub fn accepted_count(&self) -> usize {
        self.accepted.len()
    }

    /// Number of IDs that are accepted or may be stored.
    pub fn len(&self) -> usize {
        self.accepted.len() + self.unsure.len()
    }

    /// The IDs that are accepted or may be stored, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        self.accepted.union(&self.unsure).copied()
    }

    pub fn accept(&mut self, packet_id: u16) {
        self.accepted.insert(packet_id);
    }

    /// Records that the ID is being written. Returns true if the outcome of an earlier write of it is unknown.
    pub fn begin_write(&mut self, packet_id: u16) -> bool {
        !self.unsure.insert(packet_id)
    }

    /// Records the known outcome of a write. After a refusal, the ID may be reused for another message [MQTT-4.3.3-9].
    pub fn end_write(&mut self, packet_id: u16, accepted: bool) {
        self.unsure.remove(&packet_id);
        if accepted {
            self.accept(packet_id);
        }
    }

    pub fn release(&mut self, packet_id: u16) {
        self.accepted.remove(&packet_id);
    }
}
