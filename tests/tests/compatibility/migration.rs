//! Migration of a cluster from format level 1.

use super::contents;
use super::fixture::{Fixture, Kind, Release, cluster_section};
use mast_tests::{Broker, nats};
use std::time::{Duration, Instant};

#[test]
fn cluster_migration_that_is_killed_at_each_stage_completes() {
    let mut fixture = Fixture::unpack(Release::V0_1_0, Kind::Cluster);
    fixture.configure(&format!("{}\npartitions = 4", cluster_section()));
    let broker = &mut fixture.broker;
    for stage in
        ["sealed the stream", "migrating the cluster's data", "copying offline queues", "migration complete"]
    {
        broker.spawn();
        // A stage takes only milliseconds.
        let end = Instant::now() + mast_tests::broker::DEADLINE;
        while !broker.log().contains(stage) && broker.http("/readyz").is_none_or(|(status, _)| status != 200)
        {
            assert!(Instant::now() < end, "{stage}");
            std::thread::sleep(Duration::from_micros(200));
        }
        broker.kill();
    }
    broker.launch();
    contents::check(&fixture);
}

#[test]
fn an_edge_retries_when_the_server_fails_to_seal_the_retired_stream() {
    let servers = nats::Servers::start(1);
    let config = r#"{"name":"MAST_0","subjects":["retired"],"metadata":{"mast.format":"2"}}"#;
    let mut edge = Broker::prepared();
    edge.until("a stream", || servers.tell(0, "STREAM.CREATE.MAST_0", config).is_some());
    // The server reports the same error when another edge deletes the stream during the update.
    // The name of its temporary file depends on its version.
    let stream = servers.dir().join("store-0/jetstream/$G/streams/MAST_0");
    let obstacles = ["meta.inf.tmp", "meta.inf.new"].map(|name| stream.join(name));
    for obstacle in &obstacles {
        std::fs::create_dir(obstacle).expect("an obstacle");
    }
    edge.configure(&format!("[cluster]\nrole = 'edge'\nnats = '{}'\nreplicas = 1", servers.urls()[0]));
    edge.spawn();
    edge.until("the failed update", || edge.log().contains("(10069)"));
    for obstacle in &obstacles {
        std::fs::remove_dir(obstacle).expect("no obstacle");
    }
    edge.wait_ready();
    assert_eq!(servers.ask(0, "STREAM.INFO.MAST_0").expect("info")["config"]["sealed"], true);
}

#[test]
fn cluster_migration_waits_for_an_edge_of_the_old_format_and_logs_its_name() {
    use mast_core::store::port::{Expect, Write};
    use mast_tests::contract::{ACME, StoreDriver, TENANTS, message, retained};
    use mast_tests::store::shared::{Format, Node, options};

    let servers = std::sync::Arc::new(nats::Servers::start(1));
    let mut old =
        StoreDriver::new(Node::open_as(Format::One, &servers, options(&servers, "mast", "old-edge")));
    old.done(vec![retained(message(ACME, "t", b"kept"))]);
    let lease = Write::Put {
        key: mast_core::cluster::node_key(mast_core::ids::NodeId(7)),
        value: vec![1].into(),
        expect: Expect::Any,
    };
    old.done(vec![lease.clone()]);
    let mut edges = ["a", "b"].map(|name| {
        let mut edge = Broker::prepared();
        let tenant = TENANTS[0];
        edge.configure(&format!(
            "[node]\nname = '{name}'\n[cluster]\nrole = 'edge'\nnats = '{}'\nreplicas = 1\nlease = '6s'\n\
             [tenant.{tenant}]\n[listener.main]\nbind = ['{{ip}}']\nport = 1883\ntenant = '{tenant}'",
            servers.urls()[0]
        ));
        edge.spawn();
        edge
    });
    edges[0].until("both warnings", || {
        old.done(vec![lease.clone()]);
        edges.iter().all(|edge| edge.log().contains("old-edge"))
    });
    drop(old);
    for edge in &mut edges {
        edge.wait_ready();
        let mut reader = edge.client("");
        reader.subscribe("t", 1);
        assert_eq!(reader.message().text(), "kept");
    }
    let stream = servers.ask(0, "STREAM.INFO.MAST_0").expect("info");
    assert!(stream["config"]["sealed"] == true && stream["state"]["messages"] == 0, "{stream}");
}
