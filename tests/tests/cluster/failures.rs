//! Pipelining clients that close without waiting, while parts of the cluster fail.

use crate::support::{edge, publish};
use mast_core::codec::PacketType;
use mast_tests::Connect;
use mast_tests::client::Wire;
use mast_tests::nats::Servers;
use std::collections::BTreeSet;

#[test]
fn acknowledged_bursts_survive_the_loss_of_the_leader_and_of_an_edge() {
    let servers = Servers::start(3);
    let mut edges = ["a", "b"].map(|name| edge(&servers, name, 8, "max_bytes = '64MiB'"));
    let mut reader = Connect::v5("reader").persistent().open(&edges[0]);
    reader.subscribe("t", 1);
    reader.disconnect();
    let mut pending = BTreeSet::new();
    for round in 0..5 {
        let start = |n: usize| {
            let socket = edges[n % 2].tcp();
            let mut client =
                Connect::v5(&format!("{round}/{n}")).start_on(socket.try_clone().expect("clone"));
            let burst = (1..=100).flat_map(|id| publish("t", id, &format!("{round}/{n}/{id}")));
            client.send_bytes(&burst.chain([0xE0, 0]).collect::<Vec<_>>());
            socket.half_close();
            client
        };
        let leader = servers.leader("MAST_LOG_1");
        let mut clients: Vec<_> = (0..16).map(start).collect();
        clients[0].expect(PacketType::ConnAck);
        if round == 1 {
            servers.kill(leader);
            servers.run(leader);
        } else if round == 3 {
            edges[0].crash();
        }
        for (n, client) in clients.iter_mut().enumerate() {
            let mut acks = client.expect_closed();
            acks.retain(|got| got.ty() == PacketType::PubAck && got.reason() == 0);
            assert!(
                acks.len() == 100 || (1..4).contains(&round),
                "round {round}: {} acknowledged",
                acks.len()
            );
            pending.extend(acks.iter().map(|ack| format!("{round}/{n}/{}", ack.id())));
        }
    }
    let mut reader = Connect::v5("reader").persistent().open(&edges[1]);
    reader.publish("t", "end", 1);
    for message in std::iter::repeat_with(|| reader.message()).take_while(|m| m.text() != "end") {
        pending.remove(message.text());
    }
    assert_eq!(pending, BTreeSet::new());
}
