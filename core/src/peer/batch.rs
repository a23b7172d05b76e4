//! Batches small unlogged messages for another shard. They are copied into contiguous buffers, so a whole
//! batch needs a few allocations, instead of two per message that the other thread must free.

use crate::field::{Field, Sink, Source};
use crate::ids::{SessionUid, TenantId};
use crate::message::{MessageParts, QoS};
use crate::tenant::mount::{Content, Mount, MountedMessage};
use crate::time::Wall;
use alloc::string::String;
use alloc::vec::Vec;

/// Maximum bytes of payload and properties in a batched message. Larger messages are sent alone, as shared
/// pointers.
pub(crate) const BATCHED_MAX: usize = 4096;
/// A batch is sent once it holds this many bytes.
const FULL_BYTES: usize = 64 * 1024;
/// A batch is sent once it holds this many messages.
const FULL_MESSAGES: usize = 256;

#[derive(Clone, Copy, Debug)]
struct Entry {
    tenant: TenantId,
    qos: QoS,
    retain: bool,
    expires: Option<Wall>,
    publisher: SessionUid,
    /// End of its topic in `topics`.
    topic_end: usize,
    /// End of its properties in `bytes`.
    props_end: usize,
    /// End of its payload in `bytes`.
    payload_end: usize,
}

/// Small unlogged messages for one shard, copied into contiguous buffers.
#[derive(Clone, Debug, Default)]
pub struct RouteBatch {
    topics: String,
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    /// The number of messages in the previous batch, for which the first push reserves room.
    expected: usize,
}

impl RouteBatch {
    /// Appends a copy of a message.
    pub(crate) fn push(&mut self, parts: &MessageParts<'_>) {
        if self.entries.is_empty() {
            self.topics.reserve((self.expected * parts.topic.len()).min(FULL_BYTES));
            self.bytes.reserve((self.expected * (parts.props.len() + parts.payload.len())).min(FULL_BYTES));
            self.entries.reserve_exact(self.expected);
        }
        self.topics.push_str(parts.topic);
        self.bytes.extend_from_slice(parts.props);
        let props_end = self.bytes.len();
        self.bytes.extend_from_slice(parts.payload);
        self.entries.push(Entry {
            tenant: parts.tenant,
            qos: parts.qos,
            retain: parts.retain,
            expires: parts.expires,
            publisher: parts.publisher,
            topic_end: self.topics.len(),
            props_end,
            payload_end: self.bytes.len(),
        });
    }

    /// Returns the batch and leaves an empty one in its place.
    pub(crate) fn take_all(&mut self) -> RouteBatch {
        core::mem::replace(self, RouteBatch { expected: self.len(), ..RouteBatch::default() })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Number of messages in the batch.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Total size of the messages, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len() + self.topics.len()
    }

    /// Whether the batch should be sent now.
    pub(crate) fn is_full(&self) -> bool {
        self.entries.len() >= FULL_MESSAGES || self.size() >= FULL_BYTES
    }

    /// The messages, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = MountedMessage<'_>> {
        let (mut topic_at, mut at) = (0, 0);
        self.entries.iter().map(
            #[inline(always)]
            move |entry| {
                let topic = Mount::new(entry.tenant).mount(&self.topics[topic_at..entry.topic_end]);
                let content = Content {
                    qos: entry.qos,
                    retain: entry.retain,
                    expires: entry.expires,
                    publisher: entry.publisher,
                    props: &self.bytes[at..entry.props_end],
                    payload: &self.bytes[entry.props_end..entry.payload_end],
                };
                topic_at = entry.topic_end;
                at = entry.payload_end;
                MountedMessage::new(topic, content)
            },
        )
    }
}

impl Field for RouteBatch {
    fn put(&self, out: &mut Sink) {
        out.number(self.len() as u64);
        self.iter().for_each(|parts| parts.put(out));
    }
    fn take(from: &mut Source<'_>) -> Option<RouteBatch> {
        let mut batch = RouteBatch::default();
        for _ in 0..from.number()? {
            MessageParts::take(from, |parts| batch.push(parts))?;
        }
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::RouteBatch;
    use crate::ids::{SessionUid, TenantId};
    use crate::message::{MessageParts, QoS};

    #[test]
    fn a_batch_yields_its_messages_in_order() {
        let part = |n: u64, topic, props, payload| MessageParts {
            tenant: TenantId(n as u32),
            qos: QoS::AtLeastOnce,
            retain: n == 2,
            expires: None,
            publisher: SessionUid(n),
            topic,
            props,
            payload,
        };
        let parts = [
            part(1, "a/b", &b""[..], &b"one"[..]),
            part(2, "\u{fc}/x", b"\x01\x01", b""),
            part(3, "c", b"", b"\0\0"),
        ];
        let mut batch = RouteBatch::default();
        parts.iter().for_each(|p| batch.push(p));
        assert_eq!(batch.len(), 3);
        for (out, part) in batch.iter().zip(&parts) {
            assert_eq!(
                (out.tenant, out.retain, out.publisher, out.topic, out.props, out.payload),
                (part.tenant, part.retain, part.publisher, part.topic, part.props, part.payload)
            );
        }
    }
}
