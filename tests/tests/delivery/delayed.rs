//! Publishes to `$delayed/SECONDS/TOPIC`.

use crate::support::*;
use mast_core::codec::PacketType;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::json;
use std::time::{Duration, Instant};

const PREFIXES: &str = "[mqtt]\nemqx_prefixes = true\n";

fn texts(client: &mut Client, count: usize) -> Vec<String> {
    client.messages(count).iter().map(|message| message.text().to_owned()).collect()
}

#[test]
fn each_message_waits_for_its_own_delay_and_equal_delays_keep_their_order() {
    for broker in node_and_cluster(PREFIXES) {
        let mut lamp = broker.client("lamp");
        lamp.subscribe("lamp/#", 2);
        let mut app = Connect::v5("app").persistent().open(&broker);
        let start = Instant::now();
        assert_eq!(app.publish("$delayed/3600/lamp/a", "much later", 1), 0);
        publish_many(&mut app, 40, |number, id| publish("$delayed/3/lamp/a", id, &number.to_string()));
        assert_eq!(texts(&mut lamp, 40), Vec::from_iter((0..40).map(|number| number.to_string())));
        assert!(start.elapsed() >= Duration::from_secs(3));
        for qos in 0..=2 {
            assert_eq!(app.retain("$delayed/1/lamp/b", "on", qos), 0);
            let message = lamp.message();
            assert_eq!((&*message.topic, message.qos), ("lamp/b", qos));
        }
        lamp.assert_quiet();
        let mut late = broker.client("late");
        late.subscribe("lamp/#", 1);
        assert_eq!(late.message().topic, "lamp/b");
    }
}

#[test]
fn a_delayed_message_survives_a_crash_and_arrives_once() {
    for mut broker in node_and_cluster(PREFIXES) {
        let mut lamp = Connect::v5("lamp").persistent().open(&broker);
        lamp.subscribe("lamp/#", 2);
        lamp.disconnect();
        let start = Instant::now();
        assert_eq!(broker.client("app").publish("$delayed/6/lamp/a", "off", 2), 0);
        broker.crash();
        let mut lamp = Connect::v5("lamp").persistent().open(&broker);
        assert_eq!(texts(&mut lamp, 1), ["off"]);
        assert!(start.elapsed() >= Duration::from_secs(6));
        lamp.assert_quiet();
    }
}

#[test]
fn messages_that_fall_due_while_a_node_is_down_keep_their_order() {
    let mut broker = Broker::prepared();
    broker.configure(PREFIXES);
    use_fake_clock(&mut broker);
    broker.launch();
    subscribe_and_leave(&broker, "lamp", "lamp/#");
    let mut app = broker.client("app");
    for first in [20, 0] {
        let topic = format!("$delayed/{}/lamp/a", 600 + first);
        publish_many(&mut app, 20, |number, id| publish(&topic, id, &(first + number).to_string()));
    }
    broker.kill();
    set_clock(&broker, 1200);
    broker.configure(&format!("{PREFIXES}[node]\nshards = 5"));
    broker.launch();
    let mut lamp = Connect::v5("lamp").persistent().open(&broker);
    assert_eq!(texts(&mut lamp, 40), Vec::from_iter((0..40).map(|number| number.to_string())));
}

#[test]
fn an_erasure_reaches_the_delayed_messages_of_a_dead_edge() {
    let servers = Servers::start(1);
    let more = format!("lease = '5s'\nmax_bytes = '64MiB'\n{PREFIXES}");
    let [survivor, mut victim] = ["a", "b"].map(|name| edge(&servers, name, 8, &more));
    let api = Api::bootstrap(&survivor);
    let mut lamp = Connect::v5("lamp").persistent().open(&survivor);
    lamp.subscribe("lamp/#", 1);
    let mut app = victim.client("app");
    assert_eq!(app.publish("$delayed/9/lamp/a", "erased", 1), 0);
    assert_eq!(app.publish("$delayed/11/lamp/b", "kept", 1), 0);
    victim.kill();
    api.post("/api/v1/tenants/default/erasures", &json!({ "filter": "lamp/a" })).ok();
    assert_eq!(texts(&mut lamp, 1), ["kept"]);
    lamp.assert_quiet();
}

#[test]
fn discarded_messages_make_room_in_the_tenants_limit() {
    let broker = Broker::with(&format!("{PREFIXES}[tenant.default.limits]\nlog_bytes = '1MiB'"));
    let payload = "x".repeat(300_000);
    let send = |client: &str| broker.client(client).publish("$delayed/3600/lamp", payload.as_str(), 1);
    assert_eq!(send("revoked"), 0);
    for (command, next) in
        [("mast revoke revoked --keep-user", "erased"), ("mast erase --client erased", "last")]
    {
        assert_eq!(send(next), 0x97);
        sh(&broker, command);
        broker.until("room", || send(next) == 0);
    }
}

#[test]
fn waiting_messages_keep_their_order_when_their_edge_restarts() {
    let servers = Servers::start(1);
    let more = format!("lease = '5s'\nmax_bytes = '64MiB'\n{PREFIXES}");
    let [mut first, second] = ["a", "b"].map(|name| edge(&servers, name, 8, &more));
    let mut lamp = Connect::v5("lamp").persistent().open(&second);
    lamp.subscribe("lamp/#", 1);
    let mut app = first.client("app");
    publish_many(&mut app, 40, |number, id| publish("$delayed/4/lamp/a", id, &number.to_string()));
    app.disconnect();
    first.restart();
    assert_eq!(texts(&mut lamp, 40), Vec::from_iter((0..40).map(|number| number.to_string())));
}

#[test]
fn messages_that_are_due_together_arrive_once_and_in_order_from_each_partition() {
    let servers = Servers::start(1);
    let broker = edge(&servers, "a", 8, &format!("partitions = 4\n{PREFIXES}"));
    let mut lamp = Connect::v5("lamp").persistent().open(&broker);
    lamp.subscribe("lamp/#", 1);
    let mut app = broker.client("app");
    publish_many(&mut app, 200, |number, id| {
        publish(&format!("$delayed/2/lamp/{}", number / 25), id, &number.to_string())
    });
    let mut received = lamp.messages(200);
    received.sort_by(|a, b| a.topic.cmp(&b.topic));
    let received = Vec::from_iter(received.iter().map(|message| message.text().to_owned()));
    assert_eq!(received, Vec::from_iter((0..200).map(|number| number.to_string())));
    lamp.assert_quiet();
}

#[test]
fn a_message_can_be_delayed_over_http() {
    const PUBLISH: &str = "/api/v1/tenants/default/publish";
    for broker in node_and_cluster(PREFIXES) {
        let api = Api::bootstrap(&broker);
        let mut lamp = broker.client("lamp");
        lamp.subscribe("lamp", 1);
        let start = Instant::now();
        api.post(PUBLISH, &json!({ "topic": "$delayed/1/lamp", "payload": "on" })).ok();
        assert_eq!(texts(&mut lamp, 1), ["on"]);
        assert!(start.elapsed() >= Duration::from_secs(1));
        let too_late = api.post(PUBLISH, &json!({ "topic": "$delayed/4294968/lamp" }));
        assert_contains(&too_late.text, &["maximum delay"]);
    }
}

#[test]
fn another_edge_publishes_the_delayed_message_of_a_dead_one() {
    let servers = Servers::start(1);
    let more = format!("lease = '5s'\nmax_bytes = '64MiB'\n{PREFIXES}");
    let [mut first, second] = ["a", "b"].map(|name| edge(&servers, name, 8, &more));
    let mut lamp = Connect::v5("lamp").persistent().open(&second);
    lamp.subscribe("lamp/#", 1);
    assert_eq!(first.client("app").publish("$delayed/4/lamp/a", "off", 1), 0);
    first.kill();
    assert_eq!(texts(&mut lamp, 1), ["off"]);
}

#[test]
fn the_rules_for_the_real_topic_and_the_tenants_limit_apply() {
    let broker = Broker::with(&format!("{PREFIXES}[tenant.default.limits]\nlog_bytes = '1MiB'"));
    let rules =
        json!({ "rules": [{ "name": "own", "effect": "allow", "action": "all", "topics": ["own/%c"] }] });
    Api::bootstrap(&broker).put_confirmed("/api/v1/tenants/default/rules", &rules).ok();
    let mut app = broker.client("app");
    app.subscribe("own/app", 1);
    for topic in [
        "$delayed/1/own/other",
        "$delayed/1/$SYS/x",
        "$delayed/1/$delayed/1/own/app",
        "$delayed/4294968/own/app",
    ] {
        assert_eq!(app.publish(topic, "x", 1), 0x87, "{topic}");
    }
    assert_eq!(app.publish("$delayed/1/own/app", "allowed", 1), 0);
    assert_eq!(texts(&mut app, 1), ["allowed"]);
    let payload = "x".repeat(200_000);
    assert_eq!([0; 3].map(|_| app.publish("$delayed/3600/own/app", payload.as_str(), 1)), [0, 0, 0x97]);
    app.send_bytes(&publish("$delayed/3600/own/app", 9, &payload));
    assert_contains(
        app.expect(PacketType::PubAck).props().reason_string().unwrap_or_default(),
        &["log_bytes"],
    );
}

#[test]
fn erasing_a_device_or_deleting_its_user_discards_its_delayed_messages() {
    let broker = Broker::with(PREFIXES);
    sh(&broker, "for name in erased deleted kept; do echo pw | mast user create $name; done");
    let mut clients =
        ["erased", "deleted", "kept"].map(|name| (name, Connect::v5(name).login(name, "pw").open(&broker)));
    for (name, client) in &mut clients {
        assert_eq!(client.publish("$delayed/8/lamp", &**name, 1), 0);
    }
    let api = Api::bootstrap(&broker);
    api.post("/api/v1/tenants/default/erasures", &json!({ "client": "erased" })).ok();
    sh(&broker, "mast user delete deleted");
    let (_, kept) = &mut clients[2];
    kept.subscribe("lamp", 1);
    assert_eq!(texts(kept, 1), ["kept"]);
    kept.assert_quiet();
}

#[test]
fn an_erasure_by_filter_discards_the_earlier_delayed_messages_that_match() {
    for broker in node_and_cluster(PREFIXES) {
        let mut app = broker.client("app");
        assert_eq!(app.publish("$delayed/8/lamp/a", "erased", 1), 0);
        assert_eq!(app.publish("$delayed/8/lamp/b", "other topic", 1), 0);
        let erasure = json!({ "filter": "lamp/a/#" });
        Api::bootstrap(&broker).post("/api/v1/tenants/default/erasures", &erasure).ok();
        app.subscribe("lamp/#", 1);
        assert_eq!(app.publish("$delayed/8/lamp/a", "later", 1), 0);
        assert_eq!(texts(&mut app, 2), ["other topic", "later"]);
        app.assert_quiet();
    }
}

#[test]
fn a_delayed_message_counts_as_its_publisher_when_a_user_is_revoked_or_rotated() {
    for broker in node_and_cluster(PREFIXES) {
        sh(&broker, "for name in own shared; do echo pw | mast user create $name; done");
        for (client, user) in [("own", "own"), ("first", "shared"), ("second", "shared")] {
            let mut client = Connect::v5(client).login(user, "pw").open(&broker);
            publish_many(&mut client, 300, |_, id| publish("$delayed/3600/lamp", id, "off"));
        }
        sh(&broker, "echo new | mast user rotate own");
        let rotations = Api::bootstrap(&broker).get("/api/v1/tenants/default/rotations").text;
        assert!(rotations.contains("own") && !rotations.contains("delayed"), "{rotations}");
        assert_contains(&sh_fails(&broker, "mast revoke first"), &["also serves the client \"second\""]);
        sh(&broker, "mast revoke own");
        assert_ne!(login(&broker, "own", "new"), 0);
    }
}
