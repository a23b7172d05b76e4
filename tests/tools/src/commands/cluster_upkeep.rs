//! Measures the CPU time of a verification of all replicas, how long a planned restart of each core node pauses
//! acknowledgements, and how long the crash of a core node that leads no partition pauses deliveries.
//!
//! Usage: `cargo run --release -p mast-lab -- cluster-upkeep`

use mast_tests::broker::fresh_ip;
use mast_tests::cluster::{Cluster, core_config, member, servers};
use mast_tests::nats_client::NatsClient;
use mast_tests::usage::{cpu, cpu_of};
use mast_tests::{Broker, Connect, raw};
use serde_json::Value;
use std::time::{Duration, Instant};

/// It ends before the first periodic verification.
const LOAD_TIME: Duration = Duration::from_secs(30);
const WINDOW: u16 = 200;
const RESTARTS: usize = 9;
/// The measurement continues for this long after a node has returned.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// The CPU seconds that the core nodes use during `work`.
fn cpu_during(cluster: &Cluster, work: impl FnOnce()) -> f64 {
    let of_node = |node: &Broker| cpu(node) + servers(node).into_iter().map(cpu_of).sum::<f64>();
    let total = || cluster.cores.iter().map(of_node).sum::<f64>();
    let before = total();
    work();
    total() - before
}

fn verification(cluster: &Cluster) {
    let packet = |id| raw::publish3(0x32, format!("t/{id}").as_bytes(), Some(id), &[b'x'; 200]);
    let burst = Vec::from_iter((1..=WINDOW).flat_map(packet));
    let mut writer = Connect::v311("").open(&cluster.edges[0]);
    let mut messages = 0;
    let load = cpu_during(cluster, || {
        let started = Instant::now();
        while started.elapsed() < LOAD_TIME {
            writer.send_bytes(&burst);
            (1..=WINDOW).for_each(|id| _ = writer.finish_publish(id, 1));
            messages += usize::from(WINDOW);
        }
    });
    let pass = cpu_during(cluster, || drop(cluster.apis()[0].run(&["cluster", "verify"])));
    println!(
        "storing {messages} messages: {load:.1} CPU s; verifying them: {pass:.2} CPU s ({:.1} %)",
        100.0 * pass / load
    );
}

/// The longest wait for an acknowledgement until `is_done`.
fn longest_pause(edge: &Broker, is_done: impl Fn() -> bool) -> Duration {
    let mut writer = edge.client("");
    let mut longest = Duration::ZERO;
    while !is_done() {
        let sent = Instant::now();
        assert_eq!(writer.publish("t", "x", 1), 0);
        longest = longest.max(sent.elapsed());
        std::thread::sleep(Duration::from_millis(10));
    }
    longest
}

fn restart(core: &mut Broker, edges: &[Broker]) -> Duration {
    std::thread::scope(|scope| {
        let restart = scope.spawn(|| {
            std::thread::sleep(SETTLING_TIME / 10);
            core.restart();
            std::thread::sleep(SETTLING_TIME);
        });
        std::thread::scope(|scope| {
            let writers = Vec::from_iter(
                edges.iter().map(|edge| scope.spawn(|| longest_pause(edge, || restart.is_finished()))),
            );
            writers.into_iter().map(|writer| writer.join().expect("a writer")).max().unwrap_or_default()
        })
    })
}

/// The longest time that a stored message takes from one client of an edge to another, until the crash has had its effect.
fn longest_delivery(edge: &Broker, name: &str) -> Duration {
    let mut reader = Connect::v5(name).persistent().open(edge);
    reader.subscribe(name, 1);
    let mut writer = edge.client("");
    let mut longest = Duration::ZERO;
    let started = Instant::now();
    while started.elapsed() < 2 * SETTLING_TIME {
        let sent = Instant::now();
        assert_eq!(writer.publish(name, "x", 1), 0);
        reader.message();
        longest = longest.max(sent.elapsed());
        std::thread::sleep(Duration::from_millis(10));
    }
    longest
}

/// The index of the core node that leads the only partition.
fn partition_leader(core: &Broker) -> Option<usize> {
    let response = NatsClient::to(core)?.request("$JS.API.STREAM.INFO.MAST_LOG_1", "")?;
    let info: Value = serde_json::from_str(&response).ok()?;
    ["core1", "core2", "core3"].into_iter().position(|name| info["cluster"]["leader"] == name)
}

/// Kills a follower, and returns the slowest delivery on any edge. Without `edges`, the core nodes have that role too.
fn crash(cores: &mut [Broker], edges: &[Broker], round: usize) -> Duration {
    std::thread::sleep(SETTLING_TIME);
    let follower = (partition_leader(&cores[0]).expect("a leader") + 1 + round % 2) % 3;
    let (before, rest) = cores.split_at_mut(follower);
    let (victim, after) = rest.split_first_mut().expect("three core nodes");
    let survivors: Vec<&Broker> =
        if edges.is_empty() { before.iter().chain(after.iter()).collect() } else { edges.iter().collect() };
    let longest = std::thread::scope(|scope| {
        let clients = Vec::from_iter(survivors.into_iter().enumerate().map(|(index, edge)| {
            scope.spawn(move || longest_delivery(edge, &format!("round{round}edge{index}")))
        }));
        std::thread::sleep(SETTLING_TIME);
        victim.kill();
        clients.into_iter().map(|client| client.join().expect("a client")).max().unwrap_or_default()
    });
    victim.launch();
    longest
}

fn crashes(roles: &str, cores: &mut [Broker], edges: &[Broker]) {
    let mut pauses = Vec::from_iter((0..RESTARTS).map(|round| crash(cores, edges, round)));
    pauses.sort();
    println!("the longest pause of deliveries at each crash of a follower, with {roles}: {pauses:.2?}");
}

pub fn execute() {
    verification(&Cluster::start());
    let mut cluster = Cluster::start();
    let mut pauses =
        Vec::from_iter((0..RESTARTS).map(|round| restart(&mut cluster.cores[round % 3], &cluster.edges)));
    pauses.sort();
    println!("the longest pause of each restart: {pauses:.2?}");
    crashes("separate edges", &mut cluster.cores, &cluster.edges);
    drop(cluster);

    let ip = fresh_ip();
    let mut nodes = [1, 2, 3].map(|n| member(&core_config(n, 3, ip).replace("'core'", "'core,edge'"), ip));
    nodes.iter_mut().for_each(Broker::spawn);
    nodes.iter_mut().for_each(Broker::wait_ready);
    crashes("core,edge nodes", &mut nodes, &[]);
}
