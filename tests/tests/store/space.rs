//! Disk space is held only by messages that someone needs, and small writes stay small.

use crate::support::{assert_contains, publish, publish_many, rounds, sh, subscribe_and_leave};
use mast_tests::{Api, Broker, Client, Connect};

const SMALL: &str =
    "[store]\nsegment_size = '1MiB'\nmax_bytes = '16MiB'\nmin_age = '0s'\ncheckpoint_interval = '500ms'\n";
const MESSAGE_BYTES: usize = 50_000;

fn send(broker: &Broker, topic: &str, count: usize) {
    publish_many(&mut broker.client(""), count, |_, id| publish(topic, id, &"x".repeat(MESSAGE_BYTES)));
}

/// Passes messages through a healthy persistent session.
fn pass(broker: &Broker, topic: &str, count: usize) {
    let mut consumer = resume(broker, "consumer");
    consumer.subscribe(topic, 1);
    send(broker, topic, count);
    consumer.messages(count);
    consumer.ping();
    consumer.disconnect();
}

fn resume(broker: &Broker, client: &str) -> Client {
    Connect::v5(client).persistent().open(broker)
}

fn until_logged(broker: &Broker, at_most: u64) {
    let api = Api::bootstrap(broker);
    broker.until("a short log", || {
        api.get("/api/v1/tenants/default/usage").ok()["log_messages"].as_u64().expect("a count") <= at_most
    });
}

fn until_segments(broker: &Broker, at_most: usize) {
    let files = || std::fs::read_dir(broker.data_dir().join("store")).expect("the store").flatten();
    broker.until("freed segments", || {
        files().filter(|file| file.path().extension().is_some_and(|end| end == "seg")).count() <= at_most
    });
}

#[test]
fn offline_readers_hold_only_their_own_messages() {
    let mut broker = Broker::with(SMALL);
    for (client, filter) in [("silent", "cmd/none"), ("device", "cmd/+/set/#"), ("worker", "$share/g/cmd/#")]
    {
        subscribe_and_leave(&broker, client, filter);
    }
    let mut unsubscribed = resume(&broker, "unsubscribed");
    unsubscribed.subscribe("once", 1);
    broker.client("").publish("once", "in flight", 1);
    unsubscribed.expect_publish();
    unsubscribed.unsubscribe(&["once"]);
    unsubscribed.disconnect();
    for round in 0..3 {
        broker.client("").publish("cmd/1/set", round.to_string(), 1);
        pass(&broker, "data", 140);
        until_logged(&broker, 2 + round);
        until_segments(&broker, 2);
        broker.crash();
    }
    for client in ["device", "worker"] {
        assert_eq!(
            Vec::from_iter(
                resume(&broker, client).messages(3).iter().map(|message| message.text().to_owned())
            ),
            ["0", "1", "2"]
        );
    }
    assert_eq!(resume(&broker, "unsubscribed").message().text(), "in flight");
    assert_eq!(broker.metric_sum("mast_dropped_total"), 0.0);
}

#[test]
fn delivered_messages_do_not_push_a_queue_out_of_its_tenants_limit() {
    let mut broker = Broker::with("[tenant.default.limits]\nlog_bytes = '1MiB'");
    subscribe_and_leave(&broker, "device", "cmd");
    broker.client("").publish("cmd", "kept", 1);
    (0..6).for_each(|_| pass(&broker, "data", 10));
    broker.restart();
    until_logged(&broker, 20);
    assert_eq!(resume(&broker, "device").message().text(), "kept");
}

#[test]
fn a_stream_keeps_its_size_beside_offline_readers() {
    let mut broker = Broker::with(&format!("{SMALL}[tenant.default.limits]\nlog_bytes = '4MiB'"));
    sh(&broker, "mast stream create m 'm/#' --max-size 1MiB; mast group create g m/8/cmd");
    let readers =
        [("device", "m/+/cmd"), ("replay", "$since/earliest/m/8/#"), ("worker", "$share/g/m/8/cmd")];
    readers.iter().for_each(|(client, filter)| subscribe_and_leave(&broker, client, filter));
    subscribe_and_leave(&broker, "silent", "m/7/cmd");
    broker.client("").publish("m/8/cmd", "kept", 1);
    send(&broker, "m/1/v", 140);
    until_logged(&broker, 22);
    until_segments(&broker, 3);
    broker.crash();
    for (client, _) in readers {
        assert_eq!(resume(&broker, client).message().text(), "kept", "{client}");
    }
    assert_eq!(sh(&broker, "mast history m/1/v --json | wc -l").trim(), "20");
    assert_eq!(broker.metric_sum("mast_dropped_total"), 0.0);
}

#[test]
fn a_crash_after_an_eviction_does_not_hide_the_gap() {
    let mut broker = Broker::with("[store]\nsegment_size = '1MiB'\ncheckpoint_interval = '1h'");
    sh(&broker, "mast stream create m 'm/#'");
    send(&broker, "m/1/v", 100);
    broker.restart();
    sh(&broker, "mast stream set m --max-size 100KiB --yes");
    until_segments(&broker, 3);
    broker.crash();
    let page = Api::bootstrap(&broker).get("/api/v1/tenants/default/history?filter=m/1/v&since=@0").ok();
    assert_eq!(page["incomplete"], true);
}

#[test]
fn the_disk_alarm_names_the_holder_of_a_full_store() {
    let broker = Broker::with(SMALL);
    subscribe_and_leave(&broker, "hoarder", "data");
    let mut writer = broker.client("");
    broker.until("a full store", || writer.publish("data", [0; MESSAGE_BYTES], 1) == 0x97);
    let alarms = || Api::bootstrap(&broker).get("/api/v1/alarms").text;
    broker.until("the holder", || alarms().contains("holds"));
    assert_contains(&alarms(), &["has 0 MiB of space left; session hoarder of tenant default holds"]);
}

#[test]
fn retained_qos0_messages_share_syncs_and_cause_no_checkpoint() {
    let broker = Broker::start();
    let mut client = broker.client("");
    client.subscribe("t", 0);
    let [syncs, checkpoints] = ["mast_store_sync_seconds_count", "mast_store_checkpoints_total"];
    let before = [syncs, checkpoints].map(|name| broker.metric(name));
    let mut sent = 0;
    broker.until("three syncs", || {
        client.retain("t", "x", 0);
        client.message();
        sent += 1;
        broker.metric(syncs) >= before[0] + 3.0
    });
    assert!(sent > 6, "{sent} messages");
    assert_eq!(broker.metric(checkpoints), before[1]);
}

#[test]
fn kills_during_compaction_lose_nothing() {
    const PER_ROUND: usize = 20;
    let mut broker = Broker::with(&SMALL.replace("16MiB", "256MiB"));
    subscribe_and_leave(&broker, "device", "cmd");
    for round in 0..rounds("MAST_KILL_ROUNDS", 2) {
        subscribe_and_leave(&broker, "filler", "data");
        publish_many(&mut broker.client(""), 3 * PER_ROUND, |n, id| {
            publish(["cmd", "data", "data"][n % 3], id, &format!("{:<MESSAGE_BYTES$}", n / 3))
        });
        let written = || {
            broker
                .proc("io")
                .lines()
                .find_map(|line| line.strip_prefix("wchar: ")?.parse::<usize>().ok())
                .expect("a count")
        };
        // Ending this session leaves the segments a third full. The kill follows the first or second copied batch.
        let copied = written() + (1 + round % 2) * 250_000;
        broker.client("filler").disconnect();
        broker.until("the compaction", || written() > copied);
        broker.crash();
        let mut device = resume(&broker, "device");
        for (number, message) in device.messages(PER_ROUND).iter().enumerate() {
            assert_eq!(message.text().trim(), number.to_string(), "round {round}");
        }
        device.assert_quiet();
        device.disconnect();
    }
}

#[test]
fn a_deleted_tenants_messages_stay_deleted_after_its_slot_is_freed() {
    let mut broker = Broker::with(&format!(
        "{SMALL}[listener.main]\nbind = ['{{ip}}']\nport = 1883\nallow_anonymous = false\n\
         [limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n"
    ));
    let api = Api::bootstrap(&broker);
    let create = |name: &str| {
        api.post("/api/v1/tenants", &serde_json::json!({ "name": name })).ok();
        let user = serde_json::json!({ "name": name, "password": "pw" });
        api.post(&format!("/api/v1/tenants/{name}/users"), &user).ok();
    };
    let device = |broker: &Broker, name: &str| Connect::v5("d").login(name, "pw").persistent().open(broker);
    let queue = |broker: &Broker, name: &str, text: &str| {
        let mut client = device(broker, name);
        client.subscribe("cmd", 1);
        client.disconnect();
        Connect::v5("sender").login(name, "pw").open(broker).publish("cmd", text, 1);
    };
    create("fleet");
    queue(&broker, "fleet", "old");
    api.delete("/api/v1/tenants/fleet");
    broker.until("the deletion", || api.get("/api/v1/tenants/fleet").status == 404);
    // This deletion waits for a trim, which frees the slot of `fleet`.
    create("other");
    queue(&broker, "other", "old");
    api.delete("/api/v1/tenants/other");
    broker.until("the deletion", || api.get("/api/v1/tenants/other").status == 404);
    create("heir");
    queue(&broker, "heir", "own");
    broker.restart();
    create("fleet");
    assert_eq!(api.get("/api/v1/tenants/fleet/usage").ok()["log_messages"], 0);
    queue(&broker, "fleet", "own");
    for name in ["fleet", "heir"] {
        assert_eq!(device(&broker, name).message().text(), "own");
    }
}

#[test]
fn connected_subscribers_get_states_and_wills_from_a_full_disk() {
    let mut broker = Broker::with("[node]\nshards = 8");
    subscribe_and_leave(&broker, "offline", "plug/#");
    // No disk has this much to spare.
    broker.configure("[node]\nshards = 8\n[store]\nsegment_size = '1MiB'\nreserve_bytes = '1000000GiB'");
    broker.restart();
    let mut writer = broker.client("");
    broker.until("a full store", || writer.publish("plug/log", [0; MESSAGE_BYTES], 1) == 0x97);
    let mut panel = broker.client("panel");
    panel.subscribe("plug/#", 1);
    let will = |connect: Connect| connect.will("plug/state", "offline", 1, true).open(&broker);
    let mut plug = will(Connect::v5("plug"));
    plug.retain("plug/state", "on", 0);
    assert_eq!(panel.message().text(), "on");
    assert_eq!(plug.publish("plug/command", "refused", 1), 0x97);
    assert_eq!(plug.retain("plug/state", "off", 1), 0x97);
    assert_eq!(panel.message().text(), "off");
    for device in [plug, will(Connect::v5("persistent").persistent())] {
        device.reset();
        assert_eq!(panel.message().text(), "offline");
    }
    // The second will is tried again every second.
    let failures = broker.metric_sum("mast_store_failures_total");
    broker.until("a retry", || broker.metric_sum("mast_store_failures_total") > failures + 1.0);
    panel.assert_quiet();
}
