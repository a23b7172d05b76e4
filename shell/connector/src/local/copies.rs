//! Computes the copies of one message.

use super::StoredCopies;
use crate::record::{id_of, to_lines};
use mast_config::connector::Connector;
use mast_core::codec::{Packet, Property, PropsBuf, Publish, Version};
use mast_core::connector::Delivery;
use mast_core::connector::dispatch::{Outcome, RejectionCause};
use mast_core::message::QoS;
use mast_core::origin::Origin;
use mast_core::time::{Mono, Wall};
use mast_core::topic;
use mast_expression::{Input, Value};
use std::borrow::Cow;

/// A message that has been copied this often is in a loop.
const MAX_HOPS: u8 = 5;
/// The packets for one message may have this many bytes, plus [`MAX_GROWTH`] times its size. Each repeats its properties.
const MAX_BYTES: usize = 512 << 10;
const MAX_GROWTH: usize = 4;

pub(crate) struct MessageCopy<'a> {
    pub topic: String,
    payload: Cow<'a, [u8]>,
}

impl MessageCopy<'_> {
    /// The topic and the payload, for a preview.
    pub fn line(&self) -> Vec<u8> {
        [self.topic.as_bytes(), &self.payload[..]].join(&b' ')
    }
}

/// Builds the copies from the results of the expressions. `routed` is the topic with the route's prefixes applied.
pub(crate) fn of_values<'a>(
    connector: &Connector,
    input: &Input<'a>,
    routed: &str,
    values: &[Value],
) -> Result<Vec<MessageCopy<'a>>, Outcome> {
    let copy = |row: &[Value]| of_row(connector, input, routed, row).map_err(Outcome::unsendable);
    if values.is_empty() {
        return Ok(vec![copy(values)?]);
    }
    values.chunks(connector.mapping.fields().len()).map(copy).collect()
}

fn of_row<'a>(
    connector: &Connector,
    input: &Input<'a>,
    routed: &str,
    row: &[Value],
) -> Result<MessageCopy<'a>, String> {
    let keys = &connector.keys;
    let (computed_topic, content) = row.split_at(usize::from(keys.topic.is_some()));
    let name = match computed_topic.first() {
        None => routed,
        Some(Value::Text(name)) => name.as_str(),
        Some(other) => return Err(format!("topic: the result is {}, not text", other.kind())),
    };
    let shown = &name[..name.floor_char_boundary(200)];
    topic::check_name(name, &topic::Limits::default())
        .map_err(|error| format!("the topic {shown:?} is invalid: {}", error.why()))?;
    if !keys.to.iter().any(|filter| topic::matches(filter, name)) {
        return Err(format!("the topic {shown:?} is outside `to`"));
    }
    let payload: Cow<'a, [u8]> = match content.first() {
        None => Cow::Borrowed(input.publish.payload),
        Some(_) if keys.payload.is_none() => {
            Cow::Owned(Vec::from(to_lines(&connector.mapping.fields()[computed_topic.len()..], content)))
        }
        Some(Value::Text(text)) => Cow::Owned(text.as_bytes().to_vec()),
        Some(Value::Bytes(bytes)) => Cow::Owned(bytes.clone()),
        Some(other) => Cow::Owned(other.to_json().into_bytes()),
    };
    Ok(MessageCopy { topic: name.to_owned(), payload })
}

fn properties(connector: &Connector, original: &Publish<'_>, expiry: Option<u32>) -> PropsBuf {
    let has_same_payload = connector.keys.payload.is_none() && connector.keys.fields.is_empty();
    let kept = original.props.iter().filter(|property| match property {
        Property::SubscriptionId(_) | Property::TopicAlias(_) | Property::MessageExpiry(_) => false,
        Property::PayloadFormat(_) | Property::ContentType(_) => has_same_payload,
        _ => true,
    });
    let mut props = PropsBuf::new();
    for property in kept.chain(expiry.map(Property::MessageExpiry)) {
        // Each was decoded from a packet, so it fits into one.
        props.push(&property).unwrap_or_default();
    }
    props
}

/// Encodes the PUBLISH packets of a batch.
pub(super) struct Packets {
    bytes: Vec<u8>,
    /// Where each packet ends.
    ends: Vec<usize>,
    max_packet: usize,
    /// The origin and payload of the copy that is being encoded.
    payload: Vec<u8>,
}

impl Packets {
    pub const fn new(max_packet: usize) -> Packets {
        Packets { bytes: Vec::new(), ends: Vec::new(), max_packet, payload: Vec::new() }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn ends(&self) -> &[usize] {
        &self.ends
    }

    /// Adds all missing copies of a message and returns their number, or adds none. It adds the work of the expressions to `work`.
    pub fn add(
        &mut self,
        connector: &Connector,
        delivery: &Delivery,
        stored: &StoredCopies,
        now: Mono,
        work: &mut usize,
    ) -> Result<usize, Outcome> {
        // Only expressions read the ID.
        let id = if connector.mapping.is_empty() { String::new() } else { id_of(delivery) };
        let input = Input {
            id: &id,
            tenant: &connector.tenant,
            publish: delivery.publish(),
            origin: delivery.origin(),
        };
        let copies = select(connector, &input, work)?;
        let expiry = delivery.expiry(now);
        if expiry == Some(0) {
            return Err(Outcome::Expired);
        }
        let mut origin = input.origin.unwrap_or(Origin::new(Wall(0), "", None));
        if origin.hops >= MAX_HOPS {
            return Err(Outcome::unsendable(format!(
                "it has been copied {MAX_HOPS} times, so the connectors may form a loop"
            )));
        }
        origin.hops += 1;
        let props = properties(connector, &input.publish, expiry);
        let retain = if connector.is_set("retain") { connector.keys.retain } else { input.publish.retain };
        let start = self.bytes.len();
        let earlier = self.ends.len();
        for (index, copy) in copies.iter().enumerate() {
            if stored.contains(delivery.id(), index) {
                continue;
            }
            self.payload.clear();
            origin.encode(&mut self.payload);
            self.payload.extend_from_slice(&copy.payload);
            let packet = Packet::Publish(Publish {
                dup: false,
                qos: QoS::AtLeastOnce,
                retain,
                topic: &copy.topic,
                // The size of a batch keeps it far below 65,535 packets.
                packet_id: self.ends.len() as u16 + 1,
                props: props.as_props(),
                payload: &self.payload,
            });
            if packet.encoded_len(Version::V5) > self.max_packet
                || self.bytes.len() - start > MAX_BYTES + MAX_GROWTH * delivery.size()
                || packet.encode(Version::V5, &mut self.bytes).is_err()
            {
                self.bytes.truncate(start);
                self.ends.truncate(earlier);
                return Err(Outcome::unsendable("its copies are too large for this broker"));
            }
            self.ends.push(self.bytes.len());
        }
        Ok(self.ends.len() - earlier)
    }
}

fn select<'a>(
    connector: &Connector,
    input: &Input<'a>,
    work: &mut usize,
) -> Result<Vec<MessageCopy<'a>>, Outcome> {
    let (routed, _) = connector.routes.forward(&input.publish).ok_or(Outcome::Skipped)?;
    let is_deletion = input.publish.retain && input.publish.payload.is_empty() && connector.retains_copies();
    let values = if is_deletion {
        // Without the values of `payload` and `fields`, the copy is empty too.
        connector.mapping.apply_to_deletion(usize::from(connector.keys.topic.is_some()), input, work)
    } else {
        connector.mapping.apply(input, work)
    };
    let values = values
        .map_err(|error| Outcome::Rejected(RejectionCause::Expression, error.to_string()))?
        .ok_or(Outcome::Filtered)?;
    if input.size() > connector.keys.max_message_size as usize {
        return Err(Outcome::unsendable("it exceeds max_message_size"));
    }
    let is_stored =
        input.publish.qos > QoS::AtMostOnce || input.origin.is_some_and(|origin| origin.is_stored_qos0);
    if connector.keys.latest && !input.publish.retain && !is_stored {
        return Err(Outcome::unsendable(
            "latest needs keep_qos0=true for QoS 0 messages that are not retained",
        ));
    }
    of_values(connector, input, &routed, &values)
}
