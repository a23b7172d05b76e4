//! Streams keep messages after delivery, and clients, the API and connectors can read them again.

use crate::connectors::faults::{started, until_counts};
use crate::connectors::integrations::envelopes;
use crate::delivery::origin::now;
use crate::support::*;
use mast_core::codec::SubOptions;
use mast_core::message::QoS;
use mast_tests::client::Out;
use mast_tests::http::{Response, Server};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect, Property};
use serde_json::{Value, json};
use std::ops::Range;

const CREATE: &str = "mast stream create m 'm/#' --keep 30d";
const TRIMMING: &str = "[cluster]\ntrim_interval = '1s'";

/// Message N goes to device N modulo 10.
fn send(broker: &Broker, numbers: Range<usize>, pad: usize) {
    publish_many(&mut broker.client("meter"), numbers.len(), |n, id| {
        publish(&format!("m/{}/v", (numbers.start + n) % 10), id, &format!("{:<pad$}", numbers.start + n))
    });
}

fn receive(client: &mut Client, count: usize) -> Vec<usize> {
    client.messages(count).iter().map(|message| message.text().trim().parse().expect("a number")).collect()
}

fn of_device_7(numbers: Range<usize>) -> Vec<usize> {
    numbers.filter(|n| n % 10 == 7).collect()
}

fn history(broker: &Broker, arguments: &str) -> Vec<usize> {
    let output = sh(broker, &format!("mast history {arguments} --json"));
    let payload = |line| serde_json::from_str::<Value>(line).ok()?["payload"].as_str()?.trim().parse().ok();
    output.lines().map(|line| payload(line).unwrap_or_else(|| panic!("{line}"))).collect()
}

/// A time after all messages so far, and before all later ones.
fn mark(broker: &Broker) -> u64 {
    let time = now() + 2;
    broker.until("a later time", || now() > time + 2);
    time
}

/// Waits until a cluster has moved its messages from the log to the history.
fn until_trimmed(broker: &Broker, count: usize) {
    let api = Api::bootstrap(broker);
    broker.until("the stream's size", || {
        api.get("/api/v1/tenants/default/streams/m").ok()["messages"] == count
    });
}

fn node_and_trimming_cluster() -> impl Iterator<Item = Broker> {
    let starts: [fn() -> Broker; 2] = [Broker::start, || Broker::of_cluster(TRIMMING)];
    starts.into_iter().map(|start| start())
}

#[test]
fn any_client_gets_the_past_and_then_live_messages_without_gap_or_repeat() {
    for mut broker in node_and_trimming_cluster() {
        sh(&broker, CREATE);
        send(&broker, 0..3000, 0);
        until_trimmed(&broker, 3000);
        broker.crash();
        let middle = mark(&broker);
        send(&broker, 3000..4000, 0);
        let (mut old, mut new, mut plain) =
            (Connect::v311("old").open(&broker), broker.client("new"), broker.client("plain"));
        std::thread::scope(|scope| {
            scope.spawn(|| send(&broker, 4000..6000, 0));
            assert_eq!(old.subscribe("$since/earliest/m/7/#", 1), 1);
            assert_eq!(new.subscribe(&format!("$since/{middle}/m/7/+"), 2), 2);
            plain.subscribe_all(
                &[("m/7/v", SubOptions::new(QoS::AtLeastOnce))],
                &[Property::UserProperty("mast-since", "earliest")],
            );
            assert_eq!(receive(&mut old, 600), of_device_7(0..6000));
            assert_eq!(receive(&mut new, 300), of_device_7(3000..6000));
            assert_eq!(receive(&mut plain, 600), of_device_7(0..6000));
        });
        assert_eq!(new.unsubscribe(&[&format!("$since/{middle}/m/7/+")]).codes(), [0]);
        send(&broker, 6007..6008, 0);
        assert_eq!(receive(&mut old, 1), [6007]);
        new.assert_quiet();
    }
}

#[test]
fn a_resumed_session_continues_instead_of_replaying() {
    const FILTER: &str = "$since/earliest/m/7/#";
    for mut broker in node_and_trimming_cluster() {
        sh(&broker, CREATE);
        send(&broker, 0..100, 0);
        let mut reader = Connect::v5("reader").persistent().open(&broker);
        reader.subscribe(FILTER, 1);
        assert_eq!(receive(&mut reader, 10), of_device_7(0..100));
        reader.ping();
        reader.disconnect();
        send(&broker, 100..200, 0);
        broker.restart();
        let mut reader = Connect::v5("reader").persistent().open(&broker);
        reader.subscribe(FILTER, 1);
        assert_eq!(receive(&mut reader, 10), of_device_7(100..200));
        reader.assert_quiet();
        assert_contains(&sh(&broker, "mast session subscriptions reader"), &[FILTER]);
    }
}

#[test]
fn the_command_line_prints_a_range_and_continues_from_a_position() {
    for broker in node_and_trimming_cluster() {
        sh(&broker, CREATE);
        send(&broker, 0..2500, 0);
        until_trimmed(&broker, 2500);
        let middle = mark(&broker);
        send(&broker, 2500..2600, 0);
        assert_eq!(history(&broker, "'m/#'").len(), 2600);
        assert_eq!(history(&broker, &format!("m/7/v --since {middle}")), of_device_7(2500..2600));
        assert_eq!(history(&broker, &format!("m/7/v --until {middle}")), of_device_7(0..2500));
        assert_eq!(history(&broker, "m/7/v --limit 2"), [7, 17]);
        let position = sh(&broker, "mast history m/7/v --show-position 2>&1 >/dev/null");
        broker.client("a,\"b").publish("m/7/v", b"\xff", 0);
        broker.until("QoS 0", || !sh(&broker, &format!("mast history m/7/v --since {position}")).is_empty());
        let csv = sh(&broker, &format!("mast history m/7/v --csv --since {position}"));
        assert_contains(
            &csv,
            &["time,topic,client_id,username,qos,payload,payload_base64\n", "Z,m/7/v,\"a,\"\"b\",,0,,/w==\n"],
        );
        let mut reader = broker.client("");
        reader.subscribe(&format!("$since/{}/m/7/v", position.trim()), 1);
        assert_eq!(reader.message().payload, b"\xff");
    }
}

#[test]
fn an_invalid_start_is_refused_and_one_before_the_history_is_reported() {
    let broker = Broker::with("[tenant.other]");
    let mut client = broker.client("");
    // Without a stream, this is an ordinary topic.
    client.subscribe("$since/2h/m/1", 1);
    client.publish("$since/2h/m/1", "ordinary", 1);
    assert_eq!(client.message().text(), "ordinary");
    sh(&broker, CREATE);
    for (filter, code, cause) in [
        ("$since/soon/m/#", 0x8F, "expected an age"),
        ("$since/2999-01-01T00:00Z/m/#", 0x8F, "future"),
        ("$since/@ffffffff/m/#", 0x8F, "not a position"),
        ("$since/2h", 0x8F, "valid filter"),
        ("$since/2h/#", 0x83, "no stream"),
        ("$since/2h/m/#", 1, "history begins only"),
    ] {
        let ack = client.subscribe_all(&[(filter, SubOptions::new(QoS::AtLeastOnce))], &[]);
        assert_eq!(ack.codes(), [code], "{filter}");
        assert_contains(ack.props().reason_string().unwrap_or_default(), &[cause]);
    }
    assert_contains(&sh(&broker, "mast history 'm/#' --since 2h"), &["history begins only"]);
    assert_contains(
        &try_sh(&broker, "mast history 'm/#' --since soon").1,
        &["invalid since", "expected an age"],
    );
    assert_contains(&try_sh(&broker, "mast history 'm/#' --since 1h --until 2h").1, &["later than `until`"]);
    assert_contains(&try_sh(&broker, "mast history 'm/#' -t other").1, &["no_stream"]);
    let sub = format!("mast sub -h {} -p {} -V 5 -E -t", broker.address().ip(), broker.address().port());
    assert_contains(&try_sh(&broker, &format!("{sub} '$since/soon/m/#'")).1, &["denied", "expected an age"]);
    assert_contains(&sh(&broker, &format!("{sub} '$since/2h/m/#' 2>&1")), &["history begins only"]);
}

#[test]
fn a_replay_from_an_evicted_position_gets_a_reason_string() {
    for broker in node_and_trimming_cluster() {
        sh(&broker, CREATE);
        let position = || sh(&broker, "mast history 'm/#' --show-position 2>&1 >/dev/null | tail -1");
        let reason = |position: &str| {
            let filter = format!("$since/{}/m/#", position.trim());
            let ack = broker.client("").subscribe_all(&[(&*filter, SubOptions::new(QoS::AtLeastOnce))], &[]);
            assert_eq!(ack.codes(), [1]);
            ack.props().reason_string().unwrap_or_default().to_owned()
        };
        send(&broker, 0..10, 0);
        let early = position();
        send(&broker, 10..20, 0);
        until_trimmed(&broker, 20);
        assert_eq!(reason(&early), "");
        sh(&broker, "mast stream set m --keep 1s --yes");
        until_trimmed(&broker, 0);
        assert_contains(&reason(&early), &["history begins only"]);
    }
}

#[test]
fn rules_expiry_and_mount_points_apply_to_a_replay() {
    let mut broker = Broker::prepared();
    broker.configure("[listener.all]\nbind = ['{ip}']\nport = 1883\n[listener.site]\nbind = ['{ip}']\nport = 18831\nclients.mount_point = 'm/site/'");
    broker.launch();
    sh(&broker, CREATE);
    let mut writer = broker.client("");
    writer.publish("m/secret", "x", 1);
    writer.publish_out(&Out {
        topic: "m/brief",
        payload: b"x",
        qos: 1,
        props: &[Property::MessageExpiry(1)],
        ..Out::default()
    });
    writer.retain("m/site/1", "kept", 1);
    let sent = now();
    let rules = json!({ "rules": [{ "name": "secret", "effect": "deny", "action": "all", "topics": ["m/secret"] }, { "name": "rest", "effect": "allow", "action": "all", "topics": ["#"] }] });
    Api::bootstrap(&broker).put("/api/v1/tenants/default/rules", &rules).ok();
    broker.until("the expiry", || now() > sent + 1100);
    let mut reader = broker.client("");
    assert_eq!(reader.subscribe("$since/earliest/m/secret", 1), 0x87);
    reader.subscribe("$since/earliest/m/#", 1);
    assert_eq!(reader.message().topic, "m/site/1");
    reader.assert_quiet();
    let mut mounted = Connect::v311("mounted")
        .open_on(std::net::TcpStream::connect(broker.at(18831)).expect("a connection"));
    assert_eq!(mounted.subscribe("$since/earliest/#", 1), 1);
    assert_eq!(mounted.message().topic, "1");
}

#[test]
fn history_is_evicted_before_any_backlog() {
    const LIMIT: &str = "[tenant.default.limits]\nlog_bytes = '4MiB'\n";
    for is_cluster in [false, true] {
        let broker =
            if is_cluster { Broker::of_cluster(&format!("{LIMIT}{TRIMMING}")) } else { Broker::with(LIMIT) };
        sh(&broker, CREATE);
        subscribe_and_leave(&broker, "offline", "other/#");
        publish_many(&mut broker.client(""), 1000, |n, id| publish("other/1", id, &format!("{n:<1000}")));
        let api = Api::bootstrap(&broker);
        let created = api.get("/api/v1/tenants/default/streams/m").ok()["since"].as_u64();
        for round in 0..8 {
            send(&broker, round * 1000..(round + 1) * 1000, 1000);
            broker.until("the limit", || {
                let stream = api.get("/api/v1/tenants/default/streams/m").ok();
                stream["bytes"].as_u64() < Some(3_300_000)
                    && (round < 4 || stream["since"].as_u64() > created)
                    && (!is_cluster || logged(&api) < 500)
            });
        }
        let output = sh(&broker, "mast history m/7/v --since 1h --json | tail -1");
        assert_contains(&output, &["history begins only", "\"7997 "]);
        assert_eq!(
            receive(&mut Connect::v5("offline").persistent().open(&broker), 1000),
            Vec::from_iter(0..1000)
        );
    }
}

#[test]
fn a_stream_that_outgrows_a_cluster_is_evicted_instead_of_stopping_publishers() {
    let broker = Broker::of_cluster("[cluster]\nmax_bytes = '64MiB'\n");
    sh(&broker, CREATE);
    let (mut meter, payload) = (broker.client("meter"), vec![b'x'; 200_000]);
    for n in 0..360 {
        assert_eq!(meter.publish("m/7/v", &payload, 1), 0, "message {n}");
    }
}

#[test]
fn a_streams_limits_and_its_deletion_free_the_store() {
    for broker in node_and_trimming_cluster() {
        sh(&broker, "mast stream create m 'm/#' --max-size 1MiB");
        send(&broker, 0..3000, 1000);
        let api = Api::bootstrap(&broker);
        let stream = || api.get("/api/v1/tenants/default/streams/m").ok();
        broker.until("the size limit", || {
            stream()["bytes"].as_u64().is_some_and(|bytes| (1..=1 << 20).contains(&bytes))
        });
        // A trim can still cut the start while this reads, which the command then reports.
        assert_eq!(history(&broker, "m/7/v 2>/dev/null").last(), Some(&2997));
        sh(&broker, "mast stream set m --keep 1s --yes");
        until_trimmed(&broker, 0);
        sh(&broker, "mast stream set m --keep 1d");
        send(&broker, 0..10, 0);
        sh(&broker, &format!("mast stream delete m; {CREATE}"));
        assert_eq!(history(&broker, "'m/#'"), [0; 0]);
    }
}

#[test]
fn streams_and_groups_restore_from_a_node_to_a_cluster_and_back() {
    let (node, servers) = (Broker::start(), Servers::start(1));
    sh(&node, &format!("{CREATE}; mast group create g m/7/v --order topic"));
    send(&node, 0..2000, 0);
    let mut source = node;
    for config in [
        format!(
            "{TRIMMING}\nrole = 'edge'\nnats_sync_always = true\nnats = '{}'\nreplicas = 1",
            servers.urls()[0]
        ),
        String::new(),
    ] {
        let before = sh(&source, "mast backup backup >/dev/null 2>&1; mast history m/3/v --json");
        let target = Broker::prepared();
        target.configure(&config);
        source = crate::operations::backups::restore(&source, target);
        assert_eq!((before.lines().count(), sh(&source, "mast history m/3/v --json")), (200, before));
        until_trimmed(&source, 2000);
    }
    let mut member = source.client("");
    member.subscribe("$share/g/m/7/v", 1);
    assert_eq!(receive(&mut member, 200), of_device_7(0..2000));
    member.assert_quiet();
}

#[test]
fn a_connector_rewind_sends_the_history_again_with_the_same_ids() {
    let server = Server::start(|_| Response::ok(""));
    let (broker, api) = started(json!({ "url": [server.url("/")], "topics": ["m/7/#", "other"] }));
    assert_contains(&try_sh(&broker, "mast connector rewind c --to earliest").1, &["no_stream"]);
    sh(&broker, CREATE);
    send(&broker, 0..3000, 0);
    until_counts(&broker, &api, 300, 0);
    assert_contains(&sh(&broker, "mast connector rewind c --to earliest"), &["rewound: 300"]);
    until_counts(&broker, &api, 600, 0);
    let sent = Vec::from_iter(server.seen().iter().flat_map(|request| envelopes(&request.body)));
    assert_eq!(sent[..300], sent[300..]);
}

#[test]
fn a_connectors_oldest_message_keeps_its_time() {
    let server = Server::start(|_| Response::with(503, ""));
    let (mut broker, api) = started(json!({ "url": [server.url("/")], "topics": ["m/#"], "enabled": false }));
    broker.client("sensor").publish("m/1", "x", 1);
    let queued = api.get("/api/v1/tenants/default/sessions/%24connector%2Fc/queue").ok();
    let time = queued["items"][0]["origin"]["time"].as_u64().expect("a time");
    let path = "/api/v1/tenants/default/connectors/c";
    assert_eq!(api.get(path).ok()["oldest"], time);

    sh(&broker, "mast connector enable c");
    broker.restart();
    let api = Api::bootstrap(&broker);
    broker.until("a failed attempt", || api.get(path).ok()["state"] == "retrying");
    assert_eq!(api.get(path).ok()["oldest"], time);
}

#[test]
fn a_connector_rewind_gives_up_while_the_target_is_down() {
    let server = Server::start(|_| Response::with(503, ""));
    let (broker, _) = started(json!({ "url": [server.url("/")], "topics": ["m/#"] }));
    sh(&broker, CREATE);
    send(&broker, 0..15_000, 0);
    let error = sh_fails(&broker, "mast connector rewind c --to earliest --timeout 1s");
    assert_contains(&error, &["no progress for", "waiting for the connector to deliver its backlog"]);
}

#[test]
fn many_replays_of_one_packet_all_start_and_all_end() {
    for broker in
        crate::support::node_and_cluster("[tenant.other]\n[tenant.default.limits]\nshared_groups = 1000")
    {
        sh(&broker, CREATE);
        send(&broker, 0..10, 0);
        let names = Vec::from_iter((0..130).rev().map(|n| format!("$since/earliest/m/{n}/v")));
        let filters = Vec::from_iter(names.iter().map(|name| (&**name, SubOptions::new(QoS::AtLeastOnce))));
        let mut reader = broker.client("reader");
        assert_eq!(reader.subscribe_all(&filters, &[]).codes(), [1; 130]);
        assert_eq!(receive(&mut reader, 10).into_iter().sum::<usize>(), 45);
        let api = Api::bootstrap(&broker);
        let groups = || api.get("/api/v1/tenants/default/limits/shared_groups").ok()["used"].clone();
        broker.until("the replays", || groups() == 130);
        reader.disconnect();
        broker.until("their end", || groups() == 0);
    }
}

/// Node-RED matches each message against its filter, from which it removes only `$share/NAME/`.
#[test]
fn a_start_can_be_written_as_the_name_of_a_group() {
    let broker = Broker::start();
    sh(&broker, "mast stream create s 's/#'");
    broker.client("").publish("s/1", "past", 1);
    let mut readers = [Connect::v311("a").open(&broker), broker.client("b")];
    for reader in &mut readers {
        assert_eq!(reader.subscribe("$share/$since=1h/s/#", 1), 1);
        assert_eq!(reader.message().text(), "past");
    }
    broker.client("").publish("s/1", "live", 1);
    readers.iter_mut().for_each(|reader| assert_eq!(reader.message().text(), "live"));
}
