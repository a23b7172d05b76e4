//! Protocol details and default limits.

use crate::support::node_and_cluster;
use mast_core::codec::{AckKind, PacketType};
use mast_tests::client::Out;
use mast_tests::{Broker, Client, Connect, Property, Version, raw};
use std::collections::BTreeMap;

#[test]
fn a_will_with_an_invalid_response_topic_is_refused() {
    let broker = Broker::start();
    for topic in ["#", "a/+", ""] {
        let connect = Connect::v5("c").will_with("w", "x", 0, false, &[Property::ResponseTopic(topic)]);
        connect.expect_refusal(&broker, 0x90);
    }
}

#[test]
fn a_malformed_filter_closes_an_mqtt_3_connection() {
    let broker = Broker::start();
    for filter in [&b""[..], b"a+", b"a/#/b"] {
        for packet in
            [raw::subscribe(0x82, 1, None, &[(filter, 0)]), raw::unsubscribe(0xA2, 1, None, &[filter])]
        {
            let mut client = Connect::v311("c").open(&broker);
            client.send_bytes(&[&packet[..], &[0xC0, 0, 0xE0, 0]].concat());
            assert_eq!(client.expect_closed(), []);
        }
    }
}

#[test]
fn a_failed_pubrec_for_an_unknown_id_gets_no_pubrel() {
    let broker = Broker::start();
    let mut client = broker.client("c");
    client.ack_with(AckKind::PubRec, 7, 0x80);
    client.assert_quiet();
}

#[test]
fn an_acknowledgement_of_the_wrong_type_is_a_protocol_error() {
    let broker = Broker::start();
    for (qos, kind) in
        [(1, AckKind::PubRec), (1, AckKind::PubComp), (2, AckKind::PubAck), (2, AckKind::PubComp)]
    {
        let mut client = broker.client("c");
        client.subscribe("t", qos);
        client.publish("t", "x", qos);
        let id = client.expect_publish().id;
        client.ack(kind, id);
        client.send_bytes(&[0xE0, 0]);
        client.expect_end(0x82);
    }
}

#[test]
fn a_wrong_protocol_name_at_level_5_gets_an_mqtt_5_connack() {
    let broker = Broker::start();
    let mut client = Client::on(broker.tcp(), Version::V5);
    client.send_bytes(&raw::packet(0x10, b"\0\x04MQTX\x05\x02\0\0\0\0\x01c"));
    assert_eq!(client.recv().bytes, [0x20, 3, 0, 0x84, 0]);
}

#[test]
fn unreleased_qos_2_ids_are_bounded_across_reconnects() {
    let broker = Broker::with("[mqtt]\nreceive_maximum = 4");
    let connect = || Connect::v5("c").persistent().open(&broker);
    let send =
        |client: &mut Client, id| client.send_publish(&Out { topic: "t", qos: 2, id, ..Out::default() });
    for ids in [1..=4, 5..=8] {
        let mut client = connect();
        for id in ids {
            send(&mut client, id);
            client.expect_ack(PacketType::PubRec, id, 0);
        }
    }
    let mut client = connect();
    send(&mut client, 9);
    assert_eq!(client.recv().reason(), 0x93);
    let mut client = connect();
    client.ack(AckKind::PubRel, 1);
    send(&mut client, 9);
    client.expect_ack(PacketType::PubRec, 9, 0);
}

#[test]
fn a_configured_keep_alive_maximum_applies_to_mqtt_3() {
    let broker = Broker::with("[mqtt]\nkeep_alive_max = '1s'");
    assert_eq!(Connect::v311("c").keep_alive(600).open(&broker).expect_closed(), []);
}

#[test]
fn the_announced_maximum_packet_size_is_valid() {
    let broker = Broker::with("[mqtt]\nmax_packet_size = '256MiB'");
    assert_eq!(broker.client("c").connack().props().maximum_packet_size(), Some(268_435_455));
}

#[test]
fn a_large_retained_message_and_the_small_one_after_it_are_both_delivered() {
    for broker in node_and_cluster("") {
        let (mut writer, mut live) = (broker.client("writer"), broker.client("live"));
        live.subscribe("zigbee/#", 0);
        let devices = vec![b'x'; 1_500_000];
        let state = raw::publish5(0x31, b"zigbee/state", None, &[], b"online");
        writer.send_bytes(&[raw::publish5(0x31, b"zigbee/devices", None, &[], &devices), state].concat());
        writer.ping();
        assert!(live.message().payload == devices);
        assert_eq!(live.message().text(), "online");
        writer.subscribe("zigbee/devices", 1);
        assert!(writer.message().payload == devices);
    }
}

#[test]
fn the_sys_tree_has_mosquittos_topics_for_each_tenant() {
    let broker = Broker::with(
        "[mqtt]\nsys_interval = '100ms'\n[tenant.acme]\n[listener.main]\nbind = ['{ip}']\n\
         [listener.acme]\nbind = ['{ip}']\nport = 1884\ntenant = 'acme'",
    );
    let mut clients = [broker.client("a"), broker.client("b")];
    clients[0].publish("$SYS/denied", "12345", 1);
    let mut acme = Connect::v5("a").open_on(mast_tests::ws::tcp(broker.at(1884)));
    for (client, expected) in [(&mut clients[1], [2.0, 1.0, 5.0]), (&mut acme, [1.0, 0.0, 0.0])] {
        client.subscribe("$SYS/broker/#", 0);
        let mut tree = BTreeMap::new();
        broker.until("the whole tree", || {
            client.ping();
            for message in client.take_publishes() {
                let number = message.text().trim_end_matches(" seconds").parse::<f64>().ok();
                tree.insert(message.topic.replace("$SYS/broker/", ""), number);
            }
            let value = |name: &str| tree.get(name).copied().flatten();
            let growing = [
                "uptime",
                "bytes/sent",
                "bytes/received",
                "messages/sent",
                "publish/bytes/sent",
                "load/bytes/sent/1min",
            ];
            let exact = ["clients/maximum", "publish/messages/dropped", "publish/bytes/received"];
            growing.iter().all(|name| value(name) > Some(0.0)) && exact.map(value) == expected.map(Some)
        });
    }
}

#[test]
fn the_in_flight_window_of_clean_sessions_is_raised_only_by_max_inflight_clean() {
    for (key, clean) in [("max_inflight = 64", 64), ("max_inflight_clean = 100", 100)] {
        let broker = Broker::with(&format!("[mqtt]\n{key}"));
        for (connect, window) in [(Connect::v5("clean"), clean), (Connect::v5("persistent").persistent(), 64)]
        {
            let mut reader = connect.open(&broker);
            reader.subscribe("t", 1);
            crate::support::publish_many(&mut broker.client("writer"), 120, |_, id| {
                crate::support::publish("t", id, "x")
            });
            (0..window).for_each(|_| drop(reader.expect_publish()));
            reader.assert_quiet();
        }
    }
}
