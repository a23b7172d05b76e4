//! The part of MQTT 3.1.1 and 5 that the scenarios need. It shares no code with any broker under test.

pub const CONNECT: u8 = 1;
pub const CONNACK: u8 = 2;
pub const PUBLISH: u8 = 3;
pub const PUBACK: u8 = 4;
pub const PUBREC: u8 = 5;
pub const PUBREL: u8 = 6;
pub const PUBCOMP: u8 = 7;
pub const SUBSCRIBE: u8 = 8;
pub const SUBACK: u8 = 9;
pub const DISCONNECT: u8 = 14;

/// Reason codes from this value upward report a failure.
pub const FIRST_ERROR_CODE: u8 = 0x80;
const KEEP_ALIVE_S: u16 = 600;
const SESSION_EXPIRY: u8 = 0x11;
const RECEIVE_MAXIMUM: u8 = 0x21;

fn put_varint(out: &mut Vec<u8>, mut value: usize) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(&(text.len() as u16).to_be_bytes());
    out.extend_from_slice(text.as_bytes());
}

fn put_with_length(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// The value and its encoded length.
#[inline]
fn varint(bytes: &[u8]) -> Option<(usize, usize)> {
    let mut value = 0;
    for (index, byte) in bytes.iter().take(4).enumerate() {
        value |= usize::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Some((value, index + 1));
        }
    }
    None
}

/// Splits off a two-byte integer.
#[inline]
pub fn split_u16(bytes: &[u8]) -> Option<(u16, &[u8])> {
    bytes.split_first_chunk().map(|(value, rest)| (u16::from_be_bytes(*value), rest))
}

/// Splits off a length-prefixed string.
#[inline]
pub fn split_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = split_u16(bytes)?;
    rest.split_at_checked(length.into())
}

/// Splits off the properties, which are empty before MQTT 5.
#[inline]
pub fn split_properties(bytes: &[u8], v5: bool) -> Option<(&[u8], &[u8])> {
    if !v5 {
        return Some((&[], bytes));
    }
    let (length, prefix) = varint(bytes)?;
    bytes[prefix..].split_at_checked(length)
}

#[derive(Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    Packet { first_byte: u8, body: &'a [u8], rest: &'a [u8] },
    Incomplete,
    Malformed,
}

/// Splits off the first packet.
#[inline]
pub fn frame(bytes: &[u8]) -> Frame<'_> {
    let (first_byte, length, after_header) = match *bytes {
        [first_byte, length @ 0..0x80, ref after_header @ ..] => (first_byte, length.into(), after_header),
        [first_byte, ref after_first @ ..] => match varint(after_first) {
            Some((length, prefix)) => (first_byte, length, &after_first[prefix..]),
            None if after_first.len() >= 4 => return Frame::Malformed,
            None => return Frame::Incomplete,
        },
        [] => return Frame::Incomplete,
    };
    match after_header.split_at_checked(length) {
        Some((body, rest)) => Frame::Packet { first_byte, body, rest },
        None => Frame::Incomplete,
    }
}

pub struct Connect<'a> {
    pub v5: bool,
    pub client_id: &'a str,
    pub clean_start: bool,
    pub session_expiry_s: u32,
    /// Zero omits the property.
    pub receive_maximum: u16,
    pub user: Option<&'a str>,
    pub password: Option<&'a str>,
}

impl Connect<'_> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut body = Vec::with_capacity(64);
        put_string(&mut body, "MQTT");
        body.push(if self.v5 { 5 } else { 4 });
        body.push(
            u8::from(self.user.is_some()) << 7
                | u8::from(self.password.is_some()) << 6
                | u8::from(self.clean_start) << 1,
        );
        body.extend_from_slice(&KEEP_ALIVE_S.to_be_bytes());
        if self.v5 {
            let mut properties = Vec::new();
            if self.session_expiry_s > 0 {
                properties.push(SESSION_EXPIRY);
                properties.extend_from_slice(&self.session_expiry_s.to_be_bytes());
            }
            if self.receive_maximum > 0 {
                properties.push(RECEIVE_MAXIMUM);
                properties.extend_from_slice(&self.receive_maximum.to_be_bytes());
            }
            put_with_length(&mut body, &properties);
        }
        for text in [Some(self.client_id), self.user, self.password].into_iter().flatten() {
            put_string(&mut body, text);
        }
        out.push(CONNECT << 4);
        put_with_length(out, &body);
    }
}

/// The packet id is always 1, so wait for SUBACK before the next SUBSCRIBE.
pub fn subscribe(out: &mut Vec<u8>, v5: bool, filters: &[String], qos: u8) {
    let mut body = vec![0, 1];
    if v5 {
        body.push(0);
    }
    for filter in filters {
        put_string(&mut body, filter);
        body.push(qos);
    }
    out.push(SUBSCRIBE << 4 | 2);
    put_with_length(out, &body);
}

/// Encodes PUBACK, PUBREC, PUBREL or PUBCOMP.
#[inline]
pub fn acknowledge(out: &mut Vec<u8>, packet_type: u8, packet_id: u16) {
    let flags = if packet_type == PUBREL { 2 } else { 0 };
    let [high, low] = packet_id.to_be_bytes();
    out.extend_from_slice(&[packet_type << 4 | flags, 2, high, low]);
}

pub fn disconnect(out: &mut Vec<u8>) {
    out.extend_from_slice(&[DISCONNECT << 4, 0]);
}

/// An encoded PUBLISH that is patched in place for each message.
pub struct Template {
    bytes: Vec<u8>,
    topic_at: usize,
    packet_id_at: usize,
    payload_at: usize,
}

impl Template {
    pub fn new(v5: bool, topic: &str, qos: u8, retain: bool, payload_len: usize) -> Self {
        let id_and_properties = if qos > 0 { 2 } else { 0 } + usize::from(v5);
        let mut bytes = vec![PUBLISH << 4 | qos << 1 | u8::from(retain)];
        put_varint(&mut bytes, 2 + topic.len() + id_and_properties + payload_len);
        let topic_at = bytes.len() + 2;
        put_string(&mut bytes, topic);
        let packet_id_at = bytes.len();
        let payload_at = packet_id_at + id_and_properties;
        bytes.resize(payload_at, 0);
        bytes.extend((0..payload_len).map(|index| b'a' + (index % 23) as u8));
        Self { bytes, topic_at, packet_id_at, payload_at }
    }

    /// The new topic must be as long as the first one.
    pub fn set_topic(&mut self, topic: &str) {
        self.bytes[self.topic_at..self.packet_id_at].copy_from_slice(topic.as_bytes());
    }

    /// For QoS 1 and 2 only.
    #[inline]
    pub fn set_packet_id(&mut self, packet_id: u16) {
        self.bytes[self.packet_id_at..][..2].copy_from_slice(&packet_id.to_be_bytes());
    }

    #[inline]
    pub fn payload_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.payload_at..]
    }

    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    pub qos: u8,
    pub dup: bool,
    pub retain: bool,
    /// Zero at QoS 0.
    pub packet_id: u16,
    pub payload: &'a [u8],
}

impl<'a> Publish<'a> {
    #[inline]
    pub fn parse(first_byte: u8, body: &'a [u8], v5: bool) -> Option<Self> {
        let qos = (first_byte >> 1) & 3;
        let (_topic, rest) = split_string(body)?;
        let (packet_id, rest) = if qos > 0 { split_u16(rest)? } else { (0, rest) };
        let (_properties, payload) = split_properties(rest, v5)?;
        Some(Self { qos, dup: first_byte & 8 != 0, retain: first_byte & 1 != 0, packet_id, payload })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Connack {
    pub session_present: bool,
    pub code: u8,
    pub receive_maximum: u16,
}

impl Connack {
    pub fn parse(body: &[u8], v5: bool) -> Option<Self> {
        let (&[flags, code], rest) = body.split_first_chunk()?;
        let mut connack = Self { session_present: flags & 1 == 1, code, receive_maximum: u16::MAX };
        let (mut properties, _) = split_properties(rest, v5 && !rest.is_empty())?;
        while let Some((&id, value)) = properties.split_first() {
            if id == RECEIVE_MAXIMUM {
                connack.receive_maximum = split_u16(value)?.0;
            }
            properties = match id {
                0x24 | 0x25 | 0x28 | 0x29 | 0x2a => value.get(1..)?,
                0x13 | RECEIVE_MAXIMUM | 0x22 => value.get(2..)?,
                SESSION_EXPIRY | 0x27 => value.get(4..)?,
                0x12 | 0x15 | 0x16 | 0x1a | 0x1c | 0x1f => split_string(value)?.1,
                0x26 => split_string(split_string(value)?.1)?.1,
                _ => break,
            };
        }
        Some(connack)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prebuilt_publish_packet_parses_back_and_a_truncated_one_is_incomplete() {
        for (v5, qos, size) in [(false, 0, 24), (true, 0, 200), (false, 1, 200), (true, 2, 20_000)] {
            let mut template = Template::new(v5, "a/b", qos, true, size);
            let packet_id = if qos > 0 { 0x1234 } else { 0 };
            if qos > 0 {
                template.set_packet_id(packet_id);
            }
            template.payload_mut().fill(7);
            let bytes = template.bytes();
            let Frame::Packet { first_byte, body, rest: [] } = frame(bytes) else { panic!("not one packet") };
            let expected = Publish { qos, dup: false, retain: true, packet_id, payload: &vec![7; size] };
            assert_eq!(Publish::parse(first_byte, body, v5), Some(expected));
            assert!((0..bytes.len()).all(|end| frame(&bytes[..end]) == Frame::Incomplete));
        }
    }

    #[test]
    fn a_five_byte_length_is_malformed() {
        assert_eq!(frame(&[0x30, 0x80, 0x80, 0x80, 0x80]), Frame::Malformed);
    }

    #[test]
    fn receive_maximum_is_found_after_other_properties() {
        let body = [1, 0, 12, 0x24, 1, 0x26, 0, 1, b'k', 0, 1, b'v', 0x21, 0, 20];
        let expected = Connack { session_present: true, code: 0, receive_maximum: 20 };
        assert_eq!(Connack::parse(&body, true), Some(expected));
    }
}
