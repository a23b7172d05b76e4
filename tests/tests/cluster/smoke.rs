//! The short test of a real cluster, for the quick tests.

use mast_tests::Connect;
use mast_tests::cluster::{Cluster, servers};
use std::net::TcpStream;

#[test]
fn acknowledged_messages_survive_the_loss_of_the_leader_and_of_an_edge() {
    let mut cluster = Cluster::prepared("client_port = 4321");
    cluster.edges.iter_mut().for_each(|edge| edge.env("MAST__CLUSTER__SERVER", "/nowhere/nats-server"));
    let mut cluster = cluster.launched();
    for edge in &cluster.edges {
        assert!(servers(edge).is_empty() && !edge.data_dir().join("nats/nats-server.conf").exists());
    }
    assert!(TcpStream::connect((cluster.ip, 4321)).is_err(), "an edge listens for NATS clients");

    let device = Connect::v5("device").persistent();
    let mut reader = device.open(&cluster.edges[0]);
    reader.subscribe("commands", 2);
    let mut writer = cluster.edges[1].client("writer");
    assert_eq!(writer.publish("commands", "live", 2), 0);
    assert_eq!(reader.message().text(), "live");
    reader.disconnect();
    assert_eq!(writer.publish("commands", "queued", 2), 0);
    assert_eq!(writer.retain("state", "retained", 1), 0);

    let leader = cluster.wait_leader();
    cluster.cores[leader].kill();
    cluster.edges[0].kill();

    let survivor = &cluster.edges[1];
    let mut resumed = None;
    survivor.until("a new leader", || {
        let (client, connack) = device.attempt(survivor);
        resumed = Some(client);
        connack.reason() == 0
    });
    let mut reader = resumed.expect("a connection");
    assert_eq!(reader.message().text(), "queued");
    reader.subscribe("state", 1);
    assert_eq!(reader.message().text(), "retained");
}
