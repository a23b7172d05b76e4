//! A persistent member of a shared subscription gets each QoS 2 message once, even if a node is killed.

use mast_core::codec::{AckKind, PacketType};
use mast_tests::cluster::Cluster;
use mast_tests::{Broker, Client, Connect};
use std::collections::BTreeSet;

const SHARED: &str = "$share/g/jobs";
const MESSAGES: usize = 200;
const BEFORE_KILL: usize = 150;

/// The QoS 2 state of a client, which outlasts its connections.
#[derive(Default)]
struct Receiver {
    unreleased: BTreeSet<u16>,
    received: Vec<usize>,
}

impl Receiver {
    fn receive_until(&mut self, client: &mut Client, is_done: impl Fn(&[usize]) -> bool) {
        while !is_done(&self.received) {
            let packet = client.recv();
            if packet.ty() == PacketType::Publish {
                let publish = packet.publish();
                if self.unreleased.insert(publish.id) {
                    self.received.push(publish.text().parse().expect("a number"));
                }
                client.ack(AckKind::PubRec, publish.id);
            } else {
                assert_eq!(packet.ty(), PacketType::PubRel);
                self.unreleased.remove(&packet.id());
                client.ack(AckKind::PubComp, packet.id());
            }
        }
    }

    /// Publishes a last message, and checks all that precede it.
    fn expect_each_once(mut self, client: &mut Client, broker: &Broker) {
        publish(broker, MESSAGES..MESSAGES + 1);
        self.receive_until(client, |received| received.contains(&MESSAGES));
        self.received.sort_unstable();
        assert_eq!(self.received, Vec::from_iter(0..=MESSAGES));
    }
}

fn member() -> Connect {
    Connect::v5("member").persistent()
}

fn publish(broker: &Broker, numbers: std::ops::Range<usize>) {
    let mut publisher = broker.client("publisher");
    for number in numbers {
        assert_eq!(publisher.publish("jobs", number.to_string(), 2), 0);
    }
    publisher.disconnect();
}

/// Subscribes, and receives the messages before the kill. The first subscriber's node leads the group.
fn begin(broker: &Broker) -> (Receiver, Client) {
    let mut client = member().open(broker);
    assert_eq!(client.subscribe(SHARED, 2), 2);
    publish(broker, 0..MESSAGES);
    let mut receiver = Receiver::default();
    receiver.receive_until(&mut client, |received| received.len() == BEFORE_KILL);
    (receiver, client)
}

#[test]
fn each_message_arrives_once_after_kill_9() {
    let mut broker = Broker::start();
    let (receiver, _former) = begin(&broker);
    broker.crash();
    receiver.expect_each_once(&mut member().open(&broker), &broker);
}

#[test]
fn cluster_each_message_arrives_once_after_kill_9_of_the_leader() {
    let mut cluster = Cluster::with("lease = '5s'");
    let (receiver, _former) = begin(&cluster.edges[0]);
    cluster.edges[0].kill();
    receiver.expect_each_once(&mut member().open(&cluster.edges[1]), &cluster.edges[1]);
}
