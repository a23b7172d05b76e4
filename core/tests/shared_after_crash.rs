//! Shared subscriptions after a broker crash: acknowledged messages are not redelivered, and all others are.

use crate::shard_support::{Client, Node, packet, text};
use mast_core::codec::{self, Packet, Version};
use mast_core::settings::Settings;

/// The packet ID and first payload byte of each received PUBLISH.
fn received(node: &mut Node, client: Client) -> Vec<(u16, u8)> {
    let publish = |bytes: &Vec<u8>| {
        let frame = codec::cut(bytes, u32::MAX).expect("well-formed").expect("whole");
        match codec::decode(&frame, Version::V5).expect("well-formed") {
            Packet::Publish(publish) => Some((publish.packet_id, publish.payload[0])),
            _ => None,
        }
    };
    node.take(client).iter().filter_map(publish).collect()
}

#[test]
fn a_group_redelivers_exactly_the_unacknowledged_messages_after_out_of_order_acks_and_a_crash() {
    let mut node = Node::new(1, Settings { max_inflight_out: 4, ..Settings::default() });
    let member = node.connect(Version::V5, "member", 1000);
    node.subscribe(member, "$share/g/t", 1);
    let publisher = node.connect(Version::V5, "p", 0);
    for n in 0..12 {
        node.publish(publisher, "t", &[n], 1);
    }
    let first = received(&mut node, member);
    assert_eq!(first.iter().map(|(_, n)| *n).collect::<Vec<_>>(), [0, 1, 2, 3]);
    // The first message stays unacknowledged.
    let mut acknowledged = Vec::new();
    for (id, n) in &first[1..] {
        node.send(member, &packet(0x40, &[&id.to_be_bytes()]));
        acknowledged.push(*n);
    }
    let then = received(&mut node, member);
    assert_eq!(then.iter().map(|(_, n)| *n).collect::<Vec<_>>(), [4, 5, 6]);
    node.advance_ms(3000);
    node.crash();
    let member = node.connect(Version::V5, "member", 1000);
    let mut again = Vec::new();
    loop {
        let got = received(&mut node, member);
        if got.is_empty() {
            break;
        }
        for (id, n) in got {
            again.push(n);
            node.send(member, &packet(0x40, &[&id.to_be_bytes()]));
        }
    }
    again.sort_unstable();
    let expected: Vec<u8> = (0..12).filter(|n| !acknowledged.contains(n)).collect();
    assert_eq!(again, expected);
}

/// A node whose offline client `member` has not acknowledged the returned deliveries, one for each group.
fn node_with_unacknowledged(shards: u16, groups: &[&str]) -> (Node, Vec<(u16, u8)>) {
    let mut node = Node::new(shards, Settings::default());
    let member = node.connect(Version::V5, "member", 1000);
    for group in groups {
        node.subscribe(member, &format!("$share/{group}/t"), 1);
    }
    let publisher = node.connect(Version::V5, "p", 0);
    // This uses up the packet IDs that a new delivery would get.
    node.publish(publisher, "t", b"a", 1);
    assert_eq!(node.messages(member).len(), groups.len());
    node.publish(publisher, "t", b"b", 1);
    let held = received(&mut node, member);
    assert_eq!(held.len(), groups.len());
    let other = node.connect(Version::V5, "other", 1000);
    node.subscribe(other, "$share/g/t", 1);
    node.drop_socket(member);
    node.advance_ms(3000);
    (node, held)
}

/// Crashes the node. As in the broker, each shard restores its records before it reads its mailbox.
fn restart(node: &mut Node, shards: u16) {
    (0..shards).for_each(|shard| node.pause_mailbox(shard));
    node.crash();
    (0..shards).for_each(|shard| node.resume_mailbox(shard));
}

/// [MQTT-4.4.0-1]
#[test]
fn a_restored_member_alone_gets_its_messages_again_with_their_packet_ids() {
    for shards in [1, 3] {
        for groups in [&["g"][..], &["g", "h"]] {
            let (mut node, held) = node_with_unacknowledged(shards, groups);
            restart(&mut node, shards);
            let other = node.connect(Version::V5, "other", 1000);
            let member = node.connect(Version::V5, "member", 1000);
            assert_eq!(received(&mut node, member), held);
            for (id, _) in held {
                node.send(member, &packet(0x40, &[&id.to_be_bytes()]));
            }
            node.advance_ms(3000);
            assert!(node.messages(other).is_empty());
            restart(&mut node, shards);
            let member = node.connect(Version::V5, "member", 1000);
            assert!(node.messages(member).is_empty(), "the groups have stored the acknowledgements");
        }
    }
}

#[test]
fn a_restored_member_that_stays_offline_loses_its_message_to_another() {
    let (mut node, _) = node_with_unacknowledged(3, &["g"]);
    restart(&mut node, 3);
    node.advance_ms(Settings::default().share_absence_ms + 1000);
    let other = node.connect(Version::V5, "other", 1000);
    assert_eq!(node.messages(other), ["b"]);
    let member = node.connect(Version::V5, "member", 1000);
    assert!(node.messages(member).is_empty());
}

#[test]
fn a_restored_member_that_acknowledges_before_its_group_has_read_gets_no_copy() {
    let (mut node, _) = node_with_unacknowledged(1, &["g"]);
    node.delayed_reads = Some(Vec::new());
    node.crash();
    assert!(node.delayed_reads.as_ref().is_some_and(|reads| !reads.is_empty()));
    let reads = node.delayed_reads.take();
    let member = node.connect(Version::V5, "member", 1000);
    assert_eq!(node.messages(member), ["b"]);
    node.delayed_reads = reads;
    node.resume_reads();
    assert!(node.messages(member).is_empty());
}

/// After a restart, other shards can accept publishes before the group's leader has learned of its members.
#[test]
fn messages_published_before_a_group_is_restored_are_not_lost() {
    let mut node = Node::new(3, Settings::default());
    let (member, id) = node.connect_on_other_shard(0, 1000);
    let topic = node.join_led_by(member, 0);
    node.pause_mailbox(0);
    node.crash();
    for shard in [1, 2] {
        let publisher = (0..64)
            .map(|n| node.connect(Version::V5, &format!("p{n}"), 0))
            .find(|client| client.shard == shard)
            .expect("a client on each shard");
        let acks = node.publish(publisher, &topic, &[b'0' + shard as u8], 1);
        assert_eq!(acks, [packet(0x40, &[&[0, 7]])], "success, because a subscriber exists");
    }
    node.resume_mailbox(0);
    let member = node.connect(Version::V5, &id, 1000);
    assert_eq!(node.messages(member), ["1", "2"]);
}

/// [MQTT-3.10.4-3]
#[test]
fn deliveries_that_precede_pipelined_unsubacks_survive_a_crash() {
    for filter in ["t", "$share/g/t"] {
        let mut node = Node::new(1, Settings { max_inflight_out: 2, ..Settings::default() });
        let member = node.connect(Version::V5, "member", 1000);
        node.subscribe(member, "other", 1);
        node.subscribe(member, filter, 1);
        let publisher = node.connect(Version::V5, "p", 0);
        for n in 0..3 {
            node.publish(publisher, "t", &[n], 1);
        }
        let mut started = received(&mut node, member);
        assert_eq!(started.len(), 2);
        let (acknowledged, _) = started.remove(0);
        let requests = [
            packet(0xA2, &[&[0, 2, 0], &text("other")]),
            packet(0xA2, &[&[0, 3, 0], &text(filter)]),
            // This makes room in the window while both are being stored.
            packet(0x40, &[&acknowledged.to_be_bytes()]),
        ];
        node.send(member, &requests.concat());
        started.extend(received(&mut node, member));
        node.crash();
        let member = node.connect(Version::V5, "member", 1000);
        let resent = received(&mut node, member);
        assert!(started.iter().all(|each| resent.contains(each)), "{filter}: {resent:?} of {started:?}");
    }
}
