//! Every role against every operation of the OpenAPI document, and against the console's MQTT stream.

use crate::support::*;
use mast_tests::ws::{Ws, upgrade};
use mast_tests::{Api, Broker, Connect};
use serde_json::json;
use std::collections::BTreeSet;
use std::net::TcpStream;

const ROLES: [&str; 3] = ["viewer", "operator", "admin"];
/// The changes that need less than an admin, by the end of their paths.
const FOR_VIEWERS: &str = "/drift /explain /password /preview";
const FOR_OPERATORS: &str = "/{client} /disconnect /queue /publish /request /revoke /retained/message /bans /bans/{id} /drain /test /groups/{name}/rewind";
/// Routes that need no role.
const PUBLIC: [&str; 5] = ["/console", "/login", "/oidc-login", "/oidc-callback", "/token-reset"];
/// The other paths outside a tenant that its accounts may use.
const SHARED: &str = "GET/tenants GET/scope GET/audit GET/overview GET/alarms GET/usage GET/usage.csv GET/tokens POST/tokens GET/operators POST/operators GET/bans POST/bans \
    GET/console-logins GET/alarm-history GET/busiest GET/client-certificates GET/configured-rules GET/devices GET/export POST/apply GET/drift POST/drift \
    POST/publish";

fn query(method: &str, path: &str) -> &'static str {
    match path.rsplit('/').next().unwrap_or_default() {
        "message" => "?topic=zebra",
        "history" => "?filter=t",
        "rewind" => "?to=earliest",
        "export" | "drift" if method == "GET" => "?kind=user",
        _ => "",
    }
}

/// Returns a request body for `path` that passes parsing.
fn body(path: &str) -> &'static str {
    match path.rsplit('/').find(|part| !part.starts_with('{')).unwrap_or_default() {
        "tenants" | "users" | "operators" | "plans" if path.ends_with('}') => "{}",
        "tenants" | "users" | "plans" => r#"{"name": ""}"#,
        "operators" => r#"{"name": "", "role": "viewer", "password": ""}"#,
        "enrollments" => r#"{"name": ""}"#,
        "assignments" => r#"{"tenant": "nobody"}"#,
        "tokens" => r#"{"expires_in": 60}"#,
        "password" => r#"{"current": "password", "password": ""}"#,
        "explain" => r#"{"client_id": "c", "action": "publish", "topic": "t"}"#,
        "publish" if path == "/publish" => {
            r#"{"messages": [{"topic": "t"}, {"tenant": "zebra", "topic": "t"}]}"#
        }
        "publish" | "preview" => r#"{"topic": "t"}"#,
        "request" => r#"{"topic": "t", "retain": true}"#,
        "user-import" => r#"{"csv": ""}"#,
        "rules" => r#"{"rules": []}"#,
        "limits" => r#"{"value": 1}"#,
        "partitions" => r#"{"count": 1}"#,
        "listeners" => r#"{"name": "", "kind": "mqtt", "bind": [], "port": 1}"#,
        "authenticators" if path.starts_with("/listeners") => r#"{"authenticators": []}"#,
        "authenticators" | "connectors" | "groups" | "streams" => r#"{"settings": {}}"#,
        "rotation" => r#"{"expires_in": 60}"#,
        "apply" | "drift" => r#"{"kind": "user", "resources": []}"#,
        "presence" | "receipts" | "sparkplug" => r#"{"enabled": false}"#,
        "restores" if path.ends_with('}') => r#"{"offset": 0, "data": ""}"#,
        "restores" => r#"{"tenant": "", "bytes": 1}"#,
        "user-batch" => r#"{"action": "delete", "names": ["x"]}"#,
        _ => "{}",
    }
}

#[test]
fn each_role_can_use_exactly_its_operations_and_sees_nothing_of_another_tenant() {
    let broker = Broker::start();
    sh(&broker, "mast tenant create acme; mast tenant create zebra; export MAST_TENANT=zebra; mast limit set connections 1
         echo password | mast user create zebra; echo password | mast operator create zebra --role admin
         mast ban add --client-id zebra2; mast token create --description zebra");
    let mut zebra = Connect::v5("zebra").login("zebra", "password").persistent().open(&broker);
    zebra.subscribe("$share/zebra/zebra/1", 1);
    zebra.retain("zebra", "zebra", 1);
    let (document, mut ids, mut wrong) =
        (Api::bootstrap(&broker).get("/api/v1/openapi.json").ok(), BTreeSet::new(), Vec::new());
    let browsers =
        [Some("acme"), None].map(|tenant| ROLES.map(|role| Browser::with_role(&broker, tenant, role)));
    for (path, item) in document["paths"].as_object().expect("paths") {
        for (method, operation) in item.as_object().expect("operations") {
            assert!(ids.insert(operation["operationId"].to_string()), "{path} repeats an operation ID");
            let (path, method) = (&path["/api/v1".len()..], &*method.to_uppercase());
            if PUBLIC.contains(&path) {
                continue;
            }
            let url = |tenant, name| {
                let parts: Vec<_> = path
                    .split('/')
                    .map(|part| match part {
                        "{tenant}" => tenant,
                        _ if part.starts_with('{') => name,
                        _ => part,
                    })
                    .collect();
                parts.join("/") + query(method, path)
            };
            let mut check =
                |who: &str, answer: mast_tests::api::Response, holds: &dyn Fn(u16, &str) -> bool| {
                    if !holds(answer.status, &answer.text) || answer.status == 400 || answer.status >= 500 {
                        wrong.push(format!("{who}: {method} {path}: {} {:.150}", answer.status, answer.text));
                    }
                };
            check(
                "nobody",
                Api::at(&broker, "").send(method, &format!("/api/v1{}", url("acme", "x")), "", b""),
                &|status, _| status == 401,
            );
            let listed = |ends: &str| ends.split(' ').any(|end| path.ends_with(end));
            let required =
                [method == "GET" && path != "/export" || listed(FOR_VIEWERS), listed(FOR_OPERATORS), true]
                    .iter()
                    .take_while(|enough| !**enough)
                    .count();
            for (rank, role) in ROLES.into_iter().enumerate() {
                let (own, global) = (&browsers[0][rank], &browsers[1][rank]);
                check(role, global.send(method, &url("default", "x"), body(path)), &|status, _| {
                    status != 401 && (status == 403) == (rank < required)
                });
                if path.contains("{tenant}") {
                    let global_only =
                        method != "GET" && listed("{tenant} /limits/{name} /suspension /lock /unlock");
                    check(
                        &format!("acme:{role}"),
                        own.send(method, &url("acme", "x"), body(path)),
                        &|status, text| {
                            (status == 403) == (rank < required || global_only) && !text.contains("zebra")
                        },
                    );
                }
                let allowed = rank >= required
                    && (path == "/password"
                        || SHARED.split(' ').any(|shared| shared == format!("{method}{path}")));
                let name = if path.starts_with("/operators") { "zebra:zebra" } else { "zebra" };
                check(
                    &format!("acme:{role} elsewhere"),
                    own.send(method, &url("zebra", name), body(path)),
                    &|status, text| [403, 404].contains(&status) != allowed && !text.contains("zebra"),
                );
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let admin = &browsers[0][2];
    ["/overview?tenant=zebra", "/alarms?tenant=zebra"]
        .into_iter()
        .for_each(|path| admin.send("GET", path, "").is(404, "missing"));
    admin
        .send(
            "POST",
            "/operators",
            r#"{"name": "a", "tenant": "zebra", "role": "admin", "password": "password"}"#,
        )
        .is(404, "missing");
    assert_eq!(admin.send("GET", "/overview", "").ok()["now"]["connections"], 0);
    zebra.assert_quiet();
}

fn websocket(broker: &Broker, browser: &Browser, tenant: &str) -> Option<Ws<TcpStream>> {
    let mut stream = TcpStream::connect(broker.admin()).expect("the admin endpoint");
    upgrade(&mut stream, &format!("/api/v1/tenants/{tenant}/mqtt"), &browser.headers())
        .starts_with("HTTP/1.1 101")
        .then(|| Ws::upgraded(stream, 7))
}

#[test]
fn the_consoles_mqtt_websocket_is_confined_to_its_tenant_role_and_login() {
    let broker = Broker::start();
    let (api, mut device) = (Api::bootstrap(&broker), broker.client("device"));
    sh(&broker, "mast tenant create other; mast publish -t other --retain t secret");
    for (tenant, role) in
        [Some("default"), None].into_iter().flat_map(|tenant| ROLES.map(|role| (tenant, role)))
    {
        let browser = Browser::with_role(&broker, tenant, role);
        assert_eq!(websocket(&broker, &browser, "other").is_some(), tenant.is_none());
        let attempt = |password| {
            Connect::v5("device")
                .persistent()
                .will("t", "will", 1, false)
                .login("", password)
                .attempt_on(websocket(&broker, &browser, "default").expect("an upgrade"))
        };
        assert_eq!(attempt("from another site").1.reason(), 0x87);
        let mut reader = attempt(&browser.csrf).0;
        reader.subscribe("#", 1);
        for packet in [subscribe("$share/g/jobs", 1, 1), publish("t", 1, "from the console")] {
            let mut writer = attempt(&browser.csrf).0;
            writer.send_bytes(&packet);
            assert_eq!(writer.recv().ty() == mast_core::codec::PacketType::Disconnect, role == "viewer");
        }
        if role != "viewer" {
            assert_eq!(reader.message().text(), "from the console");
        }
        device.publish("t", "from the device", 1);
        assert_eq!(reader.message().text(), "from the device");
        assert_eq!(browser.send("DELETE", "/login", "").status, 204);
        reader.expect_end(0x87);
    }
    broker.until("only the device's session", || {
        api.get("/api/v1/overview").ok()["now"]["sessions"] == json!(1)
    });
}
