//! Migration of a cluster from format levels 2 to 6, and what prevents it.

use super::contents;
use super::fixture::{Fixture, Kind, Release, cluster_section};
use crate::support::*;
use mast_tests::nats::Servers;
use mast_tests::older_edge::{self, OlderEdge, format_level, set_format_level};
use mast_tests::{Api, Broker, Connect};

const WAITING: &str = "waiting to migrate the cluster's data; stop the edges of the previous version";
const RAISED: &str = "raised the format level";

/// Stopped edges of a cluster at `level`, in which the session `device` has a queued message.
fn stopped_edges<const N: usize>(servers: &Servers, names: [&str; N], level: u64) -> [Broker; N] {
    let mut edges = names.map(|name| edge(servers, name, 2, ""));
    subscribe_and_leave(&edges[0], "device", "t");
    edges[0].client("writer").publish("t", "queued", 1);
    for edge in &mut edges {
        assert!(edge.terminate().success());
    }
    set_format_level(servers, level);
    edges
}

fn assert_migrated(servers: &Servers, edge: &Broker) {
    assert_eq!(format_level(servers), 7);
    assert_eq!(Connect::v5("device").persistent().open(edge).message().text(), "queued");
}

/// Waits until the edge has named the older one twice, and so has kept waiting.
fn assert_waits(edge: &Broker) {
    let names_it = |line: &&str| line.contains(WAITING) && line.contains(older_edge::NAME);
    edge.until("two warnings", || edge.log().lines().filter(names_it).count() >= 2);
    assert!(edge.http("/readyz").is_none_or(|(status, _)| status != 200), "{}", edge.log());
}

#[test]
fn cluster_migration_waits_for_an_edge_of_level_6_and_names_it() {
    let servers = Servers::start(1);
    let mut edges = stopped_edges(&servers, ["first", "second"], 6);
    let older = OlderEdge::start(&servers);
    for edge in &mut edges {
        edge.spawn();
    }
    edges.iter().for_each(assert_waits);
    assert_eq!(format_level(&servers), 6);

    older.stop();
    for edge in &mut edges {
        edge.wait_ready();
    }
    assert_migrated(&servers, &edges[1]);
    let output = Api::bootstrap(&edges[0]).run(&["cluster", "upgrade"]);
    assert_contains(&output, &["already at format level 7"]);
}

#[test]
fn cluster_edge_waits_for_an_older_one_that_started_just_before_the_level_was_raised() {
    let servers = Servers::start(1);
    let [mut edge] = stopped_edges(&servers, ["edge"], 7);
    let older = OlderEdge::start(&servers);
    edge.spawn();
    assert_waits(&edge);
    older.stop();
    edge.wait_ready();
    assert_migrated(&servers, &edge);
}

#[test]
fn cluster_migration_continues_once_the_registration_of_a_crashed_edge_has_expired() {
    let servers = Servers::start(1);
    let [mut edge] = stopped_edges(&servers, ["edge"], 6);
    drop(OlderEdge::start(&servers));
    edge.spawn();
    assert_waits(&edge);
    assert_eq!(format_level(&servers), 6);
    edge.wait_ready();
    assert_migrated(&servers, &edge);
}

#[test]
fn cluster_restore_is_refused_until_an_edge_has_migrated_the_data() {
    let node = Broker::start();
    sh(&node, "mast backup backup");
    let servers = Servers::start(1);
    let [mut edge] = stopped_edges(&servers, ["edge"], 6);
    let restore =
        format!("mast restore {}/backup --force -c mast.toml --data-dir data", node.dir().display());
    assert_contains(&sh_fails(&edge, &restore), &["start an edge of this one", "nothing was written"]);
    assert_eq!(format_level(&servers), 6);
    edge.launch();
    assert_migrated(&servers, &edge);
}

#[test]
fn cluster_data_stays_at_its_level_while_max_format_level_forbids_the_migration() {
    for (release, migration) in [(Release::V0_1_0, "sealed the stream"), (Release::V0_1_4, RAISED)] {
        let mut fixture = Fixture::unpack(release, Kind::Cluster);
        fixture.configure(&format!("{}\nmax_format_level = 6", cluster_section()));
        let refusal = ["cluster.max_format_level", "it is 6", "Remove that key"];
        assert_contains(&sh_fails(&fixture.broker, "mast -c mast.toml config check"), &refusal);
        fixture.broker.spawn();
        assert!(!fixture.broker.wait_exit().success());
        assert_contains(&fixture.broker.log(), &refusal);
        assert!(!fixture.broker.log().contains(migration));

        fixture.configure(&format!("{}\nmax_format_level = 7", cluster_section()));
        fixture.broker.launch();
        assert_contains(&fixture.broker.log(), &[migration]);
        contents::check(&fixture);
    }
}

/// The server keeps running. Until the rewrite has finished, its crash can bring back keys that were deleted at level 6.
#[test]
fn cluster_migration_from_level_6_that_is_killed_at_each_stage_completes() {
    let servers = Servers::start(1);
    let [mut edge] = stopped_edges(&servers, ["edge"], 6);
    for bucket in ["KV_mast_state", "KV_mast_retained", "KV_mast_queues"] {
        older_edge::reconfigure(&servers, bucket, |config| config["max_msgs_per_subject"] = 1.into());
    }
    let kill_at = |edge: &mut Broker, stage: &str| {
        edge.spawn();
        edge.until(stage, || edge.log().contains(stage));
        edge.kill();
    };
    let older = OlderEdge::start(&servers);
    kill_at(&mut edge, WAITING);
    older.stop();
    kill_at(&mut edge, RAISED);
    kill_at(&mut edge, "rewriting the buckets once");
    edge.launch();
    assert_migrated(&servers, &edge);
}
