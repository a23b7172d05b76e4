//! With `when_full = refuse-new`, once an offline session's backlog is full, publishes that match it are refused. No
//! acknowledged message is dropped.

use crate::shard_support::{Client, Node};
use mast_core::codec::Version;
use mast_core::settings::{OfflineLimits, Settings, WhenFull};
use mast_core::sys::{Drop, Refused};

fn settings(max_messages: u64, max_bytes: u64) -> Settings {
    let offline = OfflineLimits { max_messages, max_bytes, when_full: WhenFull::RefuseNew };
    Settings { offline, ..Settings::default() }
}

/// A node with an offline session "s" that is subscribed to `t/#`.
fn with_offline_session(shards: u16, settings: Settings) -> Node {
    let mut node = Node::new(shards, settings);
    let s = node.connect(Version::V5, "s", 1000);
    node.subscribe(s, "t/#", 2);
    node.drop_socket(s);
    node
}

fn ack_code(got: &[Vec<u8>]) -> u8 {
    assert_eq!(got.len(), 1, "{got:02x?}");
    got[0].get(4).copied().unwrap_or(0)
}

fn full_sessions(node: &Node) -> u64 {
    node.counters().iter().map(|c| c.offline_full).sum()
}

fn refused(node: &Node) -> u64 {
    node.counters().iter().map(|c| c.refusals[Refused::OfflineFull as usize]).sum()
}

/// Publishes numbered messages, starting at `from`, until one is refused. Returns how many were accepted.
fn fill(node: &mut Node, publisher: Client, from: usize) -> usize {
    (from..from + 100)
        .take_while(|n| ack_code(&node.publish(publisher, "t/x", n.to_string().as_bytes(), 1)) < 0x80)
        .count()
}

#[test]
fn a_full_offline_backlog_refuses_new_publishes_and_keeps_the_acknowledged_ones() {
    for shards in [1, 4] {
        let mut node = with_offline_session(shards, settings(5, u64::MAX));
        let publishers: Vec<Client> =
            (0..6).map(|n| node.connect(Version::V5, &format!("p{n}"), 0)).collect();
        assert_eq!(fill(&mut node, publishers[0], 0), 5);
        let appended = node.appends;
        for p in &publishers {
            assert_eq!(ack_code(&node.publish(*p, "t/y", b"no", 1)), 0x97);
            assert_eq!(ack_code(&node.publish(*p, "t/y", b"no", 2)), 0x97);
            assert_eq!(ack_code(&node.publish_with(*p, 0x33, "t", b"no")), 0x97);
            assert_eq!(ack_code(&node.publish(*p, "u", b"elsewhere", 1)), 0x10);
        }
        assert_eq!(node.appends, appended, "nothing refused was stored");
        assert_eq!((full_sessions(&node), refused(&node)), (1, 19));
        let s = node.connect(Version::V5, "s", 1000);
        assert_eq!(node.messages(s), ["0", "1", "2", "3", "4"]);
        assert_eq!(full_sessions(&node), 0);
        assert!(ack_code(&node.publish(publishers[3], "t/y", b"again", 1)) < 0x80);
        assert_eq!(node.messages(s), ["again"]);
        let dropped: u64 = node.counters().iter().map(|c| c.drops[Drop::OfflineLimit as usize]).sum();
        assert_eq!(dropped, 0);
    }
}

#[test]
fn the_offline_byte_limit_also_refuses_publishes() {
    let mut node = with_offline_session(1, settings(u64::MAX, 1000));
    let p = node.connect(Version::V5, "p", 0);
    let body = [b'x'; 300];
    let accepted = (0..10).take_while(|_| ack_code(&node.publish(p, "t", &body, 1)) < 0x80).count();
    assert_eq!(accepted, 4, "the message that reaches the limit is the last one accepted");
}

#[test]
fn a_full_backlog_disconnects_mqtt_3_publishers_but_qos_0_still_reaches_other_subscribers() {
    let mut node = with_offline_session(1, Settings { keep_qos0: true, ..settings(2, u64::MAX) });
    let (p, other) = (node.connect(Version::V5, "p", 0), node.connect(Version::V5, "other", 0));
    node.subscribe(other, "#", 0);
    fill(&mut node, p, 0);
    assert_eq!(node.messages(other), ["0", "1"]);
    let old = node.connect(Version::V311, "old", 0);
    assert!(node.publish(old, "t/x", b"no", 1).is_empty());
    assert!(!node.is_open(old));
    node.publish(p, "t/x", b"zero", 0);
    assert_eq!(node.messages(other), ["zero"]);
    assert_eq!(node.counters()[0].drops[Drop::OfflineLimit as usize], 1);
}

#[test]
fn the_offline_backlog_still_counts_after_a_crash() {
    for shards in [1, 3] {
        let mut node = with_offline_session(shards, settings(5, u64::MAX));
        let p = node.connect(Version::V5, "p", 0);
        for n in 0..3 {
            node.publish(p, "t/x", n.to_string().as_bytes(), 1);
        }
        node.crash();
        let p = node.connect(Version::V5, "p", 0);
        assert_eq!(fill(&mut node, p, 3), 2);
        node.crash();
        let p = node.connect(Version::V5, "p", 0);
        assert_eq!(fill(&mut node, p, 5), 0);
        let s = node.connect(Version::V5, "s", 1000);
        assert_eq!(node.messages(s), ["0", "1", "2", "3", "4"]);
    }
}

#[test]
fn messages_queued_before_a_disconnect_count_towards_the_offline_limit() {
    let mut node = Node::new(1, settings(100, u64::MAX));
    let s = node.connect(Version::V5, "s", 1000);
    node.subscribe(s, "t/#", 1);
    let p = node.connect(Version::V5, "p", 0);
    // 64 messages are in flight and the rest are queued. The limit does not apply while the session is connected.
    for n in 0..150 {
        assert!(ack_code(&node.publish(p, "t/x", n.to_string().as_bytes(), 1)) < 0x80);
    }
    node.drop_socket(s);
    assert_eq!(fill(&mut node, p, 150), 14);
    let s = node.connect(Version::V5, "s", 1000);
    assert_eq!(node.messages(s), (0..164).map(|n| n.to_string()).collect::<Vec<_>>());
}

#[test]
fn publishes_are_accepted_again_when_the_backlog_or_its_session_expires() {
    let mut node = with_offline_session(2, Settings { message_expiry_max: 20, ..settings(3, u64::MAX) });
    let p = node.connect(Version::V5, "p", 0);
    assert_eq!(fill(&mut node, p, 0), 3);
    node.advance_ms(30_000);
    assert_eq!(full_sessions(&node), 0);
    assert_eq!(fill(&mut node, p, 3), 3);
    node.advance_ms(1_100_000);
    assert_eq!(full_sessions(&node), 0);
    assert_eq!(ack_code(&node.publish(p, "t/x", b"x", 1)), 0x10, "no subscriber is left");
}

#[test]
fn changing_the_offline_limit_or_policy_takes_effect_immediately() {
    let mut node = with_offline_session(2, settings(3, u64::MAX));
    let p = node.connect(Version::V5, "p", 0);
    assert_eq!(fill(&mut node, p, 0), 3);
    node.reconfigure(settings(5, u64::MAX));
    assert_eq!(fill(&mut node, p, 3), 2);
    let mut old = settings(5, u64::MAX);
    old.offline.when_full = WhenFull::DropOldest;
    node.reconfigure(old);
    assert_eq!(full_sessions(&node), 0);
    assert!(ack_code(&node.publish(p, "t/x", b"5", 1)) < 0x80);
    node.reconfigure(settings(6, u64::MAX));
    assert_eq!(fill(&mut node, p, 6), 0);
}

#[test]
fn a_message_that_matches_two_filters_counts_once_towards_the_offline_limit() {
    let mut node = Node::new(1, settings(3, u64::MAX));
    let s = node.connect(Version::V5, "s", 1000);
    node.subscribe(s, "t/#", 1);
    node.subscribe(s, "t/+", 1);
    node.drop_socket(s);
    let p = node.connect(Version::V5, "p", 0);
    assert_eq!(fill(&mut node, p, 0), 3);
}

#[test]
fn qos_0_and_shared_subscriptions_do_not_count_towards_the_offline_limit() {
    let mut node = Node::new(1, settings(5, u64::MAX));
    let s = node.connect(Version::V5, "s", 1000);
    // QoS 0 messages are not stored, and a shared subscription's messages belong to its group.
    node.subscribe(s, "t/#", 0);
    node.subscribe(s, "$share/g/t/#", 1);
    node.subscribe(s, "u", 1);
    node.drop_socket(s);
    let p = node.connect(Version::V5, "p", 0);
    assert_eq!(fill(&mut node, p, 0), 100);
}
