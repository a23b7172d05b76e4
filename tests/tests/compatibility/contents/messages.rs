//! Sessions, retained messages, streams, declared groups, drop counts, usage, presence and Sparkplug certificates.

use super::{UMBRELLA, connect, get};
use crate::compatibility::fixture::{DAY_SECS, Fixture, Kind};
use crate::support::sh;
use mast_tests::{Api, Client, Property};
use serde_json::Value;
use std::collections::BTreeMap;

/// A client that receives each message's origin.
pub struct Reader<'a> {
    fixture: &'a Fixture,
    tenant: &'a str,
    pub client: Client,
}

impl<'a> Reader<'a> {
    pub fn open(fixture: &'a Fixture, tenant: &'a str, client_id: &str) -> Reader<'a> {
        let with_origins = connect(tenant, client_id).prop(Property::UserProperty("mast-origin", "true"));
        Reader { fixture, tenant, client: with_origins.open(&fixture.broker) }
    }

    /// Expects a message of the fixture with its origin. The payload is the tenant's name, followed by `text`.
    #[track_caller]
    pub fn expect_stored(&mut self, topic: &str, text: &str) {
        let message = self.client.message();
        assert_eq!(message.topic, topic);
        assert_eq!(message.text(), format!("{} {text}", self.tenant));
        let properties: BTreeMap<String, String> = message.props.user.iter().cloned().collect();
        assert_eq!(properties["mast-origin-client-id"], "publisher");
        assert_eq!(properties.get("mast-origin-username"), None, "the reader is not a superuser");
        self.fixture.assert_original_time(properties["mast-origin-time"].parse().expect("a time"));
    }
}

/// Publishes `new`, which marks the end of the stored messages.
pub fn publish_marker(fixture: &Fixture, tenant: &str, topic: &str) {
    let mut writer = connect(tenant, "writer").open(&fixture.broker);
    assert!(writer.publish(topic, "new", 1) < 0x80);
}

pub fn check_sessions(fixture: &Fixture, tenant: &str) {
    let mut device = connect(tenant, "device").open(&fixture.broker);
    let mut worker = connect(tenant, "worker").open(&fixture.broker);
    assert!(device.connack().session_present());
    assert!(worker.connack().session_present());
    for n in [1, 2] {
        let message = device.message();
        assert_eq!(message.qos, n);
        assert_eq!(message.text(), format!("{tenant} {n}"));
        assert_eq!(message.props.user, [("unit".to_owned(), "celsius".to_owned())]);
        assert_eq!(worker.message().text(), format!("{tenant} job {n}"));
    }
    assert_eq!(device.subscribe("state", 1), 1);
    assert_eq!(device.message().text(), format!("{tenant} state 2"));
}

pub fn check_origins(fixture: &Fixture, tenant: &str) {
    let mut reader = Reader::open(fixture, tenant, "tracer");
    reader.expect_stored("queue/1", "1");
    reader.expect_stored("queue/2", "2");
    assert_eq!(reader.client.subscribe("state", 1), 1);
    reader.expect_stored("state", "state 2");
}

pub fn check_stream(fixture: &Fixture, tenant: &str) {
    let stream = get(fixture, tenant, "streams/sensors");
    assert_eq!(stream["settings"]["filter"], "sensors/#");
    assert_eq!(stream["settings"]["keep"], "3650d");
    assert_eq!(stream["settings"]["max_size"], "64MiB");

    let mut reader = Reader::open(fixture, tenant, "replayer");
    assert_eq!(reader.client.subscribe("$since/earliest/sensors/#", 1), 1);
    for n in 0..=2 {
        reader.expect_stored(&format!("sensors/{n}"), &format!("reading {n}"));
    }
    publish_marker(fixture, tenant, "sensors/3");
    assert_eq!(reader.client.message().text(), "new");

    let api = Api::bootstrap(&fixture.broker);
    let export = api.run(&["history", "-t", tenant, "sensors/#", "--since", "earliest", "--json"]);
    let history: Vec<Value> = export.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(history.len(), 4, "{export}");
    assert_eq!(history[0]["payload"], format!("{tenant} reading 0"));
    assert_eq!(history[3]["payload"], "new");
}

/// Replays from a position that the release printed. Positions do not survive a restore.
pub fn check_stream_position(fixture: &Fixture, tenant: &str) {
    let position = fixture.read(&format!("{tenant}.position"));
    let mut reader = Reader::open(fixture, tenant, "resumer");
    assert_eq!(reader.client.subscribe(&format!("$since/{}/sensors/#", position.trim()), 1), 1);
    reader.expect_stored("sensors/2", "reading 2");
}

pub fn check_declared_groups(fixture: &Fixture, tenant: &str) {
    let groups = get(fixture, tenant, "declared-groups");
    let audit = &groups["items"][0]["settings"];
    assert_eq!(audit["single_active"], true);
    assert_eq!(audit["max_size"], "32MiB");
    let billing = &groups["items"][1]["settings"];
    assert_eq!(billing["order"], "topic");
    assert_eq!(billing["max_messages"], 500);
    assert_eq!(billing["ack_timeout"], "5m");

    publish_marker(fixture, tenant, "meters/7");
    // A member of `billing` has consumed message 0.
    for (group, filter, backlog) in [("audit", "meters/+", 0..=2), ("billing", "meters/#", 1..=2)] {
        let mut member = Reader::open(fixture, tenant, group);
        assert_eq!(member.client.subscribe(&format!("$share/{group}/{filter}"), 1), 1);
        for n in backlog {
            member.expect_stored("meters/7", &format!("meter {n}"));
        }
        assert_eq!(member.client.message().text(), "new");
    }
}

pub fn check_presence(fixture: &Fixture, tenant: &str) {
    let api = Api::bootstrap(&fixture.broker);
    let retained = |topic: &str| -> Value {
        serde_json::from_str(&api.run(&["retained", "get", "-t", tenant, topic])).expect("JSON")
    };
    // This client was online during the backup and the shutdown.
    fixture.broker.until("the offline message", || retained("$presence/connected")["online"] == false);

    let (topic, reason) = match fixture.store {
        Kind::Single => ("$presence/publisher", "disconnect"),
        // nats-server deletes the publisher's offline message after 30 days on the real clock.
        Kind::Cluster => ("$presence/connected", "moved"),
    };
    let offline = retained(topic);
    assert_eq!(offline["online"], false);
    assert_eq!(offline["reason"], reason);
    fixture.assert_original_time(offline["since"].as_u64().expect("a time"));

    let mut watcher = connect(tenant, "watcher").open(&fixture.broker);
    assert_eq!(watcher.subscribe("$presence/watcher", 1), 1);
    let presence: Value = serde_json::from_str(watcher.message().text()).expect("JSON");
    assert_eq!(presence["online"], true);
}

pub fn check_sparkplug(fixture: &Fixture, tenant: &str) {
    let mut reader = connect(tenant, "scada").open(&fixture.broker);
    assert_eq!(reader.subscribe("$sparkplug/certificates/#", 1), 1);
    assert_eq!(reader.message().text(), format!("{tenant} birth 2"));
    publish_marker(fixture, tenant, "spBv1.0/plant/NBIRTH/lathe");
    assert_eq!(reader.message().topic, "$sparkplug/certificates/spBv1.0/plant/NBIRTH/lathe");
}

/// A cluster has the first round in an offline queue, and the second as bursts in its log. The second follows two erasures,
/// so its origins have an optional field.
pub fn check_bursts(fixture: &Fixture) {
    let mut sampler = Reader::open(fixture, "acme", "sampler");
    for round in [1, 2] {
        for n in 1..=40 {
            sampler.expect_stored("samples", &format!("sample {round}.{n}"));
        }
    }
    publish_marker(fixture, "acme", "samples");
    assert_eq!(sampler.client.message().text(), "new");
}

/// Both groups were rewound to entry 2, and `repeating` has consumed that entry again.
pub fn check_rewinds(fixture: &Fixture) {
    publish_marker(fixture, UMBRELLA, "ledger/7");
    for (group, backlog) in [("rewound", 2..=4), ("repeating", 3..=4)] {
        let mut member = Reader::open(fixture, UMBRELLA, group);
        assert_eq!(member.client.subscribe(&format!("$share/{group}/ledger/#"), 1), 1);
        for n in backlog {
            member.expect_stored("ledger/7", &format!("entry {n}"));
        }
        assert_eq!(member.client.message().text(), "new");
    }
}

/// Expects the backlog of a deleted session, counted once. Backups omit drop statistics.
pub fn check_drops(fixture: &Fixture) {
    let drops = get(fixture, UMBRELLA, "drops?reason=session_deleted");
    assert_eq!(drops["totals"]["session_deleted"], 3);
    assert_eq!(drops["items"][0]["client"], "retired");
    assert_eq!(drops["items"][0]["count"], 3);
}

/// The range ends before the hour in which the current build starts, so all of its usage is from the release.
pub fn check_usage(fixture: &Fixture, tenant: &str) {
    let [from, to] = [fixture.created - DAY_SECS, fixture.created + DAY_SECS]
        .map(|secs| format!("$(date -u -d @{secs} +%Y-%m-%dT%H:00:00Z)"));
    let usage = sh(&fixture.broker, &format!("mast usage -t {tenant} --from {from} --to {to} --total --csv"));
    let [header, totals] = [0, 1].map(|row| usage.lines().nth(row).expect("a row").split(','));
    let totals: BTreeMap<&str, &str> = header.zip(totals).collect();
    assert!(totals["messages_in"].parse::<u64>().expect("a number") > 0, "{usage}");
}
