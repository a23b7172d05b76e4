//! Consecutive publishes to one topic share their checks, and so do consecutive PUBACKs. Clients must not be able to tell.

use crate::shard_support::{Client, Node, packet, text};
use mast_core::codec::Version;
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

/// The subscription that a run of QoS 1 messages meets.
#[derive(Clone, Copy, Debug)]
enum Subscriber {
    None,
    Clean,
    /// It is offline, and its messages must survive a crash.
    Persistent,
}

/// Sends more QoS 1 messages than fit into the subscriber's window. Returns the PUBACKs and the delivered payloads.
fn run_at_qos_1(shards: u16, kind: Subscriber, separator: &[u8]) -> (Vec<Vec<u8>>, Vec<String>) {
    let mut node = Node::new(shards, Settings { max_inflight_out: 5, ..Settings::default() });
    let publisher = node.connect(Version::V5, "p", 0);
    let expiry = if matches!(kind, Subscriber::Persistent) { 600 } else { 0 };
    let (mut subscriber, name) = if shards == 1 {
        (node.connect(Version::V5, "s", expiry), "s".to_owned())
    } else {
        node.connect_on_other_shard(publisher.shard, expiry)
    };
    if !matches!(kind, Subscriber::None) {
        node.subscribe(subscriber, "t", 1);
    }
    if expiry > 0 {
        node.drop_socket(subscriber);
    }
    let mut input = Vec::new();
    for n in 1..=40 {
        input.extend(packet(0x32, &[&text("t"), &[0, n, 0], n.to_string().as_bytes()]));
        input.extend_from_slice(separator);
    }
    node.send(publisher, &input);
    let responses = node.take(publisher);
    if expiry > 0 {
        node.crash();
        subscriber = node.connect(Version::V5, &name, expiry);
    }
    (responses, node.messages(subscriber))
}

#[test]
fn repeated_qos_1_publishes_are_queued_stored_and_acknowledged_like_separate_ones() {
    for kind in [Subscriber::None, Subscriber::Clean, Subscriber::Persistent] {
        for shards in [1, 2] {
            let (responses, delivered) = run_at_qos_1(shards, kind, &[]);
            assert_eq!(responses.len(), 40);
            let count = if matches!(kind, Subscriber::None) { 0 } else { 40 };
            assert_eq!(delivered, Vec::from_iter((1..=count).map(|n| n.to_string())), "{kind:?}");
            assert_eq!((responses, delivered), run_at_qos_1(shards, kind, &SEPARATOR), "{kind:?}");
        }
    }
}

/// A subscriber whose window holds the packet IDs 1 to 4, with more messages queued. The third has the given QoS.
fn with_full_window(third_qos: u8) -> (Node, Client) {
    let mut node = Node::new(1, Settings { max_inflight_out: 4, ..Settings::default() });
    let subscriber = node.connect(Version::V5, "s", 0);
    node.subscribe(subscriber, "t", 2);
    let publisher = node.connect(Version::V5, "p", 0);
    for n in 1..=12 {
        node.publish(publisher, "t", &[n], if n == 3 { third_qos } else { 1 });
    }
    assert_eq!(node.take(subscriber).len(), 4);
    (node, subscriber)
}

const fn puback(packet_id: u8) -> [u8; 4] {
    [0x40, 2, 0, packet_id]
}

#[test]
fn consecutive_pubacks_free_one_slot_each_wherever_the_input_is_cut() {
    // The unknown and the repeated packet ID free nothing.
    let input = [puback(2), puback(1), puback(1), puback(4), SEPARATOR].concat();
    for cut in 1..input.len() {
        let (mut node, subscriber) = with_full_window(1);
        node.send(subscriber, &input[..cut]);
        node.send(subscriber, &input[cut..]);
        let payloads = Vec::from_iter(node.take(subscriber).iter().map(|packet| packet[packet.len() - 1]));
        assert_eq!(payloads, [5, 6, 7], "cut after {cut} bytes");
    }
}

#[test]
fn an_invalid_puback_among_consecutive_ones_closes_the_connection() {
    // Packet ID 3 needs a PUBREC, and 0 is no packet ID.
    for invalid in [puback(3), puback(0)] {
        let (mut node, subscriber) = with_full_window(2);
        node.send(subscriber, &[puback(1), puback(2), invalid, puback(4)].concat());
        assert!(!node.is_open(subscriber));
    }
}
