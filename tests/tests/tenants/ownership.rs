//! The connectors and identity parts that the operator sets up in a tenant are locked against that tenant's callers.

use crate::operations::backups::restore;
use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker};
use serde_json::{Value, json};

const BASE: &str = "/api/v1/tenants/default";
const HOOK: &str = "/api/v1/tenants/default/connectors/hook";
const ALLOW: &str = "[connectors]\nallow = ['127.0.0.0/8']";
const REFUSED: &str = "owned_by_operator";
/// `private` stands for any setting that the tenant must not learn.
const CREATE: &str = "mast connector create hook url=http://$HOST:1/private 'topics=private/#'";

fn settings(keys: Value) -> Value {
    json!({ "settings": keys })
}

fn tenant_admin(broker: &Broker) -> Api {
    Api::bootstrap(broker).for_tenant("default")
}

#[track_caller]
fn assert_locked(tenant: &Api, path: &str, is_locked: bool) {
    assert_eq!(tenant.get(path).ok()["locked"], is_locked, "{path}");
    let response = tenant.patch(path, &settings(json!({ "timeout": "7s" })));
    assert_eq!(response.status, if is_locked { 403 } else { 200 }, "{response:?}");
}

#[test]
fn a_tenant_cannot_reroute_the_operators_bridge() {
    let hub = Broker::start();
    let broker = Broker::start();
    let operator = Api::bootstrap(&broker);
    let url = format!("mqtt://{}", hub.address());
    let created = operator.put(HOOK, &settings(json!({ "url": [url], "topics": ["# out 1 \"\" a/"] }))).ok();

    let reroute = settings(json!({ "topics": ["# in 1 peek/ b/"] }));
    tenant_admin(&broker).patch(HOOK, &reroute).is(403, REFUSED);
    assert_eq!(operator.get(HOOK).ok()["settings"], created["settings"]);
}

#[test]
fn a_tenant_cannot_change_what_the_operators_webhook_signs() {
    let backend = Server::start(|_| Response::ok(""));
    let broker = Broker::start();
    let keys = json!({ "url": [backend.url("/")], "topics": ["t"], "hmac_secret": JWT_SECRET });
    Api::bootstrap(&broker).put(HOOK, &settings(keys)).ok();

    let forgery = settings(json!({ "fields": ["tenant=\"b\""] }));
    tenant_admin(&broker).patch(HOOK, &forgery).is(403, REFUSED);
    broker.client("").publish("t", "x", 1);
    broker.until("the request", || !backend.seen().is_empty());
    assert_contains(&backend.seen()[0].body, &["\"default\""]);
}

#[test]
fn a_connector_of_the_configuration_file_is_locked() {
    let broker = Broker::with(
        "[tenant.default.connector.hook]\nurl = ['http://{ip}:1/private']\ntopics = ['private/#']",
    );
    let tenant = tenant_admin(&broker);
    let view = tenant.get(HOOK);
    assert!(view.ok()["locked"] == true && !view.text.contains("private"), "{view:?}");
    tenant.post(&format!("{HOOK}/test"), &json!({})).is(403, REFUSED);
    tenant.delete(&format!("{BASE}/sessions/%24connector%2Fhook")).is(403, REFUSED);
    assert_contains(&Api::bootstrap(&broker).get(HOOK).text, &["private/#"]);
}

#[test]
fn every_operation_on_a_locked_connector_and_its_sessions_is_refused() {
    for broker in node_and_cluster(ALLOW) {
        sh(&broker, CREATE);
        let tenant = tenant_admin(&broker);
        let account = Browser::with_role(&broker, Some("default"), "admin");
        let refuse = |method: &str, path: &str, body: &str| {
            tenant.send(method, &format!("{BASE}/{path}"), "", body.as_bytes()).is(403, REFUSED);
            account.send(method, &format!("/tenants/default/{path}"), body).is(403, REFUSED);
        };
        refuse(
            "PUT",
            "connectors/hook",
            r#"{"settings": {"url": ["http://127.0.0.1:1/"], "topics": ["t"]}}"#,
        );
        refuse("PATCH", "connectors/hook", r#"{"settings": {"enabled": false}}"#);
        refuse("DELETE", "connectors/hook", "");
        refuse("POST", "connectors/hook/test", "");
        refuse("POST", "connectors/hook/preview", r#"{"topic": "private/1"}"#);
        refuse("POST", "connectors/hook/preview", r#"{"topic": "t", "settings": {"topics": ["t"]}}"#);
        refuse("POST", "connectors/hook/rewind?to=earliest", "");
        refuse("GET", "connectors/hook/dead-letters", "");
        refuse("DELETE", "connectors/hook/dead-letters", "");
        refuse("POST", "connectors/hook/dead-letters/resend", "");
        for suffix in ["", "%2Fdead", "%2Fwaiting"] {
            let client = format!("%24connector%2Fhook{suffix}");
            refuse("DELETE", &format!("sessions/{client}"), "");
            refuse("POST", &format!("sessions/{client}/disconnect"), "");
            refuse("GET", &format!("sessions/{client}/queue"), "");
            refuse("DELETE", &format!("sessions/{client}/queue"), "");
            refuse("GET", &format!("sessions/{client}/subscriptions"), "");
            refuse("GET", &format!("devices/{client}"), "");
            for method in ["GET", "POST", "DELETE"] {
                refuse(method, &format!("traces/{client}"), "");
            }
        }
        tenant.post(&format!("{HOOK}/unlock"), &json!({})).is(403, "scope");
        Api::bootstrap(&broker).get(&format!("{HOOK}/dead-letters")).ok();
    }
}

#[test]
fn a_tenant_sees_the_state_of_a_locked_connector_but_none_of_its_settings() {
    let broker = Broker::start();
    sh(&broker, &format!("{CREATE}; mast publish private/1 x"));
    let operator = Api::bootstrap(&broker);
    let tenant = tenant_admin(&broker);
    broker.until("the alarm", || operator.get("/api/v1/alarm-history").text.contains("its target: "));

    let view = tenant.get(HOOK).ok();
    assert_eq!(view["settings"], json!({}));
    assert!(view["last_error"].is_null() && view["state"].is_string() && view["delivered"] == 0, "{view}");
    let in_tenant = ["connectors", "subscriptions", "subscribers"].map(|list| format!("{BASE}/{list}"));
    let shared = ["audit?tenant=default", "export?kind=connector", "drift?kind=connector"];
    for path in in_tenant.into_iter().chain(shared.map(|list| format!("/api/v1/{list}"))) {
        assert_contains(&operator.get(&path).text, &["private"]);
        assert!(!tenant.get(&path).ok().to_string().contains("private"), "{path}");
    }
    for path in ["/api/v1/alarms", "/api/v1/alarm-history", "/api/v1/tenants/default/devices/any"] {
        assert!(!tenant.get(path).ok().to_string().contains("its target: "), "{path}");
    }
    assert_contains(&tenant.get("/api/v1/alarm-history").text, &["default/hook cannot reach its target"]);

    operator.delete(HOOK).ok();
    assert!(!tenant.get("/api/v1/audit").ok().to_string().contains("private"));
}

#[test]
fn a_tenants_apply_neither_changes_nor_prunes_nor_compares_a_locked_connector() {
    let broker = Broker::with(ALLOW);
    sh(&broker, CREATE);
    let tenant = tenant_admin(&broker);
    let guess = json!({ "url": "http://127.0.0.1:1/", "topics": "t", "locked": false });
    for path in ["/api/v1/apply", "/api/v1/drift"] {
        for spec in [&guess, &Value::Null] {
            let resource = json!({ "tenant": "default", "name": "hook", "spec": spec });
            let outcome = tenant.post(path, &json!({ "kind": "connector", "resources": [resource] })).ok();
            let outcome = outcome.to_string();
            assert!(outcome.contains("the operator manages") && !outcome.contains("private"), "{outcome}");
        }
    }
    let script = format!("export MAST_TOKEN={}; mast export own; mast apply -f own --prune", tenant.token());
    assert_contains(&sh(&broker, &script), &["No changes."]);
    assert_locked(&tenant, HOOK, true);
}

#[test]
fn the_operator_unlocks_and_locks_a_connector_and_its_name_inherits_nothing() {
    let broker = Broker::with(ALLOW);
    sh(&broker, &format!("{CREATE} token=secret"));
    let tenant = tenant_admin(&broker);
    sh(&broker, "mast connector unlock hook; mast connector set hook batch=2");
    assert_locked(&tenant, HOOK, false);
    sh(&broker, "mast connector lock hook");
    assert_locked(&tenant, HOOK, true);

    sh(&broker, "mast connector delete hook");
    tenant.put(HOOK, &settings(json!({ "url": ["http://127.0.0.1:1/"], "topics": ["t"] }))).ok();
    assert_locked(&tenant, HOOK, false);
}

#[test]
fn a_tenants_connector_stays_its_own_until_the_operator_gives_it_a_secret() {
    let broker = Broker::with(ALLOW);
    let tenant = tenant_admin(&broker);
    let keys = json!({ "url": ["http://127.0.0.1:1/"], "topics": ["t"], "token": "own" });
    tenant.put(HOOK, &settings(keys)).ok();
    let approval = "[connector.hook]\nurl = 'http://127.0.0.1:1/'\ntopics = 't'\ntoken = { env = 'OWN' }\n";
    sh(&broker, "mkdir -p git/tenants");
    broker.write("git/tenants/default.toml", approval);
    assert_contains(&sh(&broker, "OWN=own mast apply -f git"), &["approved"]);
    assert_locked(&tenant, HOOK, false);

    let changed = Api::bootstrap(&broker).patch(HOOK, &settings(json!({ "token": "of the operator" })));
    assert_contains(&changed.text, &["it is now locked"]);
    assert_locked(&tenant, HOOK, true);
}

#[test]
fn locks_survive_a_restart_a_restore_and_an_export() {
    let mut source = Broker::start();
    sh(
        &source,
        &format!(
            "{CREATE}; mast connector create open url=http://$HOST:1/ topics=t; mast connector unlock open
             mast backup backup; mast backup part -t default; mast export git"
        ),
    );
    let check = |broker: &Broker| {
        let tenant = tenant_admin(broker);
        assert_locked(&tenant, HOOK, true);
        assert_locked(&tenant, &format!("{BASE}/connectors/open"), false);
    };
    source.restart();
    check(&source);

    check(&restore(&source, Broker::prepared()));

    let from = source.dir().display();
    let mut merged = Broker::start();
    assert!(merged.terminate().success());
    sh(&merged, &format!("mast restore {from}/part --force -c mast.toml --data-dir data"));
    merged.launch();
    check(&merged);

    let applied = Broker::of_cluster("");
    sh(&applied, &format!("mast apply -f {from}/git"));
    check(&applied);
}

#[test]
fn identity_parts_that_lend_the_operators_access_are_locked() {
    let server = Server::start(|_| Response::ok(""));
    let broker = Broker::start();
    let operator = Api::bootstrap(&broker);
    let tenant = tenant_admin(&broker);
    let service = json!({ "url": server.url("/private"), "headers": ["x-key: secret"] });
    let issuer =
        json!({ "issuer": "private", "algorithms": ["HS256"], "audience": ["*"], "secret": JWT_SECRET });
    for (part, keys, change) in [
        ("http", &service, json!({ "timeout": "7s" })),
        ("authorization", &service, json!({ "timeout": "7s" })),
        ("jwt", &issuer, json!({ "leeway": "7s" })),
    ] {
        let path = format!("{BASE}/identity/{part}");
        operator.put(&path, &settings(keys.clone())).ok();
        tenant.patch(&path, &settings(change.clone())).is(403, REFUSED);
        tenant.put(&path, &settings(keys.clone())).is(403, REFUSED);
        tenant.delete(&path).is(403, REFUSED);
        for list in [path.as_str(), "/api/v1/audit", "/api/v1/export?kind=identity"] {
            assert!(!tenant.get(list).ok().to_string().contains("private"), "{part}: {list}");
        }
        operator.run(&["identity", "unlock", part]);
        tenant.patch(&path, &settings(change)).ok();
        operator.run(&["identity", "lock", part]);
    }

    let host = format!("{BASE}/identity/host");
    operator.put(&host, &settings(json!({ "name": "a.test" }))).ok();
    tenant.delete(&host).ok();
}
