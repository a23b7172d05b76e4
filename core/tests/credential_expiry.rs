//! A connection is closed when its credential expires, according to the wall clock.

use crate::shard_support::Node;
use mast_core::codec::Version;
use mast_core::settings::Settings;
use mast_core::sys::Cut;
use mast_core::time::Wall;

fn node_with_expiry_in(millis: u64) -> Node {
    let mut node = Node::new(1, Settings::default());
    node.expires = Some(Wall(node.now.wall.0 + millis));
    node
}

#[test]
fn an_expired_credential_ends_the_connection_with_not_authorized() {
    let mut node = node_with_expiry_in(5_000);
    let v5 = node.connect(Version::V5, "a", 100);
    let v3 = node.connect(Version::V311, "b", 100);
    node.advance_ms(4_900);
    assert!(node.is_open(v5) && node.is_open(v3));
    node.advance_ms(300);
    assert!(!node.is_open(v5) && !node.is_open(v3));
    // DISCONNECT 0x87 for MQTT 5; 3.1.1 has no such packet.
    assert_eq!(node.take(v5), [[0xE0, 1, 0x87]]);
    assert!(node.take(v3).is_empty());
    assert_eq!(node.counters()[0].cuts[Cut::Expired as usize], 2);
}

#[test]
fn a_credential_without_expiry_keeps_the_connection_open() {
    let mut node = node_with_expiry_in(5_000);
    node.expires = None;
    let client = node.connect(Version::V5, "a", 0);
    node.advance_ms(60_000);
    assert!(node.is_open(client));
}

#[test]
fn credential_expiry_notices_a_forward_clock_jump_within_30_seconds() {
    let mut node = node_with_expiry_in(3_600_000);
    let client = node.connect(Version::V5, "a", 0);
    node.advance_ms(1_000);
    assert!(node.is_open(client));
    node.now.wall = Wall(node.now.wall.0 + 3_600_000);
    node.advance_ms(30_000);
    assert!(!node.is_open(client));
}
