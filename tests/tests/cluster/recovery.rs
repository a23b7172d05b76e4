//! Recovery after an edge crashes or is briefly disconnected.

use crate::support::{edge, subscribe};
use mast_core::codec::PacketType;
use mast_tests::broker::fresh_ip;
use mast_tests::client::Out;
use mast_tests::cluster::{Cluster, core_config, example, member};
use mast_tests::edge_link::EdgeLink;
use mast_tests::nats::Servers;
use mast_tests::{Broker, Client, Connect};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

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
    let edges = ["edge1.toml", "edge2.toml"]
        .map(|name| member(&example(name).replace(", \"127.0.0.1:7422\", \"127.0.0.1:7423\"", ""), ip));
    let cores = vec![member(&core_config(1, 1, ip), ip)];
    let mut cluster = Cluster { cores, edges: edges.into(), ip, network: None };
    let link = EdgeLink::of_first_edge(&mut cluster);
    let cluster = cluster.launched();
    let isolated = &cluster.edges[0];
    let other = &cluster.edges[1];
    let connect = |n, edge| Connect::v5(&format!("device{n}")).persistent().open(edge);
    let mut clients: Vec<Client> = (0..8).map(|n| connect(n, isolated)).collect();

    // The edge's requests wait on the link.
    link.cut();
    for client in &mut clients {
        client.send_publish(&Out { topic: "t", payload: b"pending", qos: 2, ..Out::default() });
    }
    let _moved: Vec<Client> = (0..8).map(|n| connect(n, other)).collect();
    isolated.until("two lanes without a response", || isolated.log().matches("part=\"lane ").count() > 1);
    link.restore();
    clients.iter_mut().for_each(|client| drop(client.expect_closed()));
    isolated.until("every lane to recover", || {
        let log = isolated.log();
        log.matches("store: trouble").count() == log.matches("store: recovered").count()
    });
    isolated.until("readiness", || isolated.http("/readyz").is_some_and(|(status, _)| status == 200));
}

#[test]
fn an_edge_dials_again_if_a_core_node_dies_while_it_sets_up_its_link() {
    const DEATHS: usize = 10;
    let ip = fresh_ip();
    let mut core = member("[cluster]\nrole = 'core'", ip);
    core.launch();
    let mut greeting = String::new();
    BufReader::new(TcpStream::connect((ip, 7422)).unwrap()).read_line(&mut greeting).unwrap();
    core.terminate();

    // It greets like the core node, and resets the connection before the edge can respond.
    let dying = TcpListener::bind((ip, 7422)).unwrap();
    let deaths = std::thread::spawn(move || {
        for mut stream in dying.incoming().take(DEATHS).flatten() {
            rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).unwrap();
            stream.write_all(greeting.as_bytes()).unwrap();
        }
    });
    let mut edge = member("[cluster]\nrole = 'edge'\njoin = ['127.0.0.1']", ip);
    edge.spawn();
    edge.until("a dial after each death", || deaths.is_finished());
    core.launch();
    edge.wait_ready();
}
