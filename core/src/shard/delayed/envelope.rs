//! The stored form of a queue's messages. They have the queue's topic, QoS 1 and no expiry. The payload is the publisher's, and the
//! stored properties hold the rest, after a byte that is no MQTT property:
//!
//! ```text
//! origin | DELAYED | topic | rank | stored at u64 | delay u32 | flags u8 | expiry u32 | publisher | MQTT properties
//! CANCELLED | rank | rank | …
//! ```

use super::queue::Rank;
use crate::identity::Claims;
use crate::ids::SessionUid;
use crate::message::{Message, QoS};
use crate::origin::{self, DELAYED};
use crate::raw::{In, Out};
use crate::store::port::Append;
use crate::store::position::EMBEDDED;
use crate::tenant::mount::{Content, MountedMessage, TenantTopic};
use crate::time::Wall;
use alloc::vec::Vec;

const CANCELLED: u8 = 0xFD;
const RETAIN: u8 = 4;
const HAS_EXPIRY: u8 = 8;
const IS_COPY: u8 = 16;

/// What a delayed publish needs besides its origin and payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Envelope<'a> {
    pub topic: &'a str,
    pub rank: Rank,
    /// When it was last appended, in steady time.
    pub stored_at: Wall,
    /// It replaces an earlier message of its queue.
    pub is_copy: bool,
    pub delay_secs: u32,
    pub qos: QoS,
    pub retain: bool,
    /// It starts when the message is published.
    pub expiry_secs: Option<u32>,
    /// An encoded [`Publisher`].
    pub publisher: &'a [u8],
    pub props: &'a [u8],
}

/// The identity under which the rules apply again when a message is due.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Publisher<'a> {
    pub client_id: &'a str,
    pub user: Option<&'a str>,
    pub claims: Claims,
}

impl<'a> Publisher<'a> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Out::default();
        out.bytes(self.client_id.as_bytes());
        out.u8(u8::from(self.user.is_some()));
        out.bytes(self.user.unwrap_or_default().as_bytes());
        out.claims(&self.claims);
        out.0
    }

    pub fn decode(raw: &'a [u8]) -> Option<Publisher<'a>> {
        let mut input = In(raw);
        let client_id = input.str()?;
        let has_user = input.u8()? != 0;
        let user = has_user.then_some(input.str()?);
        Some(Publisher { client_id, user, claims: input.claims()? })
    }
}

fn put_rank(out: &mut Out, rank: Rank) {
    out.u64(rank.due.0);
    out.u32(rank.serial);
}

fn take_rank(input: &mut In<'_>) -> Option<Rank> {
    Some(Rank { due: Wall(input.u64()?), serial: input.u32()? })
}

fn append(queue: TenantTopic<'_>, publisher: SessionUid, props: &[u8], payload: &[u8]) -> Append {
    let content = Content { qos: QoS::AtLeastOnce, retain: false, expires: None, publisher, props, payload };
    let message = MountedMessage::new(queue, content).to_shared();
    Append { message, partition: EMBEDDED, log: true, retain: false, spill: None }
}

impl<'a> Envelope<'a> {
    /// The append that stores it in a queue. `origin` is encoded.
    pub fn append(
        &self,
        queue: TenantTopic<'_>,
        session: SessionUid,
        origin: &[u8],
        payload: &[u8],
    ) -> Append {
        let mut out = Out(origin.to_vec());
        out.u8(DELAYED);
        out.bytes(self.topic.as_bytes());
        put_rank(&mut out, self.rank);
        out.u64(self.stored_at.0);
        out.u32(self.delay_secs);
        let retain = if self.retain { RETAIN } else { 0 };
        let has_expiry = if self.expiry_secs.is_some() { HAS_EXPIRY } else { 0 };
        let is_copy = if self.is_copy { IS_COPY } else { 0 };
        out.u8(self.qos as u8 | retain | has_expiry | is_copy);
        out.u32(self.expiry_secs.unwrap_or(0));
        out.bytes(self.publisher);
        out.0.extend_from_slice(self.props);
        append(queue, session, &out.0, payload)
    }

    /// The append that stores `message`, which has this envelope, once more.
    pub fn append_again(self, message: &Message, now: Wall) -> Append {
        let queue = MountedMessage::of(message).tenant_topic();
        let origin = origin::split(message.stored_props()).0;
        let copy = Envelope { stored_at: now, is_copy: true, ..self };
        copy.append(queue, message.publisher, origin, message.payload())
    }

    /// `None` for a cancellation or a blank.
    pub fn of(message: &'a Message) -> Option<Envelope<'a>> {
        let mut input = In(message.props());
        input.u8().filter(|kind| *kind == DELAYED)?;
        let topic = input.str()?;
        let rank = take_rank(&mut input)?;
        let stored_at = Wall(input.u64()?);
        let delay_secs = input.u32()?;
        let flags = input.u8()?;
        let expiry_secs = (flags & HAS_EXPIRY != 0).then_some(input.u32()?);
        let publisher = input.bytes()?;
        let (qos, retain) = (QoS::from_bits(flags & 3)?, flags & RETAIN != 0);
        Some(Envelope {
            topic,
            rank,
            stored_at,
            is_copy: flags & IS_COPY != 0,
            delay_secs,
            qos,
            retain,
            expiry_secs,
            publisher,
            props: input.0,
        })
    }
}

/// The append that cancels the earlier messages with these ranks.
pub(super) fn cancellation(queue: TenantTopic<'_>, session: SessionUid, ranks: &[Rank]) -> Append {
    let mut out = Out::default();
    out.u8(CANCELLED);
    for rank in ranks {
        put_rank(&mut out, *rank);
    }
    append(queue, session, &out.0, &[])
}

/// The ranks that a message cancels, if any.
pub(super) fn cancelled_by(message: &Message) -> impl Iterator<Item = Rank> {
    let mut input = In(message.props().strip_prefix(&[CANCELLED]).unwrap_or_default());
    core::iter::from_fn(move || take_rank(&mut input))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::erasure::{Boundary, Erasure, is_covered};
    use crate::ids::TenantId;
    use crate::origin::Origin;
    use crate::shard::cancels_delayed_publishes;
    use crate::tenant::mount::Mount;

    const QUEUE: TenantTopic<'static> = Mount::new(TenantId(0)).mount("$queue");
    const RANK: Rank = Rank { due: Wall(9), serial: 2 };

    #[test]
    fn an_envelope_round_trips_and_an_erasure_sees_its_topic() {
        let claims = Claims { superuser: true, ..Claims::default() };
        let publisher = Publisher { client_id: "app", user: Some("ann"), claims };
        let envelope = Envelope {
            topic: "lamp/a",
            rank: RANK,
            stored_at: Wall(4),
            is_copy: false,
            delay_secs: 5,
            qos: QoS::ExactlyOnce,
            retain: true,
            expiry_secs: Some(0),
            publisher: &publisher.encode(),
            props: &[1, 1],
        };
        let mut origin = Vec::new();
        Origin::new(Wall(4), "app", None).encode(&mut origin);
        let message = envelope.append(QUEUE, SessionUid(1), &origin, b"on").message;
        assert_eq!((Envelope::of(&message), message.payload()), (Some(envelope), &b"on"[..]));
        assert_eq!(Publisher::decode(envelope.publisher).as_ref(), Some(&publisher));
        assert_eq!(cancelled_by(&message).count(), 0);
        let copy = envelope.append_again(&message, Wall(4)).message;
        assert_eq!(Envelope::of(&copy), Some(Envelope { is_copy: true, ..envelope }));
        for (filter, expected) in [("lamp/#", true), ("door/#", false)] {
            let erasures = [Erasure::new(None, Some(filter), Boundary::Number(1))];
            assert_eq!(is_covered(&erasures, message.topic(), message.stored_props()), expected);
        }
    }

    #[test]
    fn a_store_can_tell_a_cancellation_from_an_empty_message() {
        assert!(cancels_delayed_publishes(&cancellation(QUEUE, SessionUid(1), &[RANK])));
        assert!(!cancels_delayed_publishes(&append(QUEUE, SessionUid(1), &[1, 1], &[])));
    }

    #[test]
    fn a_cancellation_lists_its_ranks() {
        let ranks = [RANK, Rank { serial: 3, ..RANK }];
        let message = cancellation(QUEUE, SessionUid(1), &ranks).message;
        assert_eq!((Vec::from_iter(cancelled_by(&message)), Envelope::of(&message)), (ranks.into(), None));
    }
}
