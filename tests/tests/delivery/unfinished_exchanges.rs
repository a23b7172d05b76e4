//! QoS 1 and 2 exchanges that are unfinished in large numbers, or at a crash.

use mast_core::codec::{AckKind, PacketType};
use mast_tests::client::Out;
use mast_tests::cluster::Cluster;
use mast_tests::{Broker, Client, Connect};

/// Publishes at QoS 2 with the packet IDs up to `count`, and releases none.
fn publish_unreleased(client: &mut Client, count: u16) {
    for ids in Vec::from_iter(1..=count).chunks(1000) {
        for &id in ids {
            let topic = if id % 1000 == 0 { "sample" } else { "other" };
            client.send_publish(&Out { topic, qos: 2, id, ..Out::default() });
        }
        for &id in ids {
            client.expect_ack(PacketType::PubRec, id, 0);
        }
    }
}

fn check_unreleased_ids(mut broker: Broker, count: u16) {
    let reader = Connect::v5("reader").persistent();
    let mut client = reader.open(&broker);
    client.subscribe("sample", 2);
    client.disconnect();
    let writer = Connect::v311("a client ID as long as a UUID and more");
    let resuming = writer.clone().persistent();
    publish_unreleased(&mut resuming.open(&broker), count);
    broker.restart();

    let mut client = resuming.open(&broker);
    publish_unreleased(&mut client, count);
    client.ack(AckKind::PubRel, count);
    client.expect_ack(PacketType::PubComp, count, 0);
    let mut reader = reader.open(&broker);
    reader.messages(usize::from(count / 1000));
    reader.assert_quiet();

    // A clean start deletes all the IDs, so they carry new messages.
    writer.open(&broker).disconnect();
    publish_unreleased(&mut resuming.open(&broker), 1000);
    assert_eq!(reader.message().topic, "sample");
}

#[test]
fn an_mqtt_3_session_may_leave_every_packet_id_unreleased() {
    // The deletions do not fit into one commit of this store.
    check_unreleased_ids(
        Broker::with("[store]\nsegment_size = '4MiB'\n[mqtt]\nmax_packet_size = '64KiB'"),
        u16::MAX,
    );
}

#[test]
fn cluster_an_mqtt_3_session_keeps_thousands_of_unreleased_ids_across_a_restart() {
    check_unreleased_ids(Broker::of_cluster(""), 3000);
}

/// Receives 40 messages, of which half were retained before the subscription, and acknowledges none.
fn hold_messages(broker: &Broker, filter: &str) -> Client {
    let mut writer = broker.client("writer");
    let mut reader = Connect::v5("reader").persistent().open(broker);
    for number in 0..20 {
        writer.retain(&format!("state/{number}"), "x", 1);
    }
    reader.subscribe(filter, 1);
    reader.subscribe("state/#", 1);
    for _ in 0..20 {
        writer.publish("t", "x", 1);
    }
    assert!((0..40).all(|_| !reader.expect_publish().dup));
    reader
}

/// [MQTT-3.3.1-1] [MQTT-4.3.2-2]
fn check_only_repeats_have_dup(broker: &Broker) {
    let mut reader = Connect::v5("reader").persistent().open(broker);
    broker.client("writer").publish("t", "new", 1);
    let mut messages = reader.messages(41);
    // A group can repeat a message that its member also resends.
    while !messages.iter().any(|message| message.text() == "new") {
        messages.push(reader.message());
    }
    for message in messages {
        assert_eq!(message.dup, message.text() != "new", "{message:?}");
    }
}

#[test]
fn messages_that_a_crash_repeats_have_dup() {
    for filter in ["t", "$share/group/t"] {
        let mut broker = Broker::start();
        let _reader = hold_messages(&broker, filter);
        broker.crash();
        broker.restart();
        check_only_repeats_have_dup(&broker);
    }
}

#[test]
fn a_backlog_that_was_never_sent_has_no_dup_after_a_crash() {
    let mut broker = Broker::start();
    crate::support::subscribe_and_leave(&broker, "reader", "t");
    broker.client("writer").publish("t", "x", 1);
    broker.crash();
    assert!(!Connect::v5("reader").persistent().open(&broker).message().dup);
}

#[test]
fn cluster_messages_that_an_edges_crash_repeats_have_dup() {
    let mut cluster = Cluster::start();
    let _reader = hold_messages(&cluster.edges[0], "t");
    cluster.edges[0].kill();
    check_only_repeats_have_dup(&cluster.edges[1]);
}
