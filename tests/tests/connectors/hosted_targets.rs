//! Behaviour of hosted Kafka services and chats, on mocks that follow their documentation.

use crate::connectors::faults::{dead_letters, send_numbers, started, until_counts};
use crate::support::*;
use mast_tests::Broker;
use mast_tests::broker::fresh_ip;
use mast_tests::http::{Response, Server};
use mast_tests::kafka::TOPIC;
use mast_tests::kafka_mock::KafkaMock;
use serde_json::{Value, json};

fn settings(kafka: &KafkaMock, mut more: Value) -> Value {
    more["url"] = json!([kafka.url()]);
    more["topics"] = json!(["t"]);
    more["kafka_topic"] = json!(TOPIC);
    more
}

fn stored(kafka: &KafkaMock) -> usize {
    kafka.state().writes.iter().map(|(_, records)| *records as usize).sum()
}

fn send_one(broker: &Broker) {
    send_numbers(broker, 1, |_| "t".into());
}

#[test]
fn a_test_fails_if_kafka_advertises_an_address_that_does_not_work() {
    let kafka = KafkaMock::start();
    let (broker, _) = started(settings(&kafka, json!({})));
    sh(&broker, "mast connector test c");
    let unused = (fresh_ip(), 9092).into();
    kafka.state().advertised = Some(unused);
    assert_contains(
        &sh_fails(&broker, "mast connector test c"),
        &[&unused.to_string(), "advertised.listeners"],
    );
}

#[test]
fn a_forgotten_producer_id_is_replaced() {
    let kafka = KafkaMock::start();
    let (broker, api) = started(settings(&kafka, json!({})));
    send_one(&broker);
    until_counts(&broker, &api, 1, 0);
    kafka.state().first_known_producer_id = 1;
    send_one(&broker);
    until_counts(&broker, &api, 2, 0);
    assert_eq!(stored(&kafka), 2);
    assert_eq!(kafka.state().producer_ids, 2);
}

#[test]
fn idempotence_begins_once_kafka_grants_a_producer_id() {
    let kafka = KafkaMock::start();
    kafka.state().refuses_producer_ids = true;
    let (broker, api) = started(settings(&kafka, json!({})));
    let mut sent = 0;
    let mut deliver_one = || {
        send_one(&broker);
        sent += 1;
        until_counts(&broker, &api, sent, 0);
    };
    deliver_one();
    kafka.state().refuses_producer_ids = false;
    broker.until("a producer ID", || {
        deliver_one();
        kafka.state().producer_ids > 0
    });
    kafka.state().loses_next_response = true;
    deliver_one();
    assert!(!kafka.state().loses_next_response);
    assert_eq!(stored(&kafka), sent);
}

#[test]
fn the_size_limit_applies_to_the_encoded_record() {
    let kafka = KafkaMock::start();
    let (broker, api) = started(settings(&kafka, json!({ "format": "json", "max_message_size": "1MB" })));
    broker.client("camera").publish("t", vec![0xFF; 800_000], 1);
    send_one(&broker);
    until_counts(&broker, &api, 1, 1);
    assert_contains(&dead_letters(&api)[0].to_string(), &["max_message_size"]);
}

#[test]
fn an_oauth_login_carries_its_extensions() {
    let kafka = KafkaMock::start();
    let issuer = Server::start(|_| Response::ok(json!({ "access_token": "token" })));
    let login = json!({
        "oauth_token_url": issuer.url("/token"), "oauth_client_id": "mast", "oauth_client_secret": "secret",
        "oauth_extensions": ["logicalCluster=lkc-1", "identityPoolId=pool-2"],
    });
    let (broker, _) = started(settings(&kafka, login));
    sh(&broker, "mast connector test c");
    assert_eq!(
        kafka.state().logins[0],
        "n,,\x01auth=Bearer token\x01logicalCluster=lkc-1\x01identityPoolId=pool-2\x01\x01"
    );
    for extension in ["name", "auth=x", "a-b=c", "a="] {
        let output = sh_fails(&broker, &format!("mast connector set c oauth_extensions={extension}"));
        assert_contains(&output, &["NAME=VALUE"]);
    }
}

#[test]
fn a_chat_gets_no_link_that_hides_its_address() {
    let text = "[bank.example](https://a.example) <https://a.example|bank.example> [bank][1]\n\n[1]: https://a.example";
    let markdown = ["](", "]:"];
    for (format, syntax) in [("discord", markdown), ("teams", markdown), ("google_chat", ["](", "<"])] {
        let chat = Server::start(|_| Response::with(200, ""));
        let (broker, api) = started(json!({ "url": [chat.url("/hook")], "topics": ["t"], "format": format }));
        broker.client("device").publish("t", text, 1);
        until_counts(&broker, &api, 1, 0);
        let body = &chat.seen()[0].body;
        assert_eq!(body.matches("https://a.example").count(), 3, "{format}: {body}");
        assert!(syntax.iter().all(|link| !body.contains(link)), "{format}: {body}");
    }
}

#[test]
fn a_message_that_discord_does_not_store_is_not_counted_as_delivered() {
    for path in ["/hook", "/hook?thread_id=1"] {
        let discord = Server::start(|request| {
            let waits =
                request.line.contains("?wait=true ") || request.line.contains("?thread_id=1&wait=true ");
            Response::with(if waits { 400 } else { 204 }, "")
        });
        let (broker, api) =
            started(json!({ "url": [discord.url(path)], "topics": ["t"], "format": "discord" }));
        send_one(&broker);
        until_counts(&broker, &api, 0, 1);
    }
}
