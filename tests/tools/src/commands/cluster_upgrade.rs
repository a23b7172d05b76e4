//! Upgrades a cluster of an earlier release at format level 7 or above node by node under QoS 1 and 2 load, and then raises its
//! level. Exits with 1 if a delivery guarantee is violated.

use mast_tests::Connect;
use mast_tests::broker::binary;
use mast_tests::cluster::Cluster;
use mast_tests::cluster_kill::under_load;
use std::path::Path;
use std::process::ExitCode;

/// The sessions that stay offline throughout, and get a message at each step.
const OFFLINE_DEVICES: usize = 50;

fn device(number: usize) -> Connect {
    Connect::v5(&format!("offline{number}")).persistent()
}

pub fn execute(former: &Path) -> ExitCode {
    let mut cluster = Cluster::prepared("partitions = 4\ntrim_interval = '10s'");
    cluster.cores.iter_mut().chain(&mut cluster.edges).for_each(|node| node.use_binary(former));
    // The edges of earlier releases each run a nats-server.
    for (edge, port) in cluster.edges.iter_mut().zip(["4321", "4322"]) {
        edge.env("MAST__CLUSTER__CLIENT_PORT", port);
    }
    let report = under_load(cluster.launched(), |cluster, wait_for_progress| {
        for number in 0..OFFLINE_DEVICES {
            let mut client = device(number).open(&cluster.edges[number % 2]);
            client.subscribe("step", 1);
            client.disconnect();
        }
        let [api, _] = cluster.apis();
        let level = || api.get("/api/v1/cluster").ok()["format_level"].as_u64().expect("a level");
        let former_level = level();
        let nodes = cluster.edges.len() + cluster.cores.len();
        // The second pass restarts the nodes at the new level.
        for step in 0..2 * nodes {
            if step == nodes {
                api.run(&["cluster", "upgrade"]);
                println!("format level {former_level} is now {}", level());
            }
            let node = cluster.edges.iter_mut().chain(&mut cluster.cores).nth(step % nodes).expect("a node");
            assert!(node.terminate().success(), "{}", node.log());
            wait_for_progress();
            node.use_binary(binary());
            node.launch();
            wait_for_progress();
            assert_eq!(cluster.edges[0].client("service").publish("step", step.to_string(), 1), 0);
        }
        for number in 0..OFFLINE_DEVICES {
            let mut client = device(number).open(&cluster.edges[0]);
            (0..2 * nodes).for_each(|step| assert_eq!(client.message().text(), step.to_string()));
        }
    });
    println!("{report:#?}");
    if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
