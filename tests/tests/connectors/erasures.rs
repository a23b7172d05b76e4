//! An erasure removes its own messages from a running connector, and no others.

use crate::connectors::faults::started;
use crate::connectors::integrations::{PATH, create, envelopes};
use crate::support::*;
use mast_tests::Api;
use mast_tests::http::{Response, Server};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

#[test]
fn waiting_qos0_messages_arrive_unless_an_erasure_covers_them() {
    for broker in node_and_cluster("") {
        let down = Arc::new(AtomicBool::new(true));
        let stored = Arc::<Mutex<Vec<Value>>>::default();
        let is_down = Arc::clone(&down);
        let store = Arc::clone(&stored);
        let server = Server::start(move |request| {
            if is_down.load(Ordering::SeqCst) {
                return Response::with(503, "");
            }
            store.lock().expect("a lock").extend(envelopes(&request.body));
            Response::ok("")
        });
        let api = Api::bootstrap(&broker);
        create(&api, json!({ "url": [server.url("/")], "topics": ["t/#"] }));
        let mut device = broker.client("device");
        for n in 0..20 {
            device.publish("t/gone", "secret", 0);
            device.publish("t/kept", n.to_string(), 0);
        }
        device.publish("t/gone", "secret", 1);
        broker.until("waiting messages", || !server.seen().is_empty());
        sh(&broker, "mast erase --client unrelated; mast erase --filter t/gone");
        down.store(false, Ordering::SeqCst);
        device.publish("t/kept", "20", 1);
        let payloads = || {
            Vec::from_iter(stored.lock().expect("a lock").iter().map(|envelope| envelope["payload"].clone()))
        };
        broker.until("the last message", || payloads().contains(&json!("20")));
        assert_eq!(payloads(), Vec::from_iter((0..=20).map(|n| n.to_string())));
        broker.until("the count", || api.get(PATH).ok()["dropped"] == 21);
    }
}

#[test]
fn a_topic_leaves_the_side_queue_when_its_messages_are_erased() {
    let server =
        Server::start(|request| Response::with(if request.body.contains("t/bad") { 500 } else { 200 }, ""));
    let (broker, api) = started(json!({ "url": [server.url("/")], "topics": ["t/#"], "window": 20 }));
    publish_many(&mut broker.client(""), 50, |_, id| publish("t/bad", id, "secret"));
    broker.until("the side queue", || api.get(PATH).ok()["waiting"] == 50);
    sh(&broker, "mast erase --filter t/bad");
    broker.until("the topic's return", || broker.metric_sum("mast_connector_waiting_topics") == 0.0);
    let view = api.get(PATH).ok();
    assert_eq!([&view["backlog"], &view["dead_lettered"]], [0, 0]);
}
