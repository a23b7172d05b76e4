//! Several MQTT messages in one value: a burst, a telemetry pack, a chunk of an offline queue or an outbox entry. The format is in
//! docs/adr/cluster-formats.md.

use super::names::{Content, Names};
use crate::api::Api;
use crate::wire::{Stored, append_of};
use bytes::{Buf, BufMut};
use mast_core::ids::{SessionUid, TenantId};
use mast_core::message::{Message, MessageParts, QoS};
use mast_core::store::port::{Append, CommittedEntry};
use mast_core::store::position::{Partition, Seq};
use mast_core::time::Wall;

/// The first byte of a pack. The constants below describe the flags byte that starts each message.
const FORMAT: u8 = 1;
/// The message is in the log that session cursors read.
const LOG: u8 = 1;
/// The message replaces the retained message of its topic.
const RETAIN: u8 = 1 << 1;
/// The message's own RETAIN flag.
const RETAIN_FLAG: u8 = 1 << 2;
const QOS_SHIFT: u32 = 3;
/// An expiry time is stored.
const EXPIRES: u8 = 1 << 5;
/// The log sequence is stored, instead of following from the message's index in the pack.
const NUMBERED: u8 = 1 << 6;
/// The message is only for specific sessions, whose IDs are stored. Requires format level 3.
const RESTRICTED: u8 = 1 << 7;
/// The most bytes that a pack adds to each message.
pub(in crate::log) const OVERHEAD: usize = 36;
/// A placeholder tenant ID, for messages that are decoded only to be stored again.
pub const ANY_TENANT: TenantId = TenantId(u32::MAX);

/// The size above which no further message joins a pack.
pub(in crate::log) fn max_bytes(api: &Api) -> usize {
    (api.connection().max_payload() / 2).min(256 << 10)
}

/// Appends a message, with its sequence unless its place in the pack determines that.
pub(in crate::log) fn push(pack: &mut Vec<u8>, seq: Option<Seq>, append: &Append) {
    let message = &append.message;
    if pack.is_empty() {
        pack.put_u8(FORMAT);
    }
    let flags = [
        (append.log, LOG),
        (append.retain, RETAIN),
        (message.retain, RETAIN_FLAG),
        (message.expires.is_some(), EXPIRES),
        (seq.is_some(), NUMBERED),
        (append.spill.is_some(), RESTRICTED),
    ];
    pack.put_u8(
        flags
            .into_iter()
            .fold((message.qos as u8) << QOS_SHIFT, |all, (on, bit)| if on { all | bit } else { all }),
    );
    [seq.map(|seq| seq.0), message.expires.map(|at| at.0), Some(message.publisher.0)]
        .into_iter()
        .flatten()
        .for_each(|number| pack.put_u64(number));
    if let Some(readers) = &append.spill {
        pack.put_u32(readers.len() as u32);
        readers.iter().for_each(|reader| pack.put_u64(reader.0));
    }
    pack.put_u16(message.topic().len() as u16);
    pack.put_u32(message.stored_props().len() as u32);
    pack.put_u32(message.payload().len() as u32);
    [message.topic().as_bytes(), message.stored_props(), message.payload()]
        .into_iter()
        .for_each(|part| pack.put_slice(part));
}

/// Decodes the next message and advances `rest`. `seq` applies unless the message stores its own.
fn take(rest: &mut &[u8], tenant: TenantId, seq: Seq) -> Option<CommittedEntry> {
    let flags = rest.try_get_u8().ok()?;
    let seq = if flags & NUMBERED == 0 { seq } else { Seq(rest.try_get_u64().ok()?) };
    let expires = if flags & EXPIRES == 0 { None } else { Some(Wall(rest.try_get_u64().ok()?)) };
    let publisher = SessionUid(rest.try_get_u64().ok()?);
    let mut spill = None;
    if flags & RESTRICTED != 0 {
        let readers = (0..rest.try_get_u32().ok()?).map(|_| rest.try_get_u64().ok().map(SessionUid));
        spill = Some(readers.collect::<Option<Vec<_>>>()?.into());
    }
    let lengths = [rest.try_get_u16().ok()?.into(), rest.try_get_u32().ok()?, rest.try_get_u32().ok()?];
    let [topic, props, payload] = lengths.map(|length| rest.split_off(..length as usize));
    let qos = QoS::from_bits(flags >> QOS_SHIFT & 3)?;
    let topic = std::str::from_utf8(topic?).ok()?;
    let message = Message::new(&MessageParts {
        tenant,
        qos,
        retain: flags & RETAIN_FLAG != 0,
        expires,
        publisher,
        topic,
        props: props?,
        payload: payload?,
    });
    Some(CommittedEntry {
        seq,
        append: Append {
            message,
            partition: seq.partition(),
            log: flags & LOG != 0,
            retain: flags & RETAIN != 0,
            spill,
        },
    })
}

/// The messages of a pack, up to the first that is malformed.
pub(in crate::log) fn unpack(
    pack: &[u8],
    tenant: TenantId,
    first: Seq,
) -> impl Iterator<Item = CommittedEntry> {
    let mut rest = pack.strip_prefix(&[FORMAT]).unwrap_or_default();
    (first.0..).map_while(move |seq| take(&mut rest, tenant, Seq(seq)))
}

/// Adds the MQTT messages in a message of a partition, if `tenant_of` knows its token.
pub(in crate::log) fn decode(
    partition: Partition,
    stored: &Stored,
    mut tenant_of: impl FnMut(&str) -> Option<TenantId>,
    entries: &mut Vec<CommittedEntry>,
) {
    let seq = Seq::packed(partition, stored.seq, 0);
    match Names::content(&stored.subject) {
        Content::Single { token, topic } => {
            let append = tenant_of(token)
                .and_then(|tenant| append_of(stored.head.as_deref()?, tenant, &topic, &stored.body));
            entries
                .extend(append.map(|append| CommittedEntry { seq, append: Append { partition, ..append } }));
        }
        Content::Burst { token } | Content::Pack { token } => entries.extend(
            tenant_of(token).into_iter().flat_map(|tenant| unpack(&stored.body, tenant, seq).take(Seq::PACK)),
        ),
        Content::Other => {}
    }
}

/// The MQTT messages in a page of one tenant's subjects.
pub(in crate::log) fn decode_all(
    partition: Partition,
    page: &[Stored],
    tenant: TenantId,
) -> Vec<CommittedEntry> {
    let mut entries = Vec::with_capacity(page.len());
    page.iter().for_each(|stored| decode(partition, stored, |_| Some(tenant), &mut entries));
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unpacking_returns_only_complete_messages_even_if_truncated() {
        let parts = MessageParts {
            tenant: TenantId(1),
            qos: QoS::ExactlyOnce,
            retain: true,
            expires: Some(Wall(9)),
            publisher: SessionUid(7),
            topic: "a/b",
            props: &[1, 1],
            payload: b"x",
        };
        let append = Append {
            message: Message::new(&parts),
            partition: Partition(0),
            log: true,
            retain: false,
            spill: Some([SessionUid(5), SessionUid(6)].into()),
        };
        let mut pack = Vec::new();
        [Some(Seq(3)), None].into_iter().for_each(|seq| push(&mut pack, seq, &append));
        assert_eq!(Vec::from_iter(unpack(&pack, TenantId(1), Seq(10)).map(|entry| entry.seq.0)), [3, 11]);
        assert!(
            (0..=pack.len()).flat_map(|end| unpack(&pack[..end], TenantId(1), Seq(0))).all(|entry| entry
                .append
                .message
                == append.message
                && entry.append.spill == append.spill)
        );
    }
}
