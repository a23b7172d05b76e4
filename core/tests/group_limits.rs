//! The limits of a declared group.

use crate::shard_support::{Node, packet, text};
use mast_core::codec::Version;
use mast_core::declared::{GroupPolicy, OrderKey, anchor_id};
use mast_core::policy::TenantPolicy;
use mast_core::settings::Settings;
use mast_core::sys::Drop;

/// A node with the group `g` on `t`, which keeps 20 messages and 1,000 bytes.
fn node_with_group(order: OrderKey) -> Node {
    let mut node = Node::new(1, Settings { queue_messages: 10, ..Settings::default() });
    let mut policy = GroupPolicy::new("t");
    policy.max_messages = 20;
    policy.max_bytes = 1000;
    policy.order = order;
    let mut declared = TenantPolicy::default();
    declared.declare_group("g", policy);
    node.set_policy(declared);
    let anchor = node.connect(Version::V5, &anchor_id("g"), 1000);
    node.subscribe(anchor, "$share/g/t", 1);
    node.drop_socket(anchor);
    node
}

#[test]
fn messages_that_arrive_during_a_measurement_count_towards_the_limit() {
    let mut node = node_with_group(OrderKey::None);
    let publisher = node.connect(Version::V5, "p", 0);
    let publish = |node: &mut Node, count| (0..count).for_each(|_| _ = node.publish(publisher, "t", b"x", 1));

    publish(&mut node, 40);
    node.delayed_reads = Some(Vec::new());
    node.advance_ms(2000);
    assert!(node.delayed_reads.as_ref().is_some_and(|reads| !reads.is_empty()));
    node.resume_reads_around(|node| publish(node, 5));
    node.advance_ms(5000);
    assert_eq!(node.counters()[0].drops[Drop::OfflineLimit as usize], 25);
}

#[test]
fn a_crash_does_not_bring_back_a_dropped_message_after_later_ones_of_its_key() {
    let mut node = node_with_group(OrderKey::Topic);
    let publisher = node.connect(Version::V5, "p", 0);
    for number in 0..40 {
        node.publish(publisher, "t", number.to_string().as_bytes(), 1);
    }
    while node.counters()[0].drops[Drop::OfflineLimit as usize] == 0 {
        node.advance_ms(10);
    }
    let first_message = |node: &mut Node| {
        let worker = node.connect(Version::V5, "worker", 0);
        node.send(worker, &packet(0x82, &[&[0, 1, 0], &text("$share/g/t"), &[1]]));
        node.take(worker).into_iter().find(|packet| packet[0] >> 4 == 3).expect("a message")
    };
    assert!(first_message(&mut node).ends_with(b"20"));
    node.crash();
    assert!(first_message(&mut node).ends_with(b"20"));
}

#[test]
fn dropped_messages_stay_dropped_when_a_member_returns_older_ones() {
    let mut node = node_with_group(OrderKey::None);
    let join = |node: &mut Node| {
        let worker = node.connect(Version::V5, "worker", 0);
        node.send(worker, &packet(0x82, &[&[0, 1, 0], &text("$share/g/t"), &[1]]));
        worker
    };
    // A Receive Maximum of 1.
    node.connect_props = vec![0x21, 0, 1];
    let worker = join(&mut node);
    node.connect_props.clear();
    let publisher = node.connect(Version::V5, "p", 0);
    (0..40).for_each(|_| _ = node.publish(publisher, "t", b"x", 1));
    node.advance_ms(5000);
    assert_eq!(node.counters()[0].drops[Drop::OfflineLimit as usize], 19);
    node.drop_socket(worker);
    node.drain();
    node.crash();
    let worker = join(&mut node);
    assert_eq!(node.take(worker).iter().filter(|packet| packet[0] >> 4 == 3).count(), 21);
}

#[test]
fn a_message_above_the_size_limit_of_a_group_is_dropped_alone() {
    let mut node = node_with_group(OrderKey::None);
    let publisher = node.connect(Version::V5, "p", 0);
    let large = "x".repeat(1100);
    for payload in ["0", "1", large.as_str(), "2"] {
        node.publish(publisher, "t", payload.as_bytes(), 1);
    }
    node.advance_ms(5000);
    assert_eq!(node.counters()[0].drops[Drop::OfflineLimit as usize], 1);
    let worker = node.connect(Version::V5, "worker", 0);
    node.send(worker, &packet(0x82, &[&[0, 1, 0], &text("$share/g/t"), &[1]]));
    assert_eq!(node.messages(worker), ["0", "1", "2"]);
}
