//! Fuzz target `decode`: decodes arbitrary bytes with every protocol version, both as a stream and as a single frame.

use mast_core::codec::{
    Frame, Packet, Version, check_from_client, check_from_server, connect_version, cut,
    decode as decode_frame, needed,
};

/// Checks that the decoder never panics, and that every decoded packet survives encoding and decoding unchanged.
pub fn decode(data: &[u8]) {
    for version in Version::ALL {
        check_stream(data, version);
        // Without a length field that must be correct, mutations reach the packet bodies sooner.
        if let [first, body @ ..] = data {
            check_frame(&Frame { first: *first, body, total: data.len() + 1 }, version);
        }
    }
}

fn check_stream(data: &[u8], version: Version) {
    let mut rest = data;
    while let Ok(Some(frame)) = cut(rest, 1 << 20) {
        assert_eq!(needed(rest), Some(frame.total));
        assert!(frame.body.len() + 2 <= frame.total && frame.total <= rest.len());
        check_frame(&frame, version);
        rest = &rest[frame.total..];
    }
}

fn check_frame(frame: &Frame<'_>, version: Version) {
    let connect_version_field = connect_version(frame);
    match decode_frame(frame, version) {
        Ok(packet) => check_packet(&packet, connect_version_field, version),
        Err(violation) => assert!(violation.reason.is_error() && !violation.why.is_empty()),
    }
}

fn check_packet(packet: &Packet<'_>, connect_version_field: Option<Version>, version: Version) {
    if let Packet::Connect(connect) = packet {
        assert_eq!(connect_version_field, Some(connect.version));
    }
    for verdict in [check_from_client(packet), check_from_server(packet, version)] {
        assert!(verdict.err().is_none_or(|violation| violation.reason.is_error()));
    }
    assert!(!format!("{packet:?}").is_empty());
    let mut encoded = Vec::new();
    assert_eq!(packet.encode(version, &mut encoded), Ok(()));
    assert_eq!(packet.encoded_len(version), encoded.len());
    let frame = cut(&encoded, u32::MAX).ok().flatten().expect("an encoded packet is one frame");
    assert_eq!(frame.total, encoded.len());
    assert_eq!(decode_frame(&frame, version).as_ref(), Ok(packet));
}
