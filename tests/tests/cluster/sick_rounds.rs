//! Failure rounds with one sick core node, under QoS 1 and 2 load. An edge is killed and restarted during each fault.
//! `MAST_CLUSTER_ROUNDS` sets the number of rounds.

use super::damage::{block, change, halve, times_rebuilt};
use super::fleet::{kill, make_leader, wait_for_problem};
use crate::support::{rounds, set_clock, use_fake_clock};
use mast_tests::Broker;
use mast_tests::chaos::disk::Disk;
use mast_tests::cluster::Cluster;
use mast_tests::cluster_kill::under_load;

/// The second argument of `round` restarts an edge.
fn run_rounds(cluster: Cluster, round: impl Fn(&mut Cluster, &dyn Fn(&mut Cluster))) {
    let report = under_load(cluster, |cluster, wait_for_progress| {
        for number in 0..rounds("MAST_CLUSTER_ROUNDS", 1) {
            round(cluster, &|cluster| {
                cluster.edges[number % 2].kill();
                cluster.edges[number % 2].launch();
                wait_for_progress();
            });
            cluster.cores.iter_mut().for_each(Broker::wait_ready);
        }
    });
    assert!(report.acknowledged > 0 && report.is_clean(), "{report:?}");
}

#[test]
fn as_root_a_leader_with_a_wrong_clock_a_full_disk_or_a_damaged_file_loses_nothing() {
    let mut cluster = Cluster::prepared("trim_interval = '10s'");
    use_fake_clock(&mut cluster.cores[0]);
    let disk = Disk::mount(&cluster.cores[0].data_dir(), 128 << 20).expect("a tmpfs");
    run_rounds(cluster.launched(), |cluster, restart_edge| {
        make_leader(cluster, 0);
        kill(&mut cluster.cores[0]);
        let before = times_rebuilt(&cluster.cores[0]);
        change(&block(&cluster.cores[0], "KV_mast_state"), halve);
        cluster.cores[0].spawn();
        restart_edge(cluster);
        cluster.cores[0].wait_ready();
        assert!(times_rebuilt(&cluster.cores[0]) > before);

        make_leader(cluster, 0);
        disk.fill();
        wait_for_problem(cluster, &["core1", "is full"]);
        restart_edge(cluster);
        disk.free();
        cluster.cores[0].wait_ready();

        make_leader(cluster, 0);
        set_clock(&cluster.cores[0], 8 * 86_400);
        wait_for_problem(cluster, &["core1", "8 days ahead"]);
        restart_edge(cluster);
        set_clock(&cluster.cores[0], 0);
    });
}

#[test]
fn as_root_a_leader_that_only_edges_reach_loses_nothing() {
    run_rounds(Cluster::in_network(), |cluster, restart_edge| {
        let leader = cluster.wait_leader();
        cluster.network.as_ref().expect("a network").cut_from(leader, &[(leader + 1) % 3, (leader + 2) % 3]);
        restart_edge(cluster);
        cluster.network.as_ref().expect("a network").heal_direction(leader);
    });
}
