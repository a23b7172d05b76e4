//! Fuzz target `roundtrip`: valid packets must survive encoding, framing and decoding, and both PUBLISH encoders must
//! agree.

use super::build::Source;
use mast_core::codec::*;

/// Builds a packet from `data` and encodes it. Checks that it decodes unchanged, and that a prefix of it is incomplete.
pub fn roundtrip(data: &[u8]) {
    let mut source = Source::new(data);
    let version = source.pick(&[Version::V5, Version::V311, Version::V31]);
    let split = source.byte();
    source.packet(version, |packet| {
        let mut stream = Vec::new();
        assert_eq!(packet.encode(version, &mut stream), Ok(()));
        let len = stream.len();
        assert_eq!(packet.encoded_len(version), len);
        // Append a second copy of the packet and half of a third.
        stream.extend_from_within(..);
        stream.extend_from_within(..len / 2);
        let frame = cut(&stream, len as u32).expect("no violation").expect("a whole frame");
        assert_eq!(frame.total, len);
        assert_eq!(decode(&frame, version).as_ref(), Ok(packet));
        assert_eq!(cut(&stream[len..], u32::MAX), Ok(Some(frame)));
        let part = usize::from(split) % len;
        assert_eq!(cut(&stream[..part], u32::MAX), Ok(None));
        assert_eq!(cut(&stream, len as u32 - 1).unwrap_err().reason, Reason::PACKET_TOO_LARGE);
        if let Packet::Publish(publish) = packet {
            check_forwarding(publish, version);
        }
    });
}

/// Checks that the fast encoder for forwarded PUBLISH packets preserves the packet's fields and properties.
fn check_forwarding(publish: &Publish<'_>, version: Version) {
    let mut raw = Vec::new();
    publish.props.forwardable(&mut raw);
    let forwarded = Props::parse(&raw, Place::Publish).expect("a part of valid properties is valid");
    assert!(forwarded.forwardable_is_all());
    assert_eq!(forwarded.is_empty(), raw.is_empty());
    if publish.props.forwardable_is_all() {
        assert_eq!(publish.props.raw(), raw);
    }
    let sub_ids: Vec<u32> = publish.props.subscription_ids().collect();
    let head = PublishHead {
        dup: publish.dup,
        qos: publish.qos,
        retain: publish.retain,
        topic: publish.topic,
        packet_id: publish.packet_id,
        alias: publish.props.topic_alias(),
        expiry: publish.props.message_expiry(),
        sub_ids: &sub_ids,
        props: &raw,
        payload_len: publish.payload.len(),
    };
    let mut sent = Vec::new();
    assert_eq!(put_publish_head(&head, version, &mut sent), Ok(()));
    sent.extend_from_slice(publish.payload);
    assert_eq!(publish_len(&head, version), sent.len());
    let frame = cut(&sent, u32::MAX).expect("no violation").expect("a whole frame");
    let Ok(Packet::Publish(decoded)) = decode(&frame, version) else { panic!("not a PUBLISH: {sent:?}") };
    assert_eq!(Publish { props: Props::EMPTY, ..decoded }, Publish { props: Props::EMPTY, ..*publish });
    assert_eq!(decoded.props.topic_alias(), head.alias);
    assert_eq!(decoded.props.message_expiry(), head.expiry);
    assert!(decoded.props.subscription_ids().eq(sub_ids.iter().copied()));
    let mut decoded_props = Vec::new();
    decoded.props.forwardable(&mut decoded_props);
    assert_eq!(decoded_props, raw);
}
