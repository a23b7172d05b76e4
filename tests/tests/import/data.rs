//! Importing stored data that Mosquitto wrote, or that follows its formats.

use crate::import::cases::{IMPORT, import_and_start};
use crate::import::differential::{HASH, SALT};
use crate::support::{assert_contains, publish, publish_many, sh, try_sh};
use mast_core::codec::{AckKind, PacketType};
use mast_tests::client::Out;
use mast_tests::mosquitto::Mosquitto;
use mast_tests::{Broker, Connect, Property, SubOptions};
use serde_json::json;

/// Copies Mosquitto's directory to `case`, with the broker's address in place of its own.
pub fn take_over(original: &Mosquitto) -> Broker {
    let broker = Broker::prepared();
    let (dir, ip) = (original.dir().display(), original.ip());
    sh(
        &broker,
        &format!(
            "cp -r {dir} case; sed -i 's/^listener 1883 {ip}$/listener 1883 '$HOST/ case/mosquitto.conf"
        ),
    );
    broker
}

#[test]
fn imported_sessions_keep_their_queues_properties_and_unfinished_exchanges() {
    let hub = Mosquitto::with("allow_anonymous true");
    let mut collector = hub.open(&Connect::v5("collector"));
    collector.subscribe("up/#", 1);
    let bridge = "connection up\naddress {ip}:1\ntopic up/# out 1\nnotifications false";
    let mut original = Mosquitto::with(&format!(
        "allow_anonymous true\npersistence true\nmax_queued_messages 2000\n{bridge}"
    ));
    let [reader, exact, sender] = ["reader", "exact", "sender"].map(|id| Connect::v5(id).persistent());
    let mut client = original.open(&reader);
    client.subscribe_all(
        &[("bulk/#", SubOptions::new(mast_tests::client::qos(2)))],
        &[Property::SubscriptionId(9)],
    );
    client.disconnect();

    let mut writer = original.open(&Connect::v5("writer"));
    let props =
        [Property::ContentType("text"), Property::UserProperty("k", "v"), Property::MessageExpiry(5000)];
    writer.publish_out(&Out {
        topic: "bulk/first",
        payload: b"first",
        qos: 1,
        retain: true,
        dup: false,
        id: 0,
        props: &props,
    });
    publish_many(&mut writer, 1200, |n, id| publish("bulk/n", id, &n.to_string()));
    publish_many(&mut writer, 30, |n, id| publish("up/n", id, &n.to_string()));
    let mut client = original.open(&exact);
    client.subscribe("exact", 2);
    let ids = ["confirmed", "sent"].map(|payload| {
        writer.publish("exact", payload, 2);
        client.expect_publish().id
    });
    client.ack(AckKind::PubRec, ids[0]);
    client.expect(PacketType::PubRel);
    let mut pending = original.open(&sender);
    let unreleased = pending.send_publish(&Out {
        topic: "bulk/last",
        payload: b"last",
        qos: 2,
        retain: false,
        dup: false,
        id: 0,
        props: &[],
    });
    pending.expect(PacketType::PubRec);
    original.stop();

    let mut broker = take_over(&original);
    sh(&broker, &format!("sed -i 's/^address.*/address {}/' case/mosquitto.conf", hub.ip()));
    assert_contains(
        &import_and_start(&mut broker, 0),
        &["sessions: 4, subscriptions: 3, queued messages: 1233, retained messages: 1"],
    );
    assert!(collector.messages(30).iter().map(|message| message.text()).eq((0..30).map(|n| n.to_string())));

    broker.crash();
    let mut pending = sender.open(&broker);
    pending.ack(AckKind::PubRel, unreleased);
    pending.expect_ack(PacketType::PubComp, unreleased, 0);
    let mut client = reader.open(&broker);
    let first = client.message();
    assert_eq!((first.props.content_type.as_deref(), &*first.props.sub_ids), (Some("text"), &[9][..]));
    assert!(
        first.props.user == [("k".into(), "v".into())] && first.props.expiry.is_some_and(|secs| secs > 4000),
        "{first:?}"
    );
    let expected = (0..1200).map(|n| n.to_string()).chain(["last".into()]);
    assert!(client.messages(1201).iter().map(|message| message.text()).eq(expected));
    client.assert_quiet();

    let mut client = exact.open(&broker);
    client.expect_ack(PacketType::PubRel, ids[0], 0);
    let again = client.expect_publish();
    assert_eq!((again.id, again.dup, again.text()), (ids[1], true, "sent"));
    client.assert_quiet();
}

/// Retains messages as `ann` and `eve`, replaces the file `rules` with `later`, and imports the result.
fn assert_revoked_messages_are_left_out(options: &str, earlier: &str, later: &str) {
    let mut original = Mosquitto::prepared(&format!("persistence true\n{options}"));
    let passwords = format!("ann:$7$101${SALT}${HASH}\neve:$7$101${SALT}${HASH}\n");
    std::fs::write(original.dir().join("users"), passwords).expect("a file");
    std::fs::write(original.dir().join("rules"), earlier).expect("a file");
    original.launch();
    for name in ["ann", "eve"] {
        original.open(&Connect::v5(name).login(name, "pw")).retain(&format!("cmd/{name}"), "open", 1);
    }
    original.stop();

    let both = ["cmd/ann", "cmd/eve"];
    for (rules, option, exit_code, expected) in [
        (earlier, "", 0, &both[..]),
        (later, "", 3, &both[..1]),
        (later, "check_retain_source false", 0, &both[..]),
    ] {
        let mut broker = take_over(&original);
        broker.write("case/rules", rules);
        sh(&broker, &format!("echo '{option}' >> case/mosquitto.conf"));
        let report = import_and_start(&mut broker, exit_code);
        assert_eq!(report.contains("(check_retain_source): 1"), exit_code == 3, "{report}");
        let mut reader = Connect::v5("reader").login("ann", "pw").open(&broker);
        assert_eq!(reader.subscribe("cmd/#", 1), 1);
        let mut topics =
            Vec::from_iter(reader.messages(expected.len()).into_iter().map(|message| message.topic));
        topics.sort();
        assert_eq!(topics, expected);
        reader.assert_quiet();
    }
}

#[test]
fn a_retained_message_is_left_out_if_the_acl_file_now_denies_its_publisher() {
    let ann = "user ann\ntopic cmd/#\n";
    assert_revoked_messages_are_left_out(
        "password_file users\nacl_file rules",
        &format!("{ann}pattern write cmd/%c\n"),
        ann,
    );
}

#[test]
fn a_retained_message_is_left_out_if_dynamic_security_now_denies_its_publisher() {
    let file = |role_of_eve: &str| {
        let clients = [("ann", "writer"), ("eve", role_of_eve)].map(|(name, role)| {
            json!({ "username": name, "password": HASH, "salt": SALT, "iterations": 101, "roles": [{ "rolename": role }] })
        });
        let acl = json!({ "acltype": "publishClientSend", "topic": "cmd/#", "allow": true });
        let roles = json!([{ "rolename": "writer", "acls": [acl] }, { "rolename": "guest", "acls": [] }]);
        let defaults = json!({ "publishClientSend": false, "publishClientReceive": true, "subscribe": true });
        json!({ "defaultACLAccess": defaults, "clients": clients, "roles": roles }).to_string()
    };
    assert_revoked_messages_are_left_out(
        &format!("plugin {}\nplugin_opt_config_file rules", Mosquitto::dynamic_security().display()),
        &file("writer"),
        &file("guest"),
    );
}

const SQLITE: &str = r#"
import sqlite3
db = sqlite3.connect("mosquitto.sqlite3")
db.executescript("""
CREATE TABLE version_info (component TEXT NOT NULL, major INTEGER NOT NULL, minor INTEGER NOT NULL, patch INTEGER NOT NULL);
CREATE TABLE base_msgs (store_id INT64 PRIMARY KEY, expiry_time INT64, topic STRING NOT NULL, payload BLOB, qos INTEGER, retain INTEGER, properties STRING,
    source_id STRING, source_username STRING, source_port INTEGER);
CREATE TABLE retains (topic STRING PRIMARY KEY, store_id INT64);
CREATE TABLE clients (client_id TEXT PRIMARY KEY, username TEXT, session_expiry_time INT64, session_expiry_interval INT);
CREATE TABLE subscriptions (client_id TEXT NOT NULL, topic TEXT NOT NULL, subscription_options INTEGER, subscription_identifier INTEGER);
CREATE TABLE client_msgs (client_id TEXT NOT NULL, store_id INT64, direction INTEGER, mid INTEGER, qos INTEGER, state INTEGER);
INSERT INTO version_info VALUES ('database_schema', 1, 1, 0);
INSERT INTO base_msgs VALUES (5, 0, '42', x'00ff', 1, 1, '[{"identifier": "correlation-data", "value": "0A0b"}]', '7', NULL, 1883),
    (6, 1, '42', x'01', 1, 0, NULL, NULL, NULL, 0);
INSERT INTO retains VALUES ('42', 5);
INSERT INTO clients VALUES ('old', NULL, 1, 60), ('kept', NULL, 0, -1);
INSERT INTO subscriptions VALUES ('kept', '+', 1, 0), ('kept', '$share/g/jobs/#', 1, 0);
INSERT INTO client_msgs VALUES ('kept', 5, 1, 1, 1, 11), ('kept', 6, 1, 2, 1, 11);
""")
"#;

#[test]
fn the_sqlite_database_of_mosquitto_2_1_is_imported() {
    let mut broker = Broker::prepared();
    broker.write("create.py", SQLITE);
    sh(&broker, "mkdir case; cd case; python3 ../create.py
        printf 'listener 1883 %s\\nallow_anonymous true\\nglobal_plugin /lib/mosquitto_persist_sqlite.so\\n' $HOST > mosquitto.conf");
    let report = import_and_start(&mut broker, 0);
    assert_contains(
        &report,
        &[
            "sessions: 1, subscriptions: 2, queued messages: 1, retained messages: 1",
            "expired messages: 1",
            "expired sessions: 1",
        ],
    );
    broker.restart();
    broker.client("").publish("jobs/1", "job", 1);
    let mut client = Connect::v5("kept").persistent().open(&broker);
    let mut messages = client.messages(2);
    messages.sort_by_key(|message| message.topic.clone());
    assert_eq!(messages.pop().expect("two").text(), "job");
    let message = messages.remove(0);
    assert_eq!(
        (&*message.topic, message.payload, message.props.correlation),
        ("42", vec![0, 0xff], Some(vec![10, 11]))
    );
    client.assert_quiet();
}

#[test]
fn a_version_5_database_is_imported_and_a_truncated_one_is_refused() {
    let path = mast_tests::broker::workspace().join("tests/fixtures/mosquitto/07-database/data/mosquitto.db");
    let v6 = std::fs::read(path).expect("the fixture");
    // Version 5 lacks the client's port, padding and user name.
    let client = 0x15b;
    let v5 = [
        &v6[..22],
        &[5],
        &v6[23..client + 7],
        &[22],
        &v6[client + 8..client + 24],
        b"logger",
        &v6[client + 42..],
    ]
    .concat();
    let broker = Broker::prepared();
    sh(&broker, "mkdir case; echo persistence true > case/mosquitto.conf");
    for (bytes, expected) in
        [(&v5[..v5.len() - 3], "cut off at byte"), (&v5, "sessions: 1, subscriptions: 1, queued messages: 3")]
    {
        std::fs::write(broker.dir().join("case/mosquitto.db"), bytes).expect("a file");
        let (success, report) = try_sh(&broker, &format!("cd case; {IMPORT}"));
        assert_contains(&report, &[expected]);
        assert_eq!((success, broker.dir().join("out").exists()), (bytes == v5, bytes == v5));
    }
}

#[test]
fn the_import_asks_for_a_decision_if_mosquitto_is_running_or_its_data_is_missing() {
    let original = Mosquitto::with("persistence true\npid_file pid");
    let scratch = Broker::prepared();
    let dry_run = |script: &str| {
        let (success, report) =
            try_sh(&scratch, &format!("{script}; mast import mosquitto mosquitto.conf --dry-run"));
        assert!(!success, "{report}");
        report.split_once("Needs a decision").expect("decisions").1.to_owned()
    };
    assert_contains(&dry_run(&format!("cd {}", original.dir().display())), &["Mosquitto is running"]);
    let elsewhere = "printf 'persistence true\\npersistence_location gone/' > mosquitto.conf";
    assert_contains(&dry_run(elsewhere), &["gone/mosquitto.db", "directory does not exist"]);
}
