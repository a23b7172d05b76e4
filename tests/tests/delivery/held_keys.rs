//! An offline member of an ordered group keeps the keys of its unfinished QoS 2 messages.

use crate::support::sh;
use mast_tests::{Api, Broker, Client, Connect};

const GROUP: &str = "/api/v1/tenants/default/groups/g";
const SHARED: &str = "$share/g/m/#";
const HELD_TOPIC: &str = "m/held";

/// A restarted broker whose group has an offline member with the message `oldest` in flight.
fn restarted_with_offline_holder(options: &str) -> Broker {
    let mut broker = Broker::with("");
    sh(&broker, &format!("mast group create g 'm/#' --order topic {options}"));
    let mut holder = Connect::v5("holder").persistent().open(&broker);
    assert_eq!(holder.subscribe(SHARED, 2), 2);
    publish(&broker, HELD_TOPIC, "oldest");
    holder.expect_publish();
    holder.disconnect();
    broker.restart();
    broker
}

fn publish(broker: &Broker, topic: &str, payload: &str) {
    broker.client("").publish(topic, payload, 2);
}

fn publish_marker(broker: &Broker) {
    publish(broker, "m/free", "marker");
}

/// Joins a second member, whose first message has to be the marker.
fn join_and_expect_marker(broker: &Broker) -> Client {
    let mut other = Connect::v5("other").open(broker);
    assert_eq!(other.subscribe(SHARED, 1), 1);
    assert_eq!(other.message().text(), "marker");
    other
}

fn expect_held_key_in_order(broker: &Broker) {
    let mut holder = Connect::v5("holder").persistent().open(broker);
    assert_eq!(holder.message().text(), "oldest");
    assert_eq!(holder.message().text(), "newest");
}

#[test]
fn an_offline_member_keeps_its_key_through_a_purge() {
    let broker = restarted_with_offline_holder("");
    publish(&broker, HELD_TOPIC, "purged");
    sh(&broker, "mast group purge g");
    publish(&broker, HELD_TOPIC, "newest");
    publish_marker(&broker);
    join_and_expect_marker(&broker).disconnect();
    expect_held_key_in_order(&broker);
}

#[test]
fn an_offline_member_keeps_its_key_when_a_limit_drops_messages() {
    let broker = restarted_with_offline_holder("--max-messages 2");
    for payload in ["dropped", "dropped", "newest"] {
        publish(&broker, HELD_TOPIC, payload);
    }
    publish_marker(&broker);
    let api = Api::bootstrap(&broker);
    broker.until("the limit", || api.get(GROUP).ok()["backlog"] == 2);
    join_and_expect_marker(&broker).disconnect();
    expect_held_key_in_order(&broker);
}

#[test]
fn an_offline_member_keeps_its_key_when_the_groups_settings_change() {
    let broker = restarted_with_offline_holder("");
    publish(&broker, HELD_TOPIC, "newest");
    publish_marker(&broker);
    let mut other = join_and_expect_marker(&broker);
    sh(&broker, "mast group set g --max-messages 5 --yes");
    publish_marker(&broker);
    assert_eq!(other.message().text(), "marker");
    other.disconnect();
    expect_held_key_in_order(&broker);
}

#[test]
fn an_offline_member_keeps_its_key_through_restarts_without_a_connected_member() {
    let mut broker = restarted_with_offline_holder("");
    publish_marker(&broker);
    join_and_expect_marker(&broker).disconnect();
    broker.restart();
    broker.restart();
    publish(&broker, HELD_TOPIC, "newest");
    publish_marker(&broker);
    join_and_expect_marker(&broker).disconnect();
    expect_held_key_in_order(&broker);
}

#[test]
fn a_member_that_has_unsubscribed_keeps_its_key_through_a_restart() {
    let mut broker = restarted_with_offline_holder("");
    let mut holder = Connect::v5("holder").persistent().open(&broker);
    holder.expect_publish();
    holder.unsubscribe(&[SHARED]);
    holder.disconnect();
    broker.restart();
    publish(&broker, HELD_TOPIC, "newest");
    publish_marker(&broker);
    let mut other = join_and_expect_marker(&broker);
    let mut holder = Connect::v5("holder").persistent().open(&broker);
    assert_eq!(holder.message().text(), "oldest");
    assert_eq!(other.message().text(), "newest");
}
