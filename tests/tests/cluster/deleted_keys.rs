//! What was deleted stays deleted when nats-server rebuilds its buckets after a crash, with one replica or external NATS.

use crate::support::{assert_contains, edge as external_edge, subscribe_and_leave};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mast_tests::broker::fresh_ip;
use mast_tests::cluster::member;
use mast_tests::nats::Servers;
use mast_tests::nats_client::NatsClient;
use mast_tests::older_edge::{OlderEdge, reconfigure, set_format_level};
use mast_tests::{Api, Broker, Connect};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::io::Write;
use std::time::{Duration, Instant};

const BUCKETS: [&str; 3] = ["KV_mast_state", "KV_mast_retained", "KV_mast_queues"];
const FLOWS: usize = 100;

/// Sends a request to JetStream, given its subject after `$JS.API.`.
type JetStream<'a> = &'a dyn Fn(&str, Value) -> Value;

fn of_core(core: &Broker) -> impl Fn(&str, Value) -> Value {
    let connect = || (NatsClient::to(core).expect("the server runs"), Instant::now());
    let connection = RefCell::new(connect());
    move |verb, body| {
        // The server closes a connection that has not answered its pings.
        if connection.borrow().1.elapsed() > Duration::from_secs(1) {
            connection.replace(connect());
        }
        let response = connection.borrow_mut().0.request(&format!("$JS.API.{verb}"), &body.to_string());
        serde_json::from_str(&response.unwrap_or_else(|| panic!("no response to {verb} {body}")))
            .expect("JSON")
    }
}

fn of_external(servers: &Servers) -> impl Fn(&str, Value) -> Value {
    |verb, body| servers.tell(0, verb, &body.to_string()).expect("a response")
}

fn core_with_edge(more: &str) -> Broker {
    let mut node = member(&format!("[cluster]\nrole = 'core,edge'\n{more}"), fresh_ip());
    node.launch();
    node
}

fn state_of(jetstream: JetStream<'_>, bucket: &str) -> Value {
    jetstream(&format!("STREAM.INFO.{bucket}"), json!({}))["state"].take()
}

/// Removes the values that have a lifetime, as their expiry does minutes later. Returns their number.
fn expire(jetstream: JetStream<'_>) -> usize {
    let mut expired = 0;
    for bucket in BUCKETS {
        let last = state_of(jetstream, bucket)["last_seq"].as_u64().unwrap();
        let mut next = 1;
        while next <= last {
            let found =
                jetstream(&format!("STREAM.MSG.GET.{bucket}"), json!({ "seq": next, "next_by_subj": ">" }));
            let Some(seq) = found["message"]["seq"].as_u64() else { break };
            let headers = STANDARD.decode(found["message"]["hdrs"].as_str().unwrap_or_default()).unwrap();
            if String::from_utf8_lossy(&headers).contains("Nats-TTL") {
                jetstream(&format!("STREAM.MSG.DELETE.{bucket}"), json!({ "seq": seq, "no_erase": true }));
                expired += 1;
            }
            next = seq + 1;
        }
    }
    expired
}

/// Deletes a subscription and a retained message, and completes QoS 2 flows.
fn create_and_delete(edge: &Broker, jetstream: JetStream<'_>) {
    let mut reader = Connect::v5("reader").persistent().open(edge);
    reader.subscribe("deleted", 1);
    reader.subscribe("flows", 2);
    reader.unsubscribe(&["deleted"]);
    let mut writer = Connect::v5("writer").persistent().open(edge);
    let retained = || {
        let selector = json!({ "last_by_subj": "$KV.mast_retained.default.retained._" });
        jetstream("STREAM.MSG.GET.KV_mast_retained", selector)["message"].take()
    };
    // A client starts its packet IDs again with each connection, so the flows come first both times.
    for _ in 0..FLOWS {
        assert_eq!(writer.publish("flows", "old", 2), 0);
    }
    reader.messages(FLOWS);
    writer.retain("retained", "old", 1);
    edge.until("the retained message in its bucket", || retained()["data"].is_string());
    writer.retain("retained", "", 1);
    edge.until("its deletion", || retained()["data"].is_null());
    reader.disconnect();
    writer.disconnect();
}

fn assert_nothing_returned(edge: &Broker) {
    let mut writer = Connect::v5("writer").persistent().open(edge);
    for _ in 0..FLOWS {
        assert_eq!(writer.publish("flows", "new", 2), 0);
    }
    writer.publish("deleted", "unwanted", 1);
    writer.publish("flows", "end", 2);
    let mut reader = Connect::v5("reader").persistent().open(edge);
    let mut received = Vec::new();
    while received.last().is_none_or(|payload| payload != "end") {
        received.push(String::from_utf8_lossy(&reader.message().payload).into_owned());
    }
    assert_eq!(received, [vec!["new"; FLOWS], vec!["end"]].concat());
    writer.subscribe("retained", 1);
    writer.publish("retained", "live", 1);
    assert_eq!(&writer.message().payload[..], b"live");
}

fn problems(edge: &Broker) -> String {
    Api::bootstrap(edge).get("/api/v1/cluster").ok()["problems"].to_string()
}

#[test]
fn a_killed_core_node_with_one_replica_revives_nothing() {
    let mut node = core_with_edge("");
    create_and_delete(&node, &of_core(&node));
    assert!(expire(&of_core(&node)) > FLOWS);
    node.crash();
    assert_nothing_returned(&node);
    assert_eq!(problems(&node), "[]");
}

#[test]
fn a_killed_external_server_revives_nothing() {
    let servers = Servers::start(1);
    let mut edge = external_edge(&servers, "e1", 8, "");
    create_and_delete(&edge, &of_external(&servers));
    edge.terminate();
    assert!(expire(&of_external(&servers)) > FLOWS);
    servers.kill(0);
    servers.run(0);
    edge.launch();
    assert_nothing_returned(&edge);
    assert!(!edge.log().contains("sync_interval"));
}

/// Stores a value as a write does whose rollup was interrupted.
fn store_without_rollup(core: &Broker, key: &str, headers: &str) {
    let mut client = NatsClient::with_headers(core).expect("the server runs");
    let head = format!("NATS/1.0\r\n{headers}\r\n");
    let message = format!("HPUB $KV.mast_queues.{key} {0} {0}\r\n{head}\r\n", head.len());
    client.writer().write_all(message.as_bytes()).expect("the connection is open");
    client.flush();
}

fn values_of(core: &Broker, key: &str) -> Value {
    let subject = format!("$KV.mast_queues.{key}");
    of_core(core)("STREAM.INFO.KV_mast_queues", json!({ "subjects_filter": subject }))["state"]["subjects"]
        [subject]
        .take()
}

#[test]
fn a_value_whose_rollup_was_interrupted_is_purged() {
    let node = core_with_edge("");
    store_without_rollup(&node, "_sys.test", "Value: old\r\n");
    store_without_rollup(&node, "_sys.test", "Value: new\r\n");
    node.until("the purge", || node.log().contains("purged replaced values"));
    assert_eq!(values_of(&node, "_sys.test"), 1);
    let left = of_core(&node)(
        "STREAM.MSG.GET.KV_mast_queues",
        json!({ "next_by_subj": "$KV.mast_queues._sys.test" }),
    );
    let headers = STANDARD.decode(left["message"]["hdrs"].as_str().unwrap()).unwrap();
    assert_contains(&String::from_utf8_lossy(&headers), &["new"]);
}

#[test]
fn it_is_also_purged_if_its_tombstone_expires_while_the_node_is_down() {
    let mut node = core_with_edge("");
    node.terminate();
    node.configure("[cluster]\nrole = 'core'");
    node.launch();
    store_without_rollup(&node, "_sys.test", "Value: old\r\n");
    store_without_rollup(&node, "_sys.test", "Nats-TTL: 5\r\n");
    node.until("both values", || values_of(&node, "_sys.test") == 2);
    node.kill();
    std::thread::sleep(Duration::from_secs(5));
    node.launch();
    node.until("the key to be gone", || values_of(&node, "_sys.test").is_null());
}

/// Gives the buckets the subject limit of format level 6 while `work` runs, and then lets the edge migrate them.
fn migrate_after(servers: &Servers, edge: &mut Broker, work: impl FnOnce(&Broker)) {
    // As the first edge, it keeps the other from converting the buckets back.
    let older = OlderEdge::start(servers);
    // The edge follows the state bucket in order, so it knows of the older one once it has stored a later session.
    subscribe_and_leave(edge, "barrier", "barrier");
    for bucket in BUCKETS {
        reconfigure(servers, bucket, |config| config["max_msgs_per_subject"] = 1.into());
    }
    work(edge);
    edge.terminate();
    older.stop();
    set_format_level(servers, 6);
    assert!(!edge.log().contains("rewriting the buckets once"));
    edge.launch();
    edge.until("the rewrite", || edge.log().contains("rewriting the buckets once"));
    edge.until("its alarm", || problems(edge).contains("ends by itself"));
}

fn crash_server(servers: &Servers, edge: &mut Broker) {
    edge.terminate();
    servers.kill(0);
    servers.run(0);
    edge.launch();
}

#[test]
fn an_upgrade_protects_new_deletions_at_once() {
    let servers = Servers::start(1);
    let mut edge = external_edge(&servers, "e1", 8, "trim_interval = '1s'");
    migrate_after(&servers, &mut edge, |_| {});
    create_and_delete(&edge, &of_external(&servers));
    assert!(expire(&of_external(&servers)) > FLOWS);
    crash_server(&servers, &mut edge);
    assert_nothing_returned(&edge);
    assert_contains(&problems(&edge), &["ends by itself"]);
}

#[test]
fn an_upgrade_drops_the_values_that_were_deleted_before_it() {
    let servers = Servers::start(1);
    let mut edge = external_edge(&servers, "e1", 8, "trim_interval = '1s'");
    migrate_after(&servers, &mut edge, |edge| {
        create_and_delete(edge, &of_external(&servers));
        assert!(expire(&of_external(&servers)) > FLOWS);
    });
    let started = Instant::now();
    while problems(&edge).contains("ends by itself") {
        assert!(started.elapsed() < Duration::from_secs(600), "{}", edge.log());
        std::thread::sleep(Duration::from_secs(1));
    }
    crash_server(&servers, &mut edge);
    assert_nothing_returned(&edge);
}
