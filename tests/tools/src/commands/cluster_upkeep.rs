//! Measures the CPU time of a verification of all replicas, and how long a planned restart of each core node pauses
//! acknowledgements.
//!
//! Usage: `cargo run --release -p mast-lab -- cluster-upkeep`

use mast_tests::cluster::{Cluster, servers};
use mast_tests::usage::{cpu, cpu_of};
use mast_tests::{Broker, Connect, raw};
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

pub fn execute() {
    verification(&Cluster::start());
    let mut cluster = Cluster::start();
    let mut pauses =
        Vec::from_iter((0..RESTARTS).map(|round| restart(&mut cluster.cores[round % 3], &cluster.edges)));
    pauses.sort();
    println!("the longest pause of each restart: {pauses:.2?}");
}
