//! An application message as it travels inside the broker: immutable, shared behind an `Arc`.

use crate::field::{Field, Sink, Source};
use crate::ids::{SessionUid, TenantId};
use crate::origin::{self, Origin};
use crate::time::Wall;
use alloc::sync::Arc;
use bytes::Bytes;

/// Quality of service of a PUBLISH or the maximum of a subscription (MQTT 5, 4.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum QoS {
    /// At most once.
    #[default]
    AtMostOnce = 0,
    /// At least once.
    AtLeastOnce = 1,
    /// Exactly once.
    ExactlyOnce = 2,
}

impl QoS {
    /// The level for its two-bit encoding; `None` for 3.
    #[must_use]
    pub const fn from_bits(bits: u8) -> Option<QoS> {
        match bits {
            0 => Some(QoS::AtMostOnce),
            1 => Some(QoS::AtLeastOnce),
            2 => Some(QoS::ExactlyOnce),
            _ => None,
        }
    }
}

/// One published message. Topic, forwardable properties and payload share a single buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The tenant it belongs to; set by the broker and never by a client.
    pub tenant: TenantId,
    /// QoS it was published with.
    pub qos: QoS,
    /// RETAIN flag it was published with.
    pub retain: bool,
    /// When it expires, from Message Expiry Interval and the time of receipt.
    pub expires: Option<Wall>,
    /// The session that published it, for No Local and ordering. Zero for the broker's own messages.
    pub publisher: SessionUid,
    /// Client kind of the publisher (reserved for retention by kind; 0 until then).
    pub kind: u8,
    topic_len: u16,
    props_len: u32,
    /// The topic, [stored properties](Message::stored_props) and payload, in this order.
    body: Bytes,
}

/// What a [`Message`] is built from.
#[derive(Clone, Copy, Debug)]
pub struct MessageParts<'a> {
    /// See [`Message::tenant`].
    pub tenant: TenantId,
    /// See [`Message::qos`].
    pub qos: QoS,
    /// See [`Message::retain`].
    pub retain: bool,
    /// See [`Message::expires`].
    pub expires: Option<Wall>,
    /// See [`Message::publisher`].
    pub publisher: SessionUid,
    /// The tenant-local topic name, at most 65,535 bytes.
    pub topic: &'a str,
    /// Raw MQTT 5 properties that are forwarded unaltered [MQTT-3.3.2-4, -15, -16, -17, -18, -20]. An encoded
    /// [`Origin`] can precede them.
    pub props: &'a [u8],
    /// Application payload.
    pub payload: &'a [u8],
}

impl Message {
    /// Copies `parts` into one shared allocation.
    #[must_use]
    pub fn new(parts: &MessageParts<'_>) -> Arc<Message> {
        let topic = parts.topic.as_bytes();
        let mut body = alloc::vec::Vec::with_capacity(topic.len() + parts.props.len() + parts.payload.len());
        body.extend_from_slice(topic);
        body.extend_from_slice(parts.props);
        body.extend_from_slice(parts.payload);
        Arc::new(Message {
            tenant: parts.tenant,
            qos: parts.qos,
            retain: parts.retain,
            expires: parts.expires,
            publisher: parts.publisher,
            kind: 0,
            topic_len: topic.len() as u16,
            props_len: parts.props.len() as u32,
            body: Bytes::from(body),
        })
    }

    pub(crate) fn with_expiry(&self, expires: Wall) -> Arc<Message> {
        Arc::new(Message { expires: Some(expires), body: self.body.clone(), ..*self })
    }

    /// The tenant-local topic name.
    #[inline]
    #[must_use]
    pub fn topic(&self) -> &str {
        // The bytes came from a `&str`, so they are valid UTF-8 and the fallback is unreachable.
        core::str::from_utf8(self.topic_bytes()).unwrap_or_default()
    }

    /// Like [`Message::topic`], without the cost of checking UTF-8.
    #[inline]
    #[must_use]
    pub fn topic_bytes(&self) -> &[u8] {
        &self.body[..self.topic_len as usize]
    }

    /// Forwardable MQTT 5 properties, raw and validated.
    #[inline]
    #[must_use]
    pub fn props(&self) -> &[u8] {
        origin::split(self.stored_props()).1
    }

    /// Who published it, and when. `None` for `$SYS` messages, and for those that an earlier version stored.
    #[must_use]
    pub fn origin(&self) -> Option<Origin<'_>> {
        Origin::decode(self.stored_props())
    }

    /// The origin and the properties, as [`MessageParts::props`] takes them back.
    #[inline]
    #[must_use]
    pub fn stored_props(&self) -> &[u8] {
        &self.body[self.topic_len as usize..self.topic_len as usize + self.props_len as usize]
    }

    /// Application payload.
    #[inline]
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.body[self.topic_len as usize + self.props_len as usize..]
    }

    /// The payload as a slice that shares this message's allocation.
    #[must_use]
    pub fn payload_shared(&self) -> Bytes {
        self.body.slice(self.topic_len as usize + self.props_len as usize..)
    }

    /// Total bytes of topic, properties and payload. This is the size that limits and quotas count. Only an unusually
    /// long origin adds to it.
    #[inline]
    #[must_use]
    pub fn size(&self) -> usize {
        self.body.len() - self.props_len as usize + origin::counted_len(self.stored_props())
    }

    /// Total bytes of topic, origin, properties and payload.
    #[inline]
    #[must_use]
    pub fn stored_size(&self) -> usize {
        self.body.len()
    }

    /// The borrowed form that [`Message::new`] takes.
    pub(crate) fn parts(&self) -> MessageParts<'_> {
        MessageParts {
            tenant: self.tenant,
            qos: self.qos,
            retain: self.retain,
            expires: self.expires,
            publisher: self.publisher,
            topic: self.topic(),
            props: self.stored_props(),
            payload: self.payload(),
        }
    }

    /// True once `now` has reached the expiry [MQTT-3.3.2-5].
    #[must_use]
    pub fn is_expired(&self, now: Wall) -> bool {
        self.expires.is_some_and(|at| at <= now)
    }
}

/// A recording replaces the payload with filler unless payloads were requested.
impl Field for Message {
    fn put(&self, out: &mut Sink) {
        out.u8(self.kind);
        self.parts().put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<Message> {
        let kind = from.u8()?;
        MessageParts::take(from, |parts| Message { kind, ..Message::clone(&Message::new(parts)) })
    }
}

impl MessageParts<'_> {
    /// See [`Message::size`].
    #[must_use]
    pub fn size(&self) -> usize {
        self.topic.len() + origin::counted_len(self.props) + self.payload.len()
    }

    pub(crate) fn put(&self, out: &mut Sink) {
        let MessageParts { tenant, qos, retain, expires, publisher, topic, props, payload } = self;
        tenant.put(out);
        qos.put(out);
        retain.put(out);
        expires.put(out);
        publisher.put(out);
        out.raw(topic.as_bytes());
        out.raw(props);
        // A snapshot needs the broker's own `$SYS` values, because it compares them with new ones.
        let is_own = out.is_snapshot() && *publisher == SessionUid(0) && topic.starts_with("$SYS/");
        if is_own { out.plain(payload) } else { out.payload(Some(*tenant), payload) }
    }

    /// Reads the next parts and passes them to `make`.
    pub(crate) fn take<T>(from: &mut Source<'_>, mut make: impl FnMut(&MessageParts<'_>) -> T) -> Option<T> {
        let (tenant, qos) = Field::take(from)?;
        let (retain, expires) = Field::take(from)?;
        let publisher = Field::take(from)?;
        let topic = core::str::from_utf8(from.raw()?).ok().filter(|t| t.len() <= usize::from(u16::MAX))?;
        let props = from.raw()?;
        let payload = &from.payload()?;
        Some(make(&MessageParts { tenant, qos, retain, expires, publisher, topic, props, payload }))
    }
}
