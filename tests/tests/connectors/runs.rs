//! A run of bad messages hides no later one, however long it is.

use crate::connectors::faults::{send_numbers, started, until_counts};
use crate::connectors::integrations::{PATH, create, envelopes, stream_messages, with_stream};
use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker};
use serde_json::json;

#[test]
fn good_messages_pass_thousands_of_failing_topics_with_the_default_retries() {
    let server =
        Server::start(|request| Response::with(if request.body.contains("t/bad") { 500 } else { 200 }, ""));
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    api.put(PATH, &json!({ "settings": { "url": [server.url("/")], "topics": ["t/#"] } })).ok();
    send_numbers(&broker, 2520, |n| if n < 2500 { format!("t/bad/{n}") } else { format!("t/good/{n}") });
    broker.until("the good messages", || api.get(PATH).ok()["delivered"] == 20);
    broker.until("the failing topics", || api.get(PATH).ok()["waiting"] == 2500);
    assert_eq!(api.get(PATH).ok()["dead_lettered"], 0);
}

#[test]
fn a_rejected_run_beyond_the_window_hides_no_later_message_of_its_topic() {
    for broker in node_and_cluster("") {
        let server = Server::start(|request| {
            Response::with(if request.body.contains("invalid") { 400 } else { 200 }, "")
        });
        let api = Api::bootstrap(&broker);
        create(&api, json!({ "url": [server.url("/")], "topics": ["t"], "window": 50, "enabled": false }));
        publish_many(&mut broker.client(""), 320, |n, id| {
            publish("t", id, &if n < 300 { "invalid".to_owned() } else { n.to_string() })
        });
        sh(&broker, "mast connector enable c");
        until_counts(&broker, &api, 20, 300);
        let seen = server.seen();
        let accepted = seen.iter().filter(|request| !request.body.contains("invalid"));
        let stored = accepted.flat_map(|request| envelopes(&request.body));
        assert_eq!(
            Vec::from_iter(stored.map(|envelope| envelope["payload"].clone())),
            Vec::from_iter((300..320).map(|n| n.to_string()))
        );
    }
}

#[test]
fn a_run_of_subjects_without_a_stream_hides_no_later_message() {
    let target = with_stream("s.good.>");
    let (broker, api) =
        started(json!({ "url": target.urls(), "topics": ["s/#"], "jetstream": true, "window": 50 }));
    send_numbers(&broker, 220, |n| if n < 200 { format!("s/bad/{n}") } else { format!("s/good/{n}") });
    until_counts(&broker, &api, 20, 200);
    assert_eq!(stream_messages(&target).len(), 20);
}
