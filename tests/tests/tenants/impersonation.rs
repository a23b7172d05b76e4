//! A tenant gets neither the names, nor the permissions, nor the sessions of the broker's own clients.

use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker};
use serde_json::json;

const BASE: &str = "/api/v1/tenants/default";

#[test]
fn no_login_has_the_user_name_of_an_internal_client() {
    for broker in node_and_cluster("") {
        let tenant = Api::bootstrap(&broker).for_tenant("default");
        let issuer =
            json!({ "issuer": "own", "algorithms": ["HS256"], "audience": ["*"], "secret": JWT_SECRET });
        tenant.put(&format!("{BASE}/identity/jwt"), &json!({ "settings": issuer })).ok();
        let login_as = |user: &str| {
            let token = jwt(JWT_SECRET.as_bytes(), &json!({ "sub": user, "iss": "own" }));
            login(&broker, "default:x", &token)
        };
        broker.until("the issuer", || login_as("connector") == 0);
        for name in ["$connector", "$tenant-connector", "console:x"] {
            broker.until("the refusal", || login_as(name) == 0x87);
            let created =
                tenant.post(&format!("{BASE}/users"), &json!({ "name": name, "password": "secret" }));
            created.is(422, "invalid");
            assert_contains(&created.text, &["reserved"]);
        }
    }
}

#[test]
fn a_password_file_gets_no_user_with_a_reserved_name() {
    let output = sh(&Broker::prepared(), "! mast passwd -c -b users '$connector' secret");
    assert_contains(&output, &["reserved"]);
}

#[test]
fn a_rule_that_allows_connectors_covers_a_tenants_only_if_it_names_them() {
    for broker in node_and_cluster("") {
        let operator = Api::bootstrap(&broker);
        let tenant = operator.for_tenant("default");
        let rules = json!([
            { "effect": "allow", "users": ["$connector"], "topics": ["by-user/#"] },
            { "effect": "allow", "client_ids": ["$connector/*"], "topics": ["by-id/#"] },
            { "effect": "deny", "users": ["$connector"], "topics": ["shared/denied/#"] },
            { "effect": "allow", "users": ["$tenant-connector"], "topics": ["shared/#"] },
            { "effect": "deny", "topics": ["by-user/#", "by-id/#", "shared/#"] },
            { "effect": "allow" },
        ]);
        operator.put("/api/v1/rules", &json!({ "rules": rules })).ok();
        let create = |api: &Api, name: &str, prefix: &str| {
            let route = format!("# out 1 {prefix}/ open/");
            let keys = json!({ "url": ["local:"], "topics": [route], "to": ["open/#"] });
            api.put(&format!("{BASE}/connectors/{name}"), &json!({ "settings": keys }))
        };
        for (name, prefix) in [("a", "by-user"), ("b", "by-id"), ("c", "shared/denied")] {
            create(&tenant, name, prefix).is(409, "not_started");
        }
        create(&tenant, "own", "shared").ok();
        create(&operator, "by-user", "by-user").ok();
        create(&operator, "by-id", "by-id").ok();

        operator.run(&["connector", "unlock", "by-user"]);
        broker.until("the refused subscription", || {
            operator.get(&format!("{BASE}/connectors/by-user")).ok()["last_error"].is_string()
        });
    }
}

/// A connector of the configuration file whose target is down.
const FILED: &str = "[tenant.default.connector.hook]\nurl = ['http://{ip}:1/']\ntopics = ['t']";
const ALLOW: &str = "[connectors]\nallow = ['127.0.0.0/8']";

#[test]
fn a_tenant_cannot_reuse_the_name_of_a_removed_connector_until_its_session_is_deleted() {
    let mut broker = Broker::with(&format!("{ALLOW}\n{FILED}"));
    broker.client("").publish("t", "backlog", 1);
    broker.configure(ALLOW);
    broker.restart();
    let operator = Api::bootstrap(&broker);
    let tenant = operator.for_tenant("default");
    let hook = format!("{BASE}/connectors/hook");
    let session = format!("{BASE}/sessions/%24connector%2Fhook");
    let own = json!({ "settings": { "url": ["http://127.0.0.1:1/"], "topics": ["t"] } });

    tenant.put(&hook, &own).is(409, "backlog_left");
    tenant.get(&format!("{session}/queue")).is(403, "owned_by_operator");
    tenant.delete(&session).is(403, "owned_by_operator");
    operator.delete(&session).ok();
    tenant.put(&hook, &own).ok();
    broker.until("an empty backlog", || tenant.get(&hook).ok()["backlog"] == 0);
}

#[test]
fn a_tenants_connector_does_not_inherit_the_backlog_of_the_one_that_hid_it() {
    let server = Server::start(|_| Response::ok(""));
    let mut broker = Broker::with(ALLOW);
    let keys = json!({ "url": [server.url("/").replace("localhost", "127.0.0.1")], "topics": ["t"] });
    let tenant = Api::bootstrap(&broker).for_tenant("default");
    tenant.put(&format!("{BASE}/connectors/hook"), &json!({ "settings": keys })).ok();
    broker.configure(&format!("{ALLOW}\n{FILED}"));
    broker.restart();
    broker.client("").publish("t", "PRIVATE", 1);
    broker.configure(ALLOW);
    broker.restart();

    broker.client("").publish("t", "MARKER", 1);
    let has_seen = |text: &str| server.seen().iter().any(|request| request.body.contains(text));
    broker.until("the marker", || has_seen("MARKER"));
    assert!(!has_seen("PRIVATE"));
    broker.until("the count", || sh(&broker, "mast drops").contains("session_deleted"));
}

#[test]
fn a_tenant_cannot_choose_the_remote_identity_of_another_connector() {
    let broker = Broker::with(&format!("[node]\nname = 'n1'\n{ALLOW}"));
    let operator = Api::bootstrap(&broker);
    let tenant = operator.for_tenant("default");
    let path = format!("{BASE}/connectors/own");
    let bridge = |id: &str| json!({ "settings": { "url": ["mqtt://127.0.0.1:1"], "topics": ["t in"], "client_id": id } });
    for id in ["n1.acme.hub", "n1.hub", "n1.own.hub"] {
        tenant.put(&path, &bridge(id)).is(422, "invalid");
    }
    for id in ["n1.own", "thing-7"] {
        tenant.put(&path, &bridge(id)).ok();
    }
    operator.put(&path, &bridge("n1.chosen")).ok();
    tenant.patch(&path, &json!({ "settings": { "enabled": false } })).ok();

    let keys = json!({ "url": ["nats://127.0.0.1:1"], "topics": ["t in"], "jetstream": true, "stream": "s" });
    let reader = json!({ "settings": keys });
    tenant.put(&format!("{BASE}/connectors/acme_hub"), &reader).is(422, "invalid");
    tenant.put(&format!("{BASE}/connectors/acme-hub"), &reader).ok();
}
