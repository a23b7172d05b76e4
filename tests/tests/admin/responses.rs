//! A response to an admin change comes only once the change is active, on every edge.

use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Connect};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const CONNECTOR: &str = "/api/v1/tenants/default/connectors/c";
const LIMITS: &str = "/api/v1/tenants/default/limits";

fn webhook(server: &Server, topics: &[&str]) -> Value {
    json!({ "settings": { "url": [server.url("/")], "topics": topics } })
}

fn await_payloads(broker: &Broker, server: &Server, count: usize) {
    broker.until("every message", || {
        let batches =
            server.seen().into_iter().map(|request| serde_json::from_str::<Vec<Value>>(&request.body));
        let envelopes = batches.flat_map(|batch| batch.expect("an array"));
        BTreeSet::from_iter(envelopes.map(|envelope| envelope["payload"].to_string())).len() == count
    });
}

fn two_edges(servers: &Servers) -> ([Broker; 2], [Api; 2]) {
    let edges = ["a", "b"].map(|name| edge(servers, name, 8, ""));
    let apis = mast_tests::cluster::apis([&edges[0], &edges[1]]);
    for api in &apis {
        edges[0].until("both edges", || {
            let nodes = api.get("/api/v1/cluster").json()["nodes"].to_string();
            nodes.contains("\"a\"") && nodes.contains("\"b\"")
        });
    }
    (edges, apis)
}

#[test]
fn a_connector_runs_while_clients_use_up_the_connection_limit() {
    for broker in node_and_cluster("[tenant.default.limits]\nconnections = 1") {
        let (server, api) = (Server::start(|_| Response::ok("")), Api::bootstrap(&broker));
        let mut client = broker.client("only");
        assert_ne!(api.put(CONNECTOR, &webhook(&server, &["t/#"])).ok()["state"], "standby");
        publish_many(&mut client, 20, |n, id| publish("t/a", id, &n.to_string()));
        await_payloads(&broker, &server, 20);
        sh(&broker, "mast connector disable c; mast connector enable c; mast connector set c 'topics=u/#'");
        client.publish("u/a", "last", 1);
        await_payloads(&broker, &server, 21);
        api.delete(CONNECTOR).ok();
    }
}

#[test]
fn a_connector_that_cannot_subscribe_fails_the_request_and_changes_nothing() {
    for broker in node_and_cluster("[auth]\ndefault_access = 'allow'") {
        let (server, api) = (Server::start(|_| Response::ok("")), Api::bootstrap(&broker));
        for (limit, value) in [("persistent_sessions", 0), ("subscriptions_per_client", 1), ("wildcards", 0)]
        {
            api.put(&format!("{LIMITS}/{limit}"), &json!({ "value": value })).ok();
            api.put(CONNECTOR, &webhook(&server, &["t", "u/#"])).is(409, "not_started");
            api.get(CONNECTOR).is(404, "missing");
            assert_eq!(api.get("/api/v1/tenants/default/sessions").items("client"), [""; 0], "{limit}");
            api.delete(&format!("{LIMITS}/{limit}")).ok();
        }

        let deny = |topic| json!({ "rules": [{ "name": "r", "effect": "deny", "action": "subscribe", "topics": [topic] }] });
        api.put("/api/v1/rules", &deny("u")).ok();
        api.put(CONNECTOR, &webhook(&server, &["t"])).ok();
        assert_contains(&sh(&broker, "! mast connector set c topics=u"), &["filter u", "not_started"]);
        broker.client("").publish("t", "x", 1);
        await_payloads(&broker, &server, 1);
        assert_eq!(api.get(CONNECTOR).ok()["settings"]["topics"], json!(["t"]));

        api.put("/api/v1/rules", &deny("t")).ok();
        sh(&broker, "mast connector disable c; ! mast connector enable c");
        assert_eq!(api.get(CONNECTOR).ok()["settings"]["enabled"], false);
        sh(&broker, "mast rule delete; mast connector enable c");
    }
}

#[test]
fn a_route_added_at_one_edge_is_active_at_the_edge_that_runs_the_connector() {
    let (servers, server) = (Servers::start(1), Server::start(|_| Response::ok("")));
    let (edges, apis) = two_edges(&servers);
    assert_eq!(apis[0].put(CONNECTOR, &webhook(&server, &["t"])).ok()["node"], "a");
    let mut client = edges[1].client("");
    let topics = Vec::from_iter((0..60).map(|n| format!("t/{n}")));
    for round in 1..=3 {
        let routes = &topics[..20 * round];
        apis[1].patch(CONNECTOR, &json!({ "settings": { "topics": routes } })).ok();
        client.publish(&routes[routes.len() - 1], round.to_string(), 1);
    }
    await_payloads(&edges[0], &server, 3);
}

#[test]
fn an_admin_change_is_active_on_the_other_edge_or_the_response_names_the_edge_that_lags() {
    let servers = Servers::start(1);
    let (edges, [api, other_api]) = two_edges(&servers);
    let other = &edges[1];
    for round in 0..3 {
        let (tenant, user) = (format!("t{round}"), format!("t{round}:ann"));
        let at = |rest: &str| format!("/api/v1/tenants/{tenant}{rest}");
        api.post("/api/v1/tenants", &json!({ "name": tenant })).ok();
        other_api.get(&at("/usage")).ok();
        api.post(&at("/users"), &json!({ "name": "ann", "password": "pw" })).ok();
        let mut ann = Connect::v5("ann").login(&user, "pw").open(other);
        api.put_confirmed(&at("/rules"), &json!({ "rules": [] })).ok();
        assert_eq!(ann.publish("t", "x", 1), 0x87);
        api.delete(&at("/rules")).ok();
        assert_eq!(ann.subscribe("t", 1), 1);
        api.put(&at("/limits/wildcards"), &json!({ "value": 0 })).ok();
        assert_eq!(ann.subscribe("#", 1), 0xA2);
        api.post("/api/v1/bans", &json!({ "tenant": tenant, "client_id": "ann" })).ok();
        assert_eq!(other_api.get(&at("/usage")).ok()["connections"], 0);
        other_api.with(api.for_tenant(&tenant).token()).get(&at("")).ok();
    }
    // This path exists only in the first edge's process.
    let secret =
        format!("/proc/self/task/{}/root{}", edges[0].id(), edges[0].write("secret", JWT_SECRET).display());
    let jwt = "/api/v1/authenticators/jwt";
    api.put(jwt, &json!({ "settings": { "algorithms": "HS256", "audience": ["*"], "secret_file": secret } }))
        .is(409, "not_applied");
    api.put(jwt, &json!({ "enabled": false })).ok();

    other.freeze(Signal::STOP);
    let answer = api.post("/api/v1/bans", &json!({ "client_id": "late" }));
    other.freeze(Signal::CONT);
    assert_eq!(answer.ok()["missing"], json!(["b"]));
    assert_contains(&answer.headers, &["mast-missing: b"]);
}

#[test]
fn a_revocation_bans_the_client_id_even_if_an_edge_does_not_respond() {
    let servers = Servers::start(1);
    let (edges, [api, _]) = two_edges(&servers);
    api.post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
    api.post("/api/v1/tenants/acme/users", &json!({ "name": "ann", "password": "pw" })).ok();
    let device = Connect::v5("stolen").persistent().login("acme:ann", "pw");
    let mut stolen = device.open(&edges[0]);
    let revoke = || api.post("/api/v1/tenants/acme/devices/stolen/revoke", &json!({}));

    edges[1].freeze(Signal::STOP);
    let first = revoke();
    edges[1].freeze(Signal::CONT);
    assert_eq!(first.status, 503);
    assert_contains(&first.text, &["the client ID is banned, but its user is not"]);
    stolen.expect_closed();
    device.expect_refusal(&edges[0], 0x8A);

    edges[0].until("a complete revocation", || revoke().status == 200);
    assert_eq!(login(&edges[0], "acme:ann", "pw"), 0x8A);
    assert_eq!(api.get("/api/v1/bans").items("id").len(), 2);
}

#[test]
fn setting_a_limit_that_the_configuration_file_removes_is_refused() {
    let broker =
        Broker::with("[tenant_limits]\nconnections = 5\n[tenant.default.limits]\nconnections = 'none'");
    Api::bootstrap(&broker)
        .put(&format!("{LIMITS}/connections"), &json!({ "value": 1 }))
        .is(409, "owned_by_file");
}

#[test]
fn a_reload_returns_once_its_connectors_have_subscribed() {
    let (server, broker) = (Server::start(|_| Response::ok("")), Broker::start());
    let mut client = broker.client("");
    let topics = Vec::from_iter((0..100).map(|n| format!("t/{n}")));
    broker.configure(&format!(
        "[tenant.default.connector.c]\nurl = ['{}']\ntopics = {topics:?}",
        server.url("/")
    ));
    Api::bootstrap(&broker).post("/api/v1/reload", &json!({})).ok();
    client.publish("t/99", "x", 1);
    await_payloads(&broker, &server, 1);
}
