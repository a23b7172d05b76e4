//! A message that a connector has received from its broker.

use crate::codec::{self, Packet, Property, Props, Publish, Version};
use crate::conn::message_id;
use crate::connector::dispatch::Outcome;
use crate::erasure::{Erasure, is_covered};
use crate::message::QoS;
use crate::origin::{self, Origin};
use crate::time::{Mono, Wall};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

/// A message for the target.
#[derive(Clone, Debug)]
pub struct Delivery {
    packet: Bytes,
    packet_id: u16,
    received: Mono,
    id: Option<u128>,
    /// The place of the origin in `packet`. The payload follows it.
    origin: Range<u32>,
    plain: Option<Plain>,
    prepared: Option<Prepared>,
    /// Its number in the side queue.
    ticket: Option<u64>,
    is_resent: bool,
    is_erased: bool,
}

/// The fields of a message without properties, which is then not decoded again.
#[derive(Clone, Debug)]
struct Plain {
    topic: Range<u32>,
    dup: bool,
    qos: QoS,
    retain: bool,
}

/// What a bridge does with a message, as decided in [`Session::prepare`](super::Session::prepare).
#[derive(Clone, Debug)]
pub enum Prepared {
    /// It sends the message as it is.
    Unchanged,
    /// It sends this payload instead.
    Payload(Bytes),
    /// It does not send the message.
    Ended(Outcome),
}

/// Since when a message has waited for the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitingSince {
    /// The time of its origin, which it keeps through a restart, a rewind and the side queue.
    Published(Wall),
    /// When it reached the connector, if its origin is unknown.
    Arrived(Mono),
}

pub(super) fn decode(packet: &[u8]) -> Option<Packet<'_>> {
    codec::decode(&codec::cut(packet, u32::MAX).ok()??, Version::V5).ok()
}

impl Delivery {
    /// `publish` is the decoded `packet`.
    pub(super) fn new(packet: Bytes, publish: &Publish<'_>, received: Mono) -> Delivery {
        let mut is_plain = true;
        let (id, has_origin) = message_id::decode(publish.props.iter().filter_map(|property| {
            let Property::SubscriptionId(identifier) = property else {
                is_plain = false;
                return None;
            };
            Some(identifier)
        }));
        let origin_len = if has_origin { origin::split(publish.payload).0.len() } else { 0 };
        let origin_at = packet.len() - publish.payload.len();
        let header_len =
            codec::cut(&packet, u32::MAX).ok().flatten().map(|frame| frame.total - frame.body.len());
        let topic =
            header_len.filter(|_| is_plain).map(|len| len as u32 + 2..(len + 2 + publish.topic.len()) as u32);
        Delivery {
            packet,
            packet_id: publish.packet_id,
            received,
            id,
            origin: origin_at as u32..(origin_at + origin_len) as u32,
            plain: topic.map(|topic| Plain {
                topic,
                dup: publish.dup,
                qos: publish.qos,
                retain: publish.retain,
            }),
            prepared: None,
            ticket: None,
            is_resent: false,
            is_erased: false,
        }
    }

    pub(super) fn returned(self, ticket: Option<u64>, is_resent: bool) -> Delivery {
        Delivery { ticket, is_resent, ..self }
    }

    /// Whether it is a dead letter that is sent again.
    #[must_use]
    pub const fn is_resent(&self) -> bool {
        self.is_resent
    }

    /// Whether it is the placeholder of an erased message. Its outcome must be [`Outcome::Skipped`].
    #[must_use]
    pub const fn is_erased(&self) -> bool {
        self.is_erased
    }

    pub(super) fn is_covered(&self, erasures: &[Erasure]) -> bool {
        if erasures.is_empty() || self.is_erased {
            return false;
        }
        let publish = self.publish();
        is_covered(erasures, publish.topic, &[self.part(&self.origin), publish.props.raw()].concat())
    }

    /// What remains of it after an erasure.
    pub(super) fn placeholder(&self) -> Delivery {
        let publish =
            Publish { topic: "erased", retain: false, props: Props::EMPTY, payload: &[], ..self.publish() };
        let mut packet = Vec::new();
        Packet::Publish(publish).encode(Version::V5, &mut packet).unwrap_or_default();
        Delivery {
            prepared: Some(Prepared::Ended(Outcome::Skipped)),
            ticket: self.ticket,
            is_erased: true,
            ..Delivery::new(packet.into(), &publish, self.received)
        }
    }

    /// Copies its packet out of the buffer in which it arrived.
    pub(super) fn detach(&mut self) {
        self.packet = Bytes::copy_from_slice(&self.packet);
    }

    pub(super) fn into_packet(self) -> Bytes {
        self.packet
    }

    pub(super) const fn ticket(&self) -> Option<u64> {
        self.ticket
    }

    fn part(&self, range: &Range<u32>) -> &[u8] {
        &self.packet[range.start as usize..range.end as usize]
    }

    /// The message.
    #[must_use]
    pub fn publish(&self) -> Publish<'_> {
        let (packet_id, payload) = (self.packet_id, &self.packet[self.origin.end as usize..]);
        if let Some(Plain { topic, dup, qos, retain }) = self.plain.clone()
            && let Ok(topic) = core::str::from_utf8(self.part(&topic))
        {
            return Publish { dup, qos, retain, topic, packet_id, props: Props::EMPTY, payload };
        }
        match decode(&self.packet) {
            Some(Packet::Publish(publish)) => Publish { payload, ..publish },
            _ => unreachable!("a delivery is made from a decoded PUBLISH"),
        }
    }

    fn expiry_interval(&self) -> Option<u32> {
        self.plain.is_none().then(|| self.publish().props.message_expiry())?
    }

    /// The message's ID, which is the same for every delivery on any node. `None` for QoS 0 messages that are not
    /// stored.
    #[must_use]
    pub const fn id(&self) -> Option<u128> {
        self.id
    }

    /// Who published the message, and when.
    #[must_use]
    pub fn origin(&self) -> Option<Origin<'_>> {
        Origin::decode(self.part(&self.origin))
    }

    /// The size of its packet.
    #[must_use]
    pub fn size(&self) -> usize {
        self.packet.len()
    }

    /// When it expires, if it does.
    #[must_use]
    pub fn expires_at(&self) -> Option<Mono> {
        self.expiry_interval().map(|seconds| self.received.after_millis(1000 * u64::from(seconds)))
    }

    /// The seconds until it expires, if it does.
    #[must_use]
    pub fn expiry(&self, now: Mono) -> Option<u32> {
        let waited = u32::try_from(now.micros_since(self.received) / 1_000_000).unwrap_or(u32::MAX);
        self.expiry_interval().map(|seconds| seconds.saturating_sub(waited))
    }

    /// 0 at QoS 0.
    pub(super) const fn packet_id(&self) -> u16 {
        self.packet_id
    }

    /// When it reached the connector.
    #[must_use]
    pub const fn received(&self) -> Mono {
        self.received
    }

    pub(super) fn waiting_since(&self) -> WaitingSince {
        self.origin()
            .map_or(WaitingSince::Arrived(self.received), |origin| WaitingSince::Published(origin.time))
    }

    pub(in crate::connector) const fn prepared(&self) -> Option<&Prepared> {
        self.prepared.as_ref()
    }

    pub(super) fn set_prepared(&mut self, prepared: Prepared) {
        self.prepared = Some(prepared);
    }

    /// The payload that replaces the message's.
    pub(in crate::connector) fn new_payload(&self) -> Option<&[u8]> {
        if let Some(Prepared::Payload(payload)) = &self.prepared { Some(payload) } else { None }
    }
}
