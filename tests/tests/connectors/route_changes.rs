//! What becomes of a backlog when its connector changes or restarts.

use crate::connectors::faults::{started, until_counts};
use crate::connectors::integrations::{PATH, create};
use crate::connectors::shared_setup::Hook;
use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Connect};
use serde_json::json;
use std::time::Duration;

/// The topic and payload of each message that a webhook has accepted, once there are `count` different ones.
fn accepted(broker: &Broker, hook: &Hook, count: usize) -> Vec<String> {
    broker.until(&format!("{count} messages"), || hook.payloads("default").len() >= count);
    let text = |value: &serde_json::Value| value.as_str().expect("text").to_owned();
    let state = hook.state();
    let all =
        state.accepted.iter().map(|each| format!("{} {}", text(&each["topic"]), text(&each["payload"])));
    Vec::from_iter(std::collections::BTreeSet::from_iter(all))
}

fn set_routes(api: &Api, routes: &[&str]) {
    api.patch(PATH, &json!({ "settings": { "topics": routes } })).ok();
}

#[test]
fn a_narrowed_route_delivers_the_whole_backlog_of_a_large_fleet() {
    let hook = Hook::start();
    hook.set_down(true);
    let (broker, api) = started(json!({ "url": [hook.url()], "topics": ["m/#"], "retry_max": "500ms" }));
    publish_many(&mut broker.client("fleet"), 4000, |n, id| {
        publish(&format!("m/{}/{n}", n % 2), id, &n.to_string())
    });
    set_routes(&api, &["m/0/#"]);
    hook.set_down(false);
    assert_eq!(accepted(&broker, &hook, 4000).len(), 4000);
    assert_eq!(api.get(PATH).ok()["dropped"], 0);
}

#[test]
fn a_mistyped_route_delivers_its_backlog_with_the_former_prefix_and_takes_nothing_more() {
    for mut broker in node_and_cluster("") {
        let hook = Hook::start();
        hook.set_down(true);
        let api = Api::bootstrap(&broker);
        create(
            &api,
            json!({ "url": [hook.url()], "topics": ["d/# out 1 \"\" site/"], "retry_max": "500ms" }),
        );
        broker.client("").publish("d/1", "accepted", 1);
        set_routes(&api, &["dd/#"]);
        broker.client("").publish("d/1", "not selected", 1);
        broker.restart();
        broker.client("").publish("d/1", "not selected either", 1);
        broker.client("").publish("dd/1", "selected", 1);
        hook.set_down(false);
        broker.until("an empty backlog", || api.get(PATH).ok()["backlog"] == 0);
        assert_eq!(accepted(&broker, &hook, 2), ["dd/1 selected", "site/d/1 accepted"]);
    }
}

#[test]
fn a_route_that_is_mistyped_and_put_back_keeps_its_backlog() {
    for broker in node_and_cluster("") {
        let hook = Hook::start();
        hook.set_down(true);
        let api = Api::bootstrap(&broker);
        create(&api, json!({ "url": [hook.url()], "topics": ["d/#"], "retry_max": "500ms" }));
        publish_many(&mut broker.client(""), 20, |n, id| publish("d/1", id, &n.to_string()));
        set_routes(&api, &["dd/#"]);
        let requests = hook.server.seen().len();
        broker.until("the mistyped connector to read its backlog", || {
            hook.server.seen().len() > requests || api.get(PATH).ok()["backlog"] == 0
        });
        set_routes(&api, &["d/#"]);
        hook.set_down(false);
        assert_eq!(accepted(&broker, &hook, 20).len(), 20);
    }
}

#[test]
fn a_route_that_a_node_rule_has_since_denied_can_be_removed() {
    let hook = Hook::start();
    let broker = Broker::with("[auth]\ndefault_access = 'allow'");
    let api = Api::bootstrap(&broker);
    create(&api, json!({ "url": [hook.url()], "topics": ["open", "closed"] }));
    let deny = json!({ "name": "r", "effect": "deny", "action": "subscribe", "topics": ["closed"] });
    api.put("/api/v1/rules", &json!({ "rules": [deny] })).ok();
    set_routes(&api, &["open"]);
    broker.client("").publish("open", "x", 1);
    assert_eq!(accepted(&broker, &hook, 1), ["open x"]);
}

#[test]
fn a_dead_letter_is_resent_under_its_former_route() {
    for (route, topic) in [("d/#", "d/1"), ("d/# out 1 \"\" site/", "site/d/1")] {
        let hook = Hook::start();
        let (broker, api) =
            started(json!({ "url": [hook.url()], "topics": [route], "where": "payload.missing" }));
        broker.client("").publish("d/1", "rejected", 1);
        until_counts(&broker, &api, 0, 1);
        sh(&broker, "mast connector set c where= topics=d/2; mast connector resend c");
        assert_eq!(accepted(&broker, &hook, 1), [format!("{topic} rejected")]);
    }
}

#[test]
fn a_connector_stores_qos0_by_default_but_does_not_queue_it_for_devices() {
    for mut broker in node_and_cluster("") {
        let hook = Hook::start();
        hook.set_down(true);
        let api = Api::bootstrap(&broker);
        create(&api, json!({ "url": [hook.url()], "topics": ["t"], "retry_max": "500ms" }));
        let mut sleeper = Connect::v5("sleeper").persistent().open(&broker);
        assert_eq!(sleeper.subscribe("t", 1), 1);
        sleeper.disconnect();
        let mut device = broker.client("");
        for number in 0..200 {
            device.publish("t", number.to_string(), 0);
        }
        device.publish("t", "marker", 1);
        broker.until("the backlog", || api.get(PATH).ok()["backlog"] == 201);
        api.patch(PATH, &json!({ "settings": { "batch": 7 } })).ok();
        broker.restart();
        hook.set_down(false);
        assert_eq!(accepted(&broker, &hook, 201).len(), 201);
        assert_eq!(Connect::v5("sleeper").persistent().open(&broker).message().text(), "marker");
    }
}

#[test]
fn a_connector_that_restarts_counts_its_waiting_qos0_messages() {
    let server = Server::start(|_| Response::with(503, ""));
    // With `rate`, no message moves to the side queue.
    let (broker, api) =
        started(json!({ "url": [server.url("/")], "topics": ["t"], "rate": 1000, "keep_qos0": false }));
    let dropped = || api.get(PATH).ok()["dropped"].as_u64().expect("a count");
    let mut device = broker.client("device");
    let mut published = 0;
    // The large messages exceed the connector's buffer, so some wait in its socket.
    for (command, size) in [("mast connector set c batch=7", 10), ("mast connector disable c", 2500)] {
        broker.until("the start", || api.get(PATH).ok()["state"] != "standby");
        for _ in 0..40 {
            device.publish("t", "x".repeat(size), 0);
            published += 1;
        }
        device.ping();
        broker.until("waiting messages", || api.get(PATH).ok()["oldest"].is_u64());
        sh(&broker, command);
        broker.until(command, || dropped() >= published);
        assert_eq!(dropped(), published);
        assert_eq!(api.get(PATH).ok()["rejecting"], false);
    }
}

#[test]
fn a_connector_counts_the_qos0_messages_that_arrive_while_it_restarts() {
    let server = Server::start(|_| Response::with(503, ""));
    let (broker, api) =
        started(json!({ "url": [server.url("/")], "topics": ["t"], "rate": 1000, "keep_qos0": false }));
    let dropped = || api.get(PATH).ok()["dropped"].as_u64().expect("a count");
    let change = |batch: u32| api.patch(PATH, &json!({ "settings": { "batch": batch } })).ok();
    let mut device = broker.client("device");
    let mut published = 0;
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| (2..12).map(change).count());
        while !changes.is_finished() {
            device.publish("t", "x", 0);
            device.ping();
            published += 1;
            // The figure of a connector is exact only up to a thousand drops per second.
            std::thread::sleep(Duration::from_millis(2));
        }
    });
    change(12);
    broker.until("the count of each message", || dropped() >= published);
    assert_eq!(dropped(), published);
}

#[test]
fn the_qos0_messages_of_a_changed_or_deleted_connector_are_in_the_stored_drop_statistics() {
    let server = Server::start(|_| Response::with(503, ""));
    let (mut broker, api) =
        started(json!({ "url": [server.url("/")], "topics": ["t"], "rate": 1000, "keep_qos0": false }));
    let totals = |api: &Api| api.get("/api/v1/tenants/default/drops").ok()["totals"].clone();
    let expected = json!({ "offline_qos0": 40, "session_deleted": 40 });
    let mut device = broker.client("device");
    for (command, reason) in
        [("mast connector set c batch=7", "offline_qos0"), ("mast connector delete c", "session_deleted")]
    {
        broker.until("the start", || api.get(PATH).ok()["state"] != "standby");
        for _ in 0..40 {
            device.publish("t", "x", 0);
        }
        device.ping();
        broker.until("waiting messages", || api.get(PATH).ok()["oldest"].is_u64());
        sh(&broker, command);
        broker.until(command, || totals(&api)[reason] == 40);
    }
    assert_eq!(totals(&api), expected);
    broker.restart();
    assert_eq!(totals(&Api::bootstrap(&broker)), expected);
}

#[test]
fn a_connector_does_not_inherit_the_drops_of_a_deleted_one() {
    let server = Server::start(|_| Response::with(503, ""));
    let settings = json!({ "settings": { "url": [server.url("/")], "topics": ["t"], "rate": 1000, "keep_qos0": false } });
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        let dropped = || api.get(PATH).ok()["dropped"].as_u64().expect("a count");
        for _ in 0..3 {
            assert_eq!(api.put(PATH, &settings).ok()["dropped"], 0);
            api.run(&["publish", "-q", "0", "t", "x"]);
            broker.until("the waiting message", || api.get(PATH).ok()["oldest"].is_u64());
            api.run(&["connector", "set", "c", "batch=7"]);
            broker.until("the drop", || dropped() > 0);
            assert_eq!(dropped(), 1);
            api.delete(PATH).ok();
        }
        assert_eq!(api.get("/api/v1/tenants/default/drops").ok()["totals"]["offline_qos0"], 3);
    }
}
