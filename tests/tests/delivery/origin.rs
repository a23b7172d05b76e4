//! Messages keep who sent them and when, and QoS 0 can be stored per filter.

use crate::connectors::faults::{dead_letters, started, until_counts};
use crate::connectors::integrations::{PATH, envelopes, stream_messages, with_stream};
use crate::support::*;
use mast_tests::client::Out;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Client, Connect, Property, raw};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub fn now() -> u64 {
    std::time::UNIX_EPOCH.elapsed().expect("a clock").as_millis() as u64
}

pub fn with_origin(connect: Connect) -> Connect {
    connect.prop(Property::UserProperty("mast-origin", "true"))
}

/// The next message's topic, its receive time, and its other User Properties.
fn next(client: &mut Client) -> (String, u64, String) {
    let message = client.message();
    let (times, others): (Vec<_>, Vec<_>) =
        message.props.user.iter().partition(|(name, _)| name == "mast-origin-time");
    assert_eq!(times.len(), 1, "{message:?}");
    let others = Vec::from_iter(others.iter().map(|(name, value)| format!("{name}={value}")));
    (message.topic.clone(), times[0].1.parse().expect("a time"), others.join(" "))
}

#[test]
fn a_subscriber_that_asks_gets_an_origin_that_publishers_cannot_forge() {
    for (index, broker) in node_and_cluster("[auth]\nallow_anonymous = true").enumerate() {
        sh(
            &broker,
            "echo secret | mast user create ann; echo secret | mast user create root --superuser true",
        );
        let as_root = |id| with_origin(Connect::v5(id).login("root", "secret")).open(&broker);
        let (mut asking, mut member, mut plain) =
            (as_root("asking"), as_root("member"), broker.client("plain"));
        asking.subscribe("t/#", 2);
        plain.subscribe("t/#", 2);
        member.subscribe("$share/g/t/#", 1);
        let (before, forged) =
            (now(), [("mast-origin-client-id", "boss"), ("unit", "C"), ("Mast-Origin-Time", "1")]);
        let mut writer =
            Connect::v5("sensor").login("ann", "secret").will("t/will", "gone", 1, false).open(&broker);
        let props = forged.map(|(name, value)| Property::UserProperty(name, value));
        for qos in 0..=2 {
            writer.publish_out(&Out { topic: "t/1", payload: b"x", qos, props: &props, ..Out::default() });
            for client in [&mut asking, &mut member] {
                let (_, time, others) = next(client);
                assert_eq!(
                    others, "unit=C mast-origin-client-id=sensor mast-origin-username=ann",
                    "{index}, QoS {qos}"
                );
                assert!((before..=now()).contains(&time));
            }
            assert_eq!(
                plain.message().props.user,
                forged.map(|(name, value)| (name.to_owned(), value.to_owned()))
            );
        }
        writer.reset();
        assert_eq!(next(&mut asking).2, "mast-origin-client-id=sensor mast-origin-username=ann");
    }
}

#[test]
fn an_ordinary_subscriber_gets_no_user_names() {
    for broker in node_and_cluster("") {
        sh(&broker, "for name in token reader; do echo secret | mast user create $name; done");
        let mut writer = Connect::v5("sensor").login("token", "secret").open(&broker);
        writer.retain("t/retained", "x", 1);
        let mut reader = with_origin(Connect::v5("reader").login("reader", "secret")).open(&broker);
        reader.subscribe("t/#", 1);
        assert_eq!(next(&mut reader).2, "mast-origin-client-id=sensor");
        reader.subscribe("$share/g/jobs", 1);
        for (topic, qos) in [("t/live", 0), ("t/live", 1), ("jobs", 1)] {
            writer.publish(topic, "x", qos);
            assert_eq!(next(&mut reader).2, "mast-origin-client-id=sensor", "{topic}, QoS {qos}");
        }
    }
}

#[test]
fn an_operator_can_hide_user_names_from_superusers() {
    let broker = Broker::with("[auth]\nallow_anonymous = true\n[messages]\nshow_usernames = false");
    sh(&broker, "echo secret | mast user create ann --superuser true");
    let mut client = with_origin(Connect::v5("c").login("ann", "secret")).open(&broker);
    client.subscribe("t", 0);
    client.publish("t", "x", 0);
    assert_eq!(next(&mut client).2, "mast-origin-client-id=c");
}

#[test]
fn queued_and_retained_messages_keep_their_origin_through_a_crash_and_a_restore() {
    let servers = mast_tests::nats::Servers::start(1);
    let mut node = Broker::start();
    subscribe_and_leave(&node, "reader", "t/#");
    let before = now();
    node.client("first").publish("t/queued", "x", 1);
    node.client("second").retain("r", "x", 1);
    let after = now();
    node.crash();
    let origin =
        Api::bootstrap(&node).get("/api/v1/tenants/default/retained/message?topic=r").ok()["origin"].take();
    assert_eq!(origin["client_id"], "second");
    sh(&node, "mast backup backup");
    let cluster = Broker::prepared();
    cluster.configure(&format!(
        "[cluster]\nrole = 'edge'\nnats_sync_always = true\nnats = '{}'\nreplicas = 1",
        servers.urls()[0]
    ));
    let cluster = crate::operations::backups::restore(&node, cluster);
    for broker in [&node, &cluster] {
        let mut reader = with_origin(Connect::v5("reader").persistent()).open(broker);
        let (topic, time, others) = next(&mut reader);
        assert_eq!((&*topic, &*others), ("t/queued", "mast-origin-client-id=first"));
        assert!((before..=after).contains(&time));
        reader.subscribe("r", 1);
        assert_eq!(
            next(&mut reader),
            ("r".into(), origin["time"].as_u64().expect("a time"), "mast-origin-client-id=second".into())
        );
    }
}

#[test]
fn nats_gets_the_receive_time_of_a_backlog() {
    let servers = with_stream("t.>");
    let (broker, api) =
        started(json!({ "url": servers.urls(), "jetstream": true, "topics": ["t/#"], "enabled": false }));
    broker.client("sensor 1").publish("t/1", "x", 1);
    let queued = api.get("/api/v1/tenants/default/sessions/%24connector%2Fc/queue").ok();
    let time = queued["items"][0]["origin"]["time"].as_u64().expect("a time");
    broker.until("a later time", || now() > time + 10);
    sh(&broker, "mast connector enable c");
    until_counts(&broker, &api, 1, 0);
    assert_contains(
        &stream_messages(&servers)[0].1,
        &[&format!("Mast-Time: {time}"), "Mast-Client-Id: sensor%201"],
    );
}

#[test]
fn a_dead_letter_is_sent_again_with_its_id_and_origin() {
    let is_fixed = Arc::new(AtomicBool::new(false));
    let fixed = Arc::clone(&is_fixed);
    let server =
        Server::start(move |_| Response::with(if fixed.load(Ordering::SeqCst) { 200 } else { 400 }, ""));
    let (broker, api) = started(json!({ "url": [server.url("/")], "topics": ["t"] }));
    // As many as a message may have.
    let props = [Property::UserProperty("a", "b"); 64];
    broker.client("sensor").publish_out(&Out {
        topic: "t",
        payload: b"x",
        qos: 1,
        props: &props,
        ..Out::default()
    });
    until_counts(&broker, &api, 0, 1);
    assert_eq!(dead_letters(&api)[0]["origin"]["client_id"], "sensor");
    assert_eq!(broker.client("").subscribe("$SYS-connector/#", 1), 0x87);
    is_fixed.store(true, Ordering::SeqCst);
    api.post(&format!("{PATH}/dead-letters/resend"), &json!({})).ok();
    until_counts(&broker, &api, 1, 1);
    let sent = Vec::from_iter(server.seen().iter().flat_map(|request| envelopes(&request.body)));
    assert_eq!((sent.len(), &sent[0]["client_id"], &sent[1]), (2, &json!("sensor"), &sent[0]));
}

#[test]
fn qos_0_is_stored_only_for_the_configured_filters() {
    for broker in node_and_cluster("[messages]\nkeep_qos0_topics = ['t/kept/#']") {
        subscribe_and_leave(&broker, "reader", "t/#");
        let mut writer = broker.client("");
        for (topic, qos) in [("t/other", 0), ("t/kept/1", 0), ("t/end", 1)] {
            writer.publish(topic, "x", qos);
        }
        let messages = Connect::v5("reader").persistent().open(&broker).messages(2);
        let received = std::collections::BTreeSet::from_iter(
            messages.iter().map(|message| (&*message.topic, message.qos)),
        );
        assert_eq!(received, [("t/end", 1), ("t/kept/1", 0)].into());
    }
}

#[test]
fn a_connector_that_keeps_qos_0_loses_none_in_an_outage_and_a_crash() {
    const COUNT: usize = 5000;
    let is_up = Arc::new(AtomicBool::new(false));
    let up = Arc::clone(&is_up);
    let stored = Arc::new(std::sync::Mutex::new(Vec::<Value>::new()));
    let store = Arc::clone(&stored);
    let server = Server::start(move |request| {
        if !up.load(Ordering::SeqCst) {
            return Response::with(503, "");
        }
        store.lock().expect("a lock").extend(envelopes(&request.body));
        Response::ok("")
    });
    let (mut broker, api) = started(json!({ "url": [server.url("/")], "topics": ["t"], "keep_qos0": true }));
    let mut writer = broker.client("");
    writer.send_bytes(&Vec::from_iter(
        (0..COUNT).flat_map(|n| raw::publish5(0x30, b"t", None, &[], n.to_string().as_bytes())),
    ));
    broker.until("the backlog", || api.get(PATH).ok()["backlog"] == COUNT);
    broker.crash();
    is_up.store(true, Ordering::SeqCst);
    until_counts(&broker, &api, COUNT, 0);
    let stored = stored.lock().expect("a lock");
    assert!(
        stored.iter().enumerate().all(
            |(n, envelope)| envelope["payload"].as_str() == Some(&*n.to_string()) && envelope["qos"] == 0
        )
    );
}
