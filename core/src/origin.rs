//! Who published a message, and when the broker received it.
//!
//! A message's stored properties start with its origin, so every format that holds a message holds its origin too:
//!
//! ```text
//! 0 | flags u8 | client ID length u8 | user length u8 | time u48, ms | serial u64 | client ID | user | fields
//! ```
//! Numbers are little-endian. No MQTT property has the identifier 0, so a publisher cannot send an origin.
//!
//! The optional fields are present if a flag says so, from cluster level 6. They start with their total length as a u8, and each
//! is `tag u8 | length u8 | value`. Readers skip unknown tags, so a new field needs no new format.

use crate::identity::CONNECTOR_PREFIX;
use crate::ids::{ConnId, SessionUid};
use crate::time::Wall;
use alloc::vec::Vec;

const MARKER: u8 = 0;
const HEAD_BYTES: usize = 18;
/// A longer name is cut, and ends with [`CUT`].
const MAX_NAME_BYTES: usize = u8::MAX as usize;
const CUT: &str = "…";
/// Limits and quotas count the bytes of an origin beyond these.
const FREE_BYTES: usize = 128;
const STORED_QOS_0: u8 = 1;
const HAS_FIELDS: u8 = 2;
const HISTORY_ONLY: u8 = 4;
/// See [`is_command`]. [`Origin`] omits it, so blanks and copies do not inherit it.
const COMMAND: u8 = 8;
/// The tag of [`Origin::erasure_number`], a u64.
const ERASURE_NUMBER: u8 = 1;
/// The tag of [`Origin::hops`], a u8.
const HOPS: u8 = 2;
/// Follows the origin of a delayed publish while it waits, and precedes its topic. No MQTT property has this identifier.
pub(crate) const DELAYED: u8 = 0xFE;
/// Ends the client ID with which a local connector publishes. Each of its payloads starts with the copy's origin.
pub const COPIES_SUFFIX: &str = "/copies";

/// Who published a message, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin<'a> {
    /// When the broker received it. For a will, when the broker published it.
    pub time: Wall,
    /// The publisher's client ID, cut to 255 bytes.
    pub client_id: &'a str,
    /// The publisher's authenticated user, cut to 255 bytes.
    pub username: Option<&'a str>,
    /// Counts a connection's messages from a random start. With the publisher's session, it identifies the message
    /// wherever it is stored.
    pub serial: u64,
    /// The message has QoS 0, and a [filter](crate::policy::TenantPolicy) asked for it to be stored.
    pub is_stored_qos0: bool,
    /// Only a stream asked for this QoS 0 message to be stored. It is not queued for a client, and no backlog limit counts it.
    pub is_history_only: bool,
    /// The number of its tenant's latest [erasure](crate::erasure) when the broker received it; 0 if there was none.
    pub erasure_number: u64,
    /// How many local connectors have copied the message. A copy has the names and the erasure number of its original.
    pub hops: u8,
}

impl<'a> Origin<'a> {
    /// The origin of a message with the serial number 0.
    #[must_use]
    pub const fn new(time: Wall, client_id: &'a str, username: Option<&'a str>) -> Origin<'a> {
        Origin {
            time,
            client_id,
            username,
            serial: 0,
            is_stored_qos0: false,
            is_history_only: false,
            erasure_number: 0,
            hops: 0,
        }
    }

    /// Appends the encoded form, which the message's properties then follow.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (client_id, username) = (shortened(self.client_id), shortened(self.username.unwrap_or_default()));
        let len = |(kept, suffix): (&str, &str)| (kept.len() + suffix.len()) as u8;
        let mut head = [MARKER; HEAD_BYTES];
        (head[2], head[3]) = (len(client_id), len(username));
        self.stamp(&mut head);
        out.extend_from_slice(&head);
        for part in [client_id.0, client_id.1, username.0, username.1] {
            if !part.is_empty() {
                out.extend_from_slice(part.as_bytes());
            }
        }
        if self.has_fields() {
            let start = out.len();
            out.push(0);
            if self.erasure_number != 0 {
                out.extend_from_slice(&[ERASURE_NUMBER, 8]);
                out.extend_from_slice(&self.erasure_number.to_le_bytes());
            }
            if self.hops != 0 {
                out.extend_from_slice(&[HOPS, 1, self.hops]);
            }
            out[start] = (out.len() - start - 1) as u8;
        }
    }

    /// Whether its encoded form has optional fields.
    #[must_use]
    pub const fn has_fields(&self) -> bool {
        self.erasure_number != 0 || self.hops != 0
    }

    /// Writes the fields that differ between a publisher's messages.
    #[inline(always)]
    fn stamp(&self, head: &mut [u8; HEAD_BYTES]) {
        head[1] = if self.is_stored_qos0 { STORED_QOS_0 } else { 0 };
        head[1] |= if self.has_fields() { HAS_FIELDS } else { 0 };
        head[1] |= if self.is_history_only { HISTORY_ONLY } else { 0 };
        head[4..10].copy_from_slice(&self.time.0.to_le_bytes()[..6]);
        head[10..].copy_from_slice(&self.serial.to_le_bytes());
    }

    /// Reads the origin at the start of stored properties. `None` if they have none.
    #[must_use]
    pub fn decode(stored: &'a [u8]) -> Option<Origin<'a>> {
        let (head, rest) = split(stored).0.split_first_chunk::<HEAD_BYTES>()?;
        let (client_id, rest) = rest.split_at(head[2].into());
        let (username, fields) = rest.split_at(head[3].into());
        let mut time = [0; 8];
        time[..6].copy_from_slice(&head[4..10]);
        Some(Origin {
            time: Wall(u64::from_le_bytes(time)),
            client_id: core::str::from_utf8(client_id).ok()?,
            username: Some(core::str::from_utf8(username).ok()?).filter(|name| !name.is_empty()),
            serial: serial(stored)?,
            is_stored_qos0: is_stored_qos0(stored),
            is_history_only: is_history_only(stored),
            erasure_number: field(fields, ERASURE_NUMBER)
                .and_then(|value| value.try_into().ok())
                .map_or(0, u64::from_le_bytes),
            hops: field(fields, HOPS).and_then(|value| value.first().copied()).unwrap_or(0),
        })
    }
}

/// Whether a payload can start with the origin of a copy. It rules out most publishes without a look at their session.
#[inline]
pub(crate) fn may_be_copy(payload: &[u8]) -> bool {
    matches!(payload, [MARKER, flags, ..] if flags & HAS_FIELDS != 0)
}

/// Whether a local connector publishes its copies with this client ID.
pub(crate) fn publishes_copies(client_id: &str) -> bool {
    client_id.strip_prefix(CONNECTOR_PREFIX).is_some_and(|name| name.ends_with(COPIES_SUFFIX))
}

/// Removes the origin from the payload of a local connector's copy. `None` for every other publisher.
pub(crate) fn take_from_copy<'a>(client_id: &str, payload: &mut &'a [u8]) -> Option<Origin<'a>> {
    if !publishes_copies(client_id) {
        return None;
    }
    let whole: &'a [u8] = payload;
    let origin = Origin::decode(whole)?;
    *payload = split(whole).1;
    Some(origin)
}

/// The value of an optional field. `fields` is empty, or starts with its length.
fn field(fields: &[u8], wanted: u8) -> Option<&[u8]> {
    let mut rest = fields.get(1..)?;
    while let [tag, len, tail @ ..] = rest {
        let (value, next) = tail.split_at_checked((*len).into())?;
        if *tag == wanted {
            return Some(value);
        }
        rest = next;
    }
    None
}

/// Builds the stored properties of the messages that clients publish. Consecutive messages of one connection reuse the
/// encoded names.
#[derive(Debug, Default)]
pub(crate) struct PropsScratch {
    bytes: Vec<u8>,
    /// The publisher whose origin `bytes` starts with, and the length of that origin.
    origin: Option<((ConnId, SessionUid), usize)>,
    /// The erasure number in that origin.
    erasure_number: u64,
}

impl PropsScratch {
    /// The properties that were built last.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Reuses the origin that was built last for its publisher's next message.
    #[inline]
    pub fn set_serial(&mut self, publisher: (ConnId, SessionUid), serial: u64) {
        debug_assert_eq!(self.origin, Some((publisher, self.bytes.len())));
        if let Some(head) = self.bytes.first_chunk_mut::<HEAD_BYTES>() {
            head[10..].copy_from_slice(&serial.to_le_bytes());
        }
    }

    /// Starts properties without an origin.
    pub fn start(&mut self) -> &mut Vec<u8> {
        self.origin = None;
        self.bytes.clear();
        &mut self.bytes
    }

    /// Starts properties with an origin. A publisher's names never change.
    #[inline(always)]
    pub fn start_with(&mut self, publisher: (ConnId, SessionUid), origin: Origin<'_>) -> &mut Vec<u8> {
        match (self.origin, self.bytes.first_chunk_mut::<HEAD_BYTES>()) {
            (Some((known, len)), Some(head))
                if known == publisher && self.erasure_number == origin.erasure_number =>
            {
                origin.stamp(head);
                self.bytes.truncate(len);
            }
            _ => {
                origin.encode(self.start());
                self.erasure_number = origin.erasure_number;
                self.origin = Some((publisher, self.bytes.len()));
            }
        }
        &mut self.bytes
    }
}

#[inline]
pub(crate) fn shortened(name: &str) -> (&str, &str) {
    if name.len() <= MAX_NAME_BYTES {
        (name, "")
    } else {
        (&name[..name.floor_char_boundary(MAX_NAME_BYTES - CUT.len())], CUT)
    }
}

/// Divides stored properties into the encoded origin, which can be empty, and the MQTT properties.
#[inline]
pub(crate) fn split(stored: &[u8]) -> (&[u8], &[u8]) {
    let [MARKER, flags, client_id, username, ..] = *stored else { return (&[], stored) };
    let mut len = HEAD_BYTES + usize::from(client_id) + usize::from(username);
    if flags & HAS_FIELDS != 0 {
        len += 1 + usize::from(stored.get(len).copied().unwrap_or(0));
    }
    stored.split_at_checked(len).unwrap_or((&[], stored))
}

/// The topic on which a waiting message will be published. `None` unless it is a delayed publish.
pub(crate) fn delayed_topic(stored: &[u8]) -> Option<&str> {
    let (len, rest) = split(stored).1.strip_prefix(&[DELAYED])?.split_first_chunk()?;
    core::str::from_utf8(rest.get(..u32::from_be_bytes(*len) as usize)?).ok()
}

/// The bytes of stored properties that limits and quotas count.
#[inline]
pub(crate) fn counted_len(stored: &[u8]) -> usize {
    stored.len() - split(stored).0.len().min(FREE_BYTES)
}

/// [`Origin::serial`], without checking the names.
pub(crate) fn serial(stored: &[u8]) -> Option<u64> {
    split(stored).0.get(10..HEAD_BYTES)?.try_into().ok().map(u64::from_le_bytes)
}

/// [`Origin::is_stored_qos0`], without checking the names.
#[inline]
pub(crate) fn is_stored_qos0(stored: &[u8]) -> bool {
    matches!(stored, [MARKER, flags, ..] if flags & STORED_QOS_0 != 0)
}

/// [`Origin::is_history_only`], without checking the names.
#[inline]
#[must_use]
pub fn is_history_only(stored: &[u8]) -> bool {
    matches!(stored, [MARKER, flags, ..] if flags & HISTORY_ONLY != 0)
}

/// Whether the publisher has asked for [receipts](crate::receipt) while its tenant had them turned on.
#[inline]
pub(crate) fn is_command(stored: &[u8]) -> bool {
    matches!(stored, [MARKER, flags, ..] if flags & COMMAND != 0)
}

/// Makes [`is_command`] true, if the stored properties have an origin.
pub(crate) fn mark_as_command(stored: &mut [u8]) {
    if let [MARKER, flags, ..] = stored {
        *flags |= COMMAND;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(origin: &Origin<'_>, props: &[u8]) -> Vec<u8> {
        let mut stored = Vec::new();
        origin.encode(&mut stored);
        stored.extend_from_slice(props);
        stored
    }

    #[test]
    fn an_origin_round_trips_in_front_of_the_properties() {
        for (username, is_stored_qos0) in [(None, true), (Some("zoë"), false)] {
            let origin = Origin {
                serial: u64::MAX - 1,
                is_stored_qos0,
                ..Origin::new(Wall(1_800_000_000_123), "c", username)
            };
            let stored = encoded(&origin, &[1, 1]);
            assert_eq!(Origin::decode(&stored), Some(origin));
            assert_eq!((split(&stored).1, counted_len(&stored)), (&[1, 1][..], 2));
        }
    }

    #[test]
    fn unknown_fields_are_skipped_and_truncated_ones_are_no_origin() {
        let origin = Origin { erasure_number: 7, ..Origin::new(Wall(1), "c", Some("u")) };
        let mut stored = encoded(&origin, &[1, 1]);
        let at = HEAD_BYTES + 2;
        stored[at] += 3;
        stored.splice(at + 1..at + 1, [200, 1, ERASURE_NUMBER]);
        assert_eq!((Origin::decode(&stored), split(&stored).1), (Some(origin), &[1, 1][..]));
        for len in 0..stored.len() - 2 {
            assert_eq!(Origin::decode(&stored[..len]), None);
        }
    }

    #[test]
    fn a_repeated_origin_differs_only_in_its_serial() {
        let mut scratch = PropsScratch::default();
        let publisher = (ConnId { idx: 0, generation: 0 }, SessionUid(1));
        let origin = Origin::new(Wall(5), "c", Some("u"));
        scratch.start_with(publisher, origin);
        scratch.set_serial(publisher, u64::MAX);
        assert_eq!(Origin::decode(scratch.bytes()), Some(Origin { serial: u64::MAX, ..origin }));
    }

    #[test]
    fn only_a_local_connector_can_send_an_origin() {
        for erasure_number in [0, 7] {
            let origin = Origin { erasure_number, hops: 3, ..Origin::new(Wall(1), "c", None) };
            let sent = encoded(&origin, b"on");
            let mut payload = &sent[..];
            assert!(may_be_copy(payload));
            for other in ["a/copies", "$connector/copies", "$connector/a"] {
                assert_eq!(take_from_copy(other, &mut payload), None);
            }
            assert_eq!(take_from_copy("$connector/a/copies", &mut payload), Some(origin));
            assert_eq!(payload, b"on");
        }
    }

    #[test]
    fn properties_without_an_origin_are_left_whole() {
        for stored in [&[][..], &[1, 1], &[0, 0, 9, 9, 1]] {
            assert_eq!((Origin::decode(stored), split(stored).1), (None, stored));
        }
    }

    #[test]
    fn long_names_are_marked_as_cut_and_counted() {
        let name = "é".repeat(30_000);
        let stored = encoded(&Origin::new(Wall(1), &name, Some(&name)), &[]);
        let origin = Origin::decode(&stored).expect("an origin");
        assert_eq!(origin.client_id.strip_suffix(CUT), Some(&*"é".repeat(126)));
        assert_eq!(origin.username, Some(origin.client_id));
        assert_eq!(counted_len(&stored), HEAD_BYTES + 2 * 255 - FREE_BYTES);
    }

    #[test]
    fn reused_properties_keep_nothing_of_an_earlier_message_or_publisher() {
        let mut scratch = PropsScratch::default();
        for (serial, (idx, name)) in
            (0..).zip([(0, "ann"), (0, "ann"), (1, "robert"), (0, "ann"), (0, "ann")])
        {
            let origin = Origin {
                serial,
                is_stored_qos0: serial % 2 == 0,
                erasure_number: serial / 2,
                ..Origin::new(Wall(serial), name, Some(name))
            };
            let props = scratch.start_with((ConnId { idx, generation: 0 }, SessionUid(1)), origin);
            assert_eq!((Origin::decode(props), split(props).1), (Some(origin), &[][..]));
            props.extend_from_slice(&[1, 1]);
        }
        assert!(scratch.start().is_empty());
    }
}
