//! On a node and in a cluster, messages that a session will never receive evict no others.

use crate::support::node_and_cluster;
use mast_core::message::QoS;
use mast_tests::{Api, Broker, Client, Connect, Property, SubOptions};

fn texts(client: &mut Client, count: usize) -> Vec<String> {
    client.messages(count).iter().map(|message| message.text().to_string()).collect()
}

/// Another edge reports its drops with a delay.
fn until_dropped(broker: &Broker, client: &str, count: u64) {
    let path = format!("/api/v1/tenants/default/drops?reason=offline_limit&client={client}");
    let api = Api::bootstrap(broker);
    broker.until(&format!("{count} drops of {client}"), || {
        let drops = api.get(&path).ok();
        let items = drops["items"].as_array().expect("items");
        items.iter().filter_map(|item| item["count"].as_u64()).sum::<u64>() == count
    });
}

fn oversized_message_is_dropped_alone(broker: &Broker) {
    let connect = Connect::v5("sleeper").persistent();
    let mut sleeper = connect.open(broker);
    sleeper.subscribe("large", 1);
    sleeper.disconnect();
    let mut writer = broker.client("writer");
    for payload in ["0", "1", "x".repeat(5000).as_str(), "2"] {
        assert_eq!(writer.publish("large", payload, 1), 0);
    }
    assert_eq!(texts(&mut connect.open(broker), 3), ["0", "1", "2"]);
    until_dropped(broker, "sleeper", 1);
}

fn own_messages_take_no_room(broker: &Broker) {
    let connect = || Connect::v5("chatty").persistent();
    let mut chatty = connect().prop(Property::ReceiveMaximum(1)).open(broker);
    chatty.subscribe_opt("chat", SubOptions { no_local: true, ..SubOptions::new(QoS::AtLeastOnce) });
    let mut writer = broker.client("partner");
    assert_eq!(writer.publish("chat", "in flight", 1), 0);
    assert_eq!(chatty.expect_publish().text(), "in flight");
    for number in 0..6 {
        assert_eq!(writer.publish("chat", number.to_string(), 1), 0);
        assert!(chatty.publish("chat", "own", 1) < 0x80);
    }
    chatty.disconnect();
    assert_eq!(texts(&mut connect().open(broker), 5), ["in flight", "2", "3", "4", "5"]);
    until_dropped(broker, "chatty", 2);
}

#[test]
fn messages_that_a_session_never_receives_evict_no_others() {
    for broker in node_and_cluster("[offline]\nmax_messages = 4\nmax_bytes = '4KiB'\n") {
        oversized_message_is_dropped_alone(&broker);
        own_messages_take_no_room(&broker);
    }
}
