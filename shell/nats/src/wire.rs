//! The encoding of stream messages. The body is the MQTT payload or the key's value, so an operator can read it with the
//! `nats` CLI. All other fields of an MQTT message are in one header.
//!
//! ```text
//! Mast: 1 <flags> <client kind> <publisher> <expires, ms> <properties, base64> <sessions it was spilled for>
//! Mast: removed                        a deleted key or retained message
//! Mast-Offset: <n>                     a retained message: its log sequence is its own sequence plus n
//! ```
//! Numbers are hexadecimal, `-` stands for none. The first field is the format.
//! JetStream limits headers to 64 KiB, so format 2 puts large properties before the payload, and their length in
//! the header.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use mast_core::ids::{SessionUid, TenantId};
use mast_core::message::{Message, MessageParts, QoS};
use mast_core::store::port::Append;
use mast_core::store::position::Partition;
use mast_core::time::Wall;
use std::sync::Arc;

/// The header that describes a message.
pub const HEAD: &str = "Mast";
/// The header that gives the original sequence of a copy: a retained message's log sequence, or a moved key's revision.
pub const OFFSET: &str = "Mast-Offset";
/// The value of [`HEAD`] in a tombstone.
pub const REMOVED: &str = "removed";

const FORMAT: &str = "1";
const FORMAT_LARGE_PROPS: &str = "2";
/// The most bytes of properties that go into the header.
pub(super) const HEADER_PROPS_MAX: usize = 48_000;
const LOG: u64 = 1;
const RETAIN: u64 = 1 << 1;
const RETAIN_FLAG: u64 = 1 << 2;
const QOS_SHIFT: u32 = 3;

/// A message that was read from a stream.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// The stream sequence.
    pub seq: u64,
    /// The NATS subject.
    pub subject: String,
    /// The value of the [`HEAD`] header.
    pub head: Option<String>,
    /// The value of the [`OFFSET`] header; 0 if it is missing.
    pub offset: u64,
    /// The payload.
    pub body: Bytes,
}

impl Stored {
    /// Whether this is a tombstone.
    #[must_use]
    pub fn is_removal(&self) -> bool {
        self.head.as_deref() == Some(REMOVED)
    }

    /// Whether an erasure has stored this key of the state bucket again.
    pub(crate) const fn is_moved(&self) -> bool {
        self.offset != 0
    }

    /// A key's revision: the sequence at which its value was first stored. Moving the key does not change it.
    pub(crate) const fn revision(&self) -> u64 {
        if self.is_moved() { self.offset } else { self.seq }
    }
}

/// The headers of a message that replaces its subject's previous one. Every write to a bucket has them, for the reason that
/// `log/rollups.rs` gives.
pub(super) fn replacing() -> async_nats::HeaderMap {
    let mut headers = async_nats::HeaderMap::new();
    headers.insert("Nats-Rollup", "sub");
    headers
}

/// Encodes the [`HEAD`] header of an append.
#[must_use]
pub fn head_of(append: &Append) -> String {
    let message = &append.message;
    let mut flags = (message.qos as u64) << QOS_SHIFT;
    for (on, bit) in [(append.log, LOG), (append.retain, RETAIN), (message.retain, RETAIN_FLAG)] {
        flags |= if on { bit } else { 0 };
    }
    let expires = message.expires.map_or_else(|| "-".to_owned(), |at| format!("{:x}", at.0));
    let large = message.stored_props().len() > HEADER_PROPS_MAX;
    let format = if large { FORMAT_LARGE_PROPS } else { FORMAT };
    let mut out = format!("{format} {flags:x} {:x} {:x} {expires} ", message.kind, message.publisher.0);
    if message.stored_props().is_empty() {
        out.push('-');
    } else if large {
        out.push_str(&format!("{:x}", message.stored_props().len()));
    } else {
        STANDARD_NO_PAD.encode_string(message.stored_props(), &mut out);
    }
    out.push(' ');
    match append.spill.as_deref() {
        None => out.push('-'),
        // An empty field would be trimmed from the header. No ID is written with a leading zero.
        Some([]) => out.push_str("00"),
        Some(uids) => {
            let uids: Vec<String> = uids.iter().map(|uid| format!("{:x}", uid.0)).collect();
            out.push_str(&uids.join(","));
        }
    }
    out
}

/// The body that goes with [`head_of`].
pub(super) fn body_of(message: &Message) -> Bytes {
    if message.stored_props().len() > HEADER_PROPS_MAX {
        [message.stored_props(), message.payload()].concat().into()
    } else {
        message.payload_shared()
    }
}

fn hex(field: &str) -> Option<u64> {
    u64::from_str_radix(field, 16).ok()
}

/// The inverse of [`head_of`] and [`body_of`]; `None` if the header is malformed.
#[must_use]
pub fn append_of(head: &str, tenant: TenantId, topic: &str, payload: &[u8]) -> Option<Append> {
    let mut fields = head.split(' ');
    let format = fields.next().filter(|format| [FORMAT, FORMAT_LARGE_PROPS].contains(format))?;
    let flags = hex(fields.next()?)?;
    let kind = hex(fields.next()?)? as u8;
    let publisher = SessionUid(hex(fields.next()?)?);
    let expires = match fields.next()? {
        "-" => None,
        at => Some(Wall(hex(at)?)),
    };
    let (props, payload) = match fields.next()? {
        "-" => (Vec::new(), payload),
        len if format == FORMAT_LARGE_PROPS => {
            let (props, payload) = payload.split_at_checked(usize::try_from(hex(len)?).ok()?)?;
            (props.to_vec(), payload)
        }
        text => (STANDARD_NO_PAD.decode(text).ok()?, payload),
    };
    let spill = match fields.next().unwrap_or_default() {
        "-" => None,
        "" | "00" => Some(Arc::default()),
        uids => Some(uids.split(',').map(|uid| hex(uid).map(SessionUid)).collect::<Option<Arc<[_]>>>()?),
    };
    let mut message = Message::new(&MessageParts {
        tenant,
        qos: QoS::from_bits((flags >> QOS_SHIFT & 3) as u8)?,
        retain: flags & RETAIN_FLAG != 0,
        expires,
        publisher,
        topic,
        props: &props,
        payload,
    });
    Arc::get_mut(&mut message)?.kind = kind;
    let log = flags & LOG != 0;
    let retain = flags & RETAIN != 0;
    Some(Append { message, partition: Partition(0), log, retain, spill })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_message_survives_encoding_and_decoding(
            (qos, flags, kind) in (0u8..3, 0u8..8, any::<u8>()),
            (publisher, expires) in (any::<u64>(), any::<Option<u64>>()),
            props in prop::collection::vec(any::<u8>(), 0..9),
            spill in prop::option::of(prop::collection::vec(prop_oneof![Just(0), any::<u64>()], 0..3)),
        ) {
            let mut message = Message::new(&MessageParts {
                tenant: TenantId(3),
                qos: QoS::from_bits(qos).expect("the QoS is valid"),
                retain: flags & 1 != 0,
                expires: expires.map(Wall),
                publisher: SessionUid(publisher),
                topic: "a/b",
                props: &props,
                payload: b"x",
            });
            Arc::get_mut(&mut message).expect("the message is not shared yet").kind = kind;
            let spill = spill.map(|uids| uids.into_iter().map(SessionUid).collect());
            let (log, retain) = (flags & 2 != 0, flags & 4 != 0);
            let append = Append { message, partition: Partition(0), log, retain, spill };
            let decoded = append_of(&head_of(&append), TenantId(3), "a/b", b"x").expect("the header decodes");
            prop_assert_eq!(&decoded.message, &append.message);
            prop_assert_eq!((decoded.log, decoded.retain, decoded.spill), (log, retain, append.spill));
        }

        #[test]
        fn decoding_an_arbitrary_header_does_not_panic(head in "[0-9a-f -]{0,40}|.*") {
            drop(append_of(&head, TenantId(0), "t", b""));
        }
    }
}
