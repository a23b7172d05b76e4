//! A cluster's data as a standard NATS client sees it.

use crate::support::*;
use futures_util::TryStreamExt;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Connect, Property};
use std::collections::BTreeMap;

/// All entries of a bucket, read with the KV API of async-nats.
fn entries(servers: &Servers, bucket: &str) -> BTreeMap<String, String> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(async {
        let client = async_nats::connect(&servers.urls()[0]).await.expect("the server");
        let bucket = async_nats::jetstream::new(client).get_key_value(bucket).await.expect("a KV bucket");
        let keys: Vec<String> = bucket.keys().await.expect("a listing").try_collect().await.expect("keys");
        let mut entries = BTreeMap::new();
        for key in keys {
            let value = bucket.get(&key).await.expect("a valid key");
            entries.extend(value.map(|value| (key, String::from_utf8_lossy(&value).into_owned())));
        }
        entries
    })
}

#[test]
fn a_standard_nats_client_can_read_the_buckets_and_sessions_need_no_consumers() {
    let servers = Servers::start(1);
    let edge = edge(&servers, "a", 8, "max_bytes = '64MiB'\ntrim_interval = '1s'");
    let _online: Vec<_> = (0..20)
        .map(|n| {
            let mut client = Connect::v5(&format!("odd $%.*>é {n}")).persistent().open(&edge);
            client.subscribe(&format!("dev/{n}/+/#"), 1);
            client
        })
        .collect();
    subscribe_and_leave(&edge, "sensor", "cmd");
    for stream in ["KV_mast_state", "MAST_LOG_1"] {
        edge.until("one consumer", || {
            servers.ask(0, &format!("STREAM.INFO.{stream}")).expect("info")["state"]["consumer_count"] == 1
        });
    }

    let mut writer = edge.client("writer");
    for (topic, payload) in [("room/1", "warm"), ("a b/é//.", "odd"), ("gone", "x"), ("gone", "")] {
        writer.retain(topic, payload, 1);
    }
    writer.publish("cmd", "reboot", 1);
    edge.until("the offline queue", || {
        entries(&servers, "mast_queues").values().any(|chunk| chunk.ends_with("reboot"))
    });
    let retained = entries(&servers, "mast_retained");
    assert_eq!(retained["default.room.1._"], "warm");
    assert_eq!(retained.keys().filter(|key| key.starts_with("default.")).count(), 2, "{retained:?}");
    assert_eq!(
        entries(&servers, "mast_state").keys().filter(|key| key.starts_with("sessions.default.")).count(),
        21
    );
}

#[test]
fn telemetry_messages_are_batched_in_the_log_and_keep_their_order_when_the_setting_changes() {
    let config = |filters| format!("[cluster]\npartitions = 4\ntelemetry = [{filters}]");
    let mut broker = Broker::of_cluster(&config("'dev/+/telemetry'"));
    let api = Api::bootstrap(&broker);
    subscribe_and_leave(&broker, "offline", "dev/1/#");
    let (mut writer, mut live) = (broker.client("writer"), broker.client("live"));
    live.subscribe("dev/1/telemetry", 1);
    let mut send = |first: usize| {
        publish_many(&mut writer, 1000, |n, id| {
            let packet = if n % 100 == 1 { retain } else { publish };
            // The padding makes them too large for bursts.
            packet(&format!("dev/{}/telemetry", n % 2), id, &format!("{:<4100}", first + n))
        })
    };
    send(0);
    assert!(logged(&api) < 1000);
    broker.configure(&config(""));
    assert!(broker.reload() && !broker.log().contains("require a restart"));
    send(1000);
    assert!(logged(&api) > 1000);

    (1..2000).step_by(2).for_each(|n| assert_eq!(live.message().text().trim_end(), n.to_string()));
    broker.restart();
    let mut resumed = Connect::v5("offline").persistent().open(&broker);
    (1..2000).step_by(2).for_each(|n| assert_eq!(resumed.message().text().trim_end(), n.to_string()));
    resumed.subscribe("dev/+/telemetry", 1);
    assert_eq!(resumed.message().text().trim_end(), "1901");
}

#[test]
fn a_session_resumes_in_the_middle_of_a_burst() {
    let mut broker = Broker::of_cluster("");
    let api = Api::bootstrap(&broker);
    subscribe_and_leave(&broker, "slow", "t");
    let mut live = broker.client("live");
    live.subscribe("t", 1);
    publish_many(&mut broker.client("writer"), 1000, |n, id| publish("t", id, &n.to_string()));
    assert!(logged(&api) < 700, "{} stream messages", logged(&api));
    (0..1000).for_each(|n| assert_eq!(live.message().text(), n.to_string()));

    let slow = Connect::v5("slow").persistent().prop(Property::ReceiveMaximum(1));
    // These are not multiples of the length of a burst.
    for numbers in [0..101, 101..204, 204..999] {
        let mut client = slow.open(&broker);
        numbers.for_each(|n| assert_eq!(client.message().text(), n.to_string()));
        // It stays unacknowledged, so it is the first message of the next connection.
        client.expect_publish();
        client.disconnect();
        broker.restart();
    }
}
