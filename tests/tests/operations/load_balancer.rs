//! The manual's HAProxy configuration.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::Command;

use mast_tests::broker::{fresh_ip, workspace};
use mast_tests::cluster::{Cluster, core_config, example, member};
use mast_tests::line_process::LineProcess;
use mast_tests::{Broker, Client, Connect};
use rustix::process::Signal;

const LISTENER: &str = "[auth]\nallow_anonymous = true\n[listener.main]\nbind = [\"{ip}\"]\nport = 1883\n\
                        [listener.main.proxy]\nmode = \"required\"\ntrusted = [\"127.0.0.0/8\"]\n";
const CLIENTS: usize = 21;

fn start_haproxy(edges: &[Broker], address: SocketAddr) -> LineProcess {
    let example =
        std::fs::read_to_string(workspace().join("docs/examples/haproxy.cfg")).expect("the example");
    let mut config = example.replace("bind :1883", &format!("bind {address}"));
    for (number, edge) in (1..).zip(edges) {
        let admin = edge.admin();
        config = config.replace(
            &format!("edge{number}.example:1883 id {number} port 18083"),
            &format!("{} id {number} addr {} port {}", edge.at(1883), admin.ip(), admin.port()),
        );
    }
    assert!(!config.contains(".example"), "{config}");
    let config = format!("global\n    stats socket {}/haproxy.sock\n{config}", edges[0].dir().display());
    let file = edges[0].write("haproxy.cfg", &config);
    let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
    let haproxy =
        LineProcess::start(Command::new("haproxy").env("PATH", path).args(["-n", "100", "-f"]).arg(file));
    edges[0].until("HAProxy to listen", || TcpStream::connect(address).is_ok());
    haproxy
}

/// Connects every client once, and counts those that find their session.
fn resumed(address: SocketAddr) -> usize {
    let mut count = 0;
    for number in 0..CLIENTS {
        let id = format!("device{number}");
        let connect = if number < CLIENTS / 2 { Connect::v5(&id) } else { Connect::v311(&id) };
        let client = connect.persistent().open_on(TcpStream::connect(address).expect("HAProxy listens"));
        count += usize::from(client.connack().session_present());
    }
    count
}

/// The edges are independent brokers here, so a client finds its session only if it returns to the same one.
#[test]
fn haproxy_sends_a_client_back_to_its_edge_unless_that_is_down() {
    let mut edges = [Broker::with(LISTENER), Broker::with(LISTENER)];
    let address = edges[0].at(2883);
    let haproxy = start_haproxy(&edges, address);
    assert_eq!(resumed(address), 0);
    assert_eq!(resumed(address), CLIENTS);

    drop(haproxy);
    let _haproxy = start_haproxy(&edges, address);
    assert_eq!(resumed(address), CLIENTS);

    edges[1].kill();
    let stayed = resumed(address);
    assert!((1..CLIENTS).contains(&stayed), "{stayed} clients were on the first edge");
}

fn cluster_behind_proxy(cores: u16) -> Cluster {
    let ip = fresh_ip();
    let proxy = "[listener.main.proxy]\nmode = 'required'\ntrusted = ['127.0.0.0/8']";
    let edge = |name| {
        let config = example(name).replace("[node]", "[node]\ndrain_timeout = '60s'");
        member(&format!("{config}\n{proxy}"), ip)
    };
    let cores = (1..=cores).map(|number| member(&core_config(number, cores, ip), ip)).collect();
    Cluster { cores, edges: vec![edge("edge1.toml"), edge("edge2.toml")], ip, network: None }.launched()
}

/// Waits until HAProxy shows a state for a server, which is given as `BACKEND,NAME`.
fn until_server_is(edges: &[Broker], server: &str, state: &str) {
    edges[0].until(&format!("{server} to be {state}"), || {
        let mut socket = UnixStream::connect(edges[0].dir().join("haproxy.sock")).expect("HAProxy runs");
        socket.write_all(b"show stat\n").expect("a request");
        let mut table = String::new();
        socket.read_to_string(&mut table).expect("a response");
        table.lines().any(|row| row.starts_with(&format!("{server},")) && row.contains(&format!(",{state},")))
    });
}

fn open(address: SocketAddr, connect: &Connect) -> Client {
    connect.open_on(TcpStream::connect(address).expect("HAProxy listens"))
}

/// Connects devices, and returns those that HAProxy has sent to the first edge.
fn devices_of_first_edge(cluster: &Cluster, address: SocketAddr) -> Vec<(Connect, Client)> {
    until_server_is(&cluster.edges, "edges,edge1", "UP");
    let [api, _] = cluster.apis();
    let mut devices = Vec::new();
    for number in 0..CLIENTS {
        let id = format!("device{number}");
        let connect = if number < CLIENTS / 2 { Connect::v5(&id) } else { Connect::v311(&id) }.persistent();
        let client = open(address, &connect);
        if api.get(&format!("/api/v1/tenants/default/sessions/{id}")).ok()["node"] == "edge1" {
            devices.push((connect, client));
        }
    }
    assert!(!devices.is_empty());
    devices
}

fn expect_resumption_at_first_attempt(devices: Vec<(Connect, Client)>, address: SocketAddr) {
    for (connect, mut client) in devices {
        client.expect_closed();
        assert!(open(address, &connect).connack().session_present());
    }
}

#[test]
fn cluster_clients_of_a_drained_or_stopping_edge_reach_another_at_their_next_attempt() {
    let cluster = cluster_behind_proxy(1);
    let address = cluster.edges[0].at(2883);
    let _haproxy = start_haproxy(&cluster.edges, address);
    let [_, api] = cluster.apis();

    let devices = devices_of_first_edge(&cluster, address);
    std::thread::scope(|scope| {
        let drain = scope.spawn(|| api.run(&["drain", "edge1", "--wait"]));
        // No new client is refused while HAProxy has yet to notice.
        let mut number = 0;
        cluster.edges[0].until("the drain", || {
            number += 1;
            open(address, &Connect::v5(&format!("new{number}"))).disconnect();
            drain.is_finished()
        });
    });
    expect_resumption_at_first_attempt(devices, address);
    assert_eq!(cluster.edges[0].http("/readyz?clients").map(|(status, _)| status), Some(503));

    api.run(&["drain", "edge1", "--undo"]);
    let devices = devices_of_first_edge(&cluster, address);
    cluster.edges[0].signal(Signal::TERM);
    expect_resumption_at_first_attempt(devices, address);
}

#[test]
fn cluster_clients_with_clean_sessions_connect_without_a_quorum() {
    let mut cluster = cluster_behind_proxy(3);
    let address = cluster.edges[0].at(2883);
    let _haproxy = start_haproxy(&cluster.edges, address);
    let status = |node: &Broker| node.http("/readyz?clients").map(|(status, _)| status);
    cluster.cores[1..].iter_mut().for_each(Broker::kill);
    until_server_is(&cluster.edges, "edges,BACKEND", "DOWN");
    for edge in &cluster.edges {
        edge.until("the edge to serve clients", || {
            edge.log().contains("has_quorum=false") && status(edge) == Some(200)
        });
    }
    until_server_is(&cluster.edges, "edges_without_quorum,BACKEND", "UP");

    let mut client = open(address, &Connect::v5("clean"));
    client.subscribe("t", 0);
    client.publish("t", "without a quorum", 0);
    assert_eq!(client.message().text(), "without a quorum");

    assert_eq!(status(&cluster.cores[0]), Some(503));
    cluster.cores[0].kill();
    until_server_is(&cluster.edges, "edges_without_quorum,BACKEND", "DOWN");
}
