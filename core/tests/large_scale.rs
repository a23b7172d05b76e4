//! Behaviour that appears only at scale: fan-outs that take several steps, and thousands of publishes on one
//! connection.

use crate::shard_support::{Client, Node};
use mast_core::codec::Version;
use mast_core::settings::Settings;

/// More subscribers than a fan-out serves in a single step.
const SUBSCRIBERS: usize = 2500;

#[test]
fn a_large_fan_out_delivers_each_message_once_and_in_order() {
    for qos in [0, 1] {
        // A step serves a few hundred of them.
        let mut node = Node::new(1, Settings { step_budget: 300, ..Settings::default() });
        let subscribers: Vec<Client> = (0..SUBSCRIBERS)
            .map(|n| {
                let client = node.connect(Version::V5, &format!("c{n}"), if n % 2 == 0 { 0 } else { 1000 });
                node.subscribe(client, "news/#", qos);
                client
            })
            .collect();
        let publisher = node.connect(Version::V5, "p", 0);
        let before = node.counters()[0].publish_out;
        for n in 0..3 {
            node.publish(publisher, "news/today", &[b'0' + n], qos);
        }
        for client in subscribers {
            assert_eq!(node.messages(client), ["0", "1", "2"], "QoS {qos}");
        }
        assert_eq!(node.counters()[0].publish_out - before, 3 * SUBSCRIBERS as u64);
    }
}

#[test]
fn one_connection_can_publish_thousands_of_stored_messages() {
    let mut node = Node::new(1, Settings::default());
    // An offline subscriber, so that every message is stored.
    let offline = node.connect(Version::V5, "absent", 1000);
    node.subscribe(offline, "t", 1);
    node.drop_socket(offline);
    let publisher = node.connect(Version::V5, "p", 0);
    for n in 0..2500 {
        let got = node.publish(publisher, "t", b"x", 1);
        assert_eq!(got.len(), 1, "the PUBACK for message {n}");
    }
}

#[test]
fn delivery_positions_of_many_sessions_are_written_in_bounded_steps() {
    let mut node = Node::new(1, Settings { step_budget: 300, ..Settings::default() });
    let subscribers: Vec<Client> = (0..SUBSCRIBERS)
        .map(|n| {
            let client = node.connect(Version::V5, &format!("c{n}"), 1000);
            node.subscribe(client, "news", 1);
            client
        })
        .collect();
    let publisher = node.connect(Version::V5, "p", 0);
    node.publish(publisher, "news", b"x", 1);
    for client in subscribers {
        assert_eq!(node.messages(client), ["x"]);
    }
    node.longest_step = 0;
    node.advance_ms(3000);
    assert!((200..1000).contains(&node.longest_step), "{} effects of one step", node.longest_step);
}
