//! The match budget limits the topic index nodes that one publish may visit. A publish that exceeds it is refused
//! before it is stored or delivered.

use crate::shard_support::{Client, Node};
use mast_core::codec::Version;
use mast_core::settings::Settings;
use mast_core::sys::{Drop, Refused};

const LEVELS: usize = 8;

/// A node whose only subscriber has a filter for every combination of "a" and "+" on eight levels, and a topic that
/// matches all of them.
fn node_with_many_filters(max_match_nodes: u32, expiry: u32) -> (Node, Client, String) {
    sharded_node_with_many_filters(1, max_match_nodes, expiry)
}

fn sharded_node_with_many_filters(shards: u16, max_match_nodes: u32, expiry: u32) -> (Node, Client, String) {
    let mut node = Node::new(shards, Settings { max_match_nodes, ..Settings::default() });
    let subscriber = node.connect(Version::V5, "s", expiry);
    for mask in 0..1u32 << LEVELS {
        let levels: Vec<&str> = (0..LEVELS).map(|bit| if mask >> bit & 1 == 1 { "+" } else { "a" }).collect();
        node.subscribe(subscriber, &levels.join("/"), 2);
    }
    (node, subscriber, ["a"; LEVELS].join("/"))
}

/// The trie nodes that the topic visits: 1 + 2 + 4 + ..., minus one for the filter without wildcards.
const VISITS: u32 = (2 << LEVELS) - 2;

#[test]
fn a_publish_is_delivered_at_the_limit_on_matching_work_and_refused_just_above_it() {
    for (budget, fits) in [(VISITS, true), (VISITS - 1, false)] {
        let (mut node, subscriber, topic) = node_with_many_filters(budget, 0);
        let publisher = node.connect(Version::V5, "p", 0);
        node.publish(publisher, &topic, b"x", 1);
        assert_eq!(node.messages(subscriber).len(), usize::from(fits), "budget {budget}");
        assert_eq!(node.counters()[0].match_over_budget, u64::from(!fits));
    }
}

#[test]
fn an_mqtt_5_publish_over_the_matching_work_limit_gets_0x97_with_a_reason_and_stays_connected() {
    for expiry in [0, 100] {
        let (mut node, subscriber, topic) = node_with_many_filters(100, expiry);
        let publisher = node.connect(Version::V5, "p", 0);
        for (qos, ack) in [(1, 0x40), (2, 0x50)] {
            let got = node.publish(publisher, &topic, b"x", qos);
            assert_eq!((got.len(), got[0][0], &got[0][2..5]), (1, ack, &[0, 7, 0x97][..]), "{got:02x?}");
            let reason_string = String::from_utf8_lossy(&got[0][9..]).into_owned();
            assert!(reason_string.contains("filters"), "{reason_string}");
        }
        assert_eq!(node.counters()[0].refusals[Refused::MatchBudget as usize], 2);
        assert_eq!(node.appends, 0, "nothing was stored");
        // The refused QoS 2 packet ID is free again, and a publish to another topic succeeds.
        assert_eq!(node.publish(publisher, "other", b"y", 2)[0][..4], [0x50, 3, 0, 7]);
        assert!(node.messages(subscriber).is_empty());
    }
}

#[test]
fn a_retained_publish_over_the_matching_work_limit_is_not_stored() {
    let (mut node, _, topic) = node_with_many_filters(100, 0);
    let publisher = node.connect(Version::V5, "p", 0);
    assert_eq!(node.publish_with(publisher, 0x33, &topic, b"x")[0][4], 0x97);
    assert_eq!(node.publish_with(publisher, 0x31, &topic, b"x").len(), 0);
    assert_eq!(node.appends, 0);
}

#[test]
fn qos_0_over_the_matching_work_limit_is_dropped_and_counted() {
    let (mut node, subscriber, topic) = node_with_many_filters(100, 0);
    let publisher = node.connect(Version::V5, "p", 0);
    assert!(node.publish(publisher, &topic, b"x", 0).is_empty());
    assert!(node.messages(subscriber).is_empty());
    assert_eq!(node.counters()[0].drops[Drop::MatchBudget as usize], 1);
    assert!(node.is_open(publisher));
}

#[test]
fn an_mqtt_3_publisher_over_the_matching_work_limit_is_disconnected() {
    let (mut node, subscriber, topic) = node_with_many_filters(100, 0);
    for qos in [1, 2] {
        let publisher = node.connect(Version::V311, "p", 0);
        assert!(node.publish(publisher, &topic, b"x", qos).is_empty());
        assert!(!node.is_open(publisher));
    }
    assert!(node.messages(subscriber).is_empty());
}

#[test]
fn cached_matches_are_invalidated_when_a_new_filter_exceeds_the_matching_work_limit() {
    let (mut node, subscriber, topic) = node_with_many_filters(VISITS, 0);
    let publisher = node.connect(Version::V5, "p", 0);
    node.publish(publisher, &topic, b"x", 1);
    node.publish(publisher, &topic, b"x", 1);
    assert_eq!(node.messages(subscriber).len(), 2);
    // Nodes that the topic does not reach are not counted. One more that it does reach exceeds the budget.
    node.subscribe(subscriber, "+/a/a/b/#", 0);
    assert_eq!(node.publish(publisher, &topic, b"x", 1), [[0x40, 2, 0, 7]]);
    assert_eq!(node.messages(subscriber).len(), 1);
    node.subscribe(subscriber, &format!("{topic}/#"), 0);
    assert_eq!(node.publish(publisher, &topic, b"x", 1)[0][4], 0x97);
}

/// The publisher's shard does not know other shards' filters. A publish that it accepts is delivered there anyway, and
/// counted as over budget.
#[test]
fn a_publish_over_another_shards_matching_work_limit_is_delivered_and_counted() {
    let (mut node, subscriber, topic) = sharded_node_with_many_filters(2, 100, 0);
    let publisher = (0..64)
        .map(|n| node.connect(Version::V5, &format!("p{n}"), 0))
        .find(|p| p.shard != subscriber.shard)
        .expect("a client on the other shard");
    for n in 1..3 {
        node.publish(publisher, &topic, b"x", 0);
        assert_eq!(node.messages(subscriber).len(), 1);
        // The second publish uses the cached match, so the count stays at 1.
        let over: u64 = node.counters().iter().map(|c| c.match_over_budget).sum();
        assert_eq!(over, 1, "publish {n}");
    }
}
