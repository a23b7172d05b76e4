//! `mast backup` and `mast restore`, on single nodes and clusters.

use crate::support::*;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect, Property, ReceivedPublish};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

const RESTORE: &str = "mast restore -c mast.toml --data-dir data";
const TENANTS: &str = "[listener.a]\nbind = ['{ip}']\nport = 18831\ntenant = 'acme'\n\
                       [listener.b]\nbind = ['{ip}']\nport = 18832\ntenant = 'bolt'\n[tenant.acme]\n[tenant.bolt]\n";

fn stopped(config: &str) -> Broker {
    let broker = Broker::prepared();
    broker.configure(config);
    broker
}

fn edge_config(servers: &Servers, more: &str) -> String {
    let url = &servers.urls()[0];
    format!(
        "[cluster]\nrole = 'edge'\nnats_sync_always = true\nnats = '{url}'\nreplicas = 1\npartitions = 4\n{more}"
    )
}

/// Restores the file `backup` of `source`, and gives `target` the token that comes with it.
pub fn restore(source: &Broker, mut target: Broker) -> Broker {
    let (from, token) = (source.dir().display(), "data/bootstrap-token");
    sh(&target, &format!("{RESTORE} {from}/backup --start-connectors"));
    target.launch();
    sh(&target, &format!("cp {from}/{token} {token}"));
    target
}

/// Takes a backup while a QoS 1 and a QoS 2 writer publish numbers. Returns how many each had acknowledged before.
fn back_up_under_load(broker: &Broker, round: &str) -> [(String, usize); 2] {
    let (done, counts) = (AtomicBool::new(false), [AtomicUsize::new(0), AtomicUsize::new(0)]);
    let topic = |qos| format!("t/{round}/{qos}");
    std::thread::scope(|scope| {
        for (qos, count) in (1..).zip(&counts) {
            let (mut writer, topic, done) = (broker.client(&format!("writer{qos}")), topic(qos), &done);
            scope.spawn(move || {
                while !done.load(SeqCst) && count.load(SeqCst) < 2000 {
                    assert_eq!(writer.publish(&topic, count.load(SeqCst).to_string(), qos), 0);
                    count.fetch_add(1, SeqCst);
                }
            });
        }
        broker.until("some load", || counts.iter().all(|count| count.load(SeqCst) > 150));
        let before = [1, 2].map(|qos| (topic(qos), counts[usize::from(qos) - 1].load(SeqCst)));
        let (success, output) = try_sh(broker, "mast backup backup");
        done.store(true, SeqCst);
        assert!(success, "{output}");
        before
    })
}

/// The messages before the one with the payload `end`.
fn until_end(client: &mut Client) -> Vec<ReceivedPublish> {
    std::iter::repeat_with(|| client.message()).take_while(|message| message.text() != "end").collect()
}

/// Checks that each topic counts up from 0, and returns the number of messages of each.
fn counted(client: &str, messages: &[ReceivedPublish]) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for message in messages {
        let next: &mut usize = counts.entry(message.topic.clone()).or_default();
        assert_eq!(message.text(), next.to_string(), "{client}, {}", message.topic);
        *next += 1;
    }
    counts
}

#[test]
fn a_backup_taken_under_load_restores_from_a_node_to_a_cluster_and_back() {
    let node = Broker::start();
    let readers = [("all", "t/#", 2), ("lower", "t/+/+", 1), ("worker", "$share/g/t/#", 1)];
    for (client, filter, qos) in readers {
        let mut client = Connect::v5(client).persistent().open(&node);
        assert_eq!(client.subscribe(filter, qos), qos);
        client.disconnect();
    }
    sh(&node, "mast ban add --client-id banned");
    node.client("writer").retain("state", "on", 1);
    let first = back_up_under_load(&node, "node");

    let servers = Servers::start(1);
    let cluster = restore(&node, stopped(&edge_config(&servers, "")));
    subscribe_and_leave(&cluster, "late", "t/#");
    let second = back_up_under_load(&cluster, "cluster");

    let mut back = restore(&cluster, stopped(""));
    back.restart();
    back.client("writer").publish("t/x/end", "end", 1);
    for (client, _, qos) in readers.into_iter().chain([("late", "", 1)]) {
        let messages = until_end(&mut Connect::v5(client).persistent().open(&back));
        let counts = counted(client, &messages);
        let acknowledged =
            if client == "late" { second.to_vec() } else { [first.clone(), second.clone()].concat() };
        assert_eq!(counts.len(), acknowledged.len(), "{client}: {counts:?}");
        assert!(
            acknowledged.iter().all(|(topic, count)| counts[topic] >= *count),
            "{client}: {counts:?} {acknowledged:?}"
        );
        assert!(messages.iter().all(|m| m.qos == qos.min(if m.topic.ends_with('2') { 2 } else { 1 })));
    }
    let mut reader = back.client("reader");
    reader.subscribe("state", 1);
    assert_eq!(reader.message().text(), "on");
    assert_eq!(Connect::v5("banned").attempt(&back).1.reason(), 0x8A);
    assert_eq!(back.metric_sum("mast_dropped_total"), 0.0);
}

#[test]
fn sessions_resume_where_they_stopped_after_each_restore() {
    let servers = [Servers::start(1), Servers::start(1)];
    let configs = [0, 1].map(|ix| edge_config(&servers[ix], "trim_interval = '1s'"));
    let mut broker = Broker::start();
    let resume = |broker: &Broker, client: &str| {
        Connect::v5(client).persistent().prop(Property::ReceiveMaximum(1)).open(broker)
    };
    let steps = [("fast", "t/#", 40), ("slow", "+/+", 3), ("worker", "$share/g/t/+", 10)];
    steps.iter().for_each(|(client, filter, _)| subscribe_and_leave(&broker, client, filter));
    let (mut received, mut published) = ([vec![], vec![], vec![]], 0);
    for config in [&configs[0], &configs[1], "", ""] {
        publish_many(&mut broker.client("writer"), 300, |n, id| {
            publish(&format!("t/{}", n % 5), id, &((published + n) / 5).to_string())
        });
        published += 300;
        let mut unacknowledged = Vec::new();
        for ((client, _, count), received) in steps.iter().zip(&mut received) {
            let mut client = resume(&broker, client);
            received.extend(client.messages(*count));
            unacknowledged.push(client.expect_publish());
            client.disconnect();
        }
        if std::fs::read_to_string(broker.dir().join("mast.toml")).is_ok_and(|text| text.contains("edge")) {
            broker.until("a trimmed log", || logged(&Api::bootstrap(&broker)) < 60);
        }
        // A clean shutdown stores every cursor.
        broker.restart();
        sh(&broker, "mast backup backup");
        broker = restore(&broker, stopped(config));
        for (((client, ..), sent), received) in steps.iter().zip(unacknowledged).zip(&mut received) {
            let mut session = resume(&broker, client);
            let again = session.message();
            if *client != "worker" {
                assert_eq!((&again.topic, again.text(), again.id), (&sent.topic, sent.text(), sent.id));
                assert!(again.dup, "{again:?}");
            }
            received.push(again);
            session.expect_publish();
            session.disconnect();
        }
    }
    broker.client("writer").publish("t/end", "end", 1);
    for ((client, ..), mut received) in steps.into_iter().zip(received) {
        received.extend(until_end(&mut resume(&broker, client)));
        if client == "worker" {
            // An unacknowledged QoS 1 message is sent to its member again, and also returns to the group.
            let (mut seen, before) = (BTreeSet::new(), received.len());
            received.retain(|message| seen.insert((message.topic.clone(), message.payload.clone())));
            assert!(before - received.len() <= 8, "{before} messages");
        }
        assert_eq!(Vec::from_iter(counted(client, &received).into_values()), [published / 5; 5], "{client}");
    }
}

fn tenant_client(broker: &Broker, port: u16, client: &str) -> Client {
    Connect::v5(client)
        .persistent()
        .open_on(std::net::TcpStream::connect(broker.at(port)).expect("a listener"))
}

/// Gives each tenant a user, a retained message and a queued one, all marked with `mark`.
fn fill_tenants(broker: &Broker, mark: &str) {
    for (port, tenant) in [(18831, "acme"), (18832, "bolt")] {
        let mut device = tenant_client(broker, port, &format!("{tenant}-device"));
        device.subscribe("t", 1);
        // Lets the subscription's retained scan finish. A restore would repeat it, and find the later message.
        device.assert_quiet();
        device.disconnect();
        tenant_client(broker, port, "writer").retain("t", format!("{tenant}-{mark}"), 1);
        sh(broker, &format!("mast ban add --tenant {tenant} --client-id {tenant}-{mark}"));
    }
}

#[test]
fn a_tenants_backup_neither_contains_nor_changes_another_tenant() {
    let servers = [Servers::start(1), Servers::start(1)];
    let [one, other] = [0, 1].map(|ix| edge_config(&servers[ix], TENANTS));
    for (from, to, running) in [(TENANTS, &*one, "stop these edges"), (&*other, TENANTS, "in use")] {
        let (source, mut target) = (Broker::with(from), Broker::with(to));
        fill_tenants(&source, "source");
        fill_tenants(&target, "target");
        sh(&source, "mast backup --tenant acme backup; grep -q acme-source backup");
        assert_eq!(sh(&source, "grep -c bolt backup || true"), "0\n");
        assert_contains(&try_sh(&source, "mast backup --tenant none other").1, &["no such tenant"]);
        assert!(!source.dir().join("other").exists());

        let restore = format!("{RESTORE} {}/backup", source.dir().display());
        assert_contains(&try_sh(&target, &format!("{restore} --force")).1, &[running, "nothing was written"]);
        assert!(target.terminate().success());
        assert_contains(
            &try_sh(&target, &restore).1,
            &["--force deletes all data of tenant acme", "nothing was written"],
        );
        sh(&target, &format!("{restore} --force"));
        target.launch();
        for (port, tenant, mark) in [(18831, "acme", "acme-source"), (18832, "bolt", "bolt-target")] {
            let mut device = tenant_client(&target, port, &format!("{tenant}-device"));
            assert_eq!(device.message().text(), mark);
            device.subscribe("#", 1);
            assert_eq!(device.message().text(), mark);
            device.assert_quiet();
            let bans = sh(&target, "mast ban list");
            assert_eq!(
                (bans.matches(&format!("{tenant}-")).count(), bans.contains(mark)),
                (1, true),
                "{bans}"
            );
        }
    }
}

#[test]
fn a_bad_backup_is_refused_before_anything_is_written() {
    let source = Broker::start();
    subscribe_and_leave(&source, "device", "t");
    source.client("writer").retain("t", "payload", 1);
    sh(&source, "mast backup backup; test $(stat -c %a backup) = 600");
    assert_contains(&try_sh(&source, "mast backup backup").1, &["--force"]);
    let good = std::fs::read(source.dir().join("backup")).expect("a backup");
    let changed = |at: usize| {
        let mut bytes = good.clone();
        bytes[at] ^= 0x10;
        bytes
    };
    let mut cases = vec![
        (b"listener 1883\n".to_vec(), "not a mast backup"),
        (b"\x1f\x8b\x08\0\0\0\0\0\0\x03".to_vec(), "unpack it with `gzip -d`"),
        (changed(9), "use a newer mast"),
        ([&good[..], b"x"].concat(), "corrupt"),
    ];
    for at in (12..good.len()).step_by(good.len() / 15).chain([good.len() - 1]) {
        cases.extend([(good[..at].to_vec(), "truncated"), (changed(at), "")]);
    }
    let target = stopped("");
    for (bytes, expected) in cases {
        std::fs::write(target.dir().join("bad"), bytes).expect("a writable directory");
        let (success, output) = try_sh(&target, &format!("{RESTORE} bad"));
        assert!(!success && !target.data_dir().exists(), "{output}");
        assert_contains(&output, &[expected, "nothing was written"]);
    }
}

#[test]
fn the_help_of_restore_lists_only_flags_that_affect_it() {
    let help = sh(&Broker::start(), "mast restore --help");
    assert_contains(&help, &["--force", "--data-dir", "--role", "--join"]);
    assert!(!help.contains("--record") && !help.contains("--port"), "{help}");
}

#[test]
fn a_stopped_node_can_be_backed_up_and_restoring_over_data_requires_force() {
    let mut broker = Broker::start();
    subscribe_and_leave(&broker, "device", "t");
    broker.client("writer").publish("t", "kept", 1);
    assert_contains(&try_sh(&broker, "mast backup --data-dir data backup").1, &["in use", "omit --data-dir"]);
    broker.kill();
    sh(&broker, "mast backup --data-dir data - 2>/dev/null >backup");
    assert_contains(&sh(&broker, "mast restore --check backup"), &["valid backup of all tenants"]);
    broker.launch();
    broker.client("writer").retain("t", "replaced", 1);
    assert!(broker.terminate().success());
    assert_contains(
        &try_sh(&broker, &format!("{RESTORE} backup")).1,
        &["--force deletes all data of every tenant", "nothing was written"],
    );
    sh(&broker, &format!("{RESTORE} backup --force"));
    broker.launch();
    let mut device = Connect::v5("device").persistent().open(&broker);
    assert_eq!(device.message().text(), "kept");
    device.subscribe("t", 1);
    device.assert_quiet();
}

#[test]
fn a_restored_rotation_continues_if_another_tenant_has_a_user_of_the_same_name() {
    const CREATE: &str = "mast tenant create acme; echo old | mast user create -t acme ann";
    let source = Broker::start();
    sh(&source, &format!("{CREATE}; echo new | mast user rotate -t acme ann; mast backup -t acme backup"));
    let servers = Servers::start(1);
    for (config, has_tenant) in
        [(String::new(), false), (String::new(), true), (edge_config(&servers, ""), false)]
    {
        let mut target = Broker::with(&config);
        sh(&target, "mast tenant create bolt; echo other | mast user create -t bolt ann");
        if has_tenant {
            sh(&target, CREATE);
        }
        assert!(target.terminate().success());
        sh(&target, &format!("{RESTORE} --force {}/backup", source.dir().display()));
        target.launch();
        assert_eq!(
            ["old", "new", "other"].map(|password| login(&target, "acme:ann", password)),
            [0, 0, 0x86]
        );
        assert_eq!(login(&target, "ann", "other"), 0);
        sh(&target, "mast user rotate -t acme ann --finish");
        assert_eq!(["old", "new"].map(|password| login(&target, "acme:ann", password)), [0x86, 0]);
    }
}
