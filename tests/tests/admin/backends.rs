//! Backends that publish over HTTP: they are not devices, and every message gets a response that says what happened.

use crate::support::{assert_contains, node_and_cluster, sh};
use mast_tests::client::Out;
use mast_tests::{Api, Broker, Client, Connect, Property};
use serde_json::{Value, json};

const BATCH: &str = "/api/v1/publish";
const PUBLISH: &str = "/api/v1/tenants/default/publish";
const REQUEST: &str = "/api/v1/tenants/default/request?timeout=25";

fn statuses(api: &Api, messages: &[Value]) -> Vec<u64> {
    let response = api.post(BATCH, &json!({ "messages": messages })).ok();
    let results = response["results"].as_array().expect("results");
    let statuses = Vec::from_iter(results.iter().map(|result| result["status"].as_u64().expect("a status")));
    assert_eq!(response["published"], statuses.iter().filter(|status| **status == 204).count());
    statuses
}

fn reply(device: &mut Client) {
    let command = device.message();
    let topic = command.props.response_topic.as_deref().expect("a Response Topic");
    let props = &[Property::CorrelationData(command.props.correlation.as_deref().expect("Correlation Data"))];
    device.publish_out(&Out { topic, payload: b"done", qos: 1, props, ..Out::default() });
}

fn subscriber(broker: &Broker, tenant: &str) -> Client {
    sh(broker, &format!("mast tenant create {tenant}; echo pw | mast user create -t {tenant} {tenant}"));
    let mut client = Connect::v5("device").login(tenant, "pw").open(broker);
    client.subscribe("cmd", 1);
    client
}

#[test]
fn a_tenant_whose_devices_use_up_its_limits_can_still_publish_and_request() {
    let broker = Broker::with("[tenant_limits]\nconnections = 1\nsubscriptions = 1\n");
    let api = Api::bootstrap(&broker);
    let mut device = broker.client("device");
    device.subscribe("cmd", 1);
    api.post(PUBLISH, &json!({ "topic": "cmd", "payload": "on" })).ok();
    assert_eq!(device.message().text(), "on");
    std::thread::scope(|scope| {
        let response = scope.spawn(|| api.post(REQUEST, &json!({ "topic": "cmd" })));
        reply(&mut device);
        assert_eq!(response.join().unwrap().ok()["payload"], "ZG9uZQ==");
    });
}

#[test]
fn publishes_share_one_client_that_is_not_listed_as_a_device() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let mut device = broker.client("device");
    device.subscribe("cmd", 1);
    let command = json!({ "topic": "cmd", "expires_in": 600, "user_properties": { "job": "7" } });
    for _ in 0..60 {
        api.post(PUBLISH, &command).ok();
    }
    for message in device.messages(60) {
        assert!(message.props.expiry.is_some());
        assert_eq!(message.props.user, [("job".to_owned(), "7".to_owned())]);
    }
    for list in ["/devices", "/tenants/default/sessions", "/tenants/default/clients"] {
        assert_eq!(api.get(&format!("/api/v1{list}")).items("client"), ["device"], "{list}");
    }
    assert_eq!(broker.metric("mast_http_clients"), 1.0);
    assert_eq!(broker.metric("mast_http_messages_total{outcome=\"published\"}"), 60.0);
}

#[test]
fn a_batch_reports_each_bad_message_and_delivers_the_others_in_order() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        let mut devices = ["a", "b"].map(|tenant| subscriber(&broker, tenant));
        sh(&broker, "mast limit set -t b max_qos 1; mast limit set -t b packet_size 2048");
        let rule =
            json!({ "effect": "deny", "action": "publish", "topics": ["no"], "client_ids": ["console-*"] });
        api.put("/api/v1/rules", &json!({ "rules": [rule, { "effect": "allow" }] })).ok();
        let others = [
            (json!({ "tenant": "nobody", "topic": "cmd" }), 404),
            (json!({ "topic": "cmd" }), 422),
            (json!({ "tenant": "a", "topic": "cmd", "typo": 1 }), 400),
            (json!({ "tenant": "a", "topic": "cmd/#" }), 422),
            (json!({ "tenant": "a", "topic": "cmd", "response_topic": "#" }), 422),
            (json!({ "tenant": "a", "topic": "no" }), 403),
            (json!({ "tenant": "a", "topic": "no", "qos": 0 }), 403),
            (json!({ "tenant": "a", "topic": "$SYS-connector/x/dead" }), 403),
            (json!({ "tenant": "b", "topic": "cmd", "qos": 2 }), 422),
            (json!({ "tenant": "b", "topic": "cmd", "payload": "x".repeat(3000) }), 413),
            (json!({ "tenant": "a", "topic": "other", "qos": 0 }), 204),
            (json!({ "tenant": "a", "topic": "other", "qos": 2 }), 204),
        ];
        let mut messages = Vec::new();
        let mut expected = Vec::new();
        for number in 0..300 {
            for tenant in ["a", "b"] {
                messages.push(
                    json!({ "tenant": tenant, "topic": "cmd", "payload": format!("{tenant}{number}") }),
                );
                expected.push(204);
            }
            if let Some((message, status)) = others.get(number) {
                messages.push(message.clone());
                expected.push(*status);
            }
        }
        assert_eq!(statuses(&api, &messages), expected);
        let own = [json!({ "tenant": "b", "topic": "cmd" }), json!({ "topic": "cmd", "payload": "a300" })];
        assert_eq!(statuses(&api.for_tenant("a"), &own), [404, 204]);
        api.post(BATCH, &json!({ "messages": vec![&messages[0]; 1001] })).is(422, "invalid");
        for (device, (tenant, count)) in devices.iter_mut().zip([("a", 301), ("b", 300)]) {
            for number in 0..count {
                assert_eq!(device.message().text(), format!("{tenant}{number}"));
            }
            device.assert_quiet();
        }
    }
}

#[test]
fn a_reused_client_follows_rules_suspensions_revocations_and_a_reused_tenant_name() {
    let broker = Broker::start();
    let global = Api::bootstrap(&broker);
    let mut device = subscriber(&broker, "a");
    let path = "/api/v1/tenants/a/publish";
    let command = json!({ "topic": "cmd" });
    let token = global.post("/api/v1/tokens", &json!({ "tenant": "a" })).ok();
    let own = global.with(token["token"].as_str().expect("a token"));
    for api in [&global, &own] {
        api.post(path, &command).ok();
        device.message();
    }
    let rule = json!({ "effect": "deny", "action": "publish", "topics": ["cmd"] });
    global.put_confirmed("/api/v1/rules", &json!({ "rules": [rule] })).ok();
    own.post(path, &command).is(403, "not_published");
    global.delete("/api/v1/rules").ok();

    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| own.post("/api/v1/tenants/a/request?timeout=25", &command));
        device.message();
        global.delete(&format!("/api/v1/tokens/{}", token["id"].as_str().expect("an ID"))).ok();
        let response = waiting.join().unwrap();
        response.is(424, "no_reply");
        assert_contains(&response.text, &["lost its access", "may have received"]);
    });

    let own = global.for_tenant("a");
    own.post(path, &command).ok();
    sh(&broker, "mast tenant suspend a");
    own.post(path, &command).is(403, "suspended");
    own.post(BATCH, &json!({ "messages": [command] })).is(403, "suspended");

    sh(&broker, "mast tenant delete a --wait");
    global.post(path, &command).is(404, "missing");
    let mut successor = subscriber(&broker, "a");
    own.post(path, &command).is(401, "token_unknown");
    global.post(path, &json!({ "topic": "cmd", "payload": "new" })).ok();
    assert_eq!(successor.message().text(), "new");
}

#[test]
fn a_bad_message_is_refused_with_its_cause() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    sh(&broker, "mast tenant create a; mast tenant set a --receipts on");
    let path = "/api/v1/tenants/a/publish";
    for setting in ["presence", "sparkplug"] {
        api.put(&format!("/api/v1/tenants/a/{setting}"), &json!({ "enabled": true })).ok();
    }
    for topic in ["$receipts/x", "$presence/x", "$sparkplug/certificates/x", "$SYS/x"] {
        for qos in [0, 1] {
            let response = api.post(path, &json!({ "topic": topic, "qos": qos }));
            response.is(403, "not_published");
            assert_contains(&response.text, &["reserved"]);
        }
    }
    let response = api.post(path, &json!({ "topic": "t", "response_topic": "#" }));
    response.is(422, "invalid");
    assert_eq!(response.json()["field"], "response_topic");
    for path in [path, BATCH, "/api/v1/tenants/a/user-import"] {
        let response = api.send("POST", path, "", b"");
        response.is(400, "body");
        assert_contains(&response.text, &["has no body"]);
    }
}

#[test]
fn deleting_a_tenant_ends_its_waiting_requests_and_no_shard() {
    let mut broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let mut device = subscriber(&broker, "a");
    let command = json!({ "topic": "cmd" });
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| api.post("/api/v1/tenants/a/request?timeout=25", &command));
        device.message();
        sh(&broker, "mast tenant delete a --wait");
        let response = waiting.join().unwrap();
        response.is(424, "no_reply");
        assert_contains(&response.text, &["lost its access"]);
    });
    api.post(PUBLISH, &command).ok();
    assert!(broker.terminate().success());
    assert!(!broker.log().contains("panic"), "{}", broker.log());
}

#[test]
fn a_waiting_request_is_told_that_the_broker_stops() {
    for mut broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        let mut device = broker.client("device");
        device.subscribe("cmd", 1);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| api.post(REQUEST, &json!({ "topic": "cmd" })));
            device.message();
            device.disconnect();
            assert!(broker.terminate().success());
            waiting.join().unwrap().is(503, "stopping");
        });
        assert!(!broker.log().contains("panic"), "{}", broker.log());
    }
}

#[test]
fn a_repeated_import_says_that_its_passwords_are_lost_and_how_to_replace_them() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let import = |skip_existing: bool| {
        let body =
            json!({ "csv": "name\nd1\nd2\n", "generate_passwords": true, "skip_existing": skip_existing });
        let path = "/api/v1/tenants/default/user-import";
        api.send("POST", path, "Idempotency-Key: k\r\n", body.to_string().as_bytes())
    };
    assert!(import(true).ok()["warning"].is_null());
    let advice = ["2 existing users", "cannot be read again", "mast user delete"];
    assert_contains(import(true).ok()["warning"].as_str().unwrap_or_default(), &advice);
    let refused = import(false);
    refused.is(422, "invalid");
    assert_contains(&refused.text, &advice);
    sh(&broker, "mast user delete d1 d2");
    assert_contains(import(true).ok()["credentials"].as_str().unwrap_or_default(), &["d1,", "d2,"]);
}

#[test]
fn the_openapi_document_has_the_headers_and_path_parameters_of_every_operation() {
    let broker = Broker::start();
    let document = Api::bootstrap(&broker).get("/api/v1/openapi.json").ok();
    let has = |operation: &Value, place: &str, name: &str| {
        let mut parameters = operation["parameters"].as_array().into_iter().flatten();
        parameters.any(|parameter| parameter["in"] == place && parameter["name"] == name)
    };
    for (path, item) in document["paths"].as_object().expect("paths") {
        for (method, operation) in item.as_object().expect("operations") {
            for name in path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}')) {
                assert!(has(operation, "path", name), "{method} {path}");
            }
            if item.get("patch").is_some() && ["put", "patch", "delete"].contains(&method.as_str()) {
                assert!(has(operation, "header", "If-Match"), "{method} {path}");
            }
            let needs_csrf = method != "get" && operation.get("security").is_none();
            assert_eq!(has(operation, "header", "X-CSRF-Token"), needs_csrf, "{method} {path}");
        }
    }
    let user = &document["paths"]["/api/v1/tenants/{tenant}/users/{user}"];
    assert!(user["get"]["responses"]["200"]["headers"]["ETag"].is_object());
    assert!(user["patch"]["responses"]["4XX"]["headers"]["Retry-After"].is_object());
    assert!(user["patch"]["responses"]["5XX"]["content"].is_object());
    assert!(has(&document["paths"]["/api/v1/rules"]["put"], "header", "If-Match"));
    let session = &document["paths"]["/api/v1/tenants/{tenant}/sessions/{client}"];
    assert!(!has(&session["delete"], "header", "If-Match"));
}
