//! A new connection inherits the waiting QoS 0 publishes of its session's previous one. If it cannot, its CONNECT waits up to two
//! seconds for them.

use crate::shard_support::{Client, Node, WillSpec, packet, text};
use mast_core::admin_request::AdminRequest;
use mast_core::codec::{Reason, Version};
use mast_core::settings::Settings;
use mast_core::sys::Drop;
use mast_core::tenant::limits::{Limit, Limits, TenantLimits};
use mast_core::tenant::registry::Registry;

const SHARDS: [u16; 2] = [1, 8];
const DISCONNECT: &[u8] = &[0xE0, 0];
/// The publishes before it are not inherited.
const DISCONNECT_WITH_WILL: &[u8] = &[0xE0, 1, 4];

/// Its tenant may publish two messages per second, use four topic levels, and have one persistent session.
fn node(shards: u16) -> Node {
    let mut node = Node::new(shards, Settings::default());
    node.tenancy.registry = Registry::placed(&[("t", true)]).expect("a valid tenant name");
    let mut limits = TenantLimits::default();
    for (name, value) in [("publishes_per_second", 2), ("persistent_sessions", 1), ("topic_levels", 4)] {
        limits.set(name, Some(Limit::enforced(value))).expect("a valid limit");
    }
    node.tenancy.limits = Limits::shared(limits);
    node.restart_with_tenancy();
    node
}

/// Returns a watcher, which has the persistent session, and a client `device` that has sent `count` publishes and `trailer`.
fn throttled(node: &mut Node, count: u8, trailer: &[u8]) -> (Client, Client) {
    let watcher = node.connect(Version::V5, "watcher", 60);
    node.subscribe(watcher, "m", 0);
    let first = node.connect(Version::V5, "device", 0);
    let publishes = (0..count).flat_map(|n| packet(0x30, &[&text("m"), &[0, b'a' + n]]));
    node.send(first, &Vec::from_iter(publishes.chain(trailer.iter().copied())));
    (watcher, first)
}

fn connack(node: &mut Node, client: Client) -> Option<u8> {
    node.take(client).first().map(|packet| packet[3])
}

fn dropped(node: &Node) -> usize {
    node.counters().iter().map(|shard| shard.drops[Drop::ConnectionClosed as usize] as usize).sum()
}

fn letters(count: u8) -> Vec<String> {
    (0..count).map(|n| char::from(b'a' + n).to_string()).collect()
}

#[test]
fn inherited_publishes_keep_their_order_and_their_rate_limit() {
    for shards in SHARDS {
        let mut node = node(shards);
        let (watcher, first) = throttled(&mut node, 20, DISCONNECT);
        let second = node.try_connect(Version::V5, "device", 0);
        assert_eq!(connack(&mut node, second), Some(0));
        assert!(!node.is_open(first));
        node.send(second, &packet(0x30, &[&text("m"), &[0, b'u']]));
        node.advance_ms(3000);
        let mut messages = node.messages(watcher);
        assert!(messages.len() <= 10, "{messages:?} exceed the rate limit");
        node.advance_ms(20_000);
        messages.extend(node.messages(watcher));
        assert_eq!(messages, letters(21));
        assert_eq!(dropped(&node), 0);
    }
}

#[test]
fn inherited_publishes_do_not_depend_on_topic_aliases() {
    let aliased = |topic: &str, payload: u8| packet(0x30, &[&text(topic), &[3, 0x23, 0, 1, payload]]);
    let mut node = node(1);
    let (watcher, first) = throttled(&mut node, 0, &aliased("m", b'a'));
    let mut burst = Vec::from_iter((b'b'..=b'e').flat_map(|payload| aliased("", payload)));
    burst.extend([aliased("other", b'x'), aliased("", b'y'), aliased("m", b'f'), aliased("", b'g')].concat());
    node.send(first, &burst);
    node.send(first, DISCONNECT);
    let second = node.try_connect(Version::V5, "device", 0);
    assert_eq!(connack(&mut node, second), Some(0));
    node.advance_ms(20_000);
    assert_eq!(node.messages(watcher), letters(7));
    assert!(node.is_open(second));
}

#[test]
fn a_connect_waits_only_while_the_previous_connection_has_inherited_publishes() {
    let mut node = node(1);
    let (watcher, _) = throttled(&mut node, 20, DISCONNECT);
    let second = node.connect(Version::V5, "device", 0);
    node.send(second, DISCONNECT);
    // Unlike a driver, the test node would give the next connection a closed one's ID.
    node.connect(Version::V5, "other", 0);
    let third = node.try_connect(Version::V5, "device", 0);
    assert_eq!(connack(&mut node, third), None);
    node.advance_ms(20_000);
    assert_eq!(connack(&mut node, third), Some(0));
    assert_eq!(node.messages(watcher), letters(20));

    node.send(third, &packet(0x30, &[&text("m"), &[0, b'z']]).repeat(20));
    node.send(third, DISCONNECT);
    let fourth = node.try_connect(Version::V5, "device", 0);
    assert_eq!(connack(&mut node, fourth), Some(0));
}

#[test]
fn a_connection_with_other_claims_inherits_nothing() {
    let mut node = node(1);
    let (watcher, _) = throttled(&mut node, 20, DISCONNECT);
    node.claims.superuser = true;
    let second = node.try_connect(Version::V5, "device", 0);
    node.advance_ms(20_000);
    assert_eq!(connack(&mut node, second), Some(0));
    assert!(dropped(&node) > 0);
    assert_eq!(node.messages(watcher).len() + dropped(&node), 20);
}

#[test]
fn an_invalid_publish_does_not_close_the_next_connection() {
    for topic in ["m/#", "one/level/over/the/limit"] {
        let mut node = node(1);
        let invalid = packet(0x30, &[&text(topic), &[0]]);
        throttled(&mut node, 20, &[&invalid[..], DISCONNECT].concat());
        let second = node.try_connect(Version::V5, "device", 0);
        node.advance_ms(20_000);
        assert_eq!(connack(&mut node, second), Some(0));
        assert!(node.is_open(second), "{topic}");
    }
}

#[test]
fn the_wait_ends_when_the_previous_connection_has_finished() {
    for shards in SHARDS {
        let mut node = node(shards);
        let (watcher, _) = throttled(&mut node, 3, DISCONNECT_WITH_WILL);
        let second = node.try_connect(Version::V5, "device", 0);
        assert_eq!(connack(&mut node, second), None);
        node.advance_ms(1600);
        assert_eq!(connack(&mut node, second), Some(0));
        assert_eq!(node.messages(watcher).len(), 3);
        node.advance_ms(5000);
        assert!(node.is_open(second));
    }
}

#[test]
fn a_later_connect_replaces_the_waiting_one_and_keeps_its_deadline() {
    for shards in SHARDS {
        let mut node = node(shards);
        let (watcher, first) = throttled(&mut node, 20, DISCONNECT_WITH_WILL);
        let second = node.try_connect(Version::V5, "device", 0);
        node.advance_ms(1500);
        let third = node.try_connect(Version::V5, "device", 0);
        assert_eq!(connack(&mut node, second), Some(Reason::SERVER_BUSY.0));
        node.advance_ms(600);
        assert_eq!(connack(&mut node, third), Some(0));
        assert!(!node.is_open(first));
        assert_eq!(node.messages(watcher).len() + dropped(&node), 20);
    }
}

#[test]
fn a_connect_that_a_limit_refuses_leaves_the_previous_connection_alone() {
    for shards in SHARDS {
        let mut node = node(shards);
        let (watcher, first) = throttled(&mut node, 20, &[]);
        let second = node.try_connect(Version::V5, "device", 60);
        node.advance_ms(20_000);
        assert_eq!(connack(&mut node, second), Some(Reason::QUOTA_EXCEEDED.0));
        assert!(node.is_open(first));
        assert_eq!(node.messages(watcher).len(), 20);
    }
}

#[test]
fn a_connect_after_a_refused_one_waits_too() {
    let mut node = node(1);
    let (watcher, _) = throttled(&mut node, 8, DISCONNECT_WITH_WILL);
    node.try_connect(Version::V5, "device", 60);
    node.advance_ms(2100);
    // Unlike a driver, the test node would give the next connection the refused one's ID.
    node.connect(Version::V5, "other", 0);
    let third = node.try_connect(Version::V5, "device", 0);
    node.advance_ms(5000);
    assert_eq!(connack(&mut node, third), Some(0));
    assert_eq!(node.messages(watcher), ["a", "b", "c", "d", "e", "f", "g", "h"]);
}

#[test]
fn a_connect_that_was_given_up_leaves_the_previous_connection_alone() {
    let mut node = node(1);
    let (watcher, first) = throttled(&mut node, 20, &[]);
    let second = node.try_connect(Version::V5, "device", 0);
    node.drop_socket(second);
    node.advance_ms(20_000);
    assert!(node.is_open(first));
    assert_eq!(node.messages(watcher).len(), 20);
}

#[test]
fn a_waiting_connect_does_not_outlive_its_tenant() {
    let mut node = node(1);
    throttled(&mut node, 20, &[]);
    let second = node.try_connect(Version::V5, "device", 0);
    let tenant = node.tenant;
    node.tenancy.registry = node.tenancy.registry.without(tenant);
    node.reconfigure(node.settings.clone());
    node.request(0, AdminRequest::EndTenant { tenant });
    assert_eq!(connack(&mut node, second), Some(Reason::NOT_AUTHORIZED.0));
    assert!(!node.is_open(second));
}

/// The other one is disconnected through its session, which has to be detached from it.
#[test]
fn only_a_connect_without_a_session_is_an_applicant() {
    let mut node = node(1);
    throttled(&mut node, 20, &[]);
    node.store_unresponsive = true;
    let second = node.try_connect(Version::V5, "device", 0);
    node.will = Some(WillSpec { topic: "will".into(), qos: 0, delay: 0 });
    let storing = node.try_connect(Version::V5, "storing", 0);
    assert_eq!([connack(&mut node, second), connack(&mut node, storing)], [None, None]);
    assert_eq!(Vec::from_iter(node.shards[0].applicants().map(|applicant| applicant.client_id)), ["device"]);
}
