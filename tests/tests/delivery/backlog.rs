//! Backlogs of offline sessions: order, expiry, counting and alarms.

use crate::support::{node_and_cluster, publish, publish_many, subscribe_and_leave};
use mast_tests::client::Out;
use mast_tests::{Api, Broker, Client, Connect, Property, SubOptions};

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

/// The messages that [`return_at_qos_0`] queues in addition to the states.
const MARKERS: usize = 3;

/// Queues `count` numbered states on `{name}/state` for the session `name`, resumes it and subscribes again at QoS 0. The
/// states wait until the client acknowledges a message.
fn return_at_qos_0(broker: &Broker, name: &str, count: usize, qos: u8) -> Client {
    let [filter, state, marker] = ["#", "state", "marker"].map(|level| format!("{name}/{level}"));
    let mut hub = Connect::v5(name).persistent().open(broker);
    hub.subscribe(&filter, 2);
    hub.disconnect();
    let mut writer = broker.client("writer");
    // The first marker fills the window, and the second blocks the queue.
    writer.publish(&marker, "", 1);
    writer.publish(&marker, "", 1);
    if qos == 1 {
        publish_many(&mut writer, count, |n, id| publish(&state, id, &n.to_string()));
    } else {
        for n in 0..count {
            writer.publish(&state, n.to_string(), qos);
        }
    }
    writer.publish(&marker, "", 1);
    writer.disconnect();
    let mut hub = Connect::v5(name).persistent().prop(Property::ReceiveMaximum(1)).open(broker);
    assert_eq!(hub.subscribe(&filter, 0), 0);
    hub
}

#[test]
fn new_messages_follow_the_backlog_of_a_session_that_subscribes_again_at_qos_0() {
    const NEW: usize = 20;
    // A long backlog is still in the log when the new messages arrive, and a short one is in the queue.
    let cases = [("long", 2000, 1, 1), ("short", 20, 1, 0), ("exact", 20, 2, 0), ("kept", 2000, 0, 0)];
    for broker in node_and_cluster("[messages]\nkeep_qos0_topics = ['kept/#']") {
        for (name, count, backlog_qos, new_qos) in cases {
            let mut hub = return_at_qos_0(&broker, name, count, backlog_qos);
            let state = format!("{name}/state");
            let mut device = broker.client("device");
            for n in count..count + NEW {
                device.publish(&state, n.to_string(), new_qos);
            }
            device.disconnect();
            let received = hub.messages(MARKERS + count + NEW);
            for (n, message) in received.iter().filter(|message| message.topic == state).enumerate() {
                assert_eq!(message.text(), n.to_string(), "{name}");
                assert_eq!(message.qos, if n < count { backlog_qos } else { 0 }, "{name}");
            }
        }
    }
}

#[test]
fn messages_that_wait_for_a_backlog_are_bounded_and_end_with_the_connection() {
    let broker =
        Broker::with("[node]\nshards = 1\n[limits]\nmax_queued_messages = 100\nmax_queued_bytes = '64KiB'");
    let hub = return_at_qos_0(&broker, "hub", 500, 1);
    let mut device = broker.client("device");
    for _ in 0..200 {
        device.publish("hub/state", [0; 1000], 0);
    }
    device.ping();
    broker.until("the drops at the bound", || broker.dropped("slow_consumer_qos0") >= 100.0);
    hub.reset();
    broker.until("all drops", || {
        broker.dropped("slow_consumer_qos0") + broker.dropped("offline_qos0") == 200.0
    });
    assert!(broker.dropped("offline_qos0") > 0.0);
}
