//! Messages that a session will never receive take no room in its offline limits.

use crate::shard_support::Node;
use mast_core::codec::Version;
use mast_core::settings::{OfflineLimits, Settings, WhenFull};
use mast_core::sys::Drop;

fn node_with(max_messages: u64, max_bytes: u64, when_full: WhenFull) -> Node {
    let offline = OfflineLimits { max_messages, max_bytes, when_full };
    Node::new(1, Settings { offline, ..Settings::default() })
}

fn dropped(node: &Node) -> u64 {
    node.counters()[0].drops[Drop::OfflineLimit as usize]
}

#[test]
fn a_message_above_the_byte_limit_is_dropped_alone() {
    let mut node = node_with(100, 500, WhenFull::DropOldest);
    let reader = node.connect(Version::V5, "reader", 1000);
    node.subscribe(reader, "t", 1);
    node.drop_socket(reader);
    let writer = node.connect(Version::V5, "writer", 0);
    let large = "x".repeat(600);
    for payload in ["0", "1", large.as_str(), "2"] {
        node.publish(writer, "t", payload.as_bytes(), 1);
    }
    let reader = node.connect(Version::V5, "reader", 1000);
    assert_eq!(node.messages(reader), ["0", "1", "2"]);
    assert_eq!(dropped(&node), 1);
    node.publish(writer, "t", large.as_bytes(), 1);
    assert_eq!(node.messages(reader), [large], "the limit does not apply to a connected client");
}
