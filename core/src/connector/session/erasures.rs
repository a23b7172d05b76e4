//! Makes a running connector forget the messages that an [erasure](crate::erasure) covers.
//!
//! Each is replaced with a placeholder, which keeps its place among the acknowledgements and is never sent.

use super::{Delivery, Session};
use crate::codec::{self, AckKind, Packet, Reason, Version};
use crate::erasure::Erasure;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

#[derive(Debug, Default)]
pub(super) struct Erasures {
    /// Those that can cover a message that is still on its way from the broker.
    recent: Vec<Erasure>,
    unanswered_pings: u32,
    /// The broker had applied them before it sent the last of this many responses.
    pings_until_applied: u32,
    /// How often an erasure has covered a pending message.
    hits: u64,
    dropped_qos0: u64,
}

impl Erasures {
    pub fn ping_answered(&mut self) {
        self.unanswered_pings = self.unanswered_pings.saturating_sub(1);
        self.pings_until_applied = self.pings_until_applied.saturating_sub(1);
        if self.pings_until_applied == 0 {
            self.recent = Vec::new();
        }
    }

    /// A message that has just arrived, or its placeholder.
    pub fn applied_to(&self, delivery: Delivery) -> Delivery {
        if delivery.is_covered(&self.recent) { delivery.placeholder() } else { delivery }
    }
}

impl Session {
    /// Forgets the messages that these erasures cover. The broker must have applied them already.
    pub fn erase(&mut self, erasures: &[Erasure]) {
        for erasure in erasures {
            if !self.erasures.recent.contains(erasure) {
                self.erasures.recent.push(erasure.clone());
            }
        }
        self.ping();
        self.erasures.pings_until_applied = self.erasures.unanswered_pings;
        self.warning = None;
        self.has_news = true;
        self.rejected.erase(erasures);
        let had_preview =
            self.pending.range(self.received_len()..).any(|preview| preview.is_covered(erasures));
        self.discard_previews();
        self.dispatcher.forget_returned_reasons();
        if !had_preview && !self.pending.iter().any(|delivery| delivery.is_covered(erasures)) {
            return;
        }
        self.erasures.hits += 1;
        self.dispatcher.disconnected();
        self.dispatcher.take_failure();
        let mut slots = BTreeSet::new();
        for (index, delivery) in self.pending.iter_mut().enumerate() {
            if delivery.is_covered(erasures) {
                *delivery = delivery.placeholder();
                slots.extend(self.dispatcher.erase(index));
            } else {
                // It shares its buffer with the erased ones.
                delivery.detach();
            }
        }
        self.pending_bytes = self.pending.iter().map(Delivery::size).sum();
        slots.into_iter().for_each(|slot| self.release_if_unrecorded(slot));
    }

    /// Grows when an erasure has covered a pending message. The dispatcher is then disconnected. The caller must cancel its
    /// requests, free its own copies of the [erased](Delivery::is_erased) messages and connect again.
    #[must_use]
    pub const fn erasure_hits(&self) -> u64 {
        self.erasures.hits
    }

    /// Resets the count of erased QoS 0 messages, and returns it. The broker counts the others.
    pub const fn take_erased_qos0(&mut self) -> u64 {
        core::mem::replace(&mut self.erasures.dropped_qos0, 0)
    }
}

impl Session {
    pub(super) fn ping(&mut self) {
        self.erasures.unanswered_pings += 1;
        Packet::PingReq.encode(Version::V5, &mut self.output).unwrap_or_default();
    }

    /// Finishes the oldest pending message, which is a placeholder.
    pub(super) fn skip_erased(&mut self) {
        if let Some(placeholder) = self.pop() {
            self.acknowledge_erased(placeholder.packet_id());
        }
    }

    /// The reason code makes the broker count the message as dropped.
    pub(super) fn acknowledge_erased(&mut self, packet_id: u16) {
        if packet_id == 0 {
            self.erasures.dropped_qos0 += 1;
        } else {
            codec::put_ack(AckKind::PubAck, packet_id, Reason::NOT_AUTHORIZED, Version::V5, &mut self.output);
        }
    }
}
