//! Messages that a session will never receive take no room in its offline limits.

use crate::shard_support::{Node, packet, text};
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

/// Leaves a session with No Local on `t/#` and without it on `t/echo`. Its backlog is "in flight", "0", its own "echo", and
/// five of its own messages that it never receives.
fn leave_own_messages(node: &mut Node) {
    // A Receive Maximum of 1.
    node.connect_props = vec![0x21, 0, 1];
    let reader = node.connect(Version::V5, "reader", 1000);
    node.connect_props.clear();
    node.send(reader, &packet(0x82, &[&[0, 1, 0], &text("t/#"), &[0x05], &text("t/echo"), &[1]]));
    let writer = node.connect(Version::V5, "writer", 0);
    node.publish(writer, "t", b"in flight", 1);
    node.publish(writer, "t", b"0", 1);
    node.publish(reader, "t/echo", b"echo", 1);
    for _ in 0..5 {
        node.publish(reader, "t", b"own", 1);
    }
    node.drop_socket(reader);
}

#[test]
fn messages_that_no_local_excludes_evict_no_others() {
    for (max_messages, expected, drops) in
        [(2, &["in flight", "0", "echo"][..], 0), (1, &["in flight", "echo"][..], 1)]
    {
        let mut node = node_with(max_messages, u64::MAX, WhenFull::DropOldest);
        leave_own_messages(&mut node);
        let reader = node.connect(Version::V5, "reader", 1000);
        assert_eq!(node.messages(reader), expected);
        assert_eq!(dropped(&node), drops);
    }
}

#[test]
fn messages_that_no_local_excludes_do_not_fill_a_queue_that_refuses_new_ones() {
    let mut node = node_with(4, u64::MAX, WhenFull::RefuseNew);
    leave_own_messages(&mut node);
    assert_eq!(node.counters()[0].offline_full, 0);
}
