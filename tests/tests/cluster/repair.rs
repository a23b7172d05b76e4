//! Repairs that must do no harm: damage on two nodes at once, and intact replicas that only look damaged.

use super::damage::{block, change, on_node, times_rebuilt};
use super::fleet::{Fleet, files, kill, status, wait_for_acknowledgement};
use super::pauses::PauseMeter;
use crate::support::{assert_contains, rounds};
use mast_core::rng::Rng;
use mast_tests::Broker;
use mast_tests::cluster::Cluster;
use mast_tests::cluster_kill::under_load;
use mast_tests::nats_client::NatsClient;
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

const MAX_PAUSE: Duration = Duration::from_secs(20);
/// A run of this many rounds shares its machine with other tests, so it only reports the pauses.
const SHORT_RUN: usize = 2;

fn rebuilds(cluster: &Cluster) -> Vec<usize> {
    cluster.cores.iter().map(times_rebuilt).collect()
}

fn verify(cluster: &Cluster) {
    cluster.apis()[0].run(&["cluster", "verify"]);
}

/// Changes the file in place, because a server may be appending to it.
fn flip_a_bit(rng: &mut Rng, path: &Path) {
    let file = fs::File::options().read(true).write(true).open(path).expect("the file");
    let at = rng.below(file.metadata().expect("its size").len());
    let mut byte = [0_u8];
    file.read_exact_at(&mut byte, at).expect("a read");
    byte[0] ^= 1 << rng.below(8);
    file.write_all_at(&byte, at).expect("a write");
}

/// Even seeds damage running nodes, and odd seeds stopped ones.
#[test]
fn damage_to_different_streams_of_two_nodes_heals_by_itself() {
    let mut cluster = Cluster::start();
    let mut fleet = Fleet::with_commands(&cluster.edges[0]);
    verify(&cluster);
    let count = rounds("MAST_TWO_NODE_DAMAGE_ROUNDS", SHORT_RUN);
    let mut longest = Duration::ZERO;
    for seed in (rounds("MAST_DAMAGE_START", 0)..).take(count) {
        let mut rng = Rng::new(seed as u64);
        let spared = rng.below(3) as usize;
        let victims = [(spared + 1) % 3, (spared + 2) % 3];
        let is_stopped = seed % 2 == 1;
        println!("seed {seed}: damaging {victims:?}");
        fleet.send(&cluster.edges[0]);
        let meter = PauseMeter::start(&cluster.edges[0]);
        for (victim, stream) in victims.into_iter().zip(["KV_mast_state", "MAST_LOG_1"]) {
            let core = &mut cluster.cores[victim];
            if is_stopped {
                core.terminate();
            }
            let file = block(core, stream);
            if is_stopped && rng.below(2) == 0 {
                change(&file, |bytes| bytes.truncate(rng.below(bytes.len() as u64) as usize));
            } else {
                flip_a_bit(&mut rng, &file);
            }
        }
        if is_stopped {
            for victim in victims {
                cluster.cores[victim].spawn();
            }
            cluster.cores.iter_mut().for_each(Broker::wait_ready);
            wait_for_acknowledgement(&cluster.edges[0]);
        }
        verify(&cluster);
        let pause = meter.finish();
        println!("seed {seed}: acknowledgements paused for {pause:.1?}");
        longest = longest.max(pause);
        let found = rebuilds(&cluster);
        assert_eq!(found[spared], 0, "seed {seed}");
        // In later rounds, compaction or trimming can remove the damage first.
        assert!(seed > 0 || victims.iter().all(|victim| found[*victim] == 1), "{found:?}");
        cluster.edges[1].wait_ready();
        cluster.edges[1].restart();
        fleet.check(&cluster.edges[1]);
        for core in &mut cluster.cores {
            assert_contains(&on_node(core, "delete-damaged"), &["deleted"]);
            assert_eq!(times_rebuilt(core), 0);
            // A process rebuilds only five times a day.
            if seed % 4 == 3 {
                core.restart();
            }
        }
    }
    println!("longest pause in {count} rounds: {longest:.1?}");
    assert!(count <= SHORT_RUN || longest <= MAX_PAUSE, "acknowledgements paused for {longest:.1?}");
}

#[test]
fn starting_all_nodes_under_load_sets_nothing_aside() {
    let report = under_load(Cluster::with("trim_interval = '10s'"), |cluster, wait_for_progress| {
        for round in 0_usize..rounds("MAST_START_ROUNDS", 1) {
            for core in &mut cluster.cores {
                if round.is_multiple_of(2) {
                    kill(core);
                } else {
                    core.terminate();
                }
            }
            cluster.cores.iter_mut().for_each(Broker::spawn);
            cluster.cores.iter_mut().chain(&mut cluster.edges).for_each(Broker::wait_ready);
            wait_for_progress();
            verify(cluster);
            assert_eq!(rebuilds(cluster), [0, 0, 0], "round {round}");
        }
    });
    assert!(report.acknowledged > 0 && report.is_clean(), "{report:?}");
}

/// An interrupted catch-up leaves a new Raft snapshot beside an old stream. Restoring the stream gives that without a race.
#[test]
fn a_follower_that_is_behind_its_snapshot_catches_up_and_verify_waits_for_it() {
    let mut cluster = Cluster::start();
    let mut fleet = Fleet::with_commands(&cluster.edges[0]);
    cluster.cores[2].terminate();
    let messages = cluster.cores[2].data_dir().join("nats/jetstream/MAST/streams/MAST_LOG_1/msgs");
    let old = cluster.cores[2].dir().join("old");
    fs::create_dir(&old).expect("a directory");
    for file in files(&messages) {
        fs::copy(&file, old.join(file.file_name().expect("a name"))).expect("a copy");
    }
    fleet.send(&cluster.edges[0]);
    cluster.cores[2].launch();
    cluster.cores[2].terminate();
    fs::remove_dir_all(&messages).expect("the messages");
    fs::rename(&old, &messages).expect("the copy");
    cluster.cores[2].launch();
    verify(&cluster);
    assert_eq!(rebuilds(&cluster), [0, 0, 0]);
    fleet.check(&cluster.edges[1]);
}

#[test]
fn unreadable_files_of_an_untested_server_are_unverified_and_stay() {
    let mut cluster = Cluster::prepared("");
    let original = mast_tests::nats::binary();
    let output = std::process::Command::new(&original).arg("--version").output().expect("nats-server");
    let text = String::from_utf8(output.stdout).expect("text");
    let version = text.trim().strip_prefix("nats-server: v").expect("a version").as_bytes();
    let future = cluster.cores[2].dir().join("nats-server");
    fs::copy(&original, &future).expect("a copy");
    change(&future, |bytes| {
        for at in 0..bytes.len() {
            if bytes[at] == version[0] && bytes[at..].starts_with(version) {
                bytes[at] = b'9';
            }
        }
    });
    cluster.cores[2].env("MAST__CLUSTER__SERVER", &future.display().to_string());
    let cluster = cluster.launched();
    Fleet::with_commands(&cluster.edges[0]);
    assert_contains(&cluster.cores[2].log(), &["not been tested with this nats-server"]);
    // The running server does not know this block, so only mast reads it.
    fs::write(block(&cluster.cores[2], "MAST_LOG_1").with_file_name("0.blk"), "a new layout")
        .expect("a write");
    let (has_passed, _, errors) = cluster.apis()[0].command(&["cluster", "verify"], "");
    assert!(!has_passed);
    assert_contains(&errors, &["core3 is not verified: the files of MAST_LOG_1 are unverified"]);
    assert_eq!(status(&cluster)["nodes"][2]["state"], "ready");
    let mut client = NatsClient::to(&cluster.cores[2]).expect("a server");
    client.subscribe("reports");
    client.writer().write_all(b"PUB mast.core.replicas.report reports 0\r\n\r\n").expect("a write");
    let report = std::iter::from_fn(|| client.receive())
        .map(|message| serde_json::from_slice::<Value>(&message.body).expect("JSON"))
        .find(|report| report["node"] == "core3")
        .expect("the report of core3");
    let intact = report["intact"].as_object().expect("the intact replicas");
    assert!(!intact.contains_key("MAST_LOG_1"), "{report}");
    assert_eq!(rebuilds(&cluster), [0, 0, 0]);
}
