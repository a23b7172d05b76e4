//! Produces recordings (`mast --record`) of a workload that uses the main MQTT features.

use std::{fs, path::PathBuf};

use crate::{
    broker::{Broker, workspace},
    connect::Connect,
};

/// Returns the path of the committed recording, which every later version must be able to read.
pub fn committed_recording() -> PathBuf {
    workspace().join("tests/recordings/small.mastrec")
}

/// Returns the recording files of `broker`, one per shard and start, sorted by name.
///
/// # Panics
///
/// If the recording directory does not exist.
pub fn recordings(broker: &Broker) -> Vec<PathBuf> {
    let files = fs::read_dir(broker.dir().join("rec")).expect("the recordings").flatten().map(|f| f.path());
    let mut files: Vec<_> = files.collect();
    files.sort();
    files
}

/// Runs password-authenticated clients that use every QoS, persistent sessions, shared subscriptions, retained messages
/// and wills. `messages` sets the number of publishes per flow.
///
/// # Panics
///
/// If the broker does not behave as the clients expect.
pub fn run_workload(broker: &Broker, messages: usize) {
    let login = |connect: Connect| connect.login("ann", "pass-word-of-ann");
    let payload = |n: usize| format!("payload-of-ann {n} \u{20ac} {}", "z".repeat(n * 40));
    let mut offline = login(Connect::v5("away")).persistent().open(broker);
    assert!(offline.subscribe("t/+/x", 2) < 0x80);
    offline.disconnect();
    let mut listener = login(Connect::v311("listener")).open(broker);
    assert!(listener.subscribe("t/#", 1) < 0x80);
    assert!(listener.subscribe("wills/#", 1) < 0x80);
    let mut workers: Vec<_> =
        ["w1", "w2"].map(|id| login(Connect::v5(id)).open(broker)).into_iter().collect();
    for worker in &mut workers {
        assert!(worker.subscribe("$share/workers/jobs/#", 1) < 0x80);
    }
    let with_will =
        login(Connect::v5("doomed")).will("wills/doomed", "last-words-of-ann", 1, true).open(broker);
    let mut publisher = login(Connect::v5("publisher")).open(broker);
    for n in 0..messages {
        let qos = (n % 3) as u8;
        assert!(publisher.publish(&format!("t/{n}/x"), payload(n), qos) < 0x80);
        assert!(publisher.publish("jobs/one", payload(n), qos) < 0x80);
    }
    publisher.retain("t/kept", payload(99), 1);
    // Reset the connection to trigger its will.
    with_will.reset();
    let got = listener.messages(messages + 2);
    assert_eq!(got.iter().filter(|m| m.topic == "wills/doomed").count(), 1);
    let mut late = login(Connect::v311("late")).open(broker);
    assert!(late.subscribe("t/kept", 1) < 0x80);
    assert_eq!(late.message().payload, payload(99).as_bytes());
    let mut offline = login(Connect::v5("away")).persistent().open(broker);
    let queued = (0..messages).filter(|n| n % 3 > 0).count();
    assert_eq!(offline.messages(queued).len(), queued);
    // Add a protocol error and a session takeover.
    let mut violator = login(Connect::v5("rude")).open(broker);
    violator.send_bytes(&login(Connect::v5("rude")).bytes());
    violator.expect_closed();
    let _other = login(Connect::v5("late")).open(broker);
}

/// Starts a recording broker with `config`, runs [`run_workload`] and stops the broker gracefully.
///
/// # Panics
///
/// If the broker does not behave as the clients expect.
pub fn record_workload(messages: usize, config: &str) -> Broker {
    let mut broker = Broker::prepared();
    broker.add_user("ann", "pass-word-of-ann");
    broker.configure(&format!(
        "[auth]\npassword_file = \"{{dir}}/users\"\n[record]\ndir = \"{{dir}}/rec\"\n{config}"
    ));
    broker.launch();
    run_workload(&broker, messages);
    assert!(broker.terminate().success());
    broker
}
