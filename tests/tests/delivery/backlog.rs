//! Backlogs of offline sessions: expiry, counting and alarms.

use crate::support::{node_and_cluster, subscribe_and_leave};
use mast_tests::client::Out;
use mast_tests::{Api, Broker, Connect, Property, SubOptions};

fn expire_backlogs(broker: &Broker) {
    for (client, filter) in [("device", "t"), ("worker", "$share/g/t"), ("unrelated", "u")] {
        subscribe_and_leave(broker, client, filter);
    }
    let mut writer = broker.client("writer");
    let props = [Property::MessageExpiry(1)];
    for _ in 0..300 {
        writer.publish_out(&Out { topic: "t", qos: 1, props: &props, ..Out::default() });
    }
    broker.until("both backlogs to be counted", || broker.dropped("expired") == 600.0);
}

#[test]
fn expired_backlogs_are_counted_and_trimmed_from_the_log() {
    let mut broker = Broker::with("[store]\nmin_age = '0s'\ncheckpoint_interval = '100ms'");
    expire_backlogs(&broker);
    let api = Api::bootstrap(&broker);
    broker.until("an empty log", || api.get("/api/v1/tenants/default/usage").ok()["log_messages"] == 0);
    broker.client("writer").publish("t", "later", 1);
    broker.crash();
    assert_eq!(Connect::v5("device").persistent().open(&broker).message().text(), "later");
}

#[test]
fn expired_backlogs_are_counted_in_a_cluster() {
    expire_backlogs(&Broker::of_cluster(""));
}

#[test]
fn an_expired_message_that_no_local_excludes_is_not_counted() {
    for broker in node_and_cluster("") {
        let mut device = Connect::v5("device").persistent().prop(Property::ReceiveMaximum(1)).open(&broker);
        device.subscribe_opt(
            "m/#",
            SubOptions { no_local: true, ..SubOptions::new(mast_tests::client::qos(1)) },
        );
        device.subscribe("m/echo", 1);
        let props = [Property::MessageExpiry(5)];
        let expiring = |topic| Out { topic, qos: 1, props: &props, ..Out::default() };
        // This fills the window, so that the later messages wait.
        broker.client("writer").publish_out(&expiring("m/first"));
        device.expect_publish();
        for topic in ["m/echo", "m/own", "m/own", "m/echo"] {
            device.publish_out(&expiring(topic));
        }
        device.disconnect();
        broker.until("the backlog to be counted", || broker.dropped("expired") >= 2.0);
        assert!(broker.dropped("expired") < 3.0);
    }
}

#[test]
fn the_session_list_shows_each_sessions_backlog() {
    for broker in node_and_cluster("") {
        subscribe_and_leave(&broker, "busy", "t");
        subscribe_and_leave(&broker, "idle", "u");
        let mut writer = broker.client("writer");
        (0..30).for_each(|_| assert_eq!(writer.publish("t", "x", 1), 0));
        for (client, backlog) in [("busy", 30), ("idle", 0)] {
            broker.until("the backlog", || {
                let list = Api::bootstrap(&broker)
                    .get(&format!("/api/v1/tenants/default/sessions?client_prefix={client}"))
                    .ok();
                list["items"][0]["queued"] == backlog && list["items"][0]["lag"] == backlog
            });
        }
    }
}

#[test]
fn a_backlog_right_after_the_start_raises_no_false_disk_alarm() {
    let broker = Broker::start();
    subscribe_and_leave(&broker, "device", "t");
    broker.client("writer").publish("t", "x", 1);
    let alarms = Api::bootstrap(&broker).get("/api/v1/alarms").text;
    assert!(!alarms.contains("has 0 MiB"), "{alarms}");
}
