//! Messages that a target rejects or skips are kept or counted.

use crate::connectors::databases::settings;
use crate::connectors::faults::{dead_letters, send_numbers, started, until_counts};
use crate::connectors::integrations::{PATH, create, envelopes, stream_messages, with_stream};
use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::postgres::Postgres;
use mast_tests::{Api, Broker};
use serde_json::json;
use std::collections::BTreeSet;

#[test]
fn a_target_that_rejects_everything_raises_an_alarm_and_gets_the_backlog_later() {
    let wrong = Server::start(|_| Response::with(400, ""));
    let right = Server::start(|_| Response::ok(""));
    for topics in [1, 100] {
        let broker = Broker::start();
        let api = Api::bootstrap(&broker);
        let keys = json!({ "url": [wrong.url("/")], "topics": ["t/#"], "timeout": "2s", "window": 100, "enabled": false });
        api.put(PATH, &json!({ "settings": keys })).ok();
        send_numbers(&broker, 1000, |n| format!("t/{}", n % topics));
        sh(&broker, "mast connector enable c");
        broker.until("the alarm", || {
            let alarms = api.get("/api/v1/alarms").text;
            alarms.contains("none of its backlog") && alarms.contains("rejects every message")
        });
        assert_eq!(api.get(PATH).ok()["state"], "retrying");
        sh(&broker, &format!("mast connector set c url={}", right.url("/")));
        until_counts(&broker, &api, 1000, 0);
    }
}

#[test]
fn messages_that_cannot_be_sent_are_no_outage() {
    let hub = Broker::with("[mqtt]\nmax_packet_size = '1KiB'");
    let (broker, api) =
        started(json!({ "url": [format!("mqtt://{}", hub.address())], "topics": ["t out 0"] }));
    publish_many(&mut broker.client(""), 30, |_, id| publish("t", id, &"x".repeat(2000)));
    until_counts(&broker, &api, 0, 30);
}

#[test]
fn dead_letters_that_are_rejected_again_do_not_block_the_backlog() {
    let server =
        Server::start(|request| Response::with(if request.body.contains("t/good") { 200 } else { 400 }, ""));
    let (broker, api) = started(
        json!({ "url": [server.url("/")], "topics": ["t/#"], "where": "payload.missing", "window": 20, "batch": 1 }),
    );
    send_numbers(&broker, 60, |n| format!("t/{n}"));
    until_counts(&broker, &api, 0, 60);
    sh(&broker, "mast connector set c where=; mast connector resend c");
    broker.client("").publish("t/good", "1", 1);
    until_counts(&broker, &api, 1, 120);
}

#[test]
fn a_connector_whose_dead_letters_are_full_keeps_its_backlog() {
    for (limit, is_by_size) in [("max_messages = 20", false), ("max_bytes = '4KiB'", true)] {
        for broker in node_and_cluster(&format!("[offline]\n{limit}")).take(if is_by_size { 1 } else { 2 }) {
            let server = Server::start(|_| Response::ok(""));
            let api = Api::bootstrap(&broker);
            create(&api, json!({ "url": [server.url("/")], "topics": ["t"], "where": "payload.missing" }));
            send_numbers(&broker, 50, |_| "t".into());
            broker.until("the connector to stop", || {
                let view = api.get(PATH).ok();
                let [kept, backlog] = ["dead_letters", "backlog"].map(|key| view[key].as_u64().unwrap_or(0));
                let is_full = view["last_error"].to_string().contains("dead letters are full");
                is_full && kept + backlog == 50 && if is_by_size { kept < 20 } else { kept == 20 }
            });
            sh(&broker, "mast connector set c where=; mast connector resend c");
            broker.until("all messages", || {
                let requests = server.seen();
                let all = requests.iter().flat_map(|request| envelopes(&request.body));
                BTreeSet::from_iter(all.map(|envelope| envelope["payload"].to_string())).len() == 50
            });
            assert_eq!(api.get(PATH).ok()["dropped"], 0);
        }
    }
}

#[test]
fn dead_letters_are_not_billed_and_a_purge_makes_room_for_more() {
    let server = Server::start(|_| Response::ok(""));
    let broker = Broker::with("[offline]\nmax_messages = 20");
    let api = Api::bootstrap(&broker);
    create(&api, json!({ "url": [server.url("/")], "topics": ["t"], "where": "payload.missing" }));
    send_numbers(&broker, 30, |_| "t".into());
    broker.until("20 dead letters", || api.get(PATH).ok()["dead_letters"] == 20);
    sh(&broker, "mast connector purge c");
    until_counts(&broker, &api, 0, 30);
    broker.until("the published messages", || broker.metric_sum("mast_tenant_publish_total") == 30.0);
}

#[test]
fn one_dead_letter_is_resent_or_deleted_and_the_others_keep_their_order() {
    for mut broker in node_and_cluster("") {
        let server = Server::start(|_| Response::ok(""));
        let api = Api::bootstrap(&broker);
        create(&api, json!({ "url": [server.url("/")], "topics": ["t"], "where": "payload.missing" }));
        send_numbers(&broker, 40, |_| "t".into());
        until_counts(&broker, &api, 0, 40);
        let listed = || Vec::from_iter(dead_letters(&api).iter().map(|letter| letter["id"].to_string()));
        let mut ids = listed();
        let resend = format!("mast connector resend c --id {}", ids.remove(30));
        sh(
            &broker,
            &format!("mast connector set c where=; {resend}; mast connector purge c --id {}", ids.remove(5)),
        );
        until_counts(&broker, &api, 1, 40);
        assert_eq!(envelopes(&server.seen()[0].body)[0]["payload"], "30");
        assert_contains(&sh_fails(&broker, &resend), &["dead letter"]);
        broker.restart();
        broker.until("the other dead letters", || api.get(PATH).json()["dead_letters"] == 38);
        assert_eq!(listed(), ids);
        assert_contains(&sh(&broker, "mast connector resend c"), &["resent: 38"]);
    }
}

#[test]
fn the_default_table_stores_the_rows_of_two_connectors() {
    let database = Postgres::start();
    let broker = Broker::with("[node]\nshards = 8");
    let api = Api::bootstrap(&broker);
    let keys = settings(&database, json!({}));
    create(&api, keys.clone());
    database.sql(api.get(PATH).ok()["ddl"].as_str().expect("a statement"));
    api.put(&format!("{PATH}2"), &json!({ "settings": keys })).ok();
    broker.client("").publish("t/1", "1", 1);
    broker.until("both deliveries", || broker.metric_sum("mast_connector_messages_total") == 2.0);
    assert_eq!(database.sql("SELECT count(*), count(DISTINCT id) FROM mqtt_messages"), "2|1");
}

#[test]
fn two_connectors_to_one_table_get_a_warning_whose_advice_works() {
    let database = Postgres::start();
    database.sql("CREATE TABLE r (id uuid PRIMARY KEY, n int)");
    let keys = settings(&database, json!({ "table": "r", "columns": ["n=payload"] }));
    let (broker, api) = started(keys.clone());
    let second = api.put(&format!("{PATH}2"), &json!({ "settings": keys })).ok();
    assert_contains(
        &second["warnings"].to_string(),
        &["the connector c sends the same message IDs", "column connector"],
    );
    broker.client("").publish("t/1", "1", 1);
    broker.until("the skipped copy", || {
        broker.metric_sum("mast_connector_duplicates_total") == 1.0
            && broker.metric_sum("mast_connector_messages_total") == 2.0
    });
    database.sql("ALTER TABLE r ADD connector text DEFAULT 'c', DROP CONSTRAINT r_pkey, ADD PRIMARY KEY (id, connector)");
    broker.client("").publish("t/1", "2", 1);
    broker.until("both rows", || database.sql("SELECT connector FROM r WHERE n = 2 ORDER BY 1") == "c\nc2");
}

#[test]
fn a_stream_stores_the_copies_of_two_connectors() {
    let target = with_stream("t.>");
    let broker = Broker::with("[node]\nshards = 8");
    let api = Api::bootstrap(&broker);
    for name in ["a", "b"] {
        let route = format!("# out 1 t/ t/{name}/");
        let keys = json!({ "url": target.urls(), "topics": [route], "jetstream": true });
        api.put(&format!("{PATH}{name}"), &json!({ "settings": keys })).ok();
    }
    broker.client("").publish("t/1", "1", 1);
    broker.until("both deliveries", || broker.metric_sum("mast_connector_messages_total") == 2.0);
    let mut subjects = Vec::from_iter(stream_messages(&target).into_iter().map(|(subject, ..)| subject));
    subjects.sort();
    assert_eq!(subjects, ["t.a.1", "t.b.1"]);
}

/// VictoriaMetrics splits a request at every line feed, even inside quotes.
#[test]
fn a_line_break_in_a_payload_does_not_start_another_point() {
    let server = Server::start(|_| Response::ok(""));
    let url = server.url("/write?db=iot");
    let (broker, api) = started(json!({ "url": [url], "format": "influx", "topics": ["t"] }));
    broker.client("").publish("t", json!({ "note": "a\r\nmqtt,tenant=other value=1\n" }).to_string(), 1);
    until_counts(&broker, &api, 1, 0);
    let body = String::from_iter(server.seen().iter().map(|request| request.body.clone()));
    assert_eq!(body.trim().split(['\r', '\n']).count(), 1, "{body}");
    assert!(body.contains(r#" note="a\r\nmqtt,tenant=other value=1\n" "#), "{body}");
}

/// The responses follow InfluxDB 3's for partial writes.
#[test]
fn the_points_that_influxdb_3_names_become_dead_letters_without_a_second_request() {
    let server = Server::start(|request| {
        let bad = request
            .body
            .lines()
            .zip(1..)
            .filter(|(line, _)| line.contains("=true") || line.contains(" topic="));
        let data = Vec::from_iter(bad.map(|(line, number)| json!({ "original_line": line, "line_number": number, "error_message": "invalid column type" })));
        if data.is_empty() {
            return Response::ok("");
        }
        Response::with(
            400,
            json!({ "error": "partial write of line protocol occurred", "data": data }).to_string(),
        )
    });
    let url = server.url("/api/v3/write_lp?db=iot");
    let (broker, api) =
        started(json!({ "url": [url], "format": "influx", "topics": ["t"], "enabled": false }));
    publish_many(&mut broker.client(""), 1000, |n, id| {
        publish(
            "t",
            id,
            &json!({ "topic": "own", "value": if n % 100 == 50 { json!(true) } else { json!(n) } })
                .to_string(),
        )
    });
    sh(&broker, "mast connector enable c");
    until_counts(&broker, &api, 990, 10);
    assert_eq!(
        server.seen().iter().map(|request| request.body.matches("payload_topic=").count()).sum::<usize>(),
        1000
    );
    assert!(
        dead_letters(&api).iter().all(|letter| letter["size"] == r#"{"topic":"own","value":true}"#.len())
    );
}

#[test]
fn node_rules_do_not_refuse_a_connectors_own_dead_letters() {
    let server = Server::start(|_| Response::ok(""));
    let broker = Broker::with(
        "[[rule]]\neffect = 'allow'\naction = 'publish'\ntopics = ['t']\n\
         [[rule]]\neffect = 'allow'\ntopics = ['t']\nclient_ids = ['$connector/c']\n\
         [[rule]]\neffect = 'deny'\n",
    );
    let api = Api::bootstrap(&broker);
    create(&api, json!({ "url": [server.url("/")], "topics": ["t"], "where": "payload.missing" }));
    send_numbers(&broker, 5, |_| "t".into());
    until_counts(&broker, &api, 0, 5);
    sh(&broker, "mast connector set c where=; mast connector resend c");
    until_counts(&broker, &api, 5, 5);
}

#[test]
fn a_message_whose_only_dead_letter_is_refused_waits() {
    let server = Server::start(|_| Response::ok(""));
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let deny = json!({ "name": "letters", "effect": "deny", "action": "publish", "topics": ["dead"] });
    let allow = json!({ "name": "rest", "effect": "allow", "action": "all" });
    api.put("/api/v1/rules", &json!({ "rules": [deny, allow] })).ok();
    create(
        &api,
        json!({
            "url": [server.url("/")], "topics": ["t"], "where": "payload.missing",
            "keep_dead_letters": false, "dead_letter_topic": "dead",
        }),
    );
    send_numbers(&broker, 5, |_| "t".into());
    broker.until("the refusal", || {
        let view = api.get(PATH).ok();
        assert_eq!(view["dropped"], 0);
        view["last_error"].to_string().contains("so the backlog waits") && view["backlog"] == 5
    });
    api.put("/api/v1/rules", &json!({ "rules": [allow] })).ok();
    until_counts(&broker, &api, 0, 5);
}

#[test]
fn a_backlog_that_fills_a_node_or_its_tenants_share_gets_past_a_rejected_message() {
    for has_neighbour in [false, true] {
        let server = Server::start(|_| Response::ok(""));
        let broker = Broker::with("[store]\nsegment_size = '1MiB'\nmax_bytes = '16MiB'\n");
        let api = Api::bootstrap(&broker);
        if has_neighbour {
            api.run(&["tenant", "create", "other"]);
        }
        create(
            &api,
            json!({ "url": [server.url("/")], "topics": ["t"], "where": "payload.good", "enabled": false }),
        );
        let padding = " ".repeat(30_000);
        let mut device = broker.client("");
        assert_eq!(device.publish("t", format!("1{padding}"), 1), 0);
        let good = json!({ "good": true }).to_string() + &padding;
        let stored = (0..1000).take_while(|_| device.publish("t", &good, 1) == 0).count();
        assert!(stored < 1000, "the store is not full");
        sh(&broker, "mast connector enable c");
        until_counts(&broker, &api, stored, 1);
    }
}
