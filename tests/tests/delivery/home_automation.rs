//! The default limits fit a home automation hub, which subscribes to the topics of all its entities at once.

use crate::support::{node_and_cluster, publish_many, retain};
use mast_core::codec::{PacketType, SubOptions};
use mast_tests::client::qos;
use mast_tests::{Broker, Connect};
use std::collections::BTreeSet;

const ENTITIES: usize = 1500;

#[test]
fn one_subscribe_packet_with_1500_filters_is_granted_and_gets_all_retained_messages() {
    let names: Vec<String> = (0..ENTITIES).map(|n| format!("zigbee2mqtt/device {n}/availability")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let options = SubOptions { qos: qos(1), ..SubOptions::default() };
    let filters: Vec<_> = names.iter().map(|name| (*name, options)).collect();
    for broker in node_and_cluster("") {
        let mut devices = broker.client("devices");
        publish_many(&mut devices, ENTITIES, |n, id| retain(names[n], id, "online"));
        for connect in [Connect::v311("clean"), Connect::v5("persistent").persistent()] {
            let mut hub = connect.open(&broker);
            hub.send_subscribe(&filters, &[]);
            let granted = hub.expect(PacketType::SubAck).codes().iter().filter(|code| **code == 1).count();
            assert_eq!(granted, ENTITIES);
            let retained: BTreeSet<String> =
                hub.messages(ENTITIES).into_iter().map(|message| message.topic).collect();
            assert_eq!(retained.len(), ENTITIES);
            hub.disconnect();
        }
        devices.publish(names[ENTITIES - 1], "offline", 1);
        let mut hub = Connect::v5("persistent").persistent().open(&broker);
        while hub.message().text() != "offline" {}
        assert_eq!(hub.unsubscribe(&names).codes(), [0; ENTITIES]);
    }
}

#[test]
fn one_subscribe_packet_joins_3000_shared_groups_with_little_memory() {
    let broker = Broker::start();
    let names: Vec<String> = (0..3000).map(|n| format!("$share/hubs/device/{n}")).collect();
    let filters: Vec<_> = names.iter().map(|name| (name.as_str(), SubOptions::new(qos(1)))).collect();
    let (mut hub, before) = (broker.client("hub"), broker.rss());
    assert!(hub.subscribe_all(&filters, &[]).codes().iter().all(|code| *code == 1));
    broker.client("device").publish("device/2999", "on", 1);
    assert_eq!(hub.message().text(), "on");
    assert!(broker.rss() < 3 * before, "{before} grew to {}", broker.rss());
}

#[test]
fn a_subscriber_that_pauses_gets_a_whole_burst_of_qos_0_in_order() {
    let broker = Broker::start();
    // Both bursts are larger than loopback's socket buffers.
    for (count, size) in [(24, 600_000), (9000, 700)] {
        let mut hub = broker.client("hub");
        hub.subscribe("home/#", 0);
        let mut bridge = broker.client("bridge");
        for number in 0..count {
            bridge.publish(&format!("home/{number}"), vec![b'x'; size], 0);
        }
        bridge.ping();
        assert_eq!(broker.dropped("slow_consumer_qos0"), 0.0);
        for number in 0..count {
            assert_eq!(hub.message().topic, format!("home/{number}"));
        }
    }
}

#[test]
fn a_qos_0_backlog_does_not_reorder_other_messages_and_ends_with_its_connection() {
    let broker = Broker::with("[node]\nshards = 1");
    let connect = mast_tests::Connect::v5("hub").persistent();
    let mut hub = connect.open(&broker);
    hub.subscribe("#", 1);
    let mut bridge = broker.client("bridge");
    let burst = |bridge: &mut mast_tests::Client| {
        for _ in 0..7000 {
            bridge.publish("noise", [0; 900], 0);
        }
        bridge.ping();
    };
    burst(&mut bridge);
    bridge.retain("state", "offline", 1);
    bridge.retain("state", "online", 0);
    let messages = hub.messages(7002);
    assert_eq!([messages[7000].text(), messages[7001].text()], ["offline", "online"]);
    hub.disconnect();

    let stalled = connect.open(&broker);
    burst(&mut bridge);
    burst(&mut bridge);
    stalled.reset();
    broker.until("the drops", || broker.dropped("offline_qos0") > 0.0);
    bridge.publish("marker", "", 1);
    assert_eq!(connect.open(&broker).message().topic, "marker");
}
