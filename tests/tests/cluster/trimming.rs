//! A cluster trims its log but keeps the messages that subscribers have not yet received.

use crate::support::*;
use mast_tests::{Api, Broker, Client, Connect, Property};

fn cluster(config: &str) -> Broker {
    Broker::of_cluster(&format!(
        "[cluster]\npartitions = 4\ntrim_interval = '1s'\n[offline]\napplication_clients = ['app']\n{config}"
    ))
}

fn wait_until_trimmed(broker: &Broker) {
    broker.until("a trimmed log", || logged(&Api::bootstrap(broker)) < 60);
}

/// Receives `count` messages of five topics, each topic in order.
fn expect_all(client: &mut Client, count: usize) {
    let mut next = [0, 1, 2, 3, 4];
    for message in client.messages(count) {
        let number: usize = message.text().parse().expect("a number");
        assert_eq!(number, next[number % 5]);
        next[number % 5] += 5;
    }
    client.assert_quiet();
}

#[test]
fn offline_unacknowledged_and_slow_subscribers_get_everything_after_a_trim() {
    let mut broker = cluster("");
    for (client, filter) in [("device", "t/+"), ("device", "t/1"), ("app", "t/#"), ("worker", "$share/g/t/#")]
    {
        subscribe_and_leave(&broker, client, filter);
    }
    let [mut slow, mut stalled] = [Connect::v5("slow"), Connect::v5("stalled").persistent()]
        .map(|connect| connect.prop(Property::ReceiveMaximum(20)).open(&broker));
    assert_eq!([slow.subscribe("+/+", 1), stalled.subscribe("+/#", 1)], [1, 1]);
    let mut writer = broker.client("writer");
    for first in [0, 1500] {
        publish_many(&mut writer, 1500, |n, id| {
            publish(&format!("t/{}", n % 5), id, &(first + n).to_string())
        });
        wait_until_trimmed(&broker);
    }
    expect_all(&mut slow, 3000);
    broker.restart();
    let _online = ["device", "app", "worker", "stalled"].map(|client| {
        let mut client = Connect::v5(client).persistent().open(&broker);
        expect_all(&mut client, 3000);
        client
    });
    assert_eq!(broker.metric_sum("mast_dropped_total"), 0.0);
    broker.until("empty queues", || {
        Api::bootstrap(&broker).get("/api/v1/tenants/default/usage").ok()["log_messages"] == 0
    });
}

#[test]
fn device_and_application_backlogs_do_not_evict_each_other_and_every_drop_is_counted() {
    for (flooded, spared) in [("app", "device"), ("device", "app")] {
        let broker = cluster("[tenant_limits]\nlog_bytes = '1MiB'");
        let mut writer = broker.client("writer");
        for (client, count) in [(spared, 300), (flooded, 3000)] {
            subscribe_and_leave(&broker, client, client);
            publish_many(&mut writer, count, |n, id| publish(client, id, &format!("{n:01000}")));
        }
        wait_until_trimmed(&broker);
        let first_received = |client, count| {
            let mut reader = Connect::v5(client).persistent().open(&broker);
            let mut next = || reader.message().text().parse::<u32>().expect("a number");
            let first = next();
            (first + 1..count).for_each(|n| assert_eq!(next(), n));
            first
        };
        assert_eq!(first_received(spared, 300), 0);
        let lost = first_received(flooded, 3000);
        assert!((2000..2600).contains(&lost), "{lost}");
        broker.until("the exact loss", || broker.dropped("log_trimmed") == f64::from(lost));
    }
}

#[test]
fn a_flooded_filter_costs_a_session_no_message_of_its_other_filters() {
    let broker = cluster("[tenant_limits]\nlog_bytes = '1MiB'");
    let mut writer = broker.client("writer");
    // The application shares all of the device's messages, and devices together need more space than it does.
    for (client, filter) in [("device", "t/cmd"), ("device", "t/data"), ("app", "t/#"), ("other", "other")] {
        subscribe_and_leave(&broker, client, filter);
    }
    publish_many(&mut writer, 10, |_, id| publish("t/cmd", id, "command"));
    publish_many(&mut writer, 100, |_, id| publish("other", id, "state"));
    wait_until_trimmed(&broker);
    publish_many(&mut writer, 3000, |n, id| publish("t/data", id, &format!("{n:01000}")));
    wait_until_trimmed(&broker);
    let mut device = Connect::v5("device").persistent().open(&broker);
    let (mut commands, mut readings) = (0, Vec::new());
    while commands < 10 || readings.last() != Some(&2999) {
        match device.message().text().parse::<u32>() {
            Ok(number) => readings.push(number),
            Err(_) => commands += 1,
        }
    }
    assert!(readings.len() < 2000, "{} readings", readings.len());
}

#[test]
fn a_shared_group_keeps_its_backlog_across_a_log_trim_after_its_last_persistent_member_leaves() {
    let broker = cluster("");
    subscribe_and_leave(&broker, "worker", "$share/g/t/#");
    let (mut writer, mut slow) =
        (broker.client("writer"), Connect::v5("slow").prop(Property::ReceiveMaximum(20)).open(&broker));
    publish_many(&mut writer, 3000, |n, id| publish(&format!("t/{}", n % 5), id, &n.to_string()));
    wait_until_trimmed(&broker);
    slow.subscribe("$share/g/t/#", 1);
    broker.client("worker").disconnect();
    publish_many(&mut writer, 100, |_, id| publish("other", id, ""));
    wait_until_trimmed(&broker);
    expect_all(&mut slow, 3000);
}

#[test]
fn a_bridges_own_messages_are_not_queued_for_it() {
    let broker = cluster("");
    let mut bridge = Connect::v311("bridge").bridge().resume().open(&broker);
    bridge.subscribe("#", 1);
    (0..100).for_each(|_| assert_eq!(bridge.publish("t", "x", 1), 0));
    wait_until_trimmed(&broker);
    broker.until("empty queues", || {
        Api::bootstrap(&broker).get("/api/v1/tenants/default/usage").ok()["log_messages"] == 0
    });
}

#[test]
fn each_trim_sees_the_subscriptions_that_changed_since_the_last() {
    let broker = cluster("");
    let mut writer = broker.client("writer");
    let mut publish_and_trim = || {
        publish_many(&mut writer, 100, |n, id| publish(&format!("t/{}", n % 5), id, &n.to_string()));
        wait_until_trimmed(&broker);
    };
    let resume = |client| Connect::v5(client).persistent().open(&broker);
    // With enough unchanged sessions, the janitor reads the changed ones individually.
    (0..30).for_each(|n| subscribe_and_leave(&broker, &format!("idle{n}"), &format!("idle/{n}")));
    subscribe_and_leave(&broker, "unsubscribes", "t/#");
    subscribe_and_leave(&broker, "ends", "+/#");
    let mut upgraded = resume("upgraded");
    upgraded.subscribe("+/+", 0);
    upgraded.disconnect();
    publish_and_trim();

    let mut leaving = resume("unsubscribes");
    expect_all(&mut leaving, 100);
    leaving.unsubscribe(&["t/#"]);
    leaving.disconnect();
    broker.client("ends").disconnect();
    subscribe_and_leave(&broker, "upgraded", "+/+");
    subscribe_and_leave(&broker, "new", "t/+");
    publish_and_trim();

    let _online = ["upgraded", "new"].map(|client| {
        let mut client = resume(client);
        expect_all(&mut client, 100);
        client
    });
    broker.until("empty queues", || {
        Api::bootstrap(&broker).get("/api/v1/tenants/default/usage").ok()["log_messages"] == 0
    });
}
