//! Connectors make progress against targets that throttle, refuse, omit acknowledgements and disconnect.

use crate::connectors::integrations::{PATH, create, envelopes, stream_messages, with_stream};
use crate::support::*;
use mast_core::codec::{self, Packet, Version};
use mast_tests::client::Out;
use mast_tests::http::{Response, Server};
use mast_tests::kafka::TOPIC;
use mast_tests::kafka_mock::KafkaMock;
use mast_tests::mosquitto::Mosquitto;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect, Property};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub fn started(settings: Value) -> (Broker, Api) {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    create(&api, settings);
    (broker, api)
}

pub fn until_counts(broker: &Broker, api: &Api, delivered: usize, dead_lettered: usize) {
    broker.until("the counts", || {
        let view = api.get(PATH).ok();
        [&view["delivered"], &view["dead_lettered"], &view["backlog"]] == [delivered, dead_lettered, 0]
    });
}

pub fn dead_letters(api: &Api) -> Vec<Value> {
    api.get(&format!("{PATH}/dead-letters")).ok()["items"].as_array().expect("a list").clone()
}

pub fn send_numbers(broker: &Broker, count: usize, topic: impl Fn(usize) -> String) {
    publish_many(&mut broker.client(""), count, |n, id| publish(&topic(n), id, &n.to_string()));
}

/// An MQTT 5 server that answers pings. `puback` gets each payload and how often it has come, and returns the reason code
/// or `None` for no response. Returns the URL and the payloads so far.
fn scripted_broker(puback: fn(&str, usize) -> Option<u8>) -> (String, Arc<Mutex<Vec<String>>>) {
    let (listener, seen) =
        (TcpListener::bind("127.0.0.1:0").expect("a port"), Arc::<Mutex<Vec<String>>>::default());
    let (url, payloads) =
        (format!("mqtt://{}", listener.local_addr().expect("an address")), Arc::clone(&seen));
    let respond = move |frame: &codec::Frame<'_>| match codec::decode(frame, Version::V5).expect("a packet") {
        Packet::Connect(_) => vec![0x20, 3, 1, 0, 0],
        Packet::Publish(publish) => {
            let (mut seen, text) =
                (payloads.lock().expect("a lock"), String::from_utf8_lossy(publish.payload));
            seen.push(text.to_string());
            let [high, low] = publish.packet_id.to_be_bytes();
            let code = puback(&text, seen.iter().filter(|other| **other == text).count());
            code.map(|code| vec![0x40, 3, high, low, code]).unwrap_or_default()
        }
        _ => vec![0xD0, 0],
    };
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let (mut input, mut block) = (Vec::new(), [0; 4096]);
            while let Ok(count @ 1..) = stream.read(&mut block) {
                input.extend(&block[..count]);
                while let Some(frame) = codec::cut(&input, u32::MAX).expect("a packet") {
                    stream.write_all(&respond(&frame)).unwrap_or_default();
                    input.drain(..frame.total);
                }
            }
        }
    });
    (url, seen)
}

#[test]
fn a_bridge_repeats_only_the_message_whose_acknowledgement_was_omitted() {
    let (url, seen) = scripted_broker(|text, copies| (text != "4" || copies > 1).then_some(0));
    let (broker, api) = started(json!({ "url": [url], "topics": ["t/#"], "timeout": "2s" }));
    send_numbers(&broker, 1500, |n| format!("t/{n}"));
    until_counts(&broker, &api, 1500, 0);
    assert_eq!(seen.lock().expect("a lock").len(), 1501);
}

#[test]
fn a_message_that_a_remote_broker_keeps_refusing_becomes_one_dead_letter() {
    let (url, seen) = scripted_broker(|text, _| match text {
        "3" => Some(0x80),
        "70" => Some(0xEE),
        "120" => None,
        _ => Some(0),
    });
    let (broker, api) = started(json!({ "url": [url], "topics": ["t/#"], "timeout": "500ms" }));
    send_numbers(&broker, 200, |n| format!("t/{n}"));
    until_counts(&broker, &api, 197, 3);
    assert!(dead_letters(&api).iter().map(|letter| &letter["topic"]).eq(["t/3", "t/70", "t/120"]));
    assert!(seen.lock().expect("a lock").len() < 240);
}

#[test]
fn the_message_after_one_that_a_remote_broker_is_unwilling_to_accept_is_sent_once() {
    let (url, seen) = scripted_broker(|text, _| Some(if text == "bad" { 0x83 } else { 0 }));
    let (broker, api) = started(json!({ "url": [url], "topics": ["t"] }));
    broker.client("").publish("t", "bad", 1);
    broker.until("the refusal", || api.get(PATH).ok()["last_error"].is_string());
    broker.client("").publish("t", "next", 1);
    until_counts(&broker, &api, 1, 1);
    assert_eq!(*seen.lock().expect("a lock"), ["bad", "next"]);
}

#[test]
fn a_throttling_or_failing_target_causes_no_dead_letter_but_an_alarm() {
    for status in [429, 500] {
        let (down, stored) = (Arc::new(AtomicBool::new(true)), Arc::new(Mutex::new(Vec::new())));
        let (is_down, store) = (Arc::clone(&down), Arc::clone(&stored));
        let server = Server::start(move |request| {
            if is_down.load(Ordering::SeqCst) {
                return Response::with(status, "");
            }
            store.lock().expect("a lock").extend(envelopes(&request.body));
            Response::ok("")
        });
        let (broker, api) = started(json!({ "url": [server.url("/")], "topics": ["t/#"], "timeout": "2s" }));
        send_numbers(&broker, 1500, |n| format!("t/{}", n % 3));
        broker.until("the alarm", || {
            api.get("/api/v1/alarms").text.contains("has delivered none of its backlog")
                && broker.metric_sum("mast_connector_stalled_seconds") >= 5.0
                && api.get(PATH).ok()["stalled_since"].is_u64()
        });
        broker.until("the backlog in the connector list", || {
            sh(&broker, "mast connector list").contains(" 1500 ")
        });
        // A busy broker leaves out a count that takes too long.
        broker.until("the backlog in the client list", || {
            let list = api.get("/api/v1/tenants/default/clients?search=connector").ok();
            let queues = list["items"].as_array().expect("a list");
            queues.iter().filter_map(|queue| queue["backlog"].as_u64()).sum::<u64>() == 1500
        });
        down.store(false, Ordering::SeqCst);
        until_counts(&broker, &api, 1500, 0);
        assert!(stored.lock().expect("a lock").len() <= 1501);
        broker.until("the alarm to end", || !api.get("/api/v1/alarms").text.contains("connector"));
    }
}

#[test]
fn a_connector_keeps_to_its_rate() {
    let (url, seen) = scripted_broker(|_, _| Some(0));
    let (broker, api) = started(json!({ "url": [url], "topics": ["t"], "rate": 100 }));
    let begun = Instant::now();
    send_numbers(&broker, 200, |_| "t".into());
    until_counts(&broker, &api, 200, 0);
    assert!(begun.elapsed() >= Duration::from_millis(1950), "{:?}", begun.elapsed());
    assert_eq!(seen.lock().expect("a lock").len(), 200);
}

/// Bridges three messages, `bad` and 100 more to Mosquitto. Returns the dead letter's reason.
fn reason_from_mosquitto(options: &str, bad: impl Fn(&mut Client)) -> String {
    let hub = Mosquitto::with(&format!("allow_anonymous true\n{options}"));
    let mut reader = hub.open(&Connect::v5(""));
    reader.subscribe("t", 1);
    let (broker, api) = started(json!({ "url": [format!("mqtt://{}", hub.ip())], "topics": ["t"] }));
    send_numbers(&broker, 3, |_| "t".into());
    until_counts(&broker, &api, 3, 0);
    bad(&mut broker.client(""));
    send_numbers(&broker, 100, |_| "t".into());
    until_counts(&broker, &api, 103, 1);
    let texts = reader.messages(103).into_iter().map(|message| message.text().to_owned());
    assert!(texts.eq((0..3).chain(0..100).map(|n| n.to_string())));
    reader.assert_quiet();
    dead_letters(&api)[0]["reason"].to_string()
}

#[test]
fn a_message_above_mosquittos_size_limit_becomes_one_dead_letter() {
    let reason =
        reason_from_mosquitto("message_size_limit 100", |client| _ = client.publish("t", [0; 200], 1));
    assert_contains(&reason, &["0x95"]);
}

#[test]
fn a_message_on_which_mosquitto_disconnects_becomes_one_dead_letter() {
    let props = [Property::UserProperty("note", "two\nlines")];
    let out = Out { topic: "t", payload: b"x", qos: 1, retain: false, dup: false, id: 0, props: &props };
    assert_contains(&reason_from_mosquitto("", |client| _ = client.publish_out(&out)), &["remote broker"]);
}

#[test]
fn a_timeout_shrinks_the_batches_of_a_slow_webhook() {
    let server = Server::start(|request| Response {
        after: Duration::from_millis(4) * envelopes(&request.body).len() as u32,
        ..Response::ok("")
    });
    let (broker, api) =
        started(json!({ "url": [server.url("/")], "topics": ["t"], "timeout": "1s", "enabled": false }));
    send_numbers(&broker, 600, |_| "t".into());
    sh(&broker, "mast connector enable c");
    until_counts(&broker, &api, 600, 0);
    let sent: usize = server.seen().iter().map(|request| envelopes(&request.body).len()).sum();
    assert!(sent <= 1200, "{sent}");
}

#[test]
fn dead_letters_are_kept_with_their_reason_and_sent_again_under_the_same_id() {
    for mut broker in node_and_cluster("") {
        let strict = Arc::new(AtomicBool::new(true));
        let is_strict = Arc::clone(&strict);
        let server = Server::start(move |request| match is_strict.load(Ordering::SeqCst) {
            true if request.body.contains("crash") => Response::with(500, ""),
            true if request.body.contains("invalid") => Response::with(422, ""),
            _ => Response::ok(""),
        });
        let api = Api::bootstrap(&broker);
        create(&api, json!({ "url": [server.url("/")], "topics": ["t/#"] }));
        let mut client = broker.client("");
        // The first is too large to stay in memory between attempts.
        client.publish("t/large", format!("crash{}", " ".repeat(200_000)), 1);
        let props = [Property::UserProperty("mast-topic", "own")];
        client.publish_out(&Out {
            topic: "t/a",
            payload: b"invalid",
            qos: 1,
            retain: true,
            dup: false,
            id: 0,
            props: &props,
        });
        send_numbers(&broker, 20, |n| format!("t/{n}"));
        until_counts(&broker, &api, 20, 2);
        client.publish("t/b", "invalid too", 1);
        until_counts(&broker, &api, 20, 3);
        broker.restart();
        broker.until("the dead letters", || api.get(&format!("{PATH}/dead-letters")).json()["total"] == 3);
        assert_contains(
            &sh(&broker, "mast connector dead-letters c"),
            &["t/large", "500", "other messages were accepted", "t/a", "422"],
        );

        let (letters, before) = (dead_letters(&api), server.seen().len());
        strict.store(false, Ordering::SeqCst);
        assert_contains(&sh(&broker, "mast connector resend c --count 2"), &["resent: 2"]);
        let resent =
            || Vec::from_iter(server.seen()[before..].iter().flat_map(|request| envelopes(&request.body)));
        let find = |letter: &Value| resent().into_iter().find(|envelope| envelope["id"] == letter["id"]);
        broker.until("both messages", || letters[..2].iter().all(|letter| find(letter).is_some()));
        let second =
            letters.iter().find(|letter| letter["topic"] == "t/a").and_then(find).expect("an envelope");
        assert_eq!(
            json!([second["topic"], second["retain"], second["user_properties"]]),
            json!(["t/a", true, [["mast-topic", "own"]]])
        );
        assert_contains(&sh(&broker, "mast connector purge c"), &["deleted: 1"]);
        assert!(dead_letters(&api).is_empty() && find(&letters[2]).is_none());
        assert_ne!(broker.client("").publish("$SYS-connector/c/retry", "forged", 1), 0);
        sh(&broker, "mast connector delete c");
        assert!(!sh(&broker, "mast session list").contains("$connector"));
    }
}

#[test]
fn a_subject_without_a_stream_becomes_one_dead_letter_and_the_others_are_stored_once() {
    let target = with_stream("s.>");
    let (broker, api) = started(json!({ "url": target.urls(), "topics": ["s/#"], "jetstream": true }));
    send_numbers(&broker, 101, |n| if n == 0 { "s".into() } else { format!("s/{}", n % 4) });
    until_counts(&broker, &api, 100, 1);
    assert_eq!(stream_messages(&target).len(), 100);
}

#[test]
fn a_nats_user_needs_no_inbox_and_a_forbidden_subject_becomes_a_dead_letter() {
    let users = r#"authorization { users: [{ user: all, password: p },
        { user: few, password: p, permissions: { publish: ["t.>"], subscribe: { deny: ">" } } }] }"#;
    let target = Servers::configured(1, |_, _, text| format!("{text}{users}"));
    let settings = |user: &str, route: &str| json!({ "url": target.urls(), "topics": [route], "username": user, "password": "p" });
    let ((receiver, receiving), (broker, api)) =
        (started(settings("all", "# in")), started(settings("few", "#")));
    receiver.until("the subscription", || receiving.get(PATH).ok()["state"] == "connected");
    let mut reader = receiver.client("");
    reader.subscribe("#", 1);
    send_numbers(&broker, 51, |n| if n == 10 { "secret".into() } else { format!("t/{n}") });
    until_counts(&broker, &api, 50, 1);
    assert_eq!(BTreeSet::from_iter(reader.messages(50).into_iter().map(|message| message.topic)).len(), 50);
    reader.assert_quiet();
    assert_contains(&dead_letters(&api)[0].to_string(), &["may not publish to secret"]);
}

#[test]
fn a_throttled_kafka_write_is_stored_once_and_followed_by_a_pause() {
    let kafka = KafkaMock::start();
    kafka.state().throttle_ms = 300;
    let (broker, api) =
        started(json!({ "url": [kafka.url()], "topics": ["t"], "kafka_topic": TOPIC, "batch": 10 }));
    send_numbers(&broker, 30, |_| "t".into());
    until_counts(&broker, &api, 30, 0);
    let writes = &kafka.state().writes;
    assert_eq!(writes.iter().map(|(_, records)| records).sum::<u32>(), 30);
    assert!(writes.windows(2).all(|pair| pair[1].0 - pair[0].0 >= Duration::from_millis(299)), "{writes:?}");
}

#[test]
fn a_kafka_connector_delivers_although_the_metadata_of_all_topics_exceeds_its_limit() {
    let kafka = KafkaMock::start();
    kafka.state().other_topics = 2000;
    let broker = Broker::with("[limits]\nmemory_budget = '256MiB'");
    let api = Api::bootstrap(&broker);
    create(&api, json!({ "url": [kafka.url()], "topics": ["t"], "kafka_topic": TOPIC }));
    send_numbers(&broker, 30, |_| "t".into());
    until_counts(&broker, &api, 30, 0);
}

#[test]
fn a_connector_keeps_its_identity_when_the_host_name_changes() {
    let hub = Broker::start();
    let (mut broker, _) = started(json!({ "url": [format!("mqtt://{}", hub.address())], "topics": ["t"] }));
    let (file, host) = (broker.data_dir().join("connector-identity"), sh(&broker, "uname -n"));
    assert_eq!(std::fs::read_to_string(&file).expect("the stored name"), host);
    // As if the data had been written in another container.
    std::fs::write(&file, "earlier-host\n").expect("a file");
    broker.restart();
    hub.until("the earlier client ID", || {
        sh(&hub, "mast session list --connected true").contains("earlier-host.c")
    });
}
