//! Hourly usage: it survives restarts and restores, adds up across edges, and each tenant sees only its own.

use crate::support::{assert_contains, edge, sh};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::{Value, json};
use std::process::Command;

const SAVE_OFTEN: &str = "[usage]\nsave_interval = '1s'\n";

/// Each tenant's usage since yesterday, so that the test can span the turn of a month.
fn totals(api: &Api, query: &str) -> Vec<Value> {
    let date = Command::new("date").args(["-u", "-d", "yesterday", "+%F"]).output().expect("date runs");
    let yesterday = String::from_utf8_lossy(date.stdout.trim_ascii());
    let page = api.get(&format!("/api/v1/usage?period=total&from={yesterday}{query}")).ok();
    page["items"].as_array().expect("rows").clone()
}

fn figure(api: &Api, name: &str) -> u64 {
    totals(api, "").iter().filter_map(|row| row[name].as_u64()).sum()
}

fn publish(mut client: Client, count: usize) -> Client {
    (0..count).for_each(|_| assert!(client.publish("t", [b'x'; 1000], 1) < 0x80));
    client
}

fn client(broker: &Broker, id: &str) -> Client {
    Connect::v5(id).open_on(broker.tcp())
}

fn retain(client: &mut Client) {
    assert!(client.retain("kept", "x".repeat(6000), 1) < 0x80);
}

#[test]
fn usage_survives_a_stop_a_crash_and_a_restore_and_counts_once() {
    let mut broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let mut subscriber = client(&broker, "subscriber");
    subscriber.subscribe("t", 0);
    // A takeover does not raise the peak.
    let _replaced = client(&broker, "publisher");
    let _publisher = publish(client(&broker, "publisher"), 5);
    (0..5).for_each(|_| drop(subscriber.message()));
    broker.terminate();
    broker.configure(SAVE_OFTEN);
    broker.launch();
    assert_eq!(["messages_in", "messages_out"].map(|name| figure(&api, name)), [5, 5]);
    assert!((1..=2).contains(&figure(&api, "peak_connections")), "{:?}", totals(&api, ""));
    assert!(["bytes_in", "bytes_out"].iter().all(|name| (5000..5500).contains(&figure(&api, name))));
    assert_eq!(totals(&api, "")[0]["complete"], false);

    let mut publisher = publish(client(&broker, "publisher"), 2);
    retain(&mut publisher);
    broker.until("a save", || figure(&api, "messages_in") == 8 && figure(&api, "peak_storage_bytes") >= 6000);
    sh(&broker, "mast backup backup");
    let _publisher = publish(publisher, 1);
    broker.until("a save", || figure(&api, "messages_in") == 9);
    broker.kill();
    // The store has a later version of a record in the backup.
    sh(&broker, "mast restore -c mast.toml --force --data-dir data backup");
    broker.launch();
    assert_eq!(figure(&api, "messages_in"), 9);

    let mut target = Broker::prepared();
    target.configure("");
    sh(&target, &format!("mast restore -c mast.toml --data-dir data {}/backup", broker.dir().display()));
    target.launch();
    assert_eq!(figure(&Api::at(&target, api.token()), "messages_in"), 8);
}

#[test]
fn usage_adds_up_across_edges_and_outlasts_them() {
    let servers = Servers::start(1);
    let mut first = edge(&servers, "first", 1, SAVE_OFTEN);
    let api = Api::bootstrap(&first);
    let second = edge(&servers, "second", 1, SAVE_OFTEN);
    let other_api = Api::at(&second, api.token());
    let mut publishers = [publish(client(&first, "a"), 3), publish(client(&second, "b"), 4)];
    for api in [&api, &other_api] {
        first.until("both edges' usage", || figure(api, "messages_in") == 7);
    }
    retain(&mut publishers[0]);
    first.until("a save", || figure(&api, "messages_in") == 8 && figure(&api, "peak_storage_bytes") >= 6000);
    first.kill();
    let [_, publisher] = publishers;
    let _publisher = publish(publisher, 2);
    second.until("the remaining edge's usage", || figure(&other_api, "messages_in") == 10);
    assert!(figure(&other_api, "connection_seconds") > 0);

    let backup = second.dir().join("backup").display().to_string();
    other_api.run(&["backup", &backup]);
    let mut target = Broker::prepared();
    target.configure(&format!(
        "[cluster]\nrole = 'edge'\nname = 'restored'\nnats_sync_always = true\nnats = '{}'\nreplicas = 1\n",
        servers.urls()[0]
    ));
    sh(&target, &format!("mast restore -c mast.toml --data-dir data {backup}"));
    target.launch();
    assert_eq!(figure(&Api::at(&target, api.token()), "messages_in"), 10);
}

#[test]
fn a_tenant_sees_only_its_own_usage_and_a_deleted_one_can_be_billed() {
    let broker = Broker::with(&format!("{SAVE_OFTEN}[limits]\nmax_tenant_labels = 1\n"));
    let api = Api::bootstrap(&broker);
    let create = |tenant: &str, messages| {
        api.post("/api/v1/tenants", &json!({ "name": tenant })).ok();
        let user = format!("user{messages}");
        api.post(&format!("/api/v1/tenants/{tenant}/users"), &json!({ "name": user, "password": "secret" }))
            .ok();
        let connect = Connect::v5("c").login(&user, "secret");
        (api.for_tenant(tenant), publish(connect.open_on(broker.tcp()), messages))
    };
    let (other, _client) = create("-other", 1);
    let _deleted = create("acme", 2);
    api.run(&["tenant", "delete", "acme", "--wait"]);
    let (acme, _client) = create("acme", 4);
    broker.until("a save", || figure(&api, "messages_in") == 7);

    let rows = |api: &Api, query| {
        Vec::from_iter(
            totals(api, query)
                .iter()
                .map(|row| json!([row["tenant"], row["tenant_deleted"], row["messages_in"]])),
        )
    };
    assert_eq!(rows(&api, "&tenant=acme"), [json!(["acme", true, 2]), json!(["acme", false, 4])]);
    assert_eq!(rows(&acme, ""), [json!(["acme", false, 4])]);
    assert_eq!(rows(&other, ""), [json!(["-other", false, 1])]);
    for path in ["usage", "usage.csv"] {
        assert_eq!(other.get(&format!("/api/v1/{path}?tenant=acme")).status, 404);
    }

    assert_contains(&api.run(&["usage"]), &["CONNECTION_SECONDS", "acme (deleted)"]);
    let listed: Value = serde_json::from_str(&acme.run(&["usage", "--total", "--json"])).expect("JSON");
    assert_eq!(listed.as_array().map(Vec::len), Some(1));
    let csv = other.run(&["usage", "--total", "--csv"]);
    assert!(
        csv.starts_with("from,to,tenant,") && csv.contains(",'-other,") && csv.lines().count() == 2,
        "{csv}"
    );
    let (succeeded, _, error) = api.command(&["usage", "--from", "2026-04", "--to", "2026-03"], "");
    assert!(!succeeded && error.contains("is not before to"), "{error}");
}
