//! Publishes and wills that the store refuses.

use crate::shard_support::{Client, Node, WillSpec, packet, text};
use mast_core::cluster::ClusterConfig;
use mast_core::codec::Version;
use mast_core::ids::NodeId;
use mast_core::settings::Settings;
use mast_core::store::key::Space;
use mast_core::store::port::Refusal;
use mast_core::sys::Drop;

#[test]
fn a_publish_that_the_store_refuses_gets_0x97_with_the_cause() {
    let mut node = Node::new(1, Settings::default());
    let subscriber = node.connect(Version::V5, "s", 100);
    node.subscribe(subscriber, "t", 2);
    let publisher = node.connect(Version::V5, "p", 0);
    for (refusal, cause) in [(Refusal::Full, "its share of the store"), (Refusal::TooLarge, "too large")] {
        node.message_refusal = Some(refusal);
        for (qos, ack) in [(1, 0x40), (2, 0x50)] {
            let got = node.publish(publisher, "t", b"x", qos);
            assert_eq!((got.len(), got[0][0], got[0][4]), (1, ack, 0x97), "{got:02x?}");
            let text = String::from_utf8_lossy(&got[0]);
            assert!(text.contains(cause), "{text}");
        }
    }
}

/// A node whose store takes no messages, and whose client `device` has left with a will that an offline session needs.
fn with_unstorable_will(delay: u32) -> Node {
    let mut node = Node::new(1, Settings::default());
    let subscriber = node.connect(Version::V5, "s", 1000);
    node.subscribe(subscriber, "will", 1);
    node.will = Some(WillSpec { topic: "will".into(), qos: 1, delay });
    let device = node.connect(Version::V5, "device", 10);
    (node.will, node.message_refusal) = (None, Some(Refusal::Full));
    node.drop_socket(device);
    node
}

/// The number of stored sessions, and of messages that were counted as refused.
fn sessions_and_drops(node: &Node) -> (usize, u64) {
    (node.records(Space::Session).len(), node.counters()[0].drops[Drop::StoreRefused as usize])
}

#[test]
fn a_will_without_room_is_counted_and_does_not_keep_its_client_from_connecting() {
    // A clean start, before and after the will's delay, and a resumed session.
    for (delay, expiry, sessions) in [(5, 0, 1), (0, 0, 1), (0, 10, 2)] {
        let mut node = with_unstorable_will(delay);
        let device = node.try_connect(Version::V5, "device", expiry);
        assert_eq!(node.take(device)[0][3], 0, "CONNACK with delay {delay} and expiry {expiry}");
        assert_eq!(sessions_and_drops(&node), (sessions, 1));
    }
}

#[test]
fn a_qos_0_will_that_a_full_store_refuses_arrives_once_and_is_retained_later() {
    for retains_will in [false, true] {
        let mut node = Node::new(1, Settings::default());
        let watcher = node.connect(Version::V5, "watcher", 0);
        node.subscribe(watcher, "will", 0);
        (node.will, node.retains_will) =
            (Some(WillSpec { topic: "will".into(), qos: 0, delay: 0 }), retains_will);
        let device = node.connect(Version::V5, "device", 100);
        (node.will, node.message_refusal) = (None, Some(Refusal::Full));
        node.drop_socket(device);
        node.advance_ms(3000);
        assert_eq!(node.messages(watcher), ["will"]);

        node.message_refusal = None;
        node.advance_ms(3000);
        assert!(node.messages(watcher).is_empty(), "a second copy, with retain {retains_will}");
        let late = node.connect(Version::V5, "late", 0);
        node.send(late, &packet(0x82, &[&[0, 1, 0], &text("will"), &[0]]));
        assert_eq!(node.messages(late).len(), usize::from(retains_will));
    }
}

#[test]
fn a_will_that_timed_out_is_repeated_once_a_second_until_the_store_has_room() {
    let mut node = with_unstorable_will(1);
    node.store_unresponsive = true;
    node.advance_ms(2000);
    node.store_unresponsive = false;
    node.advance_ms(20_000);
    let failures = node.counters()[0].store_failures;
    node.advance_ms(5000);
    let attempts = node.counters()[0].store_failures - failures;
    assert!((4..=5).contains(&attempts), "{attempts} attempts in 5 s");

    let appends = node.appends;
    node.message_refusal = None;
    node.advance_ms(3000);
    assert_eq!(node.appends, appends + 1);
}

#[test]
fn a_will_without_room_does_not_keep_its_expired_session_in_the_store() {
    let mut node = with_unstorable_will(100);
    node.advance_ms(11_000);
    assert_eq!(sessions_and_drops(&node), (1, 1));
}

#[test]
fn the_will_of_a_session_that_a_failed_clean_start_ends_is_counted() {
    let mut node = with_unstorable_will(5);
    node.message_refusal = Some(Refusal::Unavailable);
    let device = node.try_connect(Version::V5, "device", 0);
    assert_eq!(node.take(device)[0][3], 0x88);
    assert_eq!(sessions_and_drops(&node).1, 1);
}

#[test]
fn a_refused_mqtt_3_client_gets_a_second_to_acknowledge_its_backlog() {
    let mut node = Node::new(1, Settings::default());
    let client = node.connect(Version::V311, "device", 100);
    node.subscribe(client, "t", 1);
    node.publish(client, "t", b"stored", 1);
    node.message_refusal = Some(Refusal::Full);
    assert!(node.publish(client, "t", b"refused", 1).is_empty());
    node.message_refusal = None;
    assert!(node.publish(client, "t", b"must not overtake it", 1).is_empty());
    assert!(node.is_open(client));
    node.advance_ms(1100);
    assert!(!node.is_open(client));
}

#[test]
fn a_client_whose_qos_2_retry_is_refused_gets_a_second_to_acknowledge_its_backlog() {
    for version in [Version::V311, Version::V5] {
        let mut node = Node::new(1, Settings::default());
        let client = node.connect(version, "device", 100);
        node.subscribe(client, "t", 1);
        node.publish(client, "t", b"stored", 1);
        node.advance_ms(3000);
        node.store_unresponsive = true;
        node.publish(client, "t", b"unknown", 2);
        node.store_unresponsive = false;
        node.advance_ms(30_000);
        assert!(!node.is_open(client));

        node.message_refusal = Some(Refusal::Full);
        let client = node.try_connect(version, "device", 100);
        node.take(client);
        assert!(node.publish(client, "t", b"unknown", 2).is_empty());
        assert!(node.is_open(client));
        node.advance_ms(1100);
        assert!(!node.is_open(client));
    }
}

/// A cluster node whose store takes no messages, a subscriber of `plug`, and a client whose retained will has that topic.
fn full_cluster(will_qos: u8, expiry: u32) -> (Node, Client, Client) {
    let cluster = ClusterConfig { node: NodeId(7), lease_ms: 10_000, grace_ms: 10_000 };
    let mut node = Node::in_cluster(1, Settings::default(), Some(cluster));
    let watcher = node.connect(Version::V5, "watcher", 0);
    node.subscribe(watcher, "plug", 1);
    (node.will, node.retains_will) = (Some(WillSpec { topic: "plug".into(), qos: will_qos, delay: 0 }), true);
    let device = node.connect(Version::V5, "device", expiry);
    (node.will, node.message_refusal) = (None, Some(Refusal::Full));
    (node, watcher, device)
}

#[test]
fn a_full_cluster_delivers_a_retained_qos_0_state_but_no_refused_command() {
    let (mut node, watcher, device) = full_cluster(0, 0);
    node.publish_with(device, 0x31, "plug", b"on");
    assert_eq!(node.publish(device, "plug", b"refused", 1)[0][4], 0x97);
    assert_eq!(node.messages(watcher), ["on"]);
}

#[test]
fn a_full_cluster_delivers_a_will_once_while_it_is_retried() {
    for (qos, expiry) in [(0, 0), (0, 100), (1, 0), (1, 100)] {
        let (mut node, watcher, device) = full_cluster(qos, expiry);
        node.drop_socket(device);
        node.advance_ms(3000);
        assert_eq!(node.messages(watcher), ["will"], "QoS {qos}, expiry {expiry}");
    }
}

#[test]
fn a_qos_0_will_that_a_full_cluster_has_delivered_is_not_left_for_the_next_owner() {
    let has_stored_will = |node: &Node| {
        node.records(Space::Session).iter().any(|(_, record)| record.windows(4).any(|part| part == b"plug"))
    };
    for expiry in [0, 100] {
        let (mut node, watcher, device) = full_cluster(0, expiry);
        assert!(has_stored_will(&node));
        node.drop_socket(device);
        node.advance_ms(3000);
        assert_eq!(node.messages(watcher), ["will"], "expiry {expiry}");
        assert!(!has_stored_will(&node), "expiry {expiry}");

        node.message_refusal = None;
        node.advance_ms(3000);
        assert!(node.messages(watcher).is_empty(), "a second copy, with expiry {expiry}");
    }
}

#[test]
fn a_full_cluster_sends_no_copy_of_a_will_that_a_connect_triggers() {
    let (mut node, watcher, _) = full_cluster(0, 0);
    node.will = Some(WillSpec { topic: "plug".into(), qos: 0, delay: 100 });
    let device = node.connect(Version::V5, "delayed", 1000);
    node.will = None;
    node.drop_socket(device);
    node.connect(Version::V5, "delayed", 0);
    assert!(node.messages(watcher).is_empty());
    assert_eq!(sessions_and_drops(&node).1, 1);
}

#[test]
fn a_qos_1_will_that_a_full_cluster_has_delivered_stays_in_the_record() {
    let (mut node, watcher, device) = full_cluster(1, 100);
    node.drop_socket(device);
    node.advance_ms(3000);
    assert_eq!(node.messages(watcher), ["will"]);
    let records = node.records(Space::Session);
    assert!(records.iter().any(|(_, record)| record.windows(4).any(|part| part == b"plug")));
}
