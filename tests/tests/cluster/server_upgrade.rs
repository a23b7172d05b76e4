//! Replaces nats-server in a running cluster.

use mast_tests::broker::target_dir;
use mast_tests::cluster::{Cluster, servers};
use mast_tests::cluster_kill::under_load;
use std::path::PathBuf;

fn server(age: &str) -> PathBuf {
    let path = target_dir().join(format!("real-clients/nats-{age}/bin/nats-server"));
    path.canonicalize().expect("tests/setup.sh --all builds both versions of nats-server")
}

#[test]
fn a_rolling_upgrade_to_the_newest_nats_server_loses_nothing() {
    let mut cluster = Cluster::prepared("");
    for node in &mut cluster.cores {
        node.env("MAST__CLUSTER__SERVER", &server("oldest").to_string_lossy());
    }
    let report = under_load(cluster.launched(), |cluster, wait_for_progress| {
        for node in &mut cluster.cores {
            node.env("MAST__CLUSTER__SERVER", &server("newest").to_string_lossy());
            node.restart();
            let running = std::fs::read_link(format!("/proc/{}/exe", servers(node)[0])).expect("a process");
            assert_eq!(running, server("newest"));
            wait_for_progress();
        }
        for core in &cluster.cores {
            assert!(!core.data_dir().join("nats/damaged").exists(), "{}", core.log());
        }
    });
    assert!(report.is_clean() && report.acknowledged > 0, "{report:?}");
}
