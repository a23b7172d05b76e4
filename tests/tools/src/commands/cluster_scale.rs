//! Measures how a cluster's costs change with its data size and with the number of cores and edges.
//!
//! Usage: `cargo run --profile dist -p mast-lab -- cluster-scale size|cores|edges`
//!
//! Set `MAST_BIN` to a release build.

use mast_tests::broker::fresh_ip;
use mast_tests::cluster::{Cluster, core_config, member, servers};
use mast_tests::usage::{cpu_of, rss_of};
use mast_tests::{Api, Broker, Client, Connect, raw};
use std::time::{Duration, Instant};

const PAIRS: usize = 50;
const LOAD_TIME: Duration = Duration::from_secs(10);
/// The number of devices that resume after each of the edge's five restarts.
const PROBES: usize = 100;

/// The quantity that grows.
#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Dimension {
    Size,
    Cores,
    Edges,
}

pub fn execute(dimension: Dimension) {
    match dimension {
        Dimension::Size => size(),
        Dimension::Cores => cores(),
        Dimension::Edges => edges(),
    }
}

fn start(cores: u16, edges: u16, partitions: u16) -> Cluster {
    let ip = fresh_ip();
    let edge = |n: u16| {
        format!(
            "[node]\nname = 'edge{n}'\n[limits]\naccept_rate = 1000000\n\
             [cluster]\nrole = 'edge'\njoin = ['{ip}:742{}']\nclient_port = {}\npartitions = {partitions}",
            1 + n % cores,
            4300 + n
        )
    };
    let members = (1..=cores).map(|n| member(&core_config(n, cores, ip), ip)).collect();
    let mut cluster = Cluster { cores: members, edges: Vec::new(), ip, network: None }.launched();
    cluster.edges.extend((0..edges).map(|n| member(&edge(n), ip)));
    cluster.edges.iter_mut().for_each(Broker::launch);
    cluster
}

/// Returns the IDs of a node's process and its NATS server.
fn processes(node: &Broker) -> impl Iterator<Item = u32> {
    servers(node).into_iter().chain([node.id()])
}

fn cpu_secs(nodes: &[Broker]) -> f64 {
    nodes.iter().flat_map(processes).map(cpu_of).sum()
}

fn memory_mib(node: &Broker) -> f64 {
    processes(node).map(rss_of).sum::<u64>() as f64 / f64::from(1 << 20)
}

fn in_parallel(count: usize, job: impl Fn(usize) + Sync) {
    std::thread::scope(|scope| {
        for first in 0..PAIRS {
            let job = &job;
            scope.spawn(move || (first..count).step_by(PAIRS).for_each(job));
        }
    });
}

/// Publishes one burst at QoS 1: 64 bytes each, or 512 if retained.
fn burst(writer: &mut Client, count: u16, retain: bool, topic: impl Fn(usize) -> String) {
    let payload = vec![0; if retain { 512 } else { 64 }];
    let packet = |id: u16| {
        raw::publish5(0x32 | u8::from(retain), topic(usize::from(id - 1)).as_bytes(), Some(id), &[], &payload)
    };
    writer.send_bytes(&(1..=count).map(packet).collect::<Vec<_>>().concat());
    (1..=count).for_each(|id| assert_eq!(writer.finish_publish(id, 1), 0));
}

/// A cluster whose first edge has 2,000 offline sessions, 10,000 retained and 40,000 other messages per unit of `scale`.
fn filled(scale: usize) -> Cluster {
    let cluster = start(3, 2, 1);
    let (edge, devices) = (&cluster.edges[0], 2000 * scale);
    let report = |stage: &str| {
        println!(
            "{scale} x, {stage}: cores {:.1} CPU s, edges {:.1} and {:.1} CPU s; a core {:.0} MiB, the owner {:.0} MiB",
            cpu_secs(&cluster.cores),
            cpu_secs(&cluster.edges[..1]),
            cpu_secs(&cluster.edges[1..]),
            memory_mib(&cluster.cores[0]),
            memory_mib(edge)
        )
    };
    report("empty");
    in_parallel(devices, |n| {
        let mut device = Connect::v5(&format!("dev{n}")).persistent().open(edge);
        device.subscribe(&format!("dev/{n}/cmd"), 1);
        device.disconnect();
    });
    report("sessions");
    for round in 0..10 {
        in_parallel(PAIRS, |n| {
            let mut writer = edge.client("");
            burst(&mut writer, 20, false, |k| format!("dev/{}/cmd", 20 * n + k));
            for step in 0..scale {
                burst(&mut writer, 20, true, |k| format!("state/{round}-{n}/{step}-{k}"));
                for _ in 0..4 {
                    burst(&mut writer, 20, false, |k| format!("dev/{}/telemetry", 1000 * step + 20 * n + k));
                }
            }
        });
    }
    report("messages");
    cluster
}

/// Restarts the second edge and resumes devices on it. Returns the start time, the memory, and the wall and CPU time
/// per resume.
fn probe(cluster: &mut Cluster, pass: usize) -> [f64; 4] {
    assert!(cluster.edges[1].terminate().success());
    let started = Instant::now();
    cluster.edges[1].launch();
    let (start_ms, memory) = (started.elapsed().as_secs_f64() * 1e3, memory_mib(&cluster.edges[1]));
    let cpu = || cpu_secs(&cluster.cores) + cpu_secs(&cluster.edges);
    let (before, started) = (cpu(), Instant::now());
    for n in pass * PROBES..(pass + 1) * PROBES {
        let mut device = Connect::v5(&format!("dev{n}")).persistent().open(&cluster.edges[1]);
        device.messages(10);
        device.disconnect();
    }
    let each_ms = |secs: f64| secs * 1e3 / PROBES as f64;
    [start_ms, memory, each_ms(started.elapsed().as_secs_f64()), each_ms(cpu() - before)]
}

fn size() {
    let mut clusters = [1, 10].map(filled);
    let passes: Vec<_> = (0..5).map(|pass| clusters.each_mut().map(|cluster| probe(cluster, pass))).collect();
    for (at, name) in ["start, ms", "memory, MiB", "resume, ms", "resume, CPU ms"].into_iter().enumerate() {
        let [small, large] = [0, 1].map(|cluster| {
            let mut values: Vec<f64> = passes.iter().map(|pass| pass[cluster][at]).collect();
            values.sort_by(f64::total_cmp);
            values[2]
        });
        println!("{name}: {small:.1} and {large:.1}, {:.2} x", large / small);
    }
}

/// Sends bursts from the first `writers` edges to persistent subscribers on the last `readers`, and prints the cores' CPU.
fn load(cluster: &Cluster, (writers, readers): (usize, usize), size: u16, interval: Duration) {
    let pair = |n: usize| {
        let mut reader = Connect::v5(&format!("reader{n}"))
            .persistent()
            .open(&cluster.edges[cluster.edges.len() - 1 - n % readers]);
        reader.subscribe(&format!("pair/{n}"), 1);
        (n, cluster.edges[n % writers].client(""), reader)
    };
    let pairs: Vec<_> = (0..PAIRS).map(pair).collect();
    let cpu = || Vec::from_iter(cluster.cores.chunks(1).map(cpu_secs));
    let (before, edges_before, started) = (cpu(), cpu_secs(&cluster.edges), Instant::now());
    let run = move |(n, mut writer, mut reader): (usize, Client, Client)| {
        let (mut due, mut sent) = (interval * n as u32 / PAIRS as u32, 0);
        while started.elapsed().max(due) < LOAD_TIME {
            std::thread::sleep(due.saturating_sub(started.elapsed()));
            burst(&mut writer, size, false, |_| format!("pair/{n}"));
            sent += reader.messages(size.into()).len();
            due += interval;
        }
        reader.disconnect();
        sent as f64
    };
    let threads: Vec<_> = pairs.into_iter().map(|pair| std::thread::spawn(move || run(pair))).collect();
    let sent: f64 = threads.into_iter().map(|thread| thread.join().expect("a pair")).sum();
    let used: Vec<f64> = cpu().iter().zip(before).map(|(now, before)| now - before).collect();
    let total: f64 = used.iter().sum();
    println!(
        "{writers} writers, {readers} readers, bursts of {size}: {:.0}/s, CPU µs per message: cores {:.0}, edges {:.0}; % per core {:.1?}",
        sent / started.elapsed().as_secs_f64(),
        total * 1e6 / sent,
        (cpu_secs(&cluster.edges) - edges_before) * 1e6 / sent,
        Vec::from_iter(used.iter().map(|secs| 100.0 * secs / total))
    );
}

fn cores() {
    let cluster = start(5, 5, 8);
    Api::bootstrap(&cluster.edges[0]).run(&["cluster", "rebalance"]);
    (0..3).for_each(|_| load(&cluster, (5, 5), 40, Duration::ZERO));
}

fn edges() {
    for (count, cases) in [(2, &[(1, 1)][..]), (50, &[(1, 50), (50, 50)])] {
        let cluster = start(3, count, 1);
        let before = cpu_secs(&cluster.cores);
        std::thread::sleep(LOAD_TIME);
        println!(
            "{count} idle edges: the cores use {:.3} CPUs",
            (cpu_secs(&cluster.cores) - before) / LOAD_TIME.as_secs_f64()
        );
        for case in cases {
            load(&cluster, *case, 10, Duration::from_millis(250));
            load(&cluster, *case, 40, Duration::ZERO);
        }
    }
}
