//! Wraps a message so that it can wait on another topic, and unwraps it again.
//!
//! The wrapper keeps the payload and the properties. It appends User Properties, a [`DeadLetter`], with the original topic, ID and
//! origin. Three kinds of message are stored like this: dead letters, the copies with which a rewind repeats history, and the
//! messages in a side queue (`side_queue.rs`). [`Cause`] tells them apart.

use super::{Delivery, forwarded};
use crate::codec::{Packet, Place, Property, Props, PropsBuf, Publish, Version};
use crate::conn::message_id;
use crate::dead_letter::{ERASURE_NUMBER, FIELDS, erasure_number_of, fields_of};
use crate::identity::{RESERVED_PREFIX, SIDE_QUEUE_SUFFIX};
use crate::message::{Message, QoS};
use crate::origin::Origin;
use crate::time::{Mono, Wall};
use crate::topic::escape::is_disallowed;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;

/// A longer reason is cut to this many characters.
const MAX_REASON_CHARS: usize = 500;
/// The stored reason of a rewound message.
const NO_REASON: &str = "";
/// The stored time of a message in a side queue.
const NO_TIME: Wall = Wall(0);

/// What a dead letter says about its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter<'a> {
    /// The message's topic.
    pub topic: &'a str,
    /// Why it was rejected.
    pub reason: &'a str,
    /// The message's ID; `None` if it had QoS 0.
    pub id: Option<u128>,
    /// When it was rejected.
    pub time: Wall,
    /// The message's RETAIN flag.
    pub retain: bool,
    /// Who published the message, and when.
    pub origin: Option<Origin<'a>>,
}

/// Why a message is wrapped. The stored format has no field for this, so it follows from the reason and the time.
#[derive(Clone, Copy)]
enum Cause {
    /// The target rejected it.
    Rejected,
    /// A rewind sends it again.
    Rewound,
    /// It waits in the side queue.
    SetAside(SideQueueEntry),
}

impl Cause {
    /// `stored_on` is the topic of the wrapped message, not that of its original.
    fn of(wrapper: &DeadLetter<'_>, stored_on: &str) -> Cause {
        if stored_on.ends_with(SIDE_QUEUE_SUFFIX)
            && let Some(entry) = SideQueueEntry::decode(wrapper.reason)
        {
            return Cause::SetAside(entry);
        }
        let describes_rejection = wrapper.reason != NO_REASON && wrapper.time != NO_TIME;
        if describes_rejection { Cause::Rejected } else { Cause::Rewound }
    }
}

/// What the side queue stores about a message, in place of a reason.
#[derive(Clone, Copy)]
struct SideQueueEntry {
    /// The message's number in the side queue.
    ticket: u64,
    /// The QoS of the original. The wrapped copy always has QoS 1.
    qos: QoS,
}

impl SideQueueEntry {
    fn encode(self) -> String {
        format!("{} {}", self.ticket, self.qos as u8)
    }

    fn decode(text: &str) -> Option<SideQueueEntry> {
        let (ticket, qos) = text.split_once(' ')?;
        let qos = match qos {
            "0" => QoS::AtMostOnce,
            "2" => QoS::ExactlyOnce,
            _ => QoS::AtLeastOnce,
        };
        Some(SideQueueEntry { ticket: ticket.parse().ok()?, qos })
    }
}

impl<'a> DeadLetter<'a> {
    /// The topic on which a connector's dead letters are collected.
    #[must_use]
    pub fn queue_topic(connector: &str) -> String {
        format!("{RESERVED_PREFIX}{connector}/dead")
    }

    /// Whether this is any connector's [`DeadLetter::queue_topic`].
    #[must_use]
    pub fn is_queue_topic(topic: &str) -> bool {
        topic.starts_with(RESERVED_PREFIX) && topic.ends_with("/dead")
    }

    /// The topic that returns a dead letter to its connector.
    #[must_use]
    pub fn retry_topic(connector: &str) -> String {
        format!("{RESERVED_PREFIX}{connector}/retry")
    }

    /// Reads a stored dead letter. `None` if it is another message.
    #[must_use]
    pub fn of(message: &'a Message) -> Option<DeadLetter<'a>> {
        DeadLetter::parse(Props::parse(message.props(), Place::Publish).ok()?)
    }

    /// When a message in a connector's backlog was published. For a wrapped one, that is the time of the original.
    #[must_use]
    pub fn original_time(message: &'a Message) -> Option<Wall> {
        let is_wrapped = message.topic().starts_with(RESERVED_PREFIX);
        let wrapper = if is_wrapped { DeadLetter::of(message) } else { None };
        wrapper.and_then(|wrapper| wrapper.origin).or(message.origin()).map(|origin| origin.time)
    }

    /// The properties with which a stored message is sent to a connector's [retry topic](DeadLetter::retry_topic). It keeps
    /// its ID and origin. `None` if it has no origin.
    #[must_use]
    pub fn props_of_rewound(message: &Message, now: Wall) -> Option<PropsBuf> {
        let origin = message.origin()?;
        let expiry =
            message.expires.map(|at| u32::try_from(at.millis_since(now).div_ceil(1000)).unwrap_or(u32::MAX));
        let mut props = forwarded(Props::parse(message.props(), Place::Publish).ok()?, expiry);
        let (topic, id) = (message.topic(), Some(message_id::of(message.publisher, origin.serial)));
        DeadLetter { topic, reason: NO_REASON, id, time: now, retain: false, origin: Some(origin) }
            .append_to(&mut props);
        Some(props)
    }

    /// The properties with which a message is sent to the side queue.
    pub(super) fn props_of_set_aside(delivery: &Delivery, ticket: u64, now: Mono) -> PropsBuf {
        let Publish { topic, qos, retain, props, .. } = delivery.publish();
        let origin = delivery.origin();
        // A stored QoS 0 message reaches the connector with QoS 1.
        let is_stored_qos0 = origin.is_some_and(|origin| origin.is_stored_qos0);
        let qos = if is_stored_qos0 { QoS::AtMostOnce } else { qos };
        let reason = &SideQueueEntry { ticket, qos }.encode();
        let mut props = forwarded(props, delivery.expiry(now));
        DeadLetter { topic, reason, id: delivery.id(), time: NO_TIME, retain, origin }.append_to(&mut props);
        props
    }

    /// The properties of this dead letter, given those of its message. It does not expire with the message.
    pub(in crate::connector) fn props_after(&self, original: Props<'_>) -> PropsBuf {
        let mut props = forwarded(original, None);
        self.append_to(&mut props);
        props
    }

    /// The PUBLISH of a dead letter's message, given that of the dead letter. `None` if it is malformed.
    pub(in crate::connector) fn original_packet(letter: Bytes, now: Mono) -> Option<Bytes> {
        let Packet::Publish(publish) = super::decode(&letter)? else { return None };
        unwrapped(&Delivery::new(letter.clone(), &publish, now)).map(Delivery::into_packet)
    }

    fn parse(props: Props<'a>) -> Option<DeadLetter<'a>> {
        let [topic, reason, id, time, retain, received, client_id, username] = fields_of(props)?;
        let (id, time) = (u128::from_str_radix(id, 16).ok(), Wall(time.parse().ok()?));
        let origin = received.parse().ok().map(|received| Origin {
            serial: id.unwrap_or_default() as u64,
            erasure_number: erasure_number_of(props).unwrap_or(0),
            ..Origin::new(Wall(received), client_id, Some(username).filter(|name| !name.is_empty()))
        });
        Some(DeadLetter { topic, reason, id, time, retain: retain == "true", origin })
    }

    fn append_to(&self, props: &mut PropsBuf) {
        let id = self.id.map(|id| format!("{id:032x}")).unwrap_or_default();
        // A reason can quote the target, and must be valid MQTT text.
        let reason =
            String::from_iter(self.reason.chars().filter(|c| !is_disallowed(*c)).take(MAX_REASON_CHARS));
        let received = self.origin.map(|origin| origin.time.0.to_string()).unwrap_or_default();
        let client_id = self.origin.map_or("", |origin| origin.client_id);
        let username = self.origin.and_then(|origin| origin.username).unwrap_or_default().replace('\0', "");
        let (time, retain) = (self.time.0.to_string(), self.retain.to_string());
        let values = [self.topic, &reason, &id, &time, &retain, &received, client_id, &username];
        for (name, value) in FIELDS.into_iter().zip(values) {
            props.push(&Property::UserProperty(name, value)).unwrap_or_default();
        }
        if let Some(origin) = self.origin
            && origin.erasure_number != 0
        {
            props
                .push(&Property::UserProperty(ERASURE_NUMBER, &origin.erasure_number.to_string()))
                .unwrap_or_default();
        }
    }
}

/// The original of a wrapped message, as the broker would have delivered it. `None` if the wrapper is malformed.
pub(super) fn unwrapped(returned: &Delivery) -> Option<Delivery> {
    let wrapped = returned.publish();
    let wrapper = DeadLetter::parse(wrapped.props)?;
    let cause = Cause::of(&wrapper, wrapped.topic);
    let DeadLetter { topic, id, retain, origin, .. } = wrapper;
    let is_resent = matches!(cause, Cause::Rejected);
    let side_entry = if let Cause::SetAside(entry) = cause { Some(entry) } else { None };
    let is_stored_qos0 = side_entry.is_some_and(|entry| entry.qos == QoS::AtMostOnce);
    let origin = origin.map(|origin| Origin { is_stored_qos0, ..origin });

    // The broker gives a connector the message's ID in Subscription Identifiers, and its origin before the payload.
    let mut props = original_props(wrapped.props)?;
    for part in message_id::encode(id, origin.is_some()) {
        props.push(&Property::SubscriptionId(part)).ok()?;
    }
    let mut payload = Vec::new();
    if let Some(origin) = origin {
        origin.encode(&mut payload);
    }
    payload.extend_from_slice(wrapped.payload);

    let original = Publish { topic, retain, props: props.as_props(), payload: &payload, ..wrapped };
    let mut packet = Vec::new();
    Packet::Publish(original).encode(Version::V5, &mut packet).ok()?;
    // The topic comes from a User Property, so it may be invalid.
    let is_valid = super::decode(&packet).is_some();
    let ticket = side_entry.map(|entry| entry.ticket);
    is_valid.then(|| Delivery::new(packet.into(), &original, returned.received()).returned(ticket, is_resent))
}

/// The properties of a wrapped message, without the User Properties that the wrapper has appended.
fn original_props(wrapped: Props<'_>) -> Option<PropsBuf> {
    let appended = FIELDS.len() + usize::from(erasure_number_of(wrapped).is_some());
    let mut originals_left = wrapped.user_properties().count() - appended;
    let mut props = PropsBuf::new();
    for property in forwarded(wrapped, wrapped.message_expiry()).as_props().iter() {
        if matches!(property, Property::UserProperty(..)) {
            if originals_left == 0 {
                continue;
            }
            originals_left -= 1;
        }
        props.push(&property).ok()?;
    }
    Some(props)
}
