//! Connectors' settings, backlogs, dead letters, side queues, copies and past alarms.

use super::messages::publish_marker;
use super::{UMBRELLA, connect, get};
use crate::compatibility::fixture::{Fixture, Release};
use crate::support::assert_contains;
use mast_tests::client::qos;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, SubOptions};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Points a connector at a new webhook target, and applies further `settings`.
fn redirect(fixture: &Fixture, tenant: &str, connector: &str, settings: &[&str]) -> Server {
    let target = Server::start(|_| Response::ok(""));
    let url = format!("url={}", target.url("/"));
    let mut command = vec!["connector", "set", "-t", tenant, connector, url.as_str()];
    command.extend_from_slice(settings);
    Api::bootstrap(&fixture.broker).run(&command);
    target
}

/// Waits for the payloads `PREFIX 1` and `PREFIX 2`, and returns their envelopes.
fn expect_envelopes(fixture: &Fixture, target: &Server, prefix: &str) -> Vec<Value> {
    let mut by_payload: BTreeMap<String, Value> = BTreeMap::new();
    fixture.broker.until("the connector's messages", || {
        for request in target.seen() {
            for envelope in serde_json::from_str::<Vec<Value>>(&request.body).expect("an array") {
                let payload = envelope["payload"].as_str().expect("text").to_owned();
                by_payload.insert(payload, envelope);
            }
        }
        by_payload.len() >= 2
    });
    let payloads: Vec<String> = by_payload.keys().cloned().collect();
    assert_eq!(payloads, [format!("{prefix} 1"), format!("{prefix} 2")]);
    by_payload.into_values().collect()
}

/// Waits for this many markers, and returns all envelopes in the order of their arrival.
pub fn expect_all_envelopes(fixture: &Fixture, target: &Server, markers: usize) -> Vec<Value> {
    let mut envelopes: Vec<Value> = Vec::new();
    fixture.broker.until("the markers", || {
        envelopes.clear();
        for request in target.seen() {
            envelopes.extend(serde_json::from_str::<Vec<Value>>(&request.body).expect("an array"));
        }
        envelopes.iter().filter(|envelope| envelope["payload"] == "new").count() >= markers
    });
    envelopes
}

#[track_caller]
pub fn assert_origin(fixture: &Fixture, tenant: &str, origin: &Value) {
    assert_eq!(origin["client_id"], "publisher");
    assert_eq!(origin["username"], format!("{tenant}-user"));
    fixture.assert_original_time(origin["time"].as_u64().expect("a time"));
}

pub fn check_backlog(fixture: &Fixture, tenant: &str) {
    let target = redirect(fixture, tenant, "hook", &["password=hook-secret"]);
    expect_envelopes(fixture, &target, tenant);
}

pub fn check_dead_letters(fixture: &Fixture, tenant: &str) {
    let list = get(fixture, tenant, "connectors/strict/dead-letters");
    assert_eq!(list["total"], 2);
    assert_eq!(list["items"].as_array().expect("a list").len(), 2);
    let newest = list["items"].as_array().expect("a list").last().expect("a dead letter");
    assert_eq!(newest["topic"], "alerts");
    assert_contains(newest["reason"].as_str().expect("a reason"), &["not JSON"]);
    fixture.assert_original_time(newest["time"].as_u64().expect("a time"));
    assert_origin(fixture, tenant, &newest["origin"]);

    let connector = get(fixture, tenant, "connectors/strict");
    assert_eq!(connector["settings"]["enabled"], false);
    assert_eq!(connector["settings"]["where"], "payload.level > 0");

    let target = redirect(fixture, tenant, "strict", &["where=qos==1", "enabled=true"]);
    Api::bootstrap(&fixture.broker).run(&["connector", "resend", "-t", tenant, "strict"]);
    for envelope in expect_envelopes(fixture, &target, &format!("{tenant} alert")) {
        assert_eq!(envelope["topic"], "alerts");
        assert_origin(fixture, tenant, &envelope);
    }
}

/// Message 0 is in the side queue, and the later ones of its topic are in the main queue.
pub fn check_side_queue(fixture: &Fixture, tenant: &str) {
    let waiting = || get(fixture, tenant, "connectors/valves")["waiting"].as_u64();
    fixture.broker.until("the side queue", || waiting() == Some(1));

    publish_marker(fixture, tenant, "valves/stuck");
    let target = redirect(fixture, tenant, "valves", &["enabled=true"]);
    let envelopes = expect_all_envelopes(fixture, &target, 1);
    assert_eq!(envelopes.len(), 4, "{envelopes:?}");
    for (n, envelope) in envelopes[..3].iter().enumerate() {
        assert_eq!(envelope["payload"], format!("{tenant} valve {n}"));
        assert_eq!(envelope["topic"], "valves/stuck");
        assert_origin(fixture, tenant, envelope);
    }
    fixture.broker.until("an empty side queue", || waiting() == Some(0));
}

/// Expects the alarm that the release raised for the unreachable webhook. Backups omit past alarms.
pub fn check_alarm_history(fixture: &Fixture, tenant: &str) {
    let history = Api::bootstrap(&fixture.broker).get("/api/v1/alarm-history").ok();
    let alarms = history["items"].as_array().expect("a list");
    let first_raised = alarms
        .iter()
        .filter(|alarm| alarm["subject"] == format!("{tenant}/hook"))
        .filter_map(|alarm| alarm["since"].as_u64())
        .min();
    fixture.assert_original_time(first_raised.expect("an alarm"));
}

pub fn check_target_settings(fixture: &Fixture) {
    let kafka = get(fixture, UMBRELLA, "connectors/kafka");
    assert_eq!(kafka["settings"]["compression"], "snappy");
    assert_eq!(kafka["settings"]["tombstones"], true);
    assert_eq!(kafka["settings"]["oauth_token_url"], "http://127.0.0.1:9/token");
    assert_eq!(kafka["settings"]["oauth_client_id"], "mast");
    if fixture.release >= Release::V0_1_5 {
        assert_contains(&kafka["settings"]["oauth_extensions"].to_string(), &["logicalCluster", "lkc-7"]);
    }
    assert_eq!(get(fixture, UMBRELLA, "connectors/table")["settings"]["upsert"], json!(["sensor"]));
    assert_eq!(get(fixture, UMBRELLA, "connectors/chat")["settings"]["format"], "slack");
}

/// No Local skips the client's original, but not the copy, whose origin has the same client ID and a count of copies.
pub fn check_copy(fixture: &Fixture) {
    let mut switch = connect(UMBRELLA, "switch").open(&fixture.broker);
    let no_local = SubOptions { no_local: true, ..SubOptions::new(qos(1)) };
    assert_eq!(switch.subscribe_opt("$since/earliest/lamps/#", no_local), 1);
    let copy = switch.message();
    assert_eq!(copy.topic, "lamps/new/7");
    assert_eq!(copy.text(), "on");

    publish_marker(fixture, UMBRELLA, "lamps/old/8");
    assert_eq!(switch.message().topic, "lamps/old/8");
    assert_eq!(switch.message().topic, "lamps/new/8");
}
