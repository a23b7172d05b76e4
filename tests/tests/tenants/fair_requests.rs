//! Tenants share the admin endpoint, and nobody keeps it from health checks or from global callers.

use crate::support::{Browser, assert_contains};
use mast_tests::broker::DEADLINE;
use mast_tests::{Api, Broker, ws};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

const TENANTS: &str = "[tenant.a]\n[tenant.b]\n";

fn bearer(api: &Api) -> String {
    format!("Authorization: Bearer {}\r\n", api.token())
}

fn create_service(global: &Api, tenants: &str) -> Api {
    let create = format!("service create backend --tenants {tenants} --topics tele/# --publish t --json");
    let created: Value = serde_json::from_str(&global.run(&Vec::from_iter(create.split(' ')))).expect("JSON");
    global.with(created["secret"].as_str().expect("a secret"))
}

/// Sends the head of a POST request, and none of its body.
fn start_post(broker: &Broker, path: &str, headers: &str, length: usize) -> TcpStream {
    let mut stream = TcpStream::connect(broker.admin()).expect("the admin endpoint");
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: application/json\r\n\
         Content-Length: {length}\r\n{headers}\r\n"
    );
    stream.write_all(head.as_bytes()).expect("sent");
    stream
}

/// Like [`start_post`], and waits until the broker wants the body.
fn start_body(broker: &Broker, path: &str, headers: &str, length: usize) -> TcpStream {
    let mut stream = start_post(broker, path, &format!("{headers}Expect: 100-continue\r\n"), length);
    let mut interim = [0; 25];
    stream.read_exact(&mut interim).expect("an interim response");
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
    stream
}

fn response(mut stream: TcpStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("a response");
    text
}

#[track_caller]
fn assert_serves_others(broker: &Broker, global: &Api, b: &Api) {
    for path in ["/livez", "/readyz", "/metrics"] {
        assert_eq!(broker.http(path).map(|(status, _)| status), Some(200), "{path}");
    }
    global.get("/api/v1/tenants/a/users").ok();
    b.post("/api/v1/tenants/b/publish", &json!({ "topic": "t", "payload": "x" })).ok();
}

#[test]
fn unfinished_console_logins_do_not_keep_others_out() {
    let broker = Broker::with(TENANTS);
    let global = Api::bootstrap(&broker);
    let b = global.for_tenant("b");
    let body = json!({ "topic": "t", "payload": "x" }).to_string();
    let mut earlier = start_body(&broker, "/api/v1/tenants/b/publish", &bearer(&b), body.len());
    let _held = Vec::from_iter((0..100).map(|_| start_body(&broker, "/api/v1/login", "", 100)));
    assert_serves_others(&broker, &global, &b);
    Browser::with_role(&broker, Some("b"), "viewer");
    earlier.write_all(body.as_bytes()).expect("still open");
    assert_contains(&response(earlier), &["HTTP/1.1 204"]);
}

#[test]
fn a_tenants_connector_tests_use_only_its_share_of_requests() {
    let (broker, silent) = (Broker::with(TENANTS), TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let global = Api::bootstrap(&broker);
    let (a, b) = (global.for_tenant("a"), global.for_tenant("b"));
    let url = format!("mqtt://{}", silent.local_addr().expect("an address"));
    let settings = json!({ "url": [url], "topics": ["# out"], "timeout": "25s", "enabled": false });
    global.put("/api/v1/tenants/a/connectors/c", &json!({ "settings": settings })).ok();
    global.post("/api/v1/tenants/a/connectors/c/unlock", &json!({})).ok();
    let test = |api| start_post(&broker, "/api/v1/tenants/a/connectors/c/test", &bearer(api), 0);
    let start = |api| (test(api), silent.accept().expect("the test connects"));
    let mut held = Vec::from_iter((0..36).map(|_| start(&a)));
    assert_contains(&response(test(&a)), &["HTTP/1.1 429", "admin_requests", "limits.max_admin_connections"]);
    assert_serves_others(&broker, &global, &b);
    held.extend((0..40).map(|_| start(&global)));
    assert_serves_others(&broker, &global, &b);
}

#[test]
fn publishes_that_wait_for_one_tenants_rate_keep_no_other_request_out() {
    let broker = Broker::with(&format!("{TENANTS}[limits]\nmax_admin_connections = 4\n"));
    let global = Api::bootstrap(&broker);
    let b = global.for_tenant("b");
    global.run(&["limit", "set", "-t", "a", "publishes_per_second", "1"]);
    let service = create_service(&global, "*");
    let start = |path: &str, body: &Value| {
        let body = body.to_string();
        let mut stream = start_body(&broker, path, &bearer(&service), body.len());
        stream.write_all(body.as_bytes()).expect("sent");
        stream
    };
    let batch = |tenant: &str| json!({ "messages": [{ "tenant": tenant, "topic": "t" }] });
    let mut held =
        Vec::from_iter((0..20).map(|_| start("/api/v1/tenants/a/publish", &json!({ "topic": "t" }))));
    // A tenant's share is 96 of these requests, and 128 can wait in all.
    held.extend((0..130).map(|_| start("/api/v1/publish", &batch("a"))));
    assert_serves_others(&broker, &global, &b);
    service.post("/api/v1/tenants/b/publish", &json!({ "topic": "t" })).ok();
    assert_eq!(service.post("/api/v1/publish", &batch("b")).ok()["published"], 1);

    let _global =
        Vec::from_iter((0..8).map(|_| start_body(&broker, "/api/v1/tenants", &bearer(&global), 100)));
    global.get("/api/v1/tenants").is(429, "throttled");
    b.get("/api/v1/tenants/b/users").ok();
}

#[test]
fn request_bodies_are_charged_to_their_tenant() {
    let broker = Broker::with(&format!("{TENANTS}[limits]\nmemory_budget = '256MiB'"));
    let global = Api::bootstrap(&broker);
    let (a, b) = (global.for_tenant("a"), global.for_tenant("b"));
    let path = "/api/v1/tenants/a/publish";
    let held = Vec::from_iter((0..6).map(|_| start_body(&broker, path, &bearer(&a), 1 << 20)));
    let message = json!({ "topic": "t", "payload": "x".repeat(500_000) });
    let refused = a.post(path, &message);
    refused.is(429, "throttled");
    assert_contains(&refused.text, &["admin_body_bytes"]);
    assert_serves_others(&broker, &global, &b);
    drop(held);
    broker.until("the release", || a.post(path, &message).status == 204);
}

#[test]
fn a_service_cannot_use_the_share_of_a_tenant_that_it_does_not_select() {
    let broker = Broker::with(&format!("{TENANTS}[limits]\nmemory_budget = '256MiB'"));
    let global = Api::bootstrap(&broker);
    let (service, b) = (create_service(&global, "a"), global.for_tenant("b"));
    let path = "/api/v1/tenants/b/publish";
    let _held = Vec::from_iter((0..6).map(|_| start_body(&broker, path, &bearer(&service), 1 << 20)));
    b.post(path, &json!({ "topic": "t", "payload": "x".repeat(500_000) })).ok();
}

#[test]
fn a_large_batch_for_an_idle_tenant_is_admitted_while_others_hold_most_body_bytes() {
    let broker = Broker::with(&format!("{TENANTS}[tenant.c]\n[limits]\nmemory_budget = '256MiB'"));
    let global = Api::bootstrap(&broker);
    // These take 7 of 8 MiB.
    let _held = ["a", "a", "a", "a", "a", "a", "c"].map(|tenant| {
        start_body(&broker, &format!("/api/v1/tenants/{tenant}/publish"), &bearer(&global), 1 << 20)
    });
    let message = json!({ "tenant": "b", "topic": "t", "payload": "x".repeat(450_000) });
    let batch = json!({ "messages": vec![message; 2] });
    assert_eq!(global.post("/api/v1/publish", &batch).ok()["published"], 2);
}

#[test]
fn a_body_without_credentials_has_a_lower_limit() {
    let refused = Browser::attempt(&Broker::start(), &json!({ "token": "x".repeat(64 << 10) }));
    refused.is(413, "body_too_large");
    assert_contains(&refused.text, &["64 KiB"]);
}

#[test]
fn websockets_are_charged_to_their_tenant_and_a_global_caller_still_gets_one() {
    let broker = Broker::with(TENANTS);
    let global = Api::bootstrap(&broker);
    let (a, b) = (global.for_tenant("a"), global.for_tenant("b"));
    let open = |api, tenant| {
        let mut stream = TcpStream::connect(broker.admin()).expect("the admin endpoint");
        let head = ws::upgrade(&mut stream, &format!("/api/v1/tenants/{tenant}/mqtt"), &bearer(api));
        head.starts_with("HTTP/1.1 101").then_some(stream)
    };
    let held =
        [(&a, "a"), (&b, "b")].map(|(api, tenant)| Vec::from_iter((0..40).map_while(|_| open(api, tenant))));
    assert_eq!(held.each_ref().map(Vec::len), [32, 24]);
    assert!(open(&global, "a").is_some());
    assert_serves_others(&broker, &global, &b);
}
