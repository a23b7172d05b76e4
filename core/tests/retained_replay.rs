//! The retained replay for a persistent session continues after a lost connection or a broker crash.

use crate::shard_support::{Client, Node, packet};
use mast_core::codec::{self, Packet, Version};
use mast_core::settings::Settings;

const TOPICS: usize = 40;

/// A node with [`TOPICS`] retained messages, small queues, and a window of four.
fn node(shards: u16, qos: u8) -> Node {
    let settings = Settings { queue_messages: 8, max_inflight_out: 4, ..Settings::default() };
    let mut node = Node::new(shards, settings);
    let publisher = node.connect(Version::V5, "publisher", 0);
    for n in 0..TOPICS {
        node.publish_with(publisher, 0x31 | qos << 1, &format!("r/{n:02}"), format!("{n}").as_bytes());
        if qos == 2 {
            node.send(publisher, &packet(0x62, &[&[0, 7]]));
            node.take(publisher);
        }
    }
    node
}

fn subscribe(node: &mut Node, client: Client, qos: u8) -> Vec<Vec<u8>> {
    node.send(client, &packet(0x82, &[&[0, 1], &[0], &[0, 3], b"r/#", &[qos]]));
    let got = node.take(client);
    assert_eq!((got[0][0], got[0].last()), (0x90, Some(&qos)));
    got[1..].to_vec()
}

/// A client that acknowledges messages and deduplicates QoS 2 by packet ID.
#[derive(Default)]
struct Reader {
    known: Vec<u16>,
    seen: Vec<String>,
}

impl Reader {
    /// Processes packets until none is left, and responds to at most `answers` of them.
    fn read(&mut self, node: &mut Node, client: Client, mut got: Vec<Vec<u8>>, mut answers: usize) {
        loop {
            for bytes in core::mem::take(&mut got) {
                let frame = codec::cut(&bytes, u32::MAX).expect("well-formed").expect("whole");
                let response = match codec::decode(&frame, Version::V5).expect("well-formed") {
                    Packet::Publish(p) => {
                        let id = p.packet_id.to_be_bytes();
                        let second = bytes[0] & 4 != 0;
                        if !(second && self.known.contains(&p.packet_id)) {
                            self.seen.push(String::from_utf8(p.payload.to_vec()).expect("text"));
                        }
                        if !second {
                            packet(0x40, &[&id])
                        } else {
                            self.known.push(p.packet_id);
                            packet(0x50, &[&id])
                        }
                    }
                    Packet::PubRel(ack) => {
                        self.known.retain(|id| *id != ack.packet_id);
                        packet(0x70, &[&ack.packet_id.to_be_bytes()])
                    }
                    _ => continue,
                };
                if answers > 0 {
                    answers -= 1;
                    node.send(client, &response);
                }
            }
            got = node.take(client);
            if got.is_empty() {
                return;
            }
        }
    }

    fn all(&self) -> Vec<String> {
        let mut all = self.seen.clone();
        all.sort_by_key(|s| s.parse::<usize>().expect("a number"));
        all
    }
}

fn expected() -> Vec<String> {
    (0..TOPICS).map(|n| n.to_string()).collect()
}

/// Repeatedly reads a few messages, interrupts the connection with `lose` and reconnects. Returns the reader once it
/// has read everything.
fn read_with_losses(shards: u16, qos: u8, lose: impl Fn(&mut Node, Client)) -> Reader {
    let mut node = node(shards, qos);
    let mut reader = Reader::default();
    let client = node.connect(Version::V5, "reader", 1000);
    let got = subscribe(&mut node, client, qos);
    reader.read(&mut node, client, got, 3);
    lose(&mut node, client);
    for round in 0..6 {
        let client = node.connect(Version::V5, "reader", 1000);
        let got = node.take(client);
        reader.read(&mut node, client, got, 2 + round);
        lose(&mut node, client);
    }
    let client = node.connect(Version::V5, "reader", 1000);
    let got = node.take(client);
    reader.read(&mut node, client, got, usize::MAX);
    reader
}

#[test]
fn retained_replay_survives_reconnects_without_loss_or_qos_2_duplicates() {
    for shards in [1, 3] {
        let reader = read_with_losses(shards, 1, |node, client| node.drop_socket(client));
        let mut once = reader.all();
        once.dedup();
        assert_eq!(once, expected(), "{shards} shards");
        let reader = read_with_losses(shards, 2, |node, client| node.drop_socket(client));
        assert_eq!(reader.all(), expected(), "{shards} shards");
    }
}

#[test]
fn retained_replay_survives_crashes_without_loss_or_qos_2_duplicates() {
    for shards in [1, 3] {
        let reader = read_with_losses(shards, 1, |node, _| node.crash());
        let mut once = reader.all();
        once.dedup();
        assert_eq!(once, expected(), "{shards} shards");
        let reader = read_with_losses(shards, 2, |node, _| node.crash());
        assert_eq!(reader.all(), expected(), "{shards} shards");
    }
}

#[test]
fn a_finished_retained_replay_is_not_repeated() {
    for crash in [false, true] {
        let mut node = node(1, 1);
        let mut reader = Reader::default();
        let client = node.connect(Version::V5, "reader", 1000);
        let got = subscribe(&mut node, client, 1);
        reader.read(&mut node, client, got, usize::MAX);
        node.advance_ms(2000);
        assert_eq!(reader.all(), expected());
        if crash {
            node.crash()
        } else {
            node.drop_socket(client)
        }
        let client = node.connect(Version::V5, "reader", 1000);
        assert!(node.take(client).is_empty());
    }
}

#[test]
fn unsubscribing_cancels_the_rest_of_a_retained_replay() {
    let mut node = node(1, 1);
    let client = node.connect(Version::V5, "reader", 1000);
    let got = subscribe(&mut node, client, 1);
    assert!(!got.is_empty() && got.len() < TOPICS);
    node.send(client, &packet(0xa2, &[&[0, 2], &[0], &[0, 3], b"r/#"]));
    node.drop_socket(client);
    let client = node.connect(Version::V5, "reader", 1000);
    let mut reader = Reader::default();
    let again = node.take(client);
    reader.read(&mut node, client, again, usize::MAX);
    // Messages that were already in flight are completed [MQTT-3.10.4-3].
    assert_eq!(reader.seen.len(), got.len());
}

#[test]
fn acknowledged_retained_messages_are_not_redelivered_after_several_crashes() {
    let mut node = Node::new(1, Settings::default());
    let publisher = node.connect(Version::V5, "publisher", 0);
    for topic in ["a", "b", "c", "d"] {
        node.publish_with(publisher, 0x33, topic, topic.as_bytes());
    }
    let get = |node: &mut Node, client: Client, topic: &str| {
        node.send(client, &packet(0x82, &[&[0, 1], &[0], &[0, 1], topic.as_bytes(), &[1]]));
        assert_eq!(node.messages(client), [topic]);
    };
    let s = node.connect(Version::V5, "s", 1000);
    for topic in ["a", "b", "c"] {
        get(&mut node, s, topic);
    }
    for topic in [Some("d"), None] {
        node.advance_ms(3000);
        node.crash();
        let s = node.connect(Version::V5, "s", 1000);
        assert_eq!(node.messages(s), [""; 0]);
        // This replay must get a higher number than those before the crash, or they would look newer and be repeated.
        if let Some(topic) = topic {
            get(&mut node, s, topic);
        }
    }
}

#[test]
fn a_retained_message_dropped_as_too_large_is_not_delivered_after_a_crash() {
    let mut node = Node::new(1, Settings::default());
    let publisher = node.connect(Version::V5, "publisher", 0);
    node.publish_with(publisher, 0x33, "r/a", &[b'x'; 100]);
    // Maximum Packet Size.
    node.connect_props = vec![0x27, 0, 0, 0, 50];
    let client = node.connect(Version::V5, "reader", 1000);
    assert!(subscribe(&mut node, client, 1).is_empty());
    node.advance_ms(3000);
    node.crash();
    node.connect_props.clear();
    let client = node.connect(Version::V5, "reader", 1000);
    assert_eq!(node.messages(client), [""; 0]);
}

/// If replay numbers restarted after a crash, the new replay would reuse one that the cursor records as finished.
#[test]
fn a_retained_replay_started_after_a_crash_survives_the_next_crash() {
    let mut node = node(1, 1);
    let client = node.connect(Version::V5, "reader", 1000);
    let got = subscribe(&mut node, client, 1);
    let mut reader = Reader::default();
    reader.read(&mut node, client, got, usize::MAX);
    node.send(client, &packet(0xa2, &[&[0, 2], &[0], &[0, 3], b"r/#"]));
    node.advance_ms(3000);
    node.crash();
    let client = node.connect(Version::V5, "reader", 1000);
    assert!(!subscribe(&mut node, client, 1).is_empty());
    node.crash();
    let client = node.connect(Version::V5, "reader", 1000);
    let mut reader = Reader::default();
    let got = node.take(client);
    reader.read(&mut node, client, got, usize::MAX);
    assert_eq!(reader.all(), expected());
}
