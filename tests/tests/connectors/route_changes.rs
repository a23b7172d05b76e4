//! What becomes of a backlog when its connector changes or restarts.

use crate::connectors::faults::started;
use crate::connectors::integrations::PATH;
use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker};
use serde_json::json;
use std::time::Duration;

#[test]
fn a_narrowed_route_counts_each_dropped_message_of_a_large_fleet() {
    let server =
        Server::start(|request| Response::with(if request.line.contains("/up") { 200 } else { 503 }, ""));
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    let url = |path| format!("url={}", server.url(path));
    api.run(&["connector", "create", "hook", &url("/down"), "topics=m/#", "batch=100"]);
    publish_many(&mut broker.client("fleet"), 4000, |n, id| publish(&format!("m/{}/{n}", n % 2), id, "x"));
    api.run(&["connector", "set", "hook", &url("/up"), "topics=m/0/#"]);
    let view = || api.get("/api/v1/tenants/default/connectors/hook").ok();
    broker.until("an empty backlog", || view()["backlog"] == 0);
    assert_eq!(view()["dropped"], 2000);
}

#[test]
fn a_connector_that_restarts_counts_its_waiting_qos0_messages() {
    let server = Server::start(|_| Response::with(503, ""));
    // With `rate`, no message moves to the side queue.
    let (broker, api) = started(json!({ "url": [server.url("/")], "topics": ["t"], "rate": 1000 }));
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
    let (broker, api) = started(json!({ "url": [server.url("/")], "topics": ["t"], "rate": 1000 }));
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
    let (mut broker, api) = started(json!({ "url": [server.url("/")], "topics": ["t"], "rate": 1000 }));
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
    let settings = json!({ "settings": { "url": [server.url("/")], "topics": ["t"], "rate": 1000 } });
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
