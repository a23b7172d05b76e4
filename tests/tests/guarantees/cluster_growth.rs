//! A cluster grows while QoS 1 and 2 messages flow.

use crate::support::*;
use mast_tests::broker::fresh_ip;
use mast_tests::cluster::{Cluster, core_config, example, member};
use mast_tests::cluster_kill::under_load;
use mast_tests::{Api, Broker, Connect};

fn add_cores(cluster: &mut Cluster, count: u16) {
    for number in cluster.cores.len() as u16 + 1..=count {
        let mut core = member(&core_config(number, count, cluster.ip), cluster.ip);
        core.spawn();
        cluster.cores.push(core);
    }
    cluster.cores.iter_mut().for_each(Broker::wait_ready);
}

/// The number of streams that a core leads or replicates.
fn held(api: &Api, core: &str) -> usize {
    api.get("/api/v1/cluster").ok()["streams"].to_string().matches(core).count()
}

#[test]
fn the_partition_count_can_be_raised_under_load() {
    let report = under_load(Cluster::with("trim_interval = '2s'"), |cluster, progress| {
        subscribe_and_leave(&cluster.edges[0], "offline", "t");
        let (apis, mut writer) = (cluster.apis(), cluster.edges[0].client("writer"));
        for (api, count) in apis.iter().zip(["2", "4"]) {
            writer.retain("t", count, 1);
            api.run(&["cluster", "partitions", count]);
            progress();
        }
        writer.publish("t", "last", 1);
        let mut reader = Connect::v5("offline").persistent().open(&cluster.edges[1]);
        ["2", "4", "last"].into_iter().for_each(|text| assert_eq!(reader.message().text(), text));
        reader.subscribe("t", 1);
        assert_eq!(reader.message().text(), "4");
        assert_contains(&apis[0].run(&["cluster", "status"]), &["log partitions: 4", "MAST_LOG_7"]);
        assert_contains(&apis[0].command(&["cluster", "partitions", "3"], "").2, &["cannot be lowered"]);
    });
    assert!(report.is_clean(), "{report:#?}");
}

#[test]
fn a_cluster_grows_from_one_core_to_three_under_load() {
    let ip = fresh_ip();
    let edges = ["edge1.toml", "edge2.toml"].map(|name| member(&example(name), ip)).into();
    let cluster = Cluster { cores: vec![member(&core_config(1, 1, ip), ip)], edges, ip, network: None };
    let report = under_load(cluster.launched(), |cluster, progress| {
        subscribe_and_leave(&cluster.edges[0], "offline", "t");
        cluster.edges[0].client("writer").publish("t", "before", 1);
        assert!(cluster.cores[0].terminate().success());
        cluster.cores[0].configure(&core_config(1, 3, ip));
        cluster.cores[0].spawn();
        add_cores(cluster, 3);
        progress();
        cluster.apis()[0].run(&["cluster", "rebalance"]);
        assert!(cluster.cores.remove(0).terminate().success());
        progress();
        assert_eq!(Connect::v5("offline").persistent().open(&cluster.edges[1]).message().text(), "before");
    });
    assert!(report.is_clean(), "{report:#?}");
}

#[test]
fn a_cluster_grows_from_three_cores_to_five_and_removes_one_under_load() {
    let report = under_load(Cluster::with("partitions = 2"), |cluster, progress| {
        let [api, _] = cluster.apis();
        add_cores(cluster, 5);
        api.run(&["cluster", "rebalance"]);
        assert!(held(&api, "core4") >= 2 && held(&api, "core5") >= 2, "{}", api.run(&["cluster", "status"]));
        progress();
        assert!(cluster.cores.remove(0).terminate().success());
        cluster.edges[0].until("the removal", || api.command(&["cluster", "remove", "core1"], "").0);
        cluster.edges[0]
            .until("three replicas of five streams", || held(&api, "core1") == 0 && held(&api, "core") == 15);
    });
    assert!(report.is_clean(), "{report:#?}");
}
