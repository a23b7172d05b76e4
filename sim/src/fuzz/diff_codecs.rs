//! Fuzz target `diff_codecs`: compares mast's codec with three third-party ("foreign") codecs.

use super::build::Source;
use super::foreign::{Foreign, Verdict};
use mast_core::codec::*;

/// A kind of packet that mast correctly accepts although the third-party codecs reject it.
pub struct Exception {
    /// Describes the packet, and cites the clause that makes it valid or says where else it is checked.
    pub clause: &'static str,
    /// Whether a packet is of this kind, given also its first byte and its body.
    pub applies: fn(&Packet<'_>, first: u8, body: &[u8], Version) -> bool,
}

/// The known, justified differences between the codecs.
pub const EXCEPTIONS: &[Exception] = &[
    Exception {
        clause: "level with bit 0x80: Mosquitto's mark of a bridge, no clause; 3.x only",
        applies: |packet, _, _, _| matches!(packet, Packet::Connect(c) if c.bridge),
    },
    Exception {
        clause: "password without user name is valid in MQTT 5 [MQTT-3.1.2-19]",
        applies: |packet, _, _, version| {
            matches!(packet, Packet::Connect(c) if c.password.is_some() && c.username.is_none())
                && version.is_v5()
        },
    },
    Exception {
        clause: "a password is binary data (MQTT 5, 3.1.3.6); mqttbytes wants UTF-8",
        applies: |packet, _, _, _| {
            let Packet::Connect(c) = packet else { return false };
            c.password.is_some_and(|password| core::str::from_utf8(password).is_err())
        },
    },
    Exception {
        clause: "a message expiry of 0 is valid (MQTT 5, 3.3.2.3.3); rmqtt-codec refuses it",
        applies: |packet, _, _, _| match packet {
            Packet::Publish(p) => p.props.message_expiry() == Some(0),
            Packet::Connect(c) => c.will.is_some_and(|will| will.props.message_expiry() == Some(0)),
            _ => false,
        },
    },
    Exception {
        clause: "an empty client id is valid in MQTT 5, without clean start too [MQTT-3.1.3-6]; in 3.x the \
                 handshake answers it [MQTT-3.1.3-8 of 3.1.1]",
        applies: |packet, _, _, _| matches!(packet, Packet::Connect(c) if c.client_id.is_empty()),
    },
    Exception {
        clause: "a user name or password that is announced and missing is valid in 3.1 (3.1, section 3.1)",
        applies: |packet, _, body, version| {
            let Packet::Connect(c) = packet else { return false };
            let flags = body.get(9).copied().unwrap_or_default();
            let missing =
                flags & 0x80 != 0 && c.username.is_none() || flags & 0x40 != 0 && c.password.is_none();
            version == Version::V31 && missing
        },
    },
    Exception {
        clause: "3.1 does not reserve the flags that a packet does not use (3.1, section 3)",
        applies: |packet, first, _, version| match packet {
            Packet::Publish(_) => version == Version::V31 && first & 0x0E == 0x08,
            other => version == Version::V31 && first != other.packet_type().first_byte(),
        },
    },
    Exception {
        clause: "an empty filter breaks [MQTT-4.7.3-1], which the topic module checks",
        applies: |packet, _, _, _| match packet {
            Packet::Subscribe(p) => p.filters.iter().any(|(filter, _)| filter.is_empty()),
            Packet::Unsubscribe(p) => p.filters.iter().any(str::is_empty),
            _ => false,
        },
    },
];

/// Checks three properties:
///
/// - If mast accepts a packet, at least one third-party decoder does too.
/// - If only mast rejects a packet, its error cites a numbered statement of the specification.
/// - Two third-party decoders accept what mast encodes, and their re-encoding decodes to the same packet.
pub fn diff_codecs(data: &[u8]) {
    let [mode, rest @ ..] = data else { return };
    let version = [Version::V5, Version::V311, Version::V5, Version::V31][usize::from(mode >> 1 & 3)];
    if mode & 1 == 0 { compare_decoding(rest, version) } else { compare_encoding(rest, version) }
}

fn compare_decoding(data: &[u8], version: Version) {
    let [first, body @ ..] = data else { return };
    let frame = Frame { first: *first, body, total: data.len() + 1 };
    let (bytes, start) = with_fixed_header(*first, body);
    let decode_with_all = |version| Foreign::ALL.map(|foreign| foreign.try_decode(&bytes, start, version));
    match decode(&frame, version) {
        Ok(packet) => {
            let version = if let Packet::Connect(connect) = &packet { connect.version } else { version };
            let verdicts = decode_with_all(version);
            let any_refused = verdicts.iter().any(|verdict| matches!(verdict, Verdict::Refused(_)));
            if any_refused && count_accepted(&verdicts) == 0 && !is_exception(&packet, *first, body, version)
            {
                panic!("only mast accepts, as {version:?}, {packet:?} from {bytes:02x?}: {verdicts:?}");
            }
        }
        Err(violation) => {
            let verdicts = decode_with_all(connect_version(&frame).unwrap_or(version));
            let all = verdicts.iter().all(|verdict| matches!(verdict, Verdict::Accepted(_)));
            if all && violation.statement.is_empty() {
                panic!("only mast refuses, {violation:?}, as {version:?}, {bytes:02x?}");
            }
        }
    }
}

fn count_accepted(verdicts: &[Verdict]) -> usize {
    verdicts.iter().filter(|verdict| matches!(verdict, Verdict::Accepted(_))).count()
}

fn compare_encoding(data: &[u8], version: Version) {
    Source::new(data).packet(version, |packet| {
        let mut bytes = Vec::new();
        assert_eq!(packet.encode(version, &mut bytes), Ok(()));
        let start = header(&bytes).ok().flatten().expect("our header is readable").len;
        let verdicts = Foreign::ALL.map(|foreign| foreign.try_decode(&bytes, start, version));
        let accepted = count_accepted(&verdicts);
        let abstained = verdicts
            .iter()
            .filter(|verdict| matches!(verdict, Verdict::NotAsked | Verdict::Panicked))
            .count();
        let required = if abstained == 0 { 2 } else { 1 };
        if accepted < required && abstained < 3 && !is_exception(packet, bytes[0], &bytes[start..], version) {
            panic!("{accepted} of {required} foreign decoders accept {packet:?}, {bytes:02x?}: {verdicts:?}");
        }
        for (foreign, verdict) in Foreign::ALL.iter().zip(&verdicts) {
            if let Verdict::Accepted(Some(reencoded)) = verdict {
                check_reencoding(packet, reencoded, *foreign, version);
            }
        }
    });
}

/// Builds a complete packet from its first byte and body. Also returns the offset of the body.
fn with_fixed_header(first: u8, body: &[u8]) -> (Vec<u8>, usize) {
    let mut bytes = vec![first];
    let mut rest = body.len();
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    let start = bytes.len();
    bytes.extend_from_slice(body);
    (bytes, start)
}

fn is_exception(packet: &Packet<'_>, first: u8, body: &[u8], version: Version) -> bool {
    EXCEPTIONS.iter().any(|exception| (exception.applies)(packet, first, body, version))
}

/// Checks that a third-party codec's re-encoding of `packet` is equivalent to it, apart from the order of properties.
fn check_reencoding(packet: &Packet<'_>, reencoded: &[u8], foreign: Foreign, version: Version) {
    if foreign == Foreign::Rmqtt && version == Version::V31 && matches!(packet, Packet::Connect(_)) {
        return; // it writes a 3.1 CONNECT with level 4
    }
    let frame = cut(reencoded, u32::MAX).ok().flatten();
    let Some(Ok(theirs)) = frame.map(|frame| decode(&frame, version)) else {
        panic!("{foreign:?} writes {packet:?} as {reencoded:02x?}, which is not valid");
    };
    let (ours, theirs) = (canonical(packet), canonical(&theirs));
    assert!(ours == theirs, "{foreign:?} changed\n{ours}\ninto\n{theirs}");
}

/// Whether a property has its default value, which rmqtt-codec sometimes omits. A Session Expiry Interval of 0 is not
/// the default in CONNACK, but it omits that too.
fn is_default(property: &Property<'_>) -> bool {
    matches!(
        property,
        Property::PayloadFormat(0)
            | Property::SessionExpiry(0)
            | Property::RequestResponseInfo(false)
            | Property::RequestProblemInfo(true)
            | Property::TopicAliasMaximum(0)
            | Property::ReceiveMaximum(u16::MAX)
            | Property::WillDelay(0)
            | Property::RetainAvailable(true)
            | Property::WildcardAvailable(true)
            | Property::SubscriptionIdAvailable(true)
            | Property::SharedAvailable(true)
    )
}

/// Formats a packet for comparison: properties are sorted by identifier, and those with default values are omitted.
fn canonical(packet: &Packet<'_>) -> String {
    let (mut a, mut b) = (PropsBuf::new(), PropsBuf::new());
    let mut packet = *packet;
    match &mut packet {
        Packet::Connect(p) => {
            p.props = sorted(&p.props, &mut a);
            if let Some(will) = &mut p.will {
                will.props = sorted(&will.props, &mut b);
            }
            format!("{p:?}")
        }
        Packet::ConnAck(p) => format!("{:?}", ConnAck { props: sorted(&p.props, &mut a), ..*p }),
        Packet::Publish(p) => format!("{:?}", Publish { props: sorted(&p.props, &mut a), ..*p }),
        Packet::PubAck(p) | Packet::PubRec(p) | Packet::PubRel(p) | Packet::PubComp(p) => {
            format!("{:?}", Ack { props: sorted(&p.props, &mut a), ..*p })
        }
        Packet::Subscribe(p) => format!("{:?}", Subscribe { props: sorted(&p.props, &mut a), ..*p }),
        Packet::Unsubscribe(p) => format!("{:?}", Unsubscribe { props: sorted(&p.props, &mut a), ..*p }),
        Packet::SubAck(p) | Packet::UnsubAck(p) => {
            format!("{:?}", SubAck { props: sorted(&p.props, &mut a), ..*p })
        }
        Packet::PingReq | Packet::PingResp => format!("{packet:?}"),
        Packet::Disconnect(p) => format!("{:?}", Disconnect { props: sorted(&p.props, &mut a), ..*p }),
        Packet::Auth(p) => format!("{:?}", Auth { props: sorted(&p.props, &mut a), ..*p }),
    }
}

fn sorted<'b>(props: &Props<'_>, buf: &'b mut PropsBuf) -> Props<'b> {
    let mut list: Vec<_> = props.iter().filter(|property| !is_default(property)).collect();
    list.sort_by_key(Property::id);
    for property in &list {
        buf.push(property).expect("the property has been encoded before");
    }
    buf.as_props()
}
