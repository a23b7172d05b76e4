//! Recordings of a broker (`mast --record`) and their replay.

use mast_tests::recorded::{committed_recording, record_workload, recordings};
use mast_tests::{Broker, Connect, broker::binary};
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

/// Strings that must not appear in a recording.
const SECRETS: [&str; 4] = ["pass-word-of-ann", "last-words-of-ann", "payload-of-ann", "$argon2"];

fn replay(file: &Path, arguments: &[&str]) -> Output {
    Command::new(binary()).arg("replay").arg(file).args(arguments).output().expect("mast runs")
}

fn output_text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[test]
fn a_recording_replays_identically_and_contains_no_secrets() {
    let mut broker = record_workload(60, "[node]\nshards = 1\n");
    let files = recordings(&broker);
    assert_eq!(files.len(), 1);
    let replayed = replay(&files[0], &[]);
    let report = output_text(&replayed);
    assert!(replayed.status.success(), "{report}");
    assert!(report.contains("\nidentical: ") && report.contains("end: the broker was stopped"), "{report}");
    assert!(report.contains("connections 10,"), "{report}");
    let bytes = fs::read(&files[0]).expect("the recording");
    for secret in SECRETS {
        assert!(!bytes.windows(secret.len()).any(|w| w == secret.as_bytes()), "{secret} is in the recording");
    }
    assert!(bytes.windows(8).any(|w| w == b"listener"), "client IDs are recorded");

    let trace = output_text(&replay(&files[0], &["--trace"]));
    for line in
        ["client \"away\" of user \"ann\"", "> Publish \"t/59/x\" QoS 2", "< Publish \"t/kept\" QoS 1"]
    {
        assert!(trace.contains(line), "{line} is not in {trace}");
    }
    let early = output_text(&replay(&files[0], &["--until", "0.0"]));
    assert!(early.contains("end: --until") && !early.contains("received"), "{early}");

    // A second run starts from the stored state and ends in a crash.
    broker.launch();
    let mut offline = Connect::v5("away").login("ann", "pass-word-of-ann").persistent().open(&broker);
    assert!(offline.publish("t/1/x", "payload-of-ann", 2) < 0x80);
    assert_eq!(offline.messages(1).len(), 1);
    broker.until("the traffic to be recorded", || {
        let report = output_text(&replay(&recordings(&broker)[1], &[]));
        report.contains("connections 1,") && report.contains("received ")
    });
    broker.kill();
    let files = recordings(&broker);
    assert_eq!(files.len(), 2, "the first recording is kept");
    let report = output_text(&replay(&files[1], &[]));
    assert!(report.contains("\nidentical: ") && report.contains("end: no end marker"), "{report}");
    assert!(report.contains("restored ") && report.contains("connections 1,"), "{report}");
}

#[test]
fn each_shard_replays_independently_and_payloads_are_recorded_when_enabled() {
    let broker = record_workload(60, "payloads = true\n[node]\nshards = 2\n");
    let files = recordings(&broker);
    assert_eq!(files.len(), 2);
    let mut all = Vec::new();
    for file in &files {
        let replayed = replay(file, &[]);
        let report = output_text(&replayed);
        assert!(replayed.status.success() && report.contains("\nidentical: "), "{report}");
        assert!(report.contains("from shards "), "{report}");
        all.extend(fs::read(file).expect("the recording"));
    }
    let has = |text: &str| all.windows(text.len()).any(|w| w == text.as_bytes());
    assert!(has("payload-of-ann") && !has("pass-word-of-ann") && !has("$argon2"));
}

#[test]
fn a_recording_stops_at_its_size_limit_and_the_broker_keeps_running() {
    let broker = record_workload(60, "payloads = true\nmax_bytes = \"1MiB\"\n[node]\nshards = 8\n");
    let files = recordings(&broker);
    let size: u64 = files.iter().map(|f| f.metadata().expect("a file").len()).sum();
    assert!(size <= 1 << 20, "{size}");
    assert!(broker.log().contains("the recording is full"), "{}", broker.log());
    let reports: Vec<String> = files.iter().map(|f| output_text(&replay(f, &[]))).collect();
    assert!(reports.iter().all(|r| r.contains("\nidentical: ")), "{reports:?}");
    assert!(reports.iter().any(|r| r.contains("end: the recording was full")), "{reports:?}");
}

#[test]
fn a_recording_under_load_replays_and_a_damaged_one_replays_up_to_the_damage() {
    let mut broker = Broker::prepared();
    broker.configure("[record]\ndir = \"{dir}/rec\"\n[node]\nshards = 2\n");
    broker.launch();
    let host = broker.address().ip().to_string();
    for qos in ["0", "1"] {
        let load =
            ["bench", "-h", &host, "--publishers", "4", "--subscribers", "4", "--duration", "1", "-q", qos];
        let output = Command::new(binary()).args(load).output().expect("mast runs");
        assert!(output.status.success(), "{}", output_text(&output));
    }
    assert!(broker.terminate().success());
    let files = recordings(&broker);
    for file in &files {
        let replayed = replay(file, &[]);
        assert!(
            replayed.status.success() && output_text(&replayed).contains("\nidentical: "),
            "{}",
            output_text(&replayed)
        );
    }
    let whole = fs::read(&files[0]).expect("the recording");
    let part = broker.dir().join("part");
    for cut in [0, 5, 40, whole.len() / 3, whole.len() - 1] {
        fs::write(&part, &whole[..cut]).expect("written");
        let report = output_text(&replay(&part, &[]));
        let expected =
            ["not a mast recording", "before its first step", "the file is cut off", "no end marker"];
        assert!(expected.iter().any(|t| report.contains(t)), "cut at {cut}: {report}");
        assert!(cut < 1000 || report.contains("\nidentical: "), "cut at {cut}: {report}");
        let mut damaged = whole.clone();
        damaged[cut] ^= 1;
        fs::write(&part, &damaged).expect("written");
        let report = output_text(&replay(&part, &[]));
        let expected =
            ["not a mast recording", "before its first step", "the file is damaged", "the file is cut off"];
        assert!(expected.iter().any(|t| report.contains(t)), "damaged at {cut}: {report}");
    }
}

/// An earlier version wrote this recording, so it only has to be readable.
#[test]
fn a_recording_from_an_earlier_version_is_readable() {
    let report = output_text(&replay(&committed_recording(), &["--trace"]));
    assert!(report.contains("end: the broker was stopped"), "{report}");
    assert!(report.contains("> Publish \"t/2/x\" QoS 2"), "{report}");
}
