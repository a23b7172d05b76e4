//! Migration of a cluster from format level 1.

use super::contents;
use super::fixture::{Fixture, Kind, Release, cluster_section, path};
use mast_tests::broker::DEADLINE;
use mast_tests::{Broker, Connect, nats};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;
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
        let end = Instant::now() + DEADLINE;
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
    edge.configure(&format!(
        "[cluster]\nrole = 'edge'\nnats_sync_always = true\nnats = '{}'\nreplicas = 1",
        servers.urls()[0]
    ));
    edge.spawn();
    edge.until("the failed update", || edge.log().contains("(10069)"));
    for obstacle in &obstacles {
        std::fs::remove_dir(obstacle).expect("no obstacle");
    }
    edge.wait_ready();
    assert_eq!(servers.ask(0, "STREAM.INFO.MAST_0").expect("info")["config"]["sealed"], true);
}

/// Starts an external NATS server with the stream of the 0.1.0 cluster.
fn server_of_0_1_0() -> nats::Servers {
    nats::Servers::configured(1, |dir, _, config| {
        let account = dir.join("store-0/jetstream/$G");
        std::fs::create_dir_all(&account).expect("a directory");
        let unpacked = Command::new("tar")
            .args(["-xf", &path(Release::V0_1_0, Kind::Cluster, "tar.gz"), "--strip-components=4", "-C"])
            .arg(account)
            .arg("data/nats/jetstream/MAST/streams")
            .status();
        assert!(unpacked.expect("tar runs").success());
        // The stream reserves 8 GiB.
        config.replace("max_file_store: 4GB", "max_file_store: 16GB")
    })
}

/// Writes what a running edge of 0.1.0 does: its lease, and a commit marker with its name.
fn renew_old_lease(servers: &nats::Servers, name: &str) {
    let mut stream = TcpStream::connect(servers.urls()[0].trim_start_matches("nats://")).expect("a server");
    stream.set_read_timeout(Some(DEADLINE)).expect("a valid timeout");
    let commands = format!(
        "CONNECT {{\"verbose\":false}}\r\n\
         PUB mast.pub.0._sys.%00%00%00%00%00%00%00%07.node 1\r\n\x01\r\n\
         PUB mast.lane.0.{name}.0 0\r\n\r\n\
         PING\r\n"
    );
    stream.write_all(commands.as_bytes()).expect("the server reads");
    assert!(BufReader::new(stream).lines().map_while(Result::ok).any(|line| line == "PONG"));
}

#[test]
fn cluster_migration_waits_for_an_edge_of_the_old_format_and_logs_its_name() {
    let servers = server_of_0_1_0();
    let old_stream = || servers.ask(0, "STREAM.INFO.MAST_0");
    let mut edges = [Broker::prepared(), Broker::prepared()];
    edges[0].until("the stream", || old_stream().is_some_and(|info| info["state"].is_object()));
    renew_old_lease(&servers, "old-edge");
    for (edge, name) in edges.iter_mut().zip(["a", "b"]) {
        edge.configure(&format!(
            "[node]\nname = '{name}'\n[cluster]\nrole = 'edge'\nnats_sync_always = true\nnats = '{}'\nreplicas = 1\nlease = '6s'",
            servers.urls()[0]
        ));
        edge.spawn();
    }
    edges[0].until("both warnings", || {
        renew_old_lease(&servers, "old-edge");
        edges.iter().all(|edge| edge.log().contains("old-edge"))
    });
    assert_eq!(old_stream().expect("info")["config"]["sealed"], false);

    for edge in &mut edges {
        edge.wait_ready();
        let mut reader = Connect::v5("").login("acme-user", "secret").open(edge);
        reader.subscribe("state", 1);
        assert_eq!(reader.message().text(), "acme state 2");
    }
    let stream = old_stream().expect("info");
    assert!(stream["config"]["sealed"] == true && stream["state"]["messages"] == 0, "{stream}");
}
