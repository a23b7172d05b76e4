//! Damaged and lost files of core nodes.

use super::fleet::{Fleet, files, kill, make_leader, status, wait_for_problem};
use crate::support::{assert_contains, edge, rounds};
use mast_core::rng::Rng;
use mast_tests::Broker;
use mast_tests::cluster::Cluster;
use mast_tests::nats::Servers;
use std::fs;
use std::path::{Path, PathBuf};

fn largest_block(stream: &Path) -> PathBuf {
    let blocks = files(stream).into_iter().filter(|file| file.extension().is_some_and(|end| end == "blk"));
    blocks.max_by_key(|file| file.metadata().expect("a file").len()).expect("a block")
}

pub(super) fn block(core: &Broker, stream: &str) -> PathBuf {
    largest_block(&core.data_dir().join("nats/jetstream/MAST/streams").join(stream))
}

pub(super) fn change(file: &Path, how: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(file).expect("the file");
    how(&mut bytes);
    fs::write(file, bytes).expect("a write");
}

pub(super) fn halve(bytes: &mut Vec<u8>) {
    bytes.truncate(bytes.len() / 2);
}

/// Leaves only whole records, so that every checksum is right.
fn keep_first_record(bytes: &mut Vec<u8>) {
    bytes.truncate(u16::from_le_bytes([bytes[0], bytes[1]]).into());
}

pub(super) fn times_rebuilt(core: &Broker) -> usize {
    fs::read_dir(core.data_dir().join("nats/damaged")).map_or(0, Iterator::count)
}

/// Runs a recovery command on a core node's files, without a token, and returns its output.
pub(super) fn on_node(core: &Broker, command: &str) -> String {
    let mut mast = std::process::Command::new(mast_tests::broker::binary());
    let output = mast.args(["cluster", command, "--data-dir"]).arg(core.data_dir()).output().expect("mast");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Starts the edges again, so that they read everything from the core nodes.
fn restart_edges(cluster: &mut Cluster) {
    cluster.edges.iter_mut().for_each(Broker::restart);
}

#[test]
fn a_truncated_replica_is_set_aside_and_rebuilt_before_it_leads() {
    let mut cluster = Cluster::start();
    let mut fleet = Fleet::with_commands(&cluster.edges[0]);
    cluster.cores[2].terminate();
    change(&block(&cluster.cores[2], "KV_mast_state"), halve);
    change(&block(&cluster.cores[2], "MAST_LOG_1"), keep_first_record);
    let damaged = fs::read(block(&cluster.cores[2], "MAST_LOG_1")).expect("the file");
    cluster.cores[2].launch();
    make_leader(&cluster, 2);
    restart_edges(&mut cluster);
    fleet.check(&cluster.edges[1]);
    let kept = PathBuf::from(status(&cluster)["nodes"][2]["set_aside"][0].as_str().expect("a directory"));
    assert_eq!(fs::read(largest_block(&kept.join("MAST_LOG_1"))).expect("the copy"), damaged);

    // The same for a running leader.
    fleet.send(&cluster.edges[0]);
    let file =
        fs::File::options().write(true).open(block(&cluster.cores[2], "MAST_LOG_1")).expect("the file");
    std::os::unix::fs::FileExt::write_all_at(&file, b"damage", 500).expect("a write");
    assert_contains(
        &cluster.apis()[0].run(&["cluster", "verify"]),
        &["core3 has set damaged replicas aside"],
    );
    assert_eq!(Vec::from_iter(cluster.cores.iter().map(times_rebuilt)), [0, 0, 2]);
    assert_contains(&on_node(&cluster.cores[0], "delete-damaged"), &["nothing deleted"]);
    assert_contains(
        &on_node(&cluster.cores[2], "delete-damaged"),
        &[kept.file_name().and_then(|name| name.to_str()).expect("a name")],
    );
    assert_eq!(times_rebuilt(&cluster.cores[2]), 0);
    fleet.check(&cluster.edges[0]);
}

#[test]
fn a_damaged_node_waits_for_a_healthy_majority_when_the_whole_cluster_starts() {
    let mut cluster = Cluster::start();
    let mut fleet = Fleet::with_commands(&cluster.edges[0]);
    cluster.edges.iter_mut().chain(&mut cluster.cores).for_each(|node| assert!(node.terminate().success()));
    change(&block(&cluster.cores[0], "MAST_LOG_1"), keep_first_record);
    cluster.cores[..2].iter_mut().for_each(Broker::spawn);
    let sick = &cluster.cores[0];
    sick.until("the advice", || {
        sick.http("/readyz").is_some_and(|(_, text)| text.contains("no healthy majority"))
    });
    assert_eq!(times_rebuilt(sick), 0);
    cluster.cores.iter_mut().for_each(Broker::kill);
    let cluster = cluster.launched();
    make_leader(&cluster, 0);
    fleet.check(&cluster.edges[1]);
    assert_eq!(Vec::from_iter(cluster.cores.iter().map(times_rebuilt)), [1, 0, 0]);
}

#[test]
fn an_operator_can_start_a_damaged_node_that_no_majority_can_rebuild() {
    let mut cluster = Cluster::start();
    Fleet::with_commands(&cluster.edges[0]);
    cluster.edges.iter_mut().chain(&mut cluster.cores).for_each(|node| assert!(node.terminate().success()));
    change(&block(&cluster.cores[0], "MAST_LOG_1"), keep_first_record);
    let consent = cluster.cores[0].data_dir().join("nats/accept-damage");
    assert_contains(&on_node(&cluster.cores[1], "accept-damage"), &["nothing changed"]);
    cluster.cores[..2].iter_mut().for_each(Broker::spawn);
    let sick = &cluster.cores[0];
    sick.until("the advice", || sick.log().contains("mast cluster accept-damage"));
    assert_contains(&on_node(sick, "accept-damage"), &["the replica of MAST_LOG_1 is damaged"]);
    cluster.cores[..2].iter_mut().for_each(Broker::wait_ready);
    assert_contains(&cluster.cores[0].log(), &["starting with damaged replicas"]);
    assert!(!consent.exists(), "it applies once");
}

#[test]
fn an_operator_can_start_a_damaged_node_that_has_used_up_its_rebuilds() {
    let mut cluster = Cluster::start();
    Fleet::with_commands(&cluster.edges[0]);
    let sick = &mut cluster.cores[2];
    sick.terminate();
    change(&block(sick, "MAST_LOG_1"), keep_first_record);
    // A file in place of this directory makes each rebuild fail, which counts towards the limit.
    fs::write(sick.data_dir().join("nats/damaged"), "").expect("a write");
    sick.spawn();
    sick.until("the limit", || sick.log().contains("5 times in a day"));
    assert_contains(&on_node(sick, "accept-damage"), &["will start", "MAST_LOG_1"]);
    sick.wait_ready();
    assert_contains(&sick.log(), &["starting with damaged replicas"]);
}

#[test]
fn two_lost_disks_are_replaced_as_the_manual_says() {
    let mut cluster = Cluster::start();
    let mut fleet = Fleet::with_commands(&cluster.edges[0]);
    make_leader(&cluster, 0);
    for core in &mut cluster.cores[1..] {
        kill(core);
        fs::remove_dir_all(core.data_dir()).expect("the data");
    }
    cluster.edges.iter_mut().for_each(Broker::kill);
    cluster.cores[0].terminate();
    let cluster = cluster.launched();
    make_leader(&cluster, 1);
    fleet.check(&cluster.edges[1]);
}

#[test]
fn a_follower_of_an_external_nats_that_lacks_messages_costs_none() {
    let servers = Servers::configured(3, |_, _, text| {
        text.replace("jetstream {", "jetstream { sync_interval: always,")
    });
    let mut broker = edge(&servers, "a", 2, "max_bytes = '64MiB'");
    let mut fleet = Fleet::with_commands(&broker);
    broker.terminate();
    let follower = (servers.leader("MAST_LOG_1") + 1) % 3;
    servers.stop(follower);
    change(
        &servers.dir().join(format!("store-{follower}/jetstream/$G/streams/MAST_LOG_1/msgs/1.blk")),
        halve,
    );
    servers.run(follower);
    broker.launch();
    fleet.send(&broker);
    // The follower starts to serve reads after two seconds.
    std::thread::sleep(std::time::Duration::from_secs(4));
    broker.restart();
    fleet.check(&broker);
}

/// Half of the rounds choose a block, because most files are small and hold no message.
fn damage_a_file(rng: &mut Rng, directory: &Path, old: &[(PathBuf, Vec<u8>)]) -> String {
    let mut pick = |count: usize| rng.next_u64() as usize % count;
    let only_blocks = pick(2) == 0;
    let mut all = files(directory);
    all.retain(|file| {
        file.metadata().expect("a file").len() > 0
            && (!only_blocks || file.extension().is_some_and(|end| end == "blk"))
    });
    let file = &all[pick(all.len())];
    let copy = old.iter().find(|(path, _)| path == file);
    let how = match (pick(4), copy) {
        (0, _) => {
            change(file, |bytes| bytes.truncate(pick(bytes.len())));
            "truncated"
        }
        (1, _) => {
            fs::remove_file(file).expect("the file");
            "deleted"
        }
        (2, Some((_, bytes))) => {
            fs::write(file, bytes).expect("a write");
            "restored"
        }
        _ => {
            change(file, |bytes| {
                let at = pick(bytes.len());
                bytes[at] ^= 1 << pick(8);
            });
            "flipped"
        }
    };
    format!("{how} {}", file.display())
}

#[test]
fn damage_to_any_one_file_loses_nothing() {
    let mut cluster = Cluster::with("trim_interval = '10s'");
    let mut fleet = Fleet::with_commands(&cluster.edges[0]);
    for seed in (rounds("MAST_DAMAGE_START", 0)..).take(rounds("MAST_DAMAGE_ROUNDS", 2)) {
        let mut rng = Rng::new(seed as u64);
        let victim = rng.next_u64() as usize % 3;
        let directory = cluster.cores[victim].data_dir().join("nats/jetstream");
        let old = Vec::from_iter(
            files(&directory).into_iter().filter_map(|file| Some((file.clone(), fs::read(file).ok()?))),
        );
        let mut expected = Vec::from_iter(cluster.cores.iter().map(times_rebuilt));
        fleet.send(&cluster.edges[0]);
        let stopped = match rng.next_u64() % 5 {
            0 => {
                cluster.cores.iter_mut().for_each(kill);
                0..3
            }
            1 | 2 => {
                kill(&mut cluster.cores[victim]);
                victim..victim + 1
            }
            _ => {
                cluster.cores[victim].terminate();
                victim..victim + 1
            }
        };
        println!("seed {seed}: stopped {stopped:?}, {}", damage_a_file(&mut rng, &directory, &old));
        cluster.cores[stopped].iter_mut().for_each(Broker::spawn);
        cluster.cores.iter_mut().for_each(Broker::wait_ready);
        make_leader(&cluster, victim);
        let edge = &mut cluster.edges[seed % 2];
        edge.wait_ready();
        edge.restart();
        fleet.check(edge);
        let rebuilds = times_rebuilt(&cluster.cores[victim]);
        println!("seed {seed}: {} rebuilt", rebuilds - expected[victim]);
        expected[victim] = rebuilds;
        cluster.apis()[seed % 2].run(&["cluster", "verify"]);
        let found = Vec::from_iter(cluster.cores.iter().map(times_rebuilt));
        assert_eq!(
            found, expected,
            "seed {seed}: damage was missed at the start, or a healthy replica was rebuilt"
        );
    }
}

#[test]
fn an_edge_reports_a_core_node_that_died_before_it_started() {
    let mut cluster = Cluster::start();
    make_leader(&cluster, 0);
    kill(&mut cluster.cores[2]);
    cluster.edges[0].restart();
    wait_for_problem(&cluster, &["it counts towards the quorum, but does not respond"]);
    let (has_passed, _, errors) = cluster.apis()[0].command(&["cluster", "verify"], "");
    assert!(!has_passed);
    assert_contains(&errors, &["is not verified: it does not respond"]);
}
