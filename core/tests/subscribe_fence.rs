//! A SUBSCRIBE is ordered after every publish that was acknowledged before it was sent, even if its shard has not yet
//! received that commit.

use crate::shard_support::{Node, packet, text};
use mast_core::codec::Version;
use mast_core::settings::Settings;
use std::assert_matches;

#[test]
fn a_message_acknowledged_before_subscribe_is_delivered_once_as_retained() {
    for shards in [1, 2, 4] {
        for qos in [1, 2] {
            let mut node = Node::new(shards, Settings::default());
            let publisher = node.connect(Version::V5, "p", 0);
            let late = (0..64)
                .map(|n| node.connect(Version::V5, &format!("late{n}"), 0))
                .find(|c| shards == 1 || c.shard != publisher.shard)
                .expect("a client on another shard");
            if shards > 1 {
                node.pause_mailbox(late.shard);
            }
            let acknowledged = node.publish_with(publisher, 0x31 | qos << 1, "t", b"kept");
            assert_matches!(acknowledged[0][0], 0x40 | 0x50, "{acknowledged:02x?}");
            // The PINGREQ waits until the SUBSCRIBE has been handled.
            node.send(late, &packet(0x82, &[&[0, 1], &[0], &text("t"), &[qos]]));
            node.send(late, &packet(0xC0, &[]));
            if shards > 1 {
                assert_eq!(node.take(late), Vec::<Vec<u8>>::new());
                node.resume_mailbox(late.shard);
            }
            let got = node.take(late);
            assert_eq!(got.iter().filter(|p| p[0] == 0x90).count(), 1, "{got:02x?}");
            assert_eq!(got.iter().filter(|p| p[0] == 0xD0).count(), 1, "{got:02x?}");
            let publish_flags: Vec<u8> = got.iter().map(|p| p[0]).filter(|f| f >> 4 == 3).collect();
            assert_eq!(
                publish_flags,
                [0x31 | qos << 1],
                "shards {shards}: one copy, and retained: {got:02x?}"
            );
        }
    }
}

#[test]
fn a_new_group_receives_no_message_that_was_acknowledged_before_subscribe() {
    for expiry in [0, 600] {
        let mut node = Node::new(2, Settings::default());
        let (member, _) = node.connect_on_other_shard(0, expiry);
        for topic in (0..16).map(|n| n.to_string()) {
            node.pause_mailbox(0);
            assert_eq!(node.publish_with(member, 0x33, &topic, b"earlier")[0][0], 0x40);
            node.send(member, &packet(0x82, &[&[0, 1], &[0], &text(&format!("$share/g/{topic}")), &[1]]));
            node.resume_mailbox_in_one_batch(0);
            let types = Vec::from_iter(node.take(member).iter().map(|packet| packet[0]));
            assert_eq!(types, [0x90], "topic {topic}");

            let received = node.publish(member, &topic, b"later", 0);
            assert_matches!(&received[..], [publish] if publish.ends_with(b"later"), "{received:02x?}");
        }
        assert!(node.census()[0].groups > 0, "the busy shard leads some of the groups");
    }
}
