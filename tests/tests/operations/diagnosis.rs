//! A device's page says why its messages do not arrive.

use crate::support::*;
use mast_tests::{Api, Broker, Connect, Property};

#[test]
fn messages_without_a_subscriber_are_counted_and_their_topics_shown() {
    let broker = Broker::with("[node]\nshards = 8");
    let mut hub = broker.client("hub");
    hub.subscribe("home/+/temp", 1);
    let mut sensor = broker.client("sensor");
    for qos in 0..3 {
        sensor.publish("hmoe/hall/temp", "20", qos);
        sensor.publish("home/hall/temp", "20", qos);
    }
    assert_contains(
        &sh(&broker, "mast status; mast drops"),
        &["unrouted: 3", "3 further messages had no subscriber"],
    );
    assert_eq!(broker.metric("mast_unrouted_total{tenant=\"default\"}"), 3.0);
    sensor.publish("home/hall/tmep", "20", 1);
    let page = sh(&broker, "mast device sensor");
    assert_contains(&page, &["hmoe/hall/temp\", which has no", "home/hall/tmep\", which has no"]);
    assert!(!page.contains("home/hall/temp\", which"), "{page}");
    sh(&broker, "mast erase --filter 'hmoe/#'");
    broker.until("the erasure", || !sh(&broker, "mast device sensor").contains("hmoe"));
}

#[test]
fn each_cause_is_named() {
    for broker in node_and_cluster("[auth]\nallow_anonymous = true") {
        let api = Api::bootstrap(&broker);
        let expect = |client: &str, cause: &str, text: &str| {
            broker.until(&format!("{cause} for {client}"), || {
                let page = api.get(&format!("/api/v1/tenants/default/devices/{client}")).ok();
                page["findings"][0]["cause"] == cause
                    && page["findings"][0]["text"].to_string().contains(text)
            });
        };
        sh(
            &broker,
            r#"echo pw | mast user create ann
            echo '{"rules":[{"name":"closed","effect":"deny","topics":["secret"]},{"effect":"allow"}]}' | mast rule set -t default -"#,
        );
        expect("unknown", "never_seen", "spelling");
        Connect::v5("wrong").login("ann", "no").expect_refusal(&broker, 0x86);
        expect("wrong", "refused", "wrong password");
        let mut device = broker.client("device");
        expect("device", "no_subscription", "neither");
        let mut small = Connect::v5("small").prop(Property::MaximumPacketSize(100)).open(&broker);
        small.subscribe("large", 1);
        device.publish("large", [0; 200], 1);
        expect("small", "dropped", "too_large_for_client");
        device.subscribe("secret", 1);
        expect("device", "denied", "rule closed");
        subscribe_and_leave(&broker, "away", "command");
        device.publish("command", "x", 1);
        expect("away", "offline", "waiting for it: 1");
        let _twins = [(); 3].map(|()| Connect::v5("twin").persistent().open(&broker));
        expect("twin", "shared_client_id", "two devices");
        sh(&broker, "mast revoke device --reason stolen");
        expect("device", "revoked", "stolen");
    }
}

#[test]
fn a_full_window_is_named_with_its_setting() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        let mut collector = Connect::v5("collector").persistent().open(&broker);
        collector.subscribe("readings", 1);
        let mut sensor = broker.client("sensor");
        for _ in 0..100 {
            sensor.publish("readings", "20", 1);
        }
        let page = || api.run(&["device", "collector", "-t", "default"]);
        broker.until("the finding", || page().contains("has not acknowledged 64 messages, so 36 more wait"));
        assert_contains(&page(), &["mqtt.max_inflight"]);
    }
}

#[test]
fn the_limit_that_refuses_a_filter_or_a_topic_is_named() {
    let broker = Broker::with("[tenant.default.limits]\nwildcards = false\nsubscriptions_per_client = 1");
    let api = Api::bootstrap(&broker);
    let expect = |client: &str, text: &str| {
        broker.until(text, || api.run(&["device", client, "-t", "default"]).contains(text));
    };
    let deep = "a/".repeat(150);
    let long = "a".repeat(5000);
    let mut reader = broker.client("reader");
    reader.subscribe("first", 1);
    for (filter, limit) in [
        (&*deep, "mqtt.max_topic_levels"),
        (&*long, "mqtt.max_topic_bytes"),
        ("a/#", "limit wildcards"),
        ("second", "limit subscriptions_per_client"),
    ] {
        reader.subscribe(filter, 1);
        expect("reader", limit);
    }
    let mut writer = broker.client("writer");
    writer.publish(&deep, "x", 0);
    expect("writer", "mqtt.max_topic_levels");
}
