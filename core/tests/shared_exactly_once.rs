//! A persistent member of a shared subscription gets each QoS 2 message once, across crashes and changes of leader.

use crate::shard_support::{Client, Node, packet, text};
use bytes::Bytes;
use mast_core::cluster::ClusterConfig;
use mast_core::codec::{self, Packet, Version};
use mast_core::ids::NodeId;
use mast_core::settings::Settings;
use mast_core::store::key::{Key, Space};
use std::collections::BTreeSet;

const SHARED: &str = "$share/g/t";
const WINDOW: u16 = 8;
const GRACE_MS: u64 = 10_000;

/// A client that keeps its QoS 2 state across connections.
struct Member {
    name: &'static str,
    client: Client,
    unreleased: BTreeSet<u16>,
    received: Vec<u8>,
}

impl Member {
    fn join(node: &mut Node, name: &'static str) -> Member {
        let client = node.connect(Version::V5, name, 1000);
        node.subscribe(client, SHARED, 2);
        Member { name, client, unreleased: BTreeSet::new(), received: Vec::new() }
    }

    fn reconnect(&mut self, node: &mut Node) {
        self.client = node.connect(Version::V5, self.name, 1000);
    }

    /// Responds to the packets that have arrived. Returns false if there were none.
    fn respond(&mut self, node: &mut Node) -> bool {
        let packets = node.take(self.client);
        for bytes in &packets {
            let frame = codec::cut(bytes, u32::MAX).expect("well-formed").expect("whole");
            let (response, id) = match codec::decode(&frame, Version::V5).expect("well-formed") {
                Packet::Publish(publish) => {
                    if self.unreleased.insert(publish.packet_id) {
                        self.received.push(publish.payload[0]);
                    }
                    (0x50, publish.packet_id)
                }
                Packet::PubRel(release) => {
                    self.unreleased.remove(&release.packet_id);
                    (0x70, release.packet_id)
                }
                _ => continue,
            };
            node.send(self.client, &packet(response, &[&id.to_be_bytes()]));
        }
        !packets.is_empty()
    }

    fn consume(&mut self, node: &mut Node) {
        while self.respond(node) {}
    }
}

fn settings() -> Settings {
    Settings { max_inflight_out: WINDOW, ..Settings::default() }
}

fn cluster_node() -> Node {
    let cluster = ClusterConfig { node: NodeId(7), lease_ms: 10_000, grace_ms: GRACE_MS };
    let mut node = Node::in_cluster(3, settings(), Some(cluster));
    node.advance_ms(20_000);
    node
}

fn publish(node: &mut Node, payloads: impl Iterator<Item = u8>) {
    let publisher = node.connect(Version::V5, "publisher", 0);
    for payload in payloads {
        node.publish(publisher, "t", &[payload], 2);
        node.send(publisher, &packet(0x62, &[&[0, 7]]));
    }
    node.drop_socket(publisher);
}

/// Crashes the node. As in the broker, each shard restores its records before it reads its mailbox.
fn restart(node: &mut Node) {
    let shards = node.shards.len() as u16;
    (0..shards).for_each(|shard| node.pause_mailbox(shard));
    node.crash();
    (0..shards).for_each(|shard| node.resume_mailbox(shard));
}

/// Names a leader without a lease in the group's record, so that the group is elected again from that record's cursor.
fn change_leader(node: &mut Node, (key, record): (Key, Bytes)) {
    node.write_elsewhere(key, [&record[..1], &9u64.to_be_bytes(), &record[9..]].concat().into());
}

fn group_record(node: &Node) -> (Key, Bytes) {
    node.records(Space::Group).remove(0)
}

fn expect_each_once(node: &mut Node, members: &mut [Member], count: u8) {
    for _ in 0..3 {
        while members.iter_mut().any(|member| member.respond(node)) {}
        node.advance_ms(2000);
    }
    let mut all = Vec::from_iter(members.iter().flat_map(|member| member.received.iter().copied()));
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter(0..count));
}

#[test]
fn each_message_arrives_once_across_a_crash() {
    for shards in [1, 3] {
        let mut node = Node::new(shards, settings());
        let mut member = Member::join(&mut node, "member");
        publish(&mut node, 0..200);
        while member.received.len() < 150 {
            assert!(member.respond(&mut node));
        }
        restart(&mut node);
        member.reconnect(&mut node);
        expect_each_once(&mut node, &mut [member], 200);
    }
}

#[test]
fn two_members_get_each_message_once_with_a_crash_after_every_round() {
    for shards in [1, 3] {
        let mut node = Node::new(shards, settings());
        let mut members = ["one", "two"].map(|name| Member::join(&mut node, name));
        publish(&mut node, 0..100);
        for round in 0..12 {
            members[round % 2].respond(&mut node);
            restart(&mut node);
            members.iter_mut().for_each(|member| member.reconnect(&mut node));
        }
        expect_each_once(&mut node, &mut members, 100);
    }
}

#[test]
fn a_member_remembers_the_messages_that_its_group_could_not_store_as_finished() {
    for crashes in [1, 2] {
        let mut node = Node::new(3, settings());
        let mut member = Member::join(&mut node, "member");
        publish(&mut node, 0..30);
        node.refused_space = Some(Space::Group);
        member.consume(&mut node);
        node.advance_ms(3000);
        member.consume(&mut node);
        assert_eq!(member.received.len(), usize::from(WINDOW), "completed messages fill the window");
        node.refused_space = None;
        for _ in 0..crashes {
            restart(&mut node);
            // The group has no receiver, so it does not read the messages that the member reports.
            node.advance_ms(3000);
        }
        member.reconnect(&mut node);
        expect_each_once(&mut node, &mut [member], 30);
    }
}

#[test]
fn deliveries_continue_once_the_group_can_store_its_cursor_again() {
    let mut node = Node::new(3, settings());
    let mut member = Member::join(&mut node, "member");
    publish(&mut node, 0..30);
    node.refused_space = Some(Space::Group);
    member.consume(&mut node);
    node.refused_space = None;
    expect_each_once(&mut node, &mut [member], 30);
}

#[test]
fn a_member_that_unsubscribes_stops_waiting_for_its_group() {
    let mut node = Node::new(3, settings());
    let mut member = Member::join(&mut node, "member");
    node.subscribe(member.client, "own", 1);
    publish(&mut node, 0..30);
    node.refused_space = Some(Space::Group);
    member.consume(&mut node);
    node.send(member.client, &packet(0xA2, &[&[0, 2, 0], &text(SHARED)]));
    let publisher = node.connect(Version::V5, "publisher", 0);
    node.publish(publisher, "own", b"x", 1);
    assert_eq!(node.messages(member.client), ["x"]);
}

#[test]
fn each_message_arrives_once_across_changes_of_leader() {
    let mut node = cluster_node();
    let mut members = ["one", "two"].map(|name| Member::join(&mut node, name));
    publish(&mut node, 0..100);
    for round in 0..9 {
        members[round % 2].respond(&mut node);
        // The last leader also leaves completed messages behind that it has not stored.
        node.refused_space = (round % 3 == 2).then_some(Space::Group);
        members[round % 2].respond(&mut node);
        node.refused_space = None;
        let record = group_record(&node);
        change_leader(&mut node, record);
        node.advance_ms(3000);
    }
    expect_each_once(&mut node, &mut members, 100);
}

#[test]
fn a_new_leader_waits_one_grace_period_for_a_member_that_may_have_started_a_message() {
    let mut node = cluster_node();
    let mut members = ["one", "absent"].map(|name| Member::join(&mut node, name));
    publish(&mut node, 0..2);
    expect_each_once(&mut node, &mut members, 2);
    let record = group_record(&node);
    node.send(members[1].client, &packet(0xA2, &[&[0, 2, 0], &text(SHARED)]));
    change_leader(&mut node, record);
    node.advance_ms(3000);
    publish(&mut node, 2..4);
    assert!(!members[0].respond(&mut node));
    node.advance_ms(GRACE_MS);
    expect_each_once(&mut node, &mut members, 4);
}
