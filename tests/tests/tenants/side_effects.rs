//! What one tenant, or a deleted one, leaves to the others.

use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Connect};
use rustix::process::Signal;
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::{Arc, Barrier};

const RECREATE: &str = "mast tenant delete a --wait; mast tenant create a";

fn start_request(broker: &Broker, api: &Api, line: &str, headers: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(broker.admin()).expect("a connection");
    write!(stream, "{line} HTTP/1.1\r\nHost: test\r\nAuthorization: Bearer {}\r\n{headers}\r\n", api.token())
        .expect("a request");
    BufReader::new(stream)
}

fn status(response: &mut BufReader<TcpStream>) -> String {
    response
        .lines()
        .map_while(Result::ok)
        .find_map(|line| Some(line.strip_prefix("HTTP/1.1 ")?[..3].to_owned()))
        .expect("a status")
}

#[test]
fn a_login_that_spans_the_re_creation_of_its_tenant_is_refused() {
    let barrier = Arc::new(Barrier::new(2));
    let in_server = Arc::clone(&barrier);
    let server = Server::start(move |_| {
        in_server.wait();
        in_server.wait();
        Response::ok(json!({ "result": "allow", "tenant": "a" }))
    });
    let broker = Broker::with(&format!("[http_auth]\nurl = '{}'\ntimeout = '60s'\n", server.url("/")));
    sh(&broker, "mast tenant create a");
    let mut client = Connect::v5("c").login("ann", "pw").start_on(broker.tcp());
    barrier.wait();
    sh(&broker, RECREATE);
    barrier.wait();
    let refusal = client.recv();
    assert_eq!(refusal.reason(), 0x87);
    assert_contains(refusal.props().reason_string().unwrap_or_default(), &["created after"]);
}

#[test]
fn a_request_that_spans_the_re_creation_of_its_tenant_is_refused() {
    let broker = Broker::with("");
    sh(&broker, "mast tenant create a");
    let api = Api::bootstrap(&broker).for_tenant("a");
    let mut request =
        start_request(&broker, &api, "POST /api/v1/tokens", "Content-Length: 2\r\nExpect: 100-continue\r\n");
    assert_eq!(status(&mut request), "100");
    sh(&broker, RECREATE);
    request.get_mut().write_all(b"{}").expect("the body");
    assert_eq!(status(&mut request), "404");
}

#[test]
fn a_change_that_spans_the_re_creation_of_its_tenant_deletes_nothing_of_the_successor() {
    let broker = Broker::with("");
    sh(&broker, "mast tenant create a");
    let api = Api::bootstrap(&broker);
    let body = json!({ "kind": "rule", "resources": [{ "tenant": "a", "spec": null }] }).to_string();
    let headers = format!("Content-Length: {}\r\nExpect: 100-continue\r\n", body.len());
    let mut request = start_request(&broker, &api.for_tenant("a"), "POST /api/v1/apply", &headers);
    assert_eq!(status(&mut request), "100");
    sh(&broker, RECREATE);
    let rules = json!({ "rules": [{ "name": "x", "effect": "allow", "action": "all", "topics": ["t"] }] });
    api.put("/api/v1/tenants/a/rules", &rules).ok();
    request.get_mut().write_all(body.as_bytes()).expect("the body");
    assert_eq!(status(&mut request), "404");
    assert_eq!(api.get("/api/v1/tenants/a/rules").ok()["rules"][0]["name"], "x");
}

#[test]
fn unread_responses_are_charged_to_their_tenant() {
    let broker = Broker::with(
        "[limits]\nmemory_budget = '256MiB'\n[tenants]\ndefault = 'a'\n[tenant.a.stream.s]\nfilter = 't'\n[tenant.b.stream.s]\nfilter = 't'\n",
    );
    assert_eq!(broker.client("").publish("t", "x".repeat(4_000_000), 1), 0);
    let [a, b] = ["a", "b"].map(|tenant| Api::bootstrap(&broker).for_tenant(tenant));
    let history = "/api/v1/tenants/a/history?filter=t";
    let mut unread =
        Vec::from_iter((0..12).map(|_| start_request(&broker, &a, &format!("GET {history}"), "")));
    let statuses = Vec::from_iter(unread.iter_mut().map(status));
    assert_contains(&statuses.join(" "), &["200", "429"]);
    b.get("/api/v1/tenants/b/history?filter=t").ok();
    drop(unread);
    broker.until("the charge to end", || a.get(history).status == 200);
}

#[test]
fn a_declared_group_does_not_shorten_the_lease_of_connected_clients() {
    let servers = Servers::start(1);
    let [first, second] = ["a", "b"].map(|name| edge(&servers, name, 2, "lease = '30m'\ngrace = '0s'"));
    sh(&first, "mast tenant create other; mast group create g t -t other");
    subscribe_and_leave(&second, "offline", "t");
    let mut watcher = first.client("watcher");
    watcher.subscribe("wills", 1);
    let mut device = Connect::v5("device").persistent().will("wills", "will", 1, false).open(&second);
    second.signal(Signal::STOP);
    let api = Api::bootstrap(&first);
    first.until("the short lease to end", || {
        api.get("/api/v1/tenants/default/sessions/offline").status == 200
    });
    second.signal(Signal::CONT);
    assert_eq!(device.publish("wills", "alive", 1), 0);
    assert_eq!(watcher.message().text(), "alive");
}

#[test]
fn sparkplug_certificates_count_towards_the_retained_limit_on_every_shard() {
    let broker = Broker::with("[node]\nshards = 8\n[tenant_limits]\nretained_messages = 3\n");
    crate::support::sh(&broker, "mast tenant set default --sparkplug on");
    for node in 0..16 {
        assert!(
            broker.client(&format!("n{node}")).publish(&format!("spBv1.0/plant/NBIRTH/{node}"), "birth", 1)
                < 0x80
        );
    }
    broker.until("the drops", || broker.dropped("retained_limit") == 13.0);
}

#[test]
fn a_refused_sparkplug_certificate_deletes_the_former_one() {
    const BIRTH: &str = "spBv1.0/plant/NBIRTH/press";
    let broker = Broker::with("[tenant_limits]\nretained_bytes = '4KiB'\n");
    sh(&broker, "mast tenant set default --sparkplug on");
    let has_certificate = || sh(&broker, "mast retained list '$sparkplug/#'").contains(BIRTH);
    let mut node = broker.client("press");
    node.publish(BIRTH, "small", 1);
    broker.until("the certificate", has_certificate);
    assert!(node.publish(BIRTH, [0; 8192], 1) < 0x80);
    broker.until("its deletion", || !has_certificate());
    broker.until("the drop", || broker.dropped("retained_limit") == 1.0);
}
