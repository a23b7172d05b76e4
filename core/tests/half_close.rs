//! When a client closes its stream, the packets that it already sent are processed first, however long they are
//! throttled. A received DISCONNECT cancels the will, even if the packets before it are never processed.

use crate::shard_support::{Client, Node, WillSpec, packet, text};
use mast_core::codec::Version;
use mast_core::settings::Settings;
use mast_core::tenant::limits::{Limit, Limits, TenantLimits};
use mast_core::tenant::registry::Registry;

/// A node with one tenant that is limited to `publishes` messages per second.
fn node(shards: u16, publishes: u64) -> Node {
    let mut node = Node::new(shards, Settings::default());
    node.tenancy.registry = Registry::placed(&[("t", true)]).expect("a valid tenant name");
    let mut limits = TenantLimits::default();
    limits.set("publishes_per_second", Some(Limit::enforced(publishes))).expect("a valid limit");
    node.tenancy.limits = Limits::shared(limits);
    node.restart_with_tenancy();
    node
}

fn publishes(version: Version, n: u8) -> Vec<u8> {
    let props: &[u8] = if version == Version::V5 { &[0] } else { &[] };
    (0..n).flat_map(|i| packet(0x30, &[&text("m"), props, &[b'0' + i]])).collect()
}

/// Connects a watcher, and a client with a will that sends more publishes than its rate allows, followed by `trailer`.
fn connect_throttled(node: &mut Node, version: Version, trailer: &[u8]) -> (Client, Client) {
    let watcher = node.connect(Version::V5, "watcher", 0);
    node.subscribe(watcher, "#", 0);
    node.will = Some(WillSpec { topic: "will".into(), qos: 0, delay: 0 });
    let client = node.connect(version, "hasty", 0);
    node.will = None;
    node.send(client, &[publishes(version, 5), trailer.to_vec()].concat());
    (watcher, client)
}

#[test]
fn throttled_publishes_are_processed_after_the_client_disconnects() {
    for (version, shards) in [(Version::V311, 1), (Version::V5, 1), (Version::V311, 3), (Version::V5, 3)] {
        let mut node = node(shards, 1);
        let (watcher, client) = connect_throttled(&mut node, version, &[0xE0, 0]);
        node.half_close(client);
        assert!(node.is_open(client), "the throttled publishes are still pending");
        node.advance_ms(20_000);
        assert_eq!(node.messages(watcher), ["0", "1", "2", "3", "4"], "{version:?} {shards}");
        assert!(!node.is_open(client));
    }
}

#[test]
fn a_stream_closed_without_disconnect_is_fully_processed_before_the_will_is_published() {
    let mut node = node(1, 1);
    let (watcher, client) = connect_throttled(&mut node, Version::V5, &[0x30, 9, 0]);
    node.half_close(client);
    node.advance_ms(20_000);
    assert_eq!(node.messages(watcher), ["0", "1", "2", "3", "4", "will"]);
    assert!(!node.is_open(client));
}

#[test]
fn a_closed_stream_with_no_pending_packets_closes_the_connection_immediately() {
    let mut node = node(1, 100);
    let client = node.connect(Version::V5, "a", 0);
    node.half_close(client);
    assert!(!node.is_open(client));
}

#[test]
fn a_buffered_disconnect_cancels_the_will_when_the_socket_fails() {
    for version in [Version::V311, Version::V5] {
        let mut node = node(1, 1);
        let (watcher, client) = connect_throttled(&mut node, version, &[0xE0, 0]);
        node.drop_socket(client);
        node.advance_ms(20_000);
        assert!(!node.messages(watcher).contains(&String::from("will")), "{version:?}");
    }
}

#[test]
fn a_buffered_disconnect_cancels_the_will_at_a_takeover() {
    let mut node = node(1, 1);
    let (watcher, _) = connect_throttled(&mut node, Version::V5, &[0xE0, 0]);
    let successor = node.try_connect(Version::V5, "hasty", 0);
    node.advance_ms(20_000);
    assert_eq!(node.take(successor)[0][3], 0, "the CONNACK's reason code");
    assert!(!node.messages(watcher).contains(&String::from("will")));
}

#[test]
fn a_buffered_disconnect_with_will_still_publishes_the_will() {
    let mut node = node(1, 1);
    let (watcher, client) = connect_throttled(&mut node, Version::V5, &[0xE0, 1, 4]);
    node.drop_socket(client);
    node.advance_ms(20_000);
    assert!(node.messages(watcher).contains(&String::from("will")));
}
