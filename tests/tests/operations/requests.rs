//! Commands that wait for a device's reply.

use crate::support::assert_contains;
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
                assert_eq!(
                    api.run(&["request", "-t", "default", "--timeout", "25", "cmd", name]),
                    format!("{name}\n")
                )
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

#[test]
fn concurrent_requests_to_a_silent_device_are_all_answered_and_refused_ones_are_not_published() {
    const REQUESTS: usize = 250;
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let mut device = broker.client("device");
    device.subscribe("cmd", 0);
    // All are open before the first sends its request, as with TLS or a slow link.
    let mut streams = Vec::from_iter((0..REQUESTS).map(|_| TcpStream::connect(broker.admin()).unwrap()));
    std::thread::sleep(std::time::Duration::from_millis(2500));
    for (number, stream) in streams.iter_mut().enumerate() {
        let body = json!({ "topic": "cmd", "payload": number.to_string() }).to_string();
        let request = format!(
            "POST {REQUEST}?timeout=5 HTTP/1.1\r\nHost: test\r\nConnection: close\r\nAuthorization: Bearer {}\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            api.token(),
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap_or_default();
    }
    let mut started = BTreeSet::new();
    for (number, mut stream) in streams.into_iter().enumerate() {
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap_or_default();
        if response.starts_with("HTTP/1.1 424") {
            started.insert(number.to_string().into_bytes());
        } else {
            assert_contains(&response, &["HTTP/1.1 429", "retry-after", "limits.max_admin_connections"]);
        }
    }
    assert!((1..REQUESTS).contains(&started.len()));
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
        assert_eq!(reply.join().unwrap(), "on\n");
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
