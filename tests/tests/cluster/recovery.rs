//! Recovery after an edge crashes or is briefly disconnected.

use crate::support::{edge, subscribe};
use mast_core::codec::PacketType;
use mast_tests::broker::fresh_ip;
use mast_tests::client::Out;
use mast_tests::cluster::{core_config, example, member};
use mast_tests::nats::Servers;
use mast_tests::{Broker, Client, Connect};
use rustix::process::Signal;

#[test]
fn new_shared_groups_get_what_is_published_after_their_leader_dies() {
    let servers = Servers::start(1);
    let [mut leader, survivor] =
        ["a", "b"].map(|name| edge(&servers, name, 8, "lease = '5s'\nmax_bytes = '64MiB'"));
    let connect = |edge: &Broker, name: &str| -> Vec<Client> {
        (0..8).map(|group| Connect::v5(&format!("{name}{group}")).persistent().open(edge)).collect()
    };
    let join = |members: &mut [Client]| {
        for (group, member) in members.iter_mut().enumerate() {
            member.send_bytes(&subscribe(&format!("$share/g{group}/jobs"), 1, 1));
        }
        members.iter_mut().for_each(|member| drop(member.expect(PacketType::SubAck)));
    };
    let mut first = connect(&leader, "first");
    let [mut second, mut late] = ["second", "late"].map(|name| connect(&survivor, name));
    let mut writer = survivor.client("writer");
    // The first subscriber's edge leads a group.
    join(&mut first);
    join(&mut second);
    leader.kill();
    assert_eq!(writer.publish("jobs", "owed", 1), 0);
    join(&mut late);
    for (group, (second, late)) in second.iter_mut().zip(&mut late).enumerate() {
        survivor.until(&format!("the acknowledged message in group {group}"), || {
            [&mut *second, &mut *late].into_iter().any(|member| {
                member.ping();
                member.take_publishes().iter().any(|message| message.text() == "owed")
            })
        });
    }
}

#[test]
fn an_edge_whose_pending_writes_all_conflict_recovers_without_further_traffic() {
    let ip = fresh_ip();
    let mut core = member(&core_config(1, 1, ip), ip);
    let mut edges = ["edge1.toml", "edge2.toml"]
        .map(|name| member(&example(name).replace(", \"127.0.0.1:7422\", \"127.0.0.1:7423\"", ""), ip));
    core.launch();
    edges.iter_mut().for_each(Broker::spawn);
    edges.iter_mut().for_each(Broker::wait_ready);
    let [isolated, other] = &edges;
    let connect = |n, edge| Connect::v5(&format!("device{n}")).persistent().open(edge);
    let mut clients: Vec<Client> = (0..8).map(|n| connect(n, isolated)).collect();

    // The edge's requests wait in its stopped leaf server.
    isolated.freeze_children(Signal::STOP);
    for client in &mut clients {
        client.send_publish(&Out { topic: "t", payload: b"pending", qos: 2, ..Out::default() });
    }
    let _moved: Vec<Client> = (0..8).map(|n| connect(n, other)).collect();
    isolated.until("two lanes without a response", || isolated.log().matches("part=\"lane ").count() > 1);
    isolated.freeze_children(Signal::CONT);
    clients.iter_mut().for_each(|client| drop(client.expect_closed()));
    isolated.until("every lane to recover", || {
        let log = isolated.log();
        log.matches("store: trouble").count() == log.matches("store: recovered").count()
    });
    isolated.until("readiness", || isolated.http("/readyz").is_some_and(|(status, _)| status == 200));
}
