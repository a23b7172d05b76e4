//! Consecutive publishes to one topic share their checks. Clients must not be able to tell.

use crate::shard_support::{Node, packet, text};
use mast_core::codec::Version;
use mast_core::options::ShardOptions;
use mast_core::settings::Settings;

/// A PUBACK with an unknown packet ID has no effect, except that the next PUBLISH is no repeat.
const SEPARATOR: [u8; 4] = [0x40, 2, 0xFF, 0xFF];
const MESSAGES: u8 = 90;

#[derive(Debug, PartialEq)]
struct Outcome {
    buffered: usize,
    delivered: Vec<Vec<u8>>,
    responses: Vec<Vec<u8>>,
    counted: u64,
}

/// Sends one input in which topic, QoS, properties and size change at different intervals.
fn run(shards: u16, version: Version, out_high_water: usize, separator: &[u8]) -> Outcome {
    let mut node = Node::new(shards, Settings { out_high_water, ..Settings::default() });
    for shard in &mut node.shards {
        let mut options = ShardOptions::default();
        options.set_origin(true);
        shard.set_intake(options);
    }
    let publisher = node.connect(version, "p", 0);
    let subscriber = if shards == 1 {
        node.connect(Version::V5, "s", 0)
    } else {
        node.connect_on_other_shard(publisher.shard, 0).0
    };
    node.subscribe(subscriber, "t/#", 1);
    node.stalled.insert(subscriber);
    let mut input = Vec::new();
    for n in 1..=MESSAGES {
        let qos = n / 20 % 2;
        let topic = text(["t/a", "t/b"][usize::from(n / 13 % 2)]);
        let id = if qos == 0 { vec![] } else { vec![0, n] };
        let props = match version {
            Version::V5 if n.is_multiple_of(17) => vec![2, 1, 0],
            Version::V5 => vec![0],
            _ => vec![],
        };
        let payload = vec![n; if n.is_multiple_of(29) { 5000 } else { usize::from(n % 7) * 30 }];
        input.extend(packet(0x30 | (qos << 1), &[&topic, &id, &props, &payload]));
        input.extend_from_slice(separator);
    }
    node.send(publisher, &input);
    let buffered = node.buffered_bytes(subscriber);
    node.unstall(subscriber);
    Outcome {
        buffered,
        delivered: node.take(subscriber),
        responses: node.take(publisher),
        counted: node.counters().iter().map(|counters| counters.publish_in).sum(),
    }
}

#[test]
fn repeated_publishes_have_the_same_outcome_as_separate_ones() {
    for version in [Version::V5, Version::V311] {
        for high_water in [500, 1 << 20] {
            let expected = run(1, version, high_water, &SEPARATOR);
            assert_eq!(expected.counted, u64::from(MESSAGES));
            assert!(high_water == 500 || expected.delivered.len() == usize::from(MESSAGES));
            for shards in [1, 2] {
                assert_eq!(
                    run(shards, version, high_water, &[]),
                    expected,
                    "{shards} shards, {high_water} bytes"
                );
            }
        }
    }
}

#[test]
fn repeated_publishes_end_at_an_invalid_packet() {
    let topic = text("t");
    let valid = |id: u8| packet(0x32, &[&topic, &[0, id, 0], b"x"]);
    let zero_id = valid(0);
    let no_props = packet(0x32, &[&topic, &[0, 3]]);
    for invalid in [zero_id, no_props] {
        let mut node = Node::new(1, Settings::default());
        let subscriber = node.connect(Version::V5, "s", 0);
        node.subscribe(subscriber, "t", 1);
        let publisher = node.connect(Version::V5, "p", 0);
        node.send(publisher, &[valid(1), valid(2), invalid, valid(4)].concat());
        assert!(!node.is_open(publisher));
        assert_eq!(node.messages(subscriber), ["x", "x"]);
    }
}
