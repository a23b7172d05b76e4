//! A backlog that ends with its subscription or session is counted, with the cause.

use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Client, Connect, Property, SubOptions};
use serde_json::{Value, json};

const DROPS: &str = "/api/v1/tenants/default/drops";

fn send(writer: &mut Client, topic: &str, count: usize) {
    publish_many(writer, count, |_, id| publish(topic, id, "x"));
}

/// An edge can acknowledge a message before the session's shard knows of it.
fn until_waiting(broker: &Broker, api: &Api, client: &str, count: u64) {
    broker.until("the backlog", || {
        let session = api.get(&format!("/api/v1/tenants/default/sessions/{client}")).ok();
        ["queued", "inflight"].iter().filter_map(|key| session[*key].as_u64()).sum::<u64>() >= count
    });
}

fn until_totals(broker: &Broker, api: &Api, totals: &Value) {
    broker.until(&totals.to_string(), || api.get(DROPS).ok()["totals"] == *totals);
}

#[test]
fn the_backlog_of_an_ended_session_is_counted_with_its_cause() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        // This keeps later messages in the log.
        subscribe_and_leave(&broker, "bystander", "m/#");
        let clients = ["cleaned", "deleted", "expired", "closed"];
        for client in clients {
            subscribe_and_leave(&broker, client, "m/#");
        }
        let mut writer = broker.client("writer");
        send(&mut writer, "m/1", 600);
        for client in clients {
            until_waiting(&broker, &api, client, 600);
        }
        for (client, expiry) in [("expired", 1), ("closed", 0)] {
            let mut client = Connect::v5(client).persistent().prop(Property::ReceiveMaximum(1)).open(&broker);
            client.expect_publish();
            client.disconnect_with(0, &[Property::SessionExpiry(expiry)]);
        }
        until_totals(&broker, &api, &json!({ "session_expired": 1200 }));

        api.run(&["session", "delete", "deleted"]);
        let _cleaned = Connect::v5("cleaned").open(&broker);
        send(&mut writer, "m/1", 10);
        until_totals(
            &broker,
            &api,
            &json!({ "session_expired": 1200, "session_deleted": 600, "clean_start": 600 }),
        );
        let listed = api.get(&format!("{DROPS}?reason=clean_start")).ok();
        assert_eq!(listed["items"][0]["client"], "cleaned");
        assert_eq!(listed["items"][0]["count"], 600);
        broker.until("the metric", || broker.dropped("clean_start") == 600.0);
    }
}

#[test]
fn an_unsubscribe_counts_only_the_messages_that_it_discards() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        subscribe_and_leave(&broker, "bystander", "m/#");
        let connect = Connect::v5("device").persistent().prop(Property::ReceiveMaximum(1));
        let mut device = connect.open(&broker);
        device.subscribe_opt(
            "m/#",
            SubOptions { no_local: true, ..SubOptions::new(mast_tests::client::qos(1)) },
        );
        device.subscribe("m/kept", 1);
        device.disconnect();
        let mut writer = broker.client("writer");
        send(&mut writer, "m/gone", 2000);
        until_waiting(&broker, &api, "device", 2000);

        let mut device = connect.open(&broker);
        let inflight = device.expect_publish();
        send(&mut device, "m/own", 7);
        send(&mut writer, "m/kept", 30);
        device.unsubscribe(&["m/#"]);
        send(&mut writer, "m/gone", 10);
        device.acknowledge(&inflight);
        assert!(device.messages(30).iter().all(|message| message.topic == "m/kept"));
        until_totals(&broker, &api, &json!({ "unsubscribed": 1999 }));
    }
}

#[test]
fn a_backlog_that_only_a_qos_0_subscription_matches_is_delivered_until_the_disconnect_and_then_counted() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        let mut device = Connect::v5("device").persistent().prop(Property::ReceiveMaximum(1)).open(&broker);
        device.subscribe("m/#", 1);
        device.subscribe("m/+", 0);
        let mut writer = broker.client("writer");
        send(&mut writer, "m/1", 10);
        let first = device.expect_publish();
        until_waiting(&broker, &api, "device", 10);
        device.unsubscribe(&["m/#"]);
        device.acknowledge(&first);
        device.expect_publish();
        device.disconnect();
        until_totals(&broker, &api, &json!({ "unsubscribed": 8 }));
    }
}

#[test]
fn the_backlog_of_a_shared_subscription_is_counted_when_its_last_member_leaves() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        subscribe_and_leave(&broker, "worker", "$share/g/m/#");
        send(&mut broker.client("writer"), "m/1", 200);
        broker.until("the backlog", || {
            api.get("/api/v1/tenants/default/groups/g?filter=m/%23").ok()["backlog"] == 200
        });
        Connect::v5("worker").open(&broker).disconnect();
        until_totals(&broker, &api, &json!({ "unsubscribed": 200 }));
    }
}

#[test]
fn the_backlog_of_a_shared_subscription_is_counted_if_its_members_expire_during_an_outage() {
    let mut broker = Broker::of_cluster("[cluster]\nlease = '5s'\ngrace = '5s'\n");
    subscribe_and_leave(&broker, "worker", "$share/g/m/#");
    let api = Api::bootstrap(&broker);
    broker.until("the disconnect", || {
        api.get("/api/v1/tenants/default/sessions/worker").ok()["away_since"].is_u64()
    });
    send(&mut broker.client("writer"), "m/1", 200);
    use_fake_clock(&mut broker);
    broker.kill();
    // The session's own interval is an hour.
    set_clock(&broker, 7200);
    broker.launch();
    until_totals(&broker, &Api::bootstrap(&broker), &json!({ "unsubscribed": 200 }));
}

#[test]
fn the_backlog_of_a_deleted_connector_is_counted_but_not_for_its_successor() {
    let server = Server::start(|_| Response::with(503, ""));
    let url = format!("url={}", server.url("/down"));
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        let create = ["connector", "create", "hook", url.as_str(), "topics=m/#"];
        let view = || api.get("/api/v1/tenants/default/connectors/hook").ok();
        api.run(&create);
        send(&mut broker.client("writer"), "m/1", 200);
        broker.until("the backlog", || view()["backlog"] == 200);
        api.run(&["connector", "delete", "hook"]);
        until_totals(&broker, &api, &json!({ "session_deleted": 200 }));
        api.run(&create);
        assert_eq!(view()["dropped"], 0);
    }
}
