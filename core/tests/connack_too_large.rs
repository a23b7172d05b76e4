//! A client whose Maximum Packet Size is smaller than the CONNACK cannot be accepted. It receives nothing, and no state
//! remains.

use crate::shard_support::Node;
use mast_core::codec::{Connect, Packet, Property, PropsBuf, Version, Will};
use mast_core::conn::handshake::{AuthOutcome, Identity, Progress};
use mast_core::ids::TenantId;
use mast_core::message::QoS;
use mast_core::rng::Rng;
use mast_core::settings::Settings;
use mast_core::shard::Census;
use std::assert_matches;

/// Lists the specification statements that a test covers. The registry in `mast-tests` reads them from the source.
macro_rules! covers {
    ($($id:literal),+) => {};
}

fn connect(session_expiry: u32) -> Vec<u8> {
    let mut props = PropsBuf::new();
    for property in [Property::MaximumPacketSize(1), Property::SessionExpiry(session_expiry)] {
        props.push(&property).expect("fits");
    }
    let will = PropsBuf::new();
    let packet = Packet::Connect(Connect {
        version: Version::V5,
        bridge: false,
        clean_start: true,
        keep_alive: 0,
        props: props.as_props(),
        client_id: "c",
        will: Some(Will {
            qos: QoS::AtLeastOnce,
            retain: true,
            props: will.as_props(),
            topic: "w",
            payload: b"x",
        }),
        username: None,
        password: None,
    });
    let mut out = Vec::new();
    packet.encode(Version::V5, &mut out).expect("encodable");
    out
}

#[test]
fn a_client_whose_maximum_packet_size_excludes_the_connack_is_closed_without_a_session() {
    covers!("MQTT-3.1.2-24");
    for expiry in [0, 100] {
        let mut node = Node::new(1, Settings::default());
        let (mut handshake, mut out) = (node.handshake(), Vec::new());
        let progress = handshake.receive(&connect(expiry), &mut Rng::new(1), &mut out);
        assert_matches!(progress, Progress::Authenticate(_));
        let accept = AuthOutcome::Accept { identity: Identity::new(TenantId(0), None), data: None };
        let Progress::Admit(admission) = handshake.authenticated(accept, &mut out) else { panic!("admits") };
        let client = node.admit(Version::V5, admission);
        assert!(!node.is_open(client) && node.take(client).is_empty());
        assert_eq!(node.census(), [Census::default()]);
    }
}
