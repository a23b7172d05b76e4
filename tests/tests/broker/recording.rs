//! Recordings of a broker (`mast --record`) and their replay.

use mast_tests::recorded::{recorded, recordings, small};
use mast_tests::{Broker, Connect, broker::binary};
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

/// What must be in no recording.
const SECRETS: [&str; 4] = ["pass-word-of-ann", "last-words-of-ann", "payload-of-ann", "$argon2"];

fn replay(file: &Path, arguments: &[&str]) -> Output {
    Command::new(binary()).arg("replay").arg(file).args(arguments).output().expect("mast runs")
}

fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[test]
fn a_broker_s_life_is_the_same_when_it_is_played_again_and_no_secret_is_in_its_recording() {
    let mut broker = recorded(60, "[node]\nshards = 1\n");
    let files = recordings(&broker);
    assert_eq!(files.len(), 1);
    let played = replay(&files[0], &[]);
    let report = said(&played);
    assert!(played.status.success(), "{report}");
    assert!(report.contains("\nidentical: ") && report.contains("end: the broker was stopped"), "{report}");
    assert!(report.contains("connections 10,"), "{report}");
    let bytes = fs::read(&files[0]).expect("the recording");
    for secret in SECRETS {
        assert!(!bytes.windows(secret.len()).any(|w| w == secret.as_bytes()), "{secret} is in the recording");
    }
    assert!(bytes.windows(8).any(|w| w == b"listener"), "client ids are in it");

    let trace = said(&replay(&files[0], &["--trace"]));
    for line in
        ["client \"away\" of user \"ann\"", "> Publish \"t/59/x\" QoS 2", "< Publish \"t/kept\" QoS 1"]
    {
        assert!(trace.contains(line), "{line} is not in {trace}");
    }
    let early = said(&replay(&files[0], &["--until", "0.0"]));
    assert!(early.contains("end: --until") && !early.contains("received"), "{early}");

    // A life that begins with what the store holds, and ends in a crash.
    broker.launch();
    let mut away = Connect::v5("away").login("ann", "pass-word-of-ann").lasting().open(&broker);
    assert!(away.publish("t/1/x", "payload-of-ann", 2) < 0x80);
    assert_eq!(away.messages(1).len(), 1);
    broker.until("what came so far to be in the recording", || {
        let report = said(&replay(&recordings(&broker)[1], &[]));
        report.contains("connections 1,") && report.contains("received ")
    });
    broker.kill();
    let files = recordings(&broker);
    assert_eq!(files.len(), 2, "the first one is kept");
    let report = said(&replay(&files[1], &[]));
    assert!(report.contains("\nidentical: ") && report.contains("end: no end marker"), "{report}");
    assert!(report.contains("restored ") && report.contains("connections 1,"), "{report}");
}

#[test]
fn each_of_two_shards_is_played_by_itself_and_payloads_are_there_if_they_are_wanted() {
    let broker = recorded(60, "payloads = true\n[node]\nshards = 2\n");
    let files = recordings(&broker);
    assert_eq!(files.len(), 2);
    let mut all = Vec::new();
    for file in &files {
        let played = replay(file, &[]);
        let report = said(&played);
        assert!(played.status.success() && report.contains("\nidentical: "), "{report}");
        assert!(report.contains("from shards "), "{report}");
        all.extend(fs::read(file).expect("the recording"));
    }
    let has = |text: &str| all.windows(text.len()).any(|w| w == text.as_bytes());
    assert!(has("payload-of-ann") && !has("pass-word-of-ann") && !has("$argon2"));
}

#[test]
fn a_full_recording_ends_and_the_broker_goes_on() {
    let broker = recorded(60, "payloads = true\nmax_bytes = \"1MiB\"\n[node]\nshards = 8\n");
    let files = recordings(&broker);
    let size: u64 = files.iter().map(|f| f.metadata().expect("a file").len()).sum();
    assert!(size <= 1 << 20, "{size}");
    assert!(broker.log().contains("the recording is full"), "{}", broker.log());
    let reports: Vec<String> = files.iter().map(|f| said(&replay(f, &[]))).collect();
    assert!(reports.iter().all(|r| r.contains("\nidentical: ")), "{reports:?}");
    assert!(reports.iter().any(|r| r.contains("end: the recording was full")), "{reports:?}");
}

#[test]
fn a_load_is_played_again_and_damage_ends_the_replay_where_it_stands() {
    let mut broker = Broker::prepared();
    broker.configure("[record]\ndir = \"{dir}/rec\"\n[node]\nshards = 2\n");
    broker.launch();
    let host = broker.address().ip().to_string();
    for qos in ["0", "1"] {
        let load =
            ["bench", "-h", &host, "--publishers", "4", "--subscribers", "4", "--duration", "1", "-q", qos];
        let output = Command::new(binary()).args(load).output().expect("mast runs");
        assert!(output.status.success(), "{}", said(&output));
    }
    assert!(broker.terminate().success());
    let files = recordings(&broker);
    for file in &files {
        let played = replay(file, &[]);
        assert!(played.status.success() && said(&played).contains("\nidentical: "), "{}", said(&played));
    }
    let whole = fs::read(&files[0]).expect("the recording");
    let part = broker.dir().join("part");
    for cut in [0, 5, 40, whole.len() / 3, whole.len() - 1] {
        fs::write(&part, &whole[..cut]).expect("written");
        let report = said(&replay(&part, &[]));
        let told = ["not a mast recording", "before its first step", "the file is cut off", "no end marker"];
        assert!(told.iter().any(|t| report.contains(t)), "cut at {cut}: {report}");
        assert!(cut < 1000 || report.contains("\nidentical: "), "cut at {cut}: {report}");
        let mut damaged = whole.clone();
        damaged[cut] ^= 1;
        fs::write(&part, &damaged).expect("written");
        let report = said(&replay(&part, &[]));
        let told =
            ["not a mast recording", "before its first step", "the file is damaged", "the file is cut off"];
        assert!(told.iter().any(|t| report.contains(t)), "damaged at {cut}: {report}");
    }
}

/// It was made by an earlier version: what matters is that it can be read.
#[test]
fn a_recording_of_an_earlier_version_is_read() {
    let report = said(&replay(&small(), &["--trace"]));
    assert!(report.contains("end: the broker was stopped"), "{report}");
    assert!(report.contains("> Publish \"t/2/x\" QoS 2"), "{report}");
}
