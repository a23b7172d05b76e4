//! Wraps a message in the properties of a dead letter, and unwraps it.

use super::{Delivery, forwarded};
use crate::codec::{Packet, Place, Property, Props, PropsBuf, Publish, Version};
use crate::conn::message_id;
use crate::dead_letter::{ERASURE_NUMBER, FIELDS, erasure_number_of, fields_of};
use crate::identity::{RESERVED_PREFIX, SIDE_QUEUE_SUFFIX};
use crate::message::Message;
use crate::origin::Origin;
use crate::time::{Mono, Wall};
use crate::topic::escape::is_disallowed;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;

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

/// Why a message is wrapped. The format has no field for that, so it is encoded in a [`DeadLetter`]'s `reason` and `time`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// Both fields are set.
    Rejected,
    /// The reason is empty.
    Rewound,
    /// The reason is the ticket and the original QoS, with a space between them. The time is 0.
    SetAside { ticket: u64, had_qos0: bool },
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
        DeadLetter { topic, reason: "", id, time: now, retain: false, origin: Some(origin) }
            .append_to(&mut props);
        Some(props)
    }

    /// The properties with which a message is sent to the side queue.
    pub(super) fn props_of_set_aside(delivery: &Delivery, ticket: u64, now: Mono) -> PropsBuf {
        let Publish { topic, qos, retain, props, .. } = delivery.publish();
        let origin = delivery.origin();
        let qos = if origin.is_some_and(|origin| origin.is_stored_qos0) { 0 } else { qos as u8 };
        let reason = &format!("{ticket} {qos}");
        let mut props = forwarded(props, delivery.expiry(now));
        DeadLetter { topic, reason, id: delivery.id(), time: Wall(0), retain, origin }.append_to(&mut props);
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

    fn decode_cause(&self, reserved_topic: &str) -> Cause {
        if reserved_topic.ends_with(SIDE_QUEUE_SUFFIX)
            && let Some((ticket, qos)) = self.reason.split_once(' ')
            && let Ok(ticket) = ticket.parse()
        {
            return Cause::SetAside { ticket, had_qos0: qos == "0" };
        }
        if self.reason.is_empty() || self.time == Wall(0) { Cause::Rewound } else { Cause::Rejected }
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
        let reason = String::from_iter(self.reason.chars().filter(|c| !is_disallowed(*c)).take(500));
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

/// The original of a wrapped message; `None` if it is malformed.
pub(super) fn unwrapped(returned: &Delivery) -> Option<Delivery> {
    let letter = returned.publish();
    let wrapper = DeadLetter::parse(letter.props)?;
    let cause = wrapper.decode_cause(letter.topic);
    let DeadLetter { topic, id, retain, origin, .. } = wrapper;
    let is_resent = cause == Cause::Rejected;
    let ticket = if let Cause::SetAside { ticket, .. } = cause { Some(ticket) } else { None };
    let is_stored_qos0 = matches!(cause, Cause::SetAside { had_qos0: true, .. });
    let origin = origin.map(|origin| Origin { is_stored_qos0, ..origin });
    let added = FIELDS.len() + usize::from(erasure_number_of(letter.props).is_some());
    let mut own = letter.props.user_properties().count() - added;
    let mut props = PropsBuf::new();
    for property in forwarded(letter.props, letter.props.message_expiry()).as_props().iter() {
        if matches!(property, Property::UserProperty(..)) {
            let Some(left) = own.checked_sub(1) else { continue };
            own = left;
        }
        props.push(&property).ok()?;
    }
    let ids = message_id::encode(id, origin.is_some());
    ids.into_iter().try_for_each(|id| props.push(&Property::SubscriptionId(id))).ok()?;
    let (mut payload, mut packet) = (Vec::new(), Vec::new());
    origin.iter().for_each(|origin| origin.encode(&mut payload));
    payload.extend_from_slice(letter.payload);
    let original = Publish { topic, retain, props: props.as_props(), payload: &payload, ..letter };
    Packet::Publish(original).encode(Version::V5, &mut packet).ok()?;
    super::decode(&packet)
        .is_some()
        .then(|| Delivery::new(packet.into(), &original, returned.received()).returned(ticket, is_resent))
}
