//! A topic or partition that fails waits in the side queue, and the others flow.

use crate::connectors::databases::settings;
use crate::connectors::faults::{dead_letters, send_numbers, started, until_counts};
use crate::connectors::integrations::{PATH, create, envelopes};
use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::postgres::Postgres;
use mast_tests::{Api, Broker, Connect};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

fn until_only_waiting(broker: &Broker, api: &Api, count: usize) {
    broker.until("the other topics", || {
        let view = api.get(PATH).json();
        view["backlog"] == count && view["waiting"] == count
    });
}

#[test]
fn a_failing_topic_waits_through_a_crash_and_then_arrives_in_order() {
    for mut broker in node_and_cluster("") {
        let failing = Arc::new(AtomicBool::new(true));
        let stored = Arc::<Mutex<Vec<Value>>>::default();
        let is_failing = Arc::clone(&failing);
        let store = Arc::clone(&stored);
        let server = Server::start(move |request| {
            if request.body.contains("t/bad") && is_failing.load(Ordering::SeqCst) {
                return Response::with(500, "");
            }
            store.lock().expect("a lock").extend(envelopes(&request.body));
            Response::ok("")
        });
        let api = Api::bootstrap(&broker);
        api.put(PATH, &json!({ "settings": { "url": [server.url("/")], "topics": ["t/#"], "window": 50 } }))
            .ok();
        send_numbers(&broker, 600, |n| if n % 3 == 0 { "t/bad".into() } else { format!("t/{}", n % 7) });
        until_only_waiting(&broker, &api, 200);
        assert_eq!(api.get(PATH).ok()["delivered"], 400);
        sh(&broker, "mast connector disable c");
        broker.crash();
        broker.client("").publish("t/bad", "600", 1);
        failing.store(false, Ordering::SeqCst);
        broker.until("the connector", || api.get(PATH).json()["state"] == "disabled");
        sh(&broker, "mast connector set c enabled=true retry_max=1s");
        until_only_waiting(&broker, &api, 0);
        broker.until("the topic's return", || broker.metric_sum("mast_connector_waiting_topics") == 0.0);
        let stored = stored.lock().expect("a lock");
        let own = stored.iter().filter(|envelope| envelope["topic"] == "t/bad");
        assert_eq!(
            Vec::from_iter(own.map(|envelope| envelope["payload"].clone())),
            Vec::from_iter((0..=200).map(|n| (3 * n).to_string()))
        );
        assert!(dead_letters(&api).is_empty());
        assert!(!sh(&broker, "mast connector delete c; mast session list").contains("$connector"));
    }
}

#[test]
fn rows_without_a_partition_or_refused_by_a_trigger_delay_no_other_topic() {
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid, n int, UNIQUE (id, n)) PARTITION BY RANGE (n)");
    database
        .sql("CREATE FUNCTION f() RETURNS trigger AS 'BEGIN RAISE ''implausible''; END' LANGUAGE plpgsql");
    database.sql("CREATE TRIGGER t BEFORE INSERT ON r FOR EACH ROW WHEN (NEW.n = 7) EXECUTE FUNCTION f()");
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let keys = json!({ "table": "r", "columns": ["n=int(levels[1])"], "retry_min": "50ms" });
    api.put(PATH, &json!({ "settings": settings(&database, keys) })).ok();
    send_numbers(&broker, 3000, |n| format!("t/{}", n % 100));
    assert_contains(&sh_fails(&broker, "mast connector test c"), &["no partition"]);
    assert_eq!(api.get(PATH).ok()["backlog"], 3000);
    database.sql("CREATE TABLE most PARTITION OF r FOR VALUES FROM (1) TO (100)");
    until_only_waiting(&broker, &api, 60);
    sh(&broker, "mast connector test c --topic t/1");
    assert_contains(&sh_fails(&broker, "mast connector test c --topic t/7"), &["implausible"]);
    assert_eq!(database.sql("SELECT count(*) FROM r"), "2940");

    database.sql("CREATE TABLE zero PARTITION OF r FOR VALUES FROM (0) TO (1)");
    sh(&broker, "mast connector set c retry_max=100ms");
    let mut writer = broker.client("");
    broker.until("the end of the grace period", || {
        writer.publish("t/1", "1", 1);
        api.get(PATH).ok()["dead_letters"] == 30
    });
    assert!(dead_letters(&api).iter().all(|letter| letter["reason"].to_string().contains("implausible")));
    assert_eq!(database.sql("SELECT count(*) FROM zero"), "30");
}

#[test]
fn a_burst_of_rejected_messages_beyond_the_window_hides_no_later_topic() {
    let server =
        Server::start(|request| Response::with(if request.body.contains("t/bad") { 400 } else { 200 }, ""));
    let (broker, api) = started(
        json!({ "url": [server.url("/")], "topics": ["t/#"], "window": 50, "dead_letter_topic": "t/dead" }),
    );
    send_numbers(&broker, 310, |n| if n < 300 { "t/bad".into() } else { format!("t/{n}") });
    until_counts(&broker, &api, 10, 300);
    assert_eq!(api.get(PATH).ok()["dropped"], 0);
}

#[test]
fn a_connector_without_room_for_a_side_queue_still_gives_up_a_bad_message() {
    // The side queue's topic has three levels, and the record of a held topic four.
    for limit in ["topic_levels = 2", "topic_levels = 3"] {
        let server =
            Server::start(|request| Response::with(if request.body.contains("t/0") { 500 } else { 200 }, ""));
        let broker = Broker::with(&format!("[tenant.default.limits]\n{limit}"));
        let api = Api::bootstrap(&broker);
        create(
            &api,
            json!({ "url": [server.url("/")], "topics": ["t/#"], "keep_dead_letters": false, "dead_letter_topic": "dead" }),
        );
        send_numbers(&broker, 50, |n| format!("t/{n}"));
        until_counts(&broker, &api, 49, 1);
    }
}

#[test]
fn failing_topics_leave_the_tenants_subscriptions_and_sessions_to_its_devices() {
    let server =
        Server::start(|request| Response::with(if request.body.contains("t/bad") { 500 } else { 200 }, ""));
    let broker = Broker::with("[tenant.default.limits]\nsubscriptions = 20\npersistent_sessions = 2");
    let api = Api::bootstrap(&broker);
    let keys = json!({ "url": [server.url("/")], "topics": ["t/#"], "retry_min": "20ms" });
    api.put(PATH, &json!({ "settings": keys })).ok();
    send_numbers(&broker, 101, |n| if n < 100 { format!("t/bad/{n}") } else { "t/good".into() });
    broker.until("waiting topics", || broker.metric_sum("mast_connector_waiting_topics") >= 17.0);
    let mut device = Connect::v5("device").persistent().open(&broker);
    for n in 0..19 {
        assert_eq!(device.subscribe(&format!("commands/{n}"), 1), 1);
    }
    until_only_waiting(&broker, &api, 100);
}

#[test]
fn waiting_messages_follow_a_connector_that_becomes_a_bridge() {
    for broker in node_and_cluster("") {
        let server = Server::start(|request| {
            Response::with(if request.body.contains("t/bad") { 500 } else { 200 }, "")
        });
        let api = Api::bootstrap(&broker);
        let send_to =
            |url: String| api.put(PATH, &json!({ "settings": { "url": [url], "topics": ["t/#"] } })).ok();
        send_to(server.url("/"));
        send_numbers(&broker, 100, |n| if n % 2 == 0 { "t/bad".into() } else { "t/good".into() });
        until_only_waiting(&broker, &api, 50);
        let hub = Broker::start();
        let mut reader = hub.client("");
        reader.subscribe("t/bad", 1);
        send_to(format!("mqtt://{}", hub.address()));
        for n in 0..50 {
            assert_eq!(reader.message().text(), (2 * n).to_string());
        }
    }
}

/// The connector stops reading its backlog during a failure, so it cannot see the later message by chance.
fn check_message_after_failing_burst(count: usize, topics: usize, rate: u32) {
    let server =
        Server::start(|request| Response::with(if request.body.contains("t/bad") { 500 } else { 200 }, ""));
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    api.put(PATH, &json!({ "settings": { "url": [server.url("/")], "topics": ["t/#"], "rate": rate } })).ok();
    send_numbers(&broker, count, |n| format!("t/bad{}", n % topics));
    let started = crate::delivery::origin::now();
    broker.until("a late retry", || api.get(PATH).ok()["last_error_at"].as_u64() > Some(started + 2000));
    broker.client("").publish("t/good", "", 1);
    broker.until("the good message", || {
        server.seen().iter().any(|request| request.body.contains("t/good") && !request.body.contains("t/bad"))
    });
}

#[test]
fn a_short_failing_burst_hides_no_later_topic() {
    check_message_after_failing_burst(10, 1, 0);
}

#[test]
fn a_short_failing_burst_hides_no_later_topic_without_a_side_queue() {
    check_message_after_failing_burst(10, 1, 1000);
}

#[test]
fn a_failing_burst_of_several_topics_beyond_the_window_hides_no_later_topic() {
    check_message_after_failing_burst(1200, 6, 0);
}

#[test]
fn a_connector_whose_side_queue_is_stalled_is_not_listed_as_connected() {
    let server =
        Server::start(|request| Response::with(if request.body.contains("t/bad") { 500 } else { 200 }, ""));
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    api.put(PATH, &json!({ "settings": { "url": [server.url("/")], "topics": ["t/#"], "timeout": "3s" } }))
        .ok();
    send_numbers(&broker, 20, |n| if n == 0 { "t/bad".into() } else { "t/good".into() });
    until_only_waiting(&broker, &api, 1);
    broker.until("the alarm", || api.get(PATH).ok()["stalled_since"].is_u64());
    assert_contains(&sh(&broker, "mast connector list"), &["retrying", "STALLED_SINCE"]);
}

#[test]
fn good_messages_pass_forty_failing_topics() {
    let server =
        Server::start(|request| Response::with(if request.body.contains("t/bad") { 500 } else { 200 }, ""));
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    api.put(PATH, &json!({ "settings": { "url": [server.url("/")], "topics": ["t/#"], "window": 100 } }))
        .ok();
    send_numbers(&broker, 350, |n| if n < 300 { format!("t/bad/{}", n % 40) } else { "t/good".into() });
    until_only_waiting(&broker, &api, 300);
    assert_eq!(api.get(PATH).ok()["delivered"], 50);
}

#[test]
fn good_messages_pass_hundreds_of_rejected_topics() {
    let server =
        Server::start(|request| Response::with(if request.body.contains("t/bad") { 400 } else { 200 }, ""));
    let (broker, api) =
        started(json!({ "url": [server.url("/")], "topics": ["t/#"], "window": 100, "enabled": false }));
    send_numbers(&broker, 350, |n| if n < 300 { format!("t/bad/{n}") } else { "t/good".into() });
    sh(&broker, "mast connector enable c");
    broker.until("the good messages", || api.get(PATH).ok()["delivered"] == 50);
    until_counts(&broker, &api, 50, 300);
    broker.until("the topics' return", || broker.metric_sum("mast_connector_waiting_topics") == 0.0);
    broker.client("").publish("t/good", "", 1);
    until_counts(&broker, &api, 51, 300);
}
