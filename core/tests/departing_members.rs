//! A session that unsubscribes from an ordered group keeps the keys of its unfinished QoS 2 messages, until it completes
//! them or ends.

use crate::shard_support::{Client, Node, packet, text};
use mast_core::cluster::ClusterConfig;
use mast_core::codec::{self, Packet, Version};
use mast_core::declared::{GroupPolicy, OrderKey, anchor_id};
use mast_core::ids::NodeId;
use mast_core::policy::TenantPolicy;
use mast_core::settings::Settings;
use mast_core::store::key::Space;
use mast_core::sys::Drop;

const SHARED: &str = "$share/g/m/#";
const SHARDS: u16 = 3;
const ACK_TIMEOUT_MS: u64 = 5000;
const SESSION_EXPIRY_SECS: u32 = 60;
const NOTHING: [&str; 0] = [];

/// A node whose member `holder` has received `old` on the topic `m/held`, and has not acknowledged it.
fn node_with_holder() -> (Node, Client) {
    with_holder(Node::new(SHARDS, Settings::default()))
}

fn with_holder(mut node: Node) -> (Node, Client) {
    declare_group(&mut node);
    let holder = join(&mut node, "holder");
    publish(&mut node, "m/held", "old", 2);
    assert_eq!(node.take(holder).len(), 2, "SUBACK and PUBLISH");
    (node, holder)
}

fn declare_group(node: &mut Node) {
    let mut policy = GroupPolicy::new("m/#");
    policy.order = OrderKey::Topic;
    policy.ack_timeout_ms = ACK_TIMEOUT_MS;
    let mut declared = TenantPolicy::default();
    declared.declare_group("g", policy);
    node.set_policy(declared);
    let anchor = node.connect(Version::V5, &anchor_id("g"), 100_000);
    node.subscribe(anchor, SHARED, 1);
    node.drop_socket(anchor);
}

fn connect(node: &mut Node, name: &str) -> Client {
    node.connect(Version::V5, name, SESSION_EXPIRY_SECS)
}

fn join(node: &mut Node, name: &str) -> Client {
    let member = connect(node, name);
    node.send(member, &packet(0x82, &[&[0, 1, 0], &text(SHARED), &[2]]));
    member
}

fn unsubscribe(node: &mut Node, member: Client) {
    node.send(member, &packet(0xA2, &[&[0, 2, 0], &text(SHARED)]));
}

fn leave(node: &mut Node, member: Client) {
    unsubscribe(node, member);
    node.drop_socket(member);
}

fn publish(node: &mut Node, topic: &str, payload: &str, qos: u8) {
    let publisher = node.connect(Version::V5, "publisher", 0);
    node.publish(publisher, topic, payload.as_bytes(), qos);
    node.drop_socket(publisher);
}

/// Completes all of a client's deliveries after three seconds, and returns their payloads.
fn consume(node: &mut Node, client: Client) -> Vec<String> {
    node.advance_ms(3000);
    let mut payloads = Vec::new();
    loop {
        let packets = node.take(client);
        if packets.is_empty() {
            return payloads;
        }
        for bytes in packets {
            let frame = codec::cut(&bytes, u32::MAX).expect("well-formed").expect("whole");
            let (response, id) = match codec::decode(&frame, Version::V5).expect("well-formed") {
                Packet::Publish(publish) => {
                    payloads.push(String::from_utf8(publish.payload.to_vec()).expect("text"));
                    (if bytes[0] & 6 == 4 { 0x50 } else { 0x40 }, publish.packet_id)
                }
                Packet::PubRel(release) => (0x70, release.packet_id),
                _ => continue,
            };
            node.send(client, &packet(response, &[&id.to_be_bytes()]));
        }
    }
}

/// Restarts the node. As in the broker, each shard restores its records before it reads its mailbox.
fn restart(node: &mut Node) {
    node.advance_ms(3000);
    (0..SHARDS).for_each(|shard| node.pause_mailbox(shard));
    node.crash();
    (0..SHARDS).for_each(|shard| node.resume_mailbox(shard));
}

/// Joins a second member, which has to receive a message of a free key but not `new` of the held one.
fn join_and_expect_held_key(node: &mut Node) -> Client {
    publish(node, "m/held", "new", 2);
    publish(node, "m/free", "free", 2);
    let other = join(node, "other");
    assert_eq!(consume(node, other), ["free"]);
    node.advance_ms(2 * ACK_TIMEOUT_MS);
    assert_eq!(consume(node, other), NOTHING);
    other
}

fn expect_key_to_move_once_complete(node: &mut Node) {
    let other = join_and_expect_held_key(node);
    let holder = connect(node, "holder");
    assert_eq!(consume(node, holder), ["old"]);
    assert_eq!(consume(node, other), ["new"]);
    assert_eq!(consume(node, holder), NOTHING);
    assert_eq!(members(node), 2, "the anchor and the other member");
}

/// The number of members, on which the sessions and the leader have to agree.
fn members(node: &Node) -> usize {
    let mut wanted = Vec::from_iter(node.shards.iter().flat_map(|shard| shard.places_wanted()));
    wanted.sort();
    assert_eq!(wanted, Vec::from_iter(node.shards.iter().flat_map(|shard| shard.places_given())));
    wanted.len()
}

#[test]
fn a_member_that_unsubscribes_and_goes_offline_keeps_its_key() {
    let (mut node, holder) = node_with_holder();
    leave(&mut node, holder);
    expect_key_to_move_once_complete(&mut node);
}

#[test]
fn a_member_that_unsubscribes_and_stalls_is_disconnected_and_keeps_only_its_qos_2_keys() {
    let (mut node, holder) = node_with_holder();
    publish(&mut node, "m/returned", "returned", 1);
    unsubscribe(&mut node, holder);
    let successor = join(&mut node, "successor");
    node.advance_ms(ACK_TIMEOUT_MS);
    assert_eq!(consume(&mut node, successor), ["returned"]);
    assert!(!node.is_open(holder));
    unsubscribe(&mut node, successor);
    expect_key_to_move_once_complete(&mut node);
}

#[test]
fn a_member_that_has_unsubscribed_keeps_its_key_through_restarts() {
    let (mut node, holder) = node_with_holder();
    leave(&mut node, holder);
    restart(&mut node);
    restart(&mut node);
    expect_key_to_move_once_complete(&mut node);
    restart(&mut node);
    assert_eq!(members(&node), 2);
}

#[test]
fn a_member_that_unsubscribes_after_a_restart_keeps_its_key() {
    let (mut node, _) = node_with_holder();
    restart(&mut node);
    let holder = connect(&mut node, "holder");
    leave(&mut node, holder);
    expect_key_to_move_once_complete(&mut node);
}

#[test]
fn a_member_that_has_unsubscribed_keeps_its_key_under_a_new_leader() {
    let cluster = ClusterConfig { node: NodeId(7), lease_ms: 10_000, grace_ms: 10_000 };
    let mut node = Node::in_cluster(SHARDS, Settings::default(), Some(cluster));
    node.advance_ms(20_000);
    let (mut node, holder) = with_holder(node);
    leave(&mut node, holder);
    node.advance_ms(3000);
    // The record names a node without a lease, so the leader steps down and is elected again.
    let (key, record) = node.records(Space::Group).remove(0);
    node.write_elsewhere(key, [&record[..1], &9u64.to_be_bytes(), &record[9..]].concat().into());
    node.advance_ms(3000);
    assert_eq!(node.records(Space::Group)[0].1[..9], record[..9]);
    expect_key_to_move_once_complete(&mut node);
}

/// A delivery that has begun is completed even after its message has expired [MQTT-4.3.3-7].
#[test]
fn an_expired_message_holds_its_key_after_a_restart() {
    for has_unsubscribed in [false, true] {
        let mut node = Node::new(SHARDS, Settings::default());
        declare_group(&mut node);
        let holder = join(&mut node, "holder");
        let publisher = node.connect(Version::V5, "publisher", 0);
        // A Message Expiry Interval of 2 s.
        node.send(publisher, &packet(0x34, &[&text("m/held"), &[0, 7, 5, 2, 0, 0, 0, 2], b"old"]));
        if has_unsubscribed {
            unsubscribe(&mut node, holder);
        }
        node.drop_socket(holder);
        restart(&mut node);
        let other = join_and_expect_held_key(&mut node);
        let holder = connect(&mut node, "holder");
        unsubscribe(&mut node, holder);
        assert_eq!(consume(&mut node, holder), ["old"]);
        assert_eq!(consume(&mut node, other), ["new"]);
    }
}

/// [MQTT-4.8.2-5]
#[test]
fn a_key_moves_when_its_holders_session_expires() {
    for is_restarted in [false, true] {
        let (mut node, holder) = node_with_holder();
        leave(&mut node, holder);
        if is_restarted {
            restart(&mut node);
        }
        let other = join_and_expect_held_key(&mut node);
        node.advance_ms(u64::from(SESSION_EXPIRY_SECS) * 1000);
        assert_eq!(consume(&mut node, other), ["new"]);
        let dropped = node.counters().into_iter().map(|shard| shard.drops[Drop::ConnectionClosed as usize]);
        assert_eq!(dropped.sum::<u64>(), 1);
        assert_eq!(members(&node), 2);
    }
}

#[test]
fn each_key_moves_once_its_own_messages_are_complete() {
    let (mut node, holder) = node_with_holder();
    publish(&mut node, "m/free", "second", 2);
    leave(&mut node, holder);
    restart(&mut node);
    let holder = connect(&mut node, "holder");
    node.send(holder, &packet(0x50, &[&[0, 2]]));
    node.send(holder, &packet(0x70, &[&[0, 2]]));
    join_and_expect_held_key(&mut node);
}

#[test]
fn a_session_that_subscribes_again_stays_a_member_after_it_has_completed_its_messages() {
    let (mut node, holder) = node_with_holder();
    leave(&mut node, holder);
    let holder = join(&mut node, "holder");
    assert_eq!(consume(&mut node, holder), ["old"]);
    node.advance_ms(3000);
    restart(&mut node);
    publish(&mut node, "m/held", "new", 2);
    let holder = connect(&mut node, "holder");
    assert_eq!(consume(&mut node, holder), ["new"]);
    assert_eq!(members(&node), 2);
}

#[test]
fn a_member_that_has_unsubscribed_leaves_when_the_group_loses_its_order() {
    let (mut node, holder) = node_with_holder();
    leave(&mut node, holder);
    assert_eq!(members(&node), 2);
    node.set_policy(TenantPolicy::default());
    assert_eq!(members(&node), 1);
}
