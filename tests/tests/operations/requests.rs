//! Commands that wait for a device's reply.

use crate::support::assert_contains;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mast_tests::client::Out;
use mast_tests::cluster::Cluster;
use mast_tests::{Api, Broker, Connect, Property};
use serde_json::json;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

const REQUEST: &str = "/api/v1/tenants/default/request";

#[test]
fn concurrent_requests_each_get_their_own_reply_from_another_edge() {
    let cluster = Cluster::start();
    let [api, _] = &cluster.apis();
    let mut device = cluster.edges[1].client("device");
    device.subscribe("cmd", 1);
    std::thread::scope(|scope| {
        for name in ["a", "b", "c"] {
            scope.spawn(move || {
                assert_eq!(api.run(&["request", "-t", "default", "--timeout", "25", "cmd", name]), name)
            });
        }
        for (qos, command) in (0..).zip(device.messages(3).iter().rev()) {
            let topic = command.props.response_topic.as_deref().unwrap();
            device.publish(topic, "not a reply", qos);
            let props = &[Property::CorrelationData(command.props.correlation.as_deref().unwrap())];
            device.publish_out(&Out { topic, payload: &command.payload, qos, props, ..Out::default() });
        }
    });
}

/// Request `N` has the payload `N`, and the topic `cmd/N`. All connect before the first sends its request, as with TLS or a slow link.
fn start_requests(broker: &Broker, api: &Api, count: usize, timeout: u32) -> Vec<TcpStream> {
    let mut streams = Vec::from_iter((0..count).map(|_| TcpStream::connect(broker.admin()).unwrap()));
    // Connections are accepted in order.
    api.get("/api/v1/scope").ok();
    for (number, stream) in streams.iter_mut().enumerate() {
        let body = json!({ "topic": format!("cmd/{number}"), "payload": number.to_string() }).to_string();
        let request = format!(
            "POST {REQUEST}?timeout={timeout} HTTP/1.1\r\nHost: test\r\nConnection: close\r\nAuthorization: Bearer {}\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            api.token(),
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap_or_default();
    }
    streams
}

fn response_of(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap_or_default();
    response
}

fn assert_all_get_their_reply(broker: &Broker, count: usize) {
    let api = Api::bootstrap(broker).for_tenant("default");
    let mut device = broker.client("device");
    device.subscribe("cmd/+", 1);
    let streams = start_requests(broker, &api, count, 25);
    let commands = device.messages(count);
    // While all of them wait, the tenant's other requests are served.
    api.post("/api/v1/tenants/default/publish", &json!({ "topic": "other" })).ok();
    for (number, command) in commands.iter().rev().enumerate() {
        let topic = command.props.response_topic.as_deref().unwrap();
        let props = &[Property::CorrelationData(command.props.correlation.as_deref().unwrap())];
        let qos = u8::from(number % 20 == 0);
        device.publish_out(&Out { topic, payload: &command.payload, qos, props, ..Out::default() });
    }
    for (number, stream) in streams.into_iter().enumerate() {
        let payload = format!("\"payload\":\"{}\"", STANDARD.encode(number.to_string()));
        assert_contains(&response_of(stream), &["HTTP/1.1 200", &payload]);
    }
}

#[test]
fn a_thousand_concurrent_requests_all_get_their_reply() {
    assert_all_get_their_reply(&Broker::start(), 1000);
}

#[test]
fn an_edge_has_more_waiting_requests_than_slots_and_than_a_session_has_subscriptions() {
    assert_all_get_their_reply(&Broker::of_cluster("[limits]\nmax_subscriptions_per_session = 100\n"), 200);
}

#[test]
fn concurrent_requests_to_a_silent_device_all_wait_for_their_timeout() {
    let broker = Broker::start();
    let mut device = broker.client("device");
    device.subscribe("cmd/+", 0);
    for stream in start_requests(&broker, &Api::bootstrap(&broker), 100, 5) {
        assert_contains(&response_of(stream), &["HTTP/1.1 424", "no_reply"]);
    }
    device.messages(100);
    assert_eq!(broker.metric("mast_http_commands_total{outcome=\"no_reply\"}"), 100.0);
}

#[test]
fn requests_beyond_a_tenants_share_are_refused_and_not_published() {
    const REQUESTS: usize = 120;
    let broker = Broker::with("[limits]\nmax_admin_connections = 4\n");
    let mut device = broker.client("device");
    device.subscribe("cmd/+", 0);
    let mut started = BTreeSet::new();
    for (number, stream) in
        start_requests(&broker, &Api::bootstrap(&broker), REQUESTS, 5).into_iter().enumerate()
    {
        let response = response_of(stream);
        if response.starts_with("HTTP/1.1 424") {
            started.insert(number.to_string().into_bytes());
        } else {
            assert_contains(&response, &["HTTP/1.1 429", "retry-after", "limits.max_admin_connections"]);
        }
    }
    assert!((96..REQUESTS).contains(&started.len()));
    let published = device.messages(started.len()).into_iter().map(|message| message.payload.to_vec());
    assert_eq!(BTreeSet::from_iter(published), started);
    device.assert_quiet();
}

#[test]
fn an_uncorrelated_reply_is_neither_a_retained_message_nor_the_command_itself() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let mut device = broker.client("device");
    device.retain("lamp", "stale", 1);
    device.subscribe("lamp", 1);
    device.message();
    std::thread::scope(|scope| {
        let reply = scope.spawn(|| {
            api.run(&[
                "request",
                "-t",
                "default",
                "--uncorrelated",
                "--response-topic",
                "lamp",
                "lamp",
                "toggle",
            ])
        });
        assert_eq!(device.message().text(), "toggle");
        device.publish("lamp", "on", 1);
        assert_eq!(reply.join().unwrap(), "on");
    });
}

#[test]
fn a_command_without_a_reply_fails_and_does_not_reach_the_device_later() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let connect = Connect::v5("device").persistent();
    let mut device = connect.open(&broker);
    device.subscribe("cmd", 1);
    device.disconnect();
    // The second request outlasts the expiry of the first.
    for topic in ["cmd", "other"] {
        api.post(&format!("{REQUEST}?timeout=2"), &json!({ "topic": topic })).is(424, "no_reply");
    }
    for (query, body, field) in [
        ("?timeout=26", json!({ "topic": "cmd" }), "timeout"),
        ("", json!({ "topic": "cmd", "retain": true }), "retain"),
        ("", json!({ "topic": "cmd", "response_topic": "#" }), "response_topic"),
    ] {
        let response = api.post(&format!("{REQUEST}{query}"), &body);
        response.is(422, "invalid");
        assert_contains(&response.text, &[field]);
    }
    api.post(REQUEST, &json!({ "topic": "$SYS/x" })).is(403, "not_published");
    connect.open(&broker).assert_quiet();
}
