//! An incremental MQTT parser that separates the bytes that may be recorded from those that may not:
//! payloads, authentication data and an unexpected CONNECT. The input may be split at any point.

use crate::codec::{PacketType, Place, Version, prop_id};
use crate::ids::ConnId;
use alloc::vec::Vec;

/// The class of a range of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// The bytes may be recorded.
    Plain,
    /// Only their length may be recorded.
    Blank,
    /// Like `Blank`, in a payload that is not valid UTF-8. That can affect the broker's payload format check.
    Broken,
}

/// An element of a packet's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Item {
    /// A packet identifier.
    Id,
    /// The topic of a PUBLISH, followed by its packet identifier.
    Topic,
    /// A reason code or a flags byte.
    Code,
    /// Reason codes, up to the end of the packet.
    Codes,
    /// Properties, with their length.
    Props,
    /// Filters with their options, up to the end of the packet.
    Filters,
    /// Filters without options, up to the end of the packet.
    Names,
    /// The payload.
    Payload,
}

/// The items of a packet, in order.
fn items(packet: PacketType, v5: bool) -> &'static [Item] {
    use Item::{Code, Codes, Filters, Id, Names, Payload, Props, Topic};
    match (packet, v5) {
        (PacketType::Publish, true) => &[Topic, Props, Payload],
        (PacketType::Publish, false) => &[Topic, Payload],
        (PacketType::PubAck | PacketType::PubRec | PacketType::PubRel | PacketType::PubComp, true) => {
            &[Id, Code, Props]
        }
        (PacketType::PubAck | PacketType::PubRec | PacketType::PubRel | PacketType::PubComp, false) => &[Id],
        (PacketType::Subscribe, true) => &[Id, Props, Filters],
        (PacketType::Subscribe, false) => &[Id, Filters],
        (PacketType::Unsubscribe, true) => &[Id, Props, Names],
        (PacketType::Unsubscribe, false) => &[Id, Names],
        (PacketType::SubAck | PacketType::UnsubAck, true) => &[Id, Props, Codes],
        (PacketType::SubAck, false) => &[Id, Codes],
        (PacketType::UnsubAck, false) => &[Id],
        (PacketType::ConnAck, true) => &[Code, Code, Props],
        (PacketType::ConnAck, false) => &[Code, Code],
        (PacketType::Disconnect | PacketType::Auth, true) => &[Code, Props],
        (PacketType::Disconnect | PacketType::Auth, false) => &[],
        // A second CONNECT is refused regardless of its content. The others have no body.
        (PacketType::Connect | PacketType::PingReq | PacketType::PingResp, _) => &[],
    }
}

const fn place(packet: PacketType) -> Place {
    match packet {
        PacketType::Connect => Place::Connect,
        PacketType::ConnAck => Place::ConnAck,
        PacketType::Publish => Place::Publish,
        PacketType::Subscribe => Place::Subscribe,
        PacketType::SubAck => Place::SubAck,
        PacketType::Unsubscribe => Place::Unsubscribe,
        PacketType::UnsubAck => Place::UnsubAck,
        PacketType::Disconnect => Place::Disconnect,
        PacketType::Auth => Place::Auth,
        PacketType::PubAck
        | PacketType::PubRec
        | PacketType::PubRel
        | PacketType::PubComp
        | PacketType::PingReq
        | PacketType::PingResp => Place::Ack,
    }
}

/// What the parser expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum At {
    /// The first byte of a packet.
    Type,
    /// The remaining length.
    Length,
    /// The start of an item, or the rest of its length prefix.
    Item,
    /// The identifier of a property.
    Property,
    /// The length of a string or binary property value. With `pair`, this is a User Property's name and its
    /// value follows.
    Text { part: Part, pair: bool },
    /// A property value that is a variable byte integer.
    Number,
    /// The options of a filter.
    Options,
    /// `n` bytes of the same class.
    Run { n: usize, part: Part, then: Then },
    /// The rest of a packet whose start was not seen.
    Unknown,
    /// The broker closes the connection at this point and ignores the rest. That is blanked, because after a
    /// length that was too small it may be a payload.
    Lost,
}

/// What follows a run of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    /// The next item.
    Item,
    /// The same item again.
    Again,
    /// The options of a filter.
    Options,
    /// A property.
    Property,
    /// The value of a user property.
    Value,
}

/// The parser for one direction of a connection, after its CONNECT.
#[derive(Clone, Debug)]
pub(crate) struct Stream {
    /// Payloads may be recorded.
    payloads: bool,
    v5: bool,
    at: At,
    first: u8,
    /// Remaining bytes of the current packet.
    left: usize,
    /// Its remaining items.
    items: &'static [Item],
    /// The value of `left` at the end of its properties.
    props_end: usize,
    /// The number being parsed. `digits` counts its bytes so far.
    number: usize,
    digits: u32,
    text: Text,
}

impl Stream {
    pub fn new(version: Version, payloads: bool) -> Stream {
        Stream {
            payloads,
            v5: version.is_v5(),
            at: At::Type,
            first: 0,
            left: 0,
            items: &[],
            props_end: 0,
            number: 0,
            digits: 0,
            text: Text::default(),
        }
    }

    /// A stream whose next `n` bytes are unknown and are followed by the start of a packet.
    pub fn behind(n: usize, version: Version) -> Stream {
        Stream { at: if n > 0 { At::Unknown } else { At::Type }, left: n, ..Stream::new(version, false) }
    }

    /// Parses the next bytes of the stream and calls `f` for each part.
    pub fn walk<'a>(&mut self, bytes: &'a [u8], mut f: impl FnMut(Part, &'a [u8])) {
        let (mut from, mut at, mut last) = (0, 0, Part::Plain);
        while at < bytes.len() {
            let (n, part) = self.next(&bytes[at..]);
            if part != last && at > from {
                f(last, &bytes[from..at]);
                from = at;
            }
            last = part;
            at += n;
        }
        if at > from {
            f(last, &bytes[from..at]);
        }
    }

    /// Parses the start of `rest`, which must not be empty. Returns the number of bytes consumed and their
    /// class.
    fn next(&mut self, rest: &[u8]) -> (usize, Part) {
        let byte = rest[0];
        match self.at {
            At::Lost => return (rest.len(), Part::Blank),
            At::Type => {
                self.first = byte;
                self.expect(At::Length);
                return (1, Part::Plain);
            }
            At::Length => {
                match self.varint(byte) {
                    Some(true) => self.begin_body(),
                    Some(false) => {}
                    None => self.at = At::Lost,
                }
                return (1, Part::Plain);
            }
            _ => {}
        }
        let (n, part) = self.body(rest, byte);
        self.left -= n;
        if self.at == At::Property && self.left <= self.props_end {
            // The last property may have run past the end of the properties.
            if self.left == self.props_end { self.continue_with(Then::Item) } else { self.at = At::Lost }
        }
        if self.left == 0 && self.at != At::Lost {
            self.end_packet();
        }
        (n, part)
    }

    fn packet(&self) -> Option<PacketType> {
        PacketType::of_first_byte(self.first)
    }

    fn begin_body(&mut self) {
        self.left = self.number;
        self.text = Text::default();
        // MQTT 3.1 allows DUP in packets other than PUBLISH.
        let flags =
            |packet: PacketType| self.first & if self.v5 { 0xFF } else { 0xF7 } == packet.first_byte();
        let packet = self.packet().filter(|packet| *packet == PacketType::Publish || flags(*packet));
        let next = match packet {
            Some(PacketType::PingReq | PacketType::PingResp | PacketType::Auth) if self.left == 0 => At::Type,
            Some(packet) if self.left > 0 => {
                self.items = items(packet, self.v5);
                At::Item
            }
            Some(_) | None => At::Lost,
        };
        self.expect(next);
    }

    fn end_packet(&mut self) {
        let whole = matches!(self.at, At::Item | At::Property | At::Unknown) && self.digits == 0;
        // Bytes after a DISCONNECT are ignored too.
        let last = self.packet() == Some(PacketType::Disconnect);
        self.expect(if last || !whole { At::Lost } else { At::Type });
    }

    fn body(&mut self, rest: &[u8], byte: u8) -> (usize, Part) {
        match self.at {
            At::Item => return self.item(rest, byte),
            At::Run { n, part, then } => {
                let taken = n.min(self.left).min(rest.len());
                self.run(n - taken, part, then);
                return (taken, part);
            }
            At::Unknown => return (self.left.min(rest.len()), Part::Blank),
            At::Property => self.property(byte),
            At::Text { part, pair } => {
                if self.push_u16_byte(byte) {
                    self.run_within(self.props_end, part, if pair { Then::Value } else { Then::Property });
                }
            }
            At::Number => match self.varint(byte) {
                Some(true) => self.expect(At::Property),
                Some(false) => {}
                None => self.at = At::Lost,
            },
            // Higher values are invalid options, and may be text from a payload.
            At::Options if byte < 0x30 => self.continue_with(Then::Again),
            At::Options => self.at = At::Lost,
            At::Type | At::Length | At::Lost => {}
        }
        (1, Part::Plain)
    }

    fn item(&mut self, rest: &[u8], byte: u8) -> (usize, Part) {
        let Some(item) = self.items.first() else {
            // The packet is longer than its type allows.
            self.at = At::Lost;
            return (1, Part::Blank);
        };
        // No valid code is a printable ASCII character.
        let is_code = !(0x20..0x80).contains(&byte);
        match item {
            Item::Id => self.run(1, Part::Plain, Then::Item),
            Item::Code if is_code => self.continue_with(Then::Item),
            Item::Codes if is_code => {}
            Item::Code | Item::Codes => self.at = At::Lost,
            Item::Topic => {
                if self.push_u16_byte(byte) {
                    self.number += if self.first & 0x06 == 0 { 0 } else { 2 };
                    self.run_within(0, Part::Plain, Then::Item);
                }
            }
            Item::Filters | Item::Names => {
                if self.push_u16_byte(byte) {
                    let then = if *item == Item::Names { Then::Again } else { Then::Options };
                    self.run_within(0, Part::Plain, then);
                }
            }
            Item::Props => match self.varint(byte) {
                Some(true) if self.number < self.left => {
                    self.props_end = self.left - 1 - self.number;
                    self.expect(At::Property);
                }
                Some(false) => {}
                Some(true) | None => self.at = At::Lost,
            },
            Item::Payload => {
                let n = self.left.min(rest.len());
                if self.payloads {
                    return (n, Part::Plain);
                }
                let broken = self.text.is_broken(&rest[..n], n == self.left);
                return (n, if broken { Part::Broken } else { Part::Blank });
            }
        }
        (1, Part::Plain)
    }

    fn property(&mut self, id: u8) {
        if !self.packet().is_some_and(|packet| place(packet).allows(id)) {
            self.at = At::Lost;
            return;
        }
        let text = |part, pair| At::Text { part, pair };
        let fixed = |n| At::Run { n, part: Part::Plain, then: Then::Property };
        self.expect(match id {
            prop_id::AUTH_DATA => text(Part::Blank, false),
            prop_id::USER_PROPERTY => text(Part::Plain, true),
            prop_id::SUBSCRIPTION_ID => At::Number,
            prop_id::PAYLOAD_FORMAT
            | prop_id::REQUEST_PROBLEM_INFO
            | prop_id::REQUEST_RESPONSE_INFO
            | prop_id::MAXIMUM_QOS
            | prop_id::RETAIN_AVAILABLE
            | prop_id::WILDCARD_AVAILABLE
            | prop_id::SUBSCRIPTION_ID_AVAILABLE
            | prop_id::SHARED_AVAILABLE => fixed(1),
            prop_id::SERVER_KEEP_ALIVE
            | prop_id::RECEIVE_MAXIMUM
            | prop_id::TOPIC_ALIAS_MAXIMUM
            | prop_id::TOPIC_ALIAS => fixed(2),
            prop_id::MESSAGE_EXPIRY
            | prop_id::SESSION_EXPIRY
            | prop_id::WILL_DELAY
            | prop_id::MAXIMUM_PACKET_SIZE => fixed(4),
            _ => text(Part::Plain, false),
        });
    }

    /// Expects as many bytes as the length just parsed, if they fit before the last `end` bytes of the
    /// packet.
    fn run_within(&mut self, end: usize, part: Part, then: Then) {
        if self.number + end < self.left {
            self.run(self.number, part, then);
        } else {
            self.at = At::Lost;
        }
    }

    /// Expects `n` bytes of one class, followed by `then`.
    fn run(&mut self, n: usize, part: Part, then: Then) {
        if n > 0 {
            self.at = At::Run { n, part, then };
        } else {
            self.continue_with(then);
        }
    }

    fn continue_with(&mut self, then: Then) {
        if then == Then::Item {
            self.items = self.items.get(1..).unwrap_or_default();
        }
        self.expect(match then {
            Then::Item | Then::Again => At::Item,
            Then::Options => At::Options,
            Then::Property => At::Property,
            Then::Value => At::Text { part: Part::Plain, pair: false },
        });
    }

    fn expect(&mut self, at: At) {
        (self.at, self.number, self.digits) = (at, 0, 0);
    }

    /// Adds a byte to a variable byte integer. Returns true once it is complete, or `None` if it is too long.
    fn varint(&mut self, byte: u8) -> Option<bool> {
        self.number |= usize::from(byte & 0x7F) << (7 * self.digits);
        self.digits += 1;
        if byte < 0x80 { Some(true) } else { (self.digits < 4).then_some(false) }
    }

    fn push_u16_byte(&mut self, byte: u8) -> bool {
        self.number = self.number << 8 | usize::from(byte);
        self.digits += 1;
        self.digits == 2
    }
}

/// An incremental UTF-8 validator.
#[derive(Clone, Debug, Default)]
struct Text {
    /// The first bytes of a character that is split between pieces.
    cut: [u8; 4],
    len: usize,
    broken: bool,
}

impl Text {
    /// Validates the next piece. Returns true once the text is known to be invalid.
    fn is_broken(&mut self, mut piece: &[u8], last: bool) -> bool {
        while let Some((&byte, rest)) = piece.split_first()
            && self.len > 0
            && !self.broken
        {
            self.cut[self.len] = byte;
            self.len += 1;
            piece = rest;
            match core::str::from_utf8(&self.cut[..self.len]) {
                Ok(_) => self.len = 0,
                Err(error) => self.broken = error.error_len().is_some(),
            }
        }
        if !self.broken
            && self.len == 0
            && let Err(error) = core::str::from_utf8(piece)
        {
            let cut = &piece[error.valid_up_to()..];
            self.broken = error.error_len().is_some();
            if !self.broken {
                self.len = cut.len();
                self.cut[..cut.len()].copy_from_slice(cut);
            }
        }
        self.broken |= last && self.len > 0;
        self.broken
    }
}

/// The parsers for a shard's connections, by slot.
#[derive(Debug, Default)]
pub(crate) struct Streams(Vec<Option<(u32, Stream)>>);

impl Streams {
    pub fn open(&mut self, conn: ConnId, stream: Stream) {
        let at = conn.idx as usize;
        if self.0.len() <= at {
            self.0.resize_with(at + 1, || None);
        }
        self.0[at] = Some((conn.generation, stream));
    }

    pub fn of(&mut self, conn: ConnId) -> Option<&mut Stream> {
        let (generation, stream) = self.0.get_mut(conn.idx as usize)?.as_mut()?;
        (*generation == conn.generation).then_some(stream)
    }

    pub fn close(&mut self, conn: ConnId) {
        if self.of(conn).is_some() {
            self.0[conn.idx as usize] = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Ack, Auth, Packet, Property, Props, PropsBuf, Publish, Reason};
    use crate::message::QoS;

    fn put(out: &mut Vec<u8>, version: Version, packet: &Packet<'_>) {
        packet.encode(version, out).expect("it fits");
    }

    fn publish<'a>(topic: &'a str, qos: QoS, props: Props<'a>, payload: &'a [u8]) -> Packet<'a> {
        let packet_id = if qos > QoS::AtMostOnce { 7 } else { 0 };
        Packet::Publish(Publish { dup: false, qos, retain: false, topic, packet_id, props, payload })
    }

    /// The stream with `.` for each blank byte and `!` for each broken one.
    fn shown(version: Version, payloads: bool, bytes: &[u8], step: usize) -> Vec<u8> {
        let mut stream = Stream::new(version, payloads);
        let mut out = Vec::new();
        for piece in bytes.chunks(step) {
            stream.walk(piece, |part, bytes| match part {
                Part::Plain => out.extend_from_slice(bytes),
                Part::Blank => out.resize(out.len() + bytes.len(), b'.'),
                Part::Broken => out.resize(out.len() + bytes.len(), b'!'),
            });
        }
        out
    }

    /// The parser's state after these bytes.
    fn end(version: Version, bytes: &[u8]) -> At {
        let mut stream = Stream::new(version, false);
        stream.walk(bytes, |_, _| {});
        stream.at
    }

    #[test]
    fn payloads_and_secrets_are_blanked_however_the_input_is_split() {
        let mut props = PropsBuf::new();
        props.push(&Property::PayloadFormat(1)).expect("room");
        props.push(&Property::UserProperty("k", "v")).expect("room");
        let mut auth = PropsBuf::new();
        auth.push(&Property::AuthMethod("JWT")).expect("room");
        auth.push(&Property::AuthData(b"SECRET")).expect("room");
        auth.push(&Property::UserProperty("who", "me")).expect("room");
        for version in Version::ALL {
            let (none, v5) = (Props::EMPTY, version.is_v5());
            let props = if v5 { props.as_props() } else { none };
            let long = b"SECRET".repeat(50);
            let mut bytes = Vec::new();
            put(&mut bytes, version, &publish("a/b", QoS::AtMostOnce, none, b"SECRET"));
            put(&mut bytes, version, &Packet::PingReq);
            put(&mut bytes, version, &publish("a/b", QoS::ExactlyOnce, props, b""));
            put(&mut bytes, version, &publish("c", QoS::AtLeastOnce, props, "SECRET \u{20ac} S".as_bytes()));
            let ack = Ack { packet_id: 9, reason: Reason::SUCCESS, props: none };
            put(&mut bytes, version, &Packet::PubAck(ack));
            put(&mut bytes, version, &publish("d", QoS::AtMostOnce, props, &long));
            if v5 {
                let auth = Auth { reason: Reason::REAUTHENTICATE, props: auth.as_props() };
                put(&mut bytes, version, &Packet::Auth(auth));
            }
            assert_eq!(end(version, &bytes), At::Type, "a packet may follow");
            let whole = shown(version, false, &bytes, usize::MAX);
            assert!(!whole.contains(&b'S') && !whole.contains(&b'!'), "{whole:?}");
            let blank = 6 + 12 + 300 + if version.is_v5() { 6 } else { 0 };
            assert_eq!(whole.iter().filter(|b| **b == b'.').count(), blank);
            for step in 1..40 {
                assert_eq!(shown(version, false, &bytes, step), whole, "{version:?}, cut every {step}");
            }
            let known = shown(version, true, &bytes, 3);
            assert_eq!(known.iter().filter(|b| **b == b'.').count(), if version.is_v5() { 6 } else { 0 });
        }
    }

    #[test]
    fn everything_after_an_invalid_length_is_blanked() {
        // The payload is where MQTT 5 expects properties, or where the topic should continue.
        let packets: [&[u8]; 2] = [b"\x30\x09\x00\x01tSECRET", b"\x30\x09\x00\x09tSECRET"];
        for packet in packets {
            for step in 1..12 {
                let shown = shown(Version::V5, false, packet, step);
                assert!(!shown.windows(2).any(|w| w == b"EC"), "{shown:?}, cut every {step}");
            }
        }
    }

    /// After a length that was too small, arbitrary bytes are parsed as the next packet.
    #[test]
    fn payload_text_that_is_misparsed_as_packets_is_not_recorded() {
        let secret = b"hunter2-4711-my-secret";
        for (version, first, length) in Version::ALL
            .into_iter()
            .flat_map(|v| (0..=255).flat_map(move |f| (0..0x80).map(move |l| (v, f, l))))
        {
            let payload = [&[first, length][..], secret, b" and more, and more"].concat();
            let bytes = [b"\x30\x04\x00\x01t\x00", &payload[..], &payload, b"\0\0"].concat();
            let shown = shown(version, false, &bytes, usize::MAX);
            let known = shown.windows(6).find(|w| secret.windows(6).any(|s| s == *w));
            assert_eq!(known, None, "{version:?}: {first:#x}, {length}");
        }
    }

    #[test]
    fn a_payload_that_is_not_utf8_stays_invalid_when_blanked() {
        for (payload, broken) in
            [(&b"\xe2\x82"[..], true), (b"\xff", true), (b"a\xe2\x82b", true), (b"\xe2\x82\xac", false)]
        {
            let mut bytes = Vec::new();
            put(&mut bytes, Version::V5, &publish("t", QoS::AtMostOnce, Props::EMPTY, payload));
            for step in 1..8 {
                let shown = shown(Version::V5, false, &bytes, step);
                assert_eq!(shown.contains(&b'!'), broken, "{payload:?}, cut every {step}");
            }
        }
    }
}
