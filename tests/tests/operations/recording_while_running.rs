//! Recordings started while the broker runs, and ring recordings that keep only the newest data.

use mast_tests::broker::binary;
use mast_tests::recorded::{recordings, run_workload};
use mast_tests::{Api, Broker, Connect};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const PATH: &str = "/api/v1/recordings";

fn output_text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Replays a recording, asserts that the result is identical, and returns the report.
fn replay(file: &Path) -> String {
    let replayed = Command::new(binary()).arg("replay").arg(file).output().expect("mast runs");
    let report = output_text(&replayed);
    assert!(replayed.status.success() && report.contains("\nidentical: "), "{}: {report}", file.display());
    report
}

fn broker(config: &str) -> Broker {
    let mut broker = Broker::prepared();
    broker.add_user("ann", "pass-word-of-ann");
    broker.configure(&format!("[auth]\npassword_file = \"{{dir}}/users\"\n{config}"));
    broker.launch();
    broker
}

fn files(answer: &Value) -> Vec<PathBuf> {
    let dir = PathBuf::from(answer["directory"].as_str().expect("a directory"));
    let items = answer["items"].as_array().expect("a list");
    items.iter().map(|item| dir.join(item["name"].as_str().expect("a name"))).collect()
}

#[test]
fn a_recording_started_with_existing_sessions_replays_on_its_own() {
    let broker = broker("[node]\nshards = 2\n");
    let api = Api::bootstrap(&broker);
    let login = |connect: Connect| connect.login("ann", "pass-word-of-ann");
    // Before recording, create sessions, queued messages, a retained message and unfinished QoS exchanges.
    let mut offline = login(Connect::v5("absent")).persistent().open(&broker);
    assert!(offline.subscribe("before/#", 2) < 0x80);
    offline.disconnect();
    let mut early = login(Connect::v311("early")).open(&broker);
    assert!(early.subscribe("before/#", 1) < 0x80);
    let mut publisher = login(Connect::v5("before")).open(&broker);
    for n in 0..100 {
        assert!(publisher.publish(&format!("before/{n}"), format!("payload-of-ann {n}"), 1 + n % 2) < 0x80);
    }
    publisher.retain("before/kept", "payload-of-ann", 1);

    let started = files(&api.post(PATH, &json!({})).ok());
    assert_eq!(started.len(), 2, "one for each shard");
    api.post(PATH, &json!({})).is(409, "runs");
    assert_eq!(early.messages(101).len(), 101);
    let mut offline = login(Connect::v5("absent")).persistent().open(&broker);
    assert_eq!(offline.messages(101).len(), 101);
    assert!(publisher.publish("before/last", "payload-of-ann", 2) < 0x80);
    assert_eq!(
        (early.message().topic, offline.message().topic),
        ("before/last".into(), "before/last".into())
    );
    drop((early, offline));
    run_workload(&broker, 60);
    api.delete(PATH).ok();
    let listed = api.get(PATH).ok();
    assert!(listed["items"].as_array().is_some_and(|all| all.iter().all(|item| item["runs"] == false)));
    let mut connections = 0;
    for file in &started {
        let report = replay(file);
        assert!(report.contains("end: the recording was stopped"), "{report}");
        connections += report.matches("connections ").count();
        let bytes = fs::read(file).expect("the recording");
        for secret in ["pass-word-of-ann", "last-words-of-ann", "payload-of-ann", "$argon2"] {
            assert!(
                !bytes.windows(secret.len()).any(|w| w == secret.as_bytes()),
                "{secret} is in the recording"
            );
        }
    }
    assert!(connections > 0);
    let trace = |file| {
        let traced =
            Command::new(binary()).arg("replay").arg(file).arg("--trace").output().expect("mast runs");
        output_text(&traced)
    };
    let traces: String = started.iter().map(trace).collect();
    assert!(traces.contains("already connected: client \"early\", MQTT 3.1.1"), "{traces}");
    // The broker keeps running and can be recorded again.
    let again = files(&api.post(PATH, &json!({ "seconds": 1 })).ok());
    broker.until("the recording to end by itself", || {
        api.get(PATH).ok()["items"].as_array().is_some_and(|all| all.iter().all(|item| item["runs"] == false))
    });
    again.iter().for_each(|file| drop(replay(file)));
}

#[test]
fn a_tenant_recording_contains_only_that_tenants_payloads() {
    let listeners: String = [("acme", 1884), ("globex", 1885)]
        .map(|(name, port)| {
            format!("[listener.{name}]\nbind = [\"{{ip}}\"]\nport = {port}\ntenant = \"{name}\"\nallow_anonymous = true\n")
        })
        .concat();
    let broker = Broker::with(&format!("[node]\nshards = 1\n[tenant.acme]\n[tenant.globex]\n{listeners}"));
    let api = Api::bootstrap(&broker);
    let mut clients = [("acme", 1884), ("globex", 1885)].map(|(name, port)| {
        let mut client = Connect::v5("c").open_on(mast_tests::ws::tcp(broker.at(port)));
        assert!(client.subscribe("t", 1) < 0x80);
        assert!(client.publish("t", format!("early words of {name}"), 1) < 0x80);
        assert_eq!(client.message().text(), format!("early words of {name}"));
        (name, client)
    });
    let wanted = json!({ "tenant": "acme", "client": "c", "payloads": true });
    let started = files(&api.post(PATH, &wanted).ok());
    for (name, client) in &mut clients {
        assert!(client.publish("t", format!("late words of {name}"), 2) < 0x80);
        assert_eq!(client.message().text(), format!("late words of {name}"));
    }
    assert!(api.run(&["record", "list"]).contains("true"), "the recording is running");
    api.run(&["record", "stop"]);
    replay(&started[0]);
    let bytes = fs::read(&started[0]).expect("the recording");
    let has = |text: &str| bytes.windows(text.len()).any(|w| w == text.as_bytes());
    assert!(has("late words of acme") && !has("words of globex"));

    api.for_tenant("acme").post(PATH, &json!({ "tenant": "acme" })).is(403, "scope");
    api.post(PATH, &json!({ "tenant": "nobody" })).is(404, "missing");
    api.post(PATH, &json!({ "client": "c" })).is(422, "invalid");
    api.post(PATH, &json!({ "seconds": 0 })).is(422, "invalid");
}

#[test]
fn a_ring_recording_keeps_the_newest_data_even_after_a_kill() {
    let mut broker = broker(
        "[record]\ndir = \"{dir}/rec\"\nring = true\npayloads = true\nmax_bytes = \"4MiB\"\n[node]\nshards = 1\n",
    );
    let mut client = Connect::v5("c").login("ann", "pass-word-of-ann").open(&broker);
    assert!(client.subscribe("t", 1) < 0x80);
    let first = recordings(&broker);
    let mut sent = 0;
    let mut send = |client: &mut mast_tests::Client| {
        let text = format!("{sent} {}", "z".repeat(4000));
        sent += 1;
        assert!(client.publish("t", text.clone(), 1) < 0x80);
        assert_eq!(client.message().text(), text);
    };
    broker.until("the oldest file to be deleted", || {
        send(&mut client);
        !first[0].exists()
    });
    // The newest data is flushed to the file within a second.
    let text = "the last word";
    assert!(client.publish("t", text, 1) < 0x80);
    let has = |file: &PathBuf| {
        fs::read(file).is_ok_and(|bytes| bytes.windows(text.len()).any(|w| w == text.as_bytes()))
    };
    broker.until("the last message to be written", || recordings(&broker).iter().any(has));
    broker.kill();
    let kept = recordings(&broker);
    assert!((2..=4).contains(&kept.len()), "{kept:?}");
    let size: u64 = kept.iter().map(|f| f.metadata().expect("a file").len()).sum();
    assert!(size <= 5 << 20, "{size}");
    let reports: Vec<String> = kept.iter().map(|file| replay(file)).collect();
    assert_eq!(
        reports.iter().filter(|r| r.contains("end: continued in the next file")).count(),
        kept.len() - 1
    );
}
