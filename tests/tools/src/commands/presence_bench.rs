//! Measures what presence adds to a reconnect storm in a cluster.
//!
//! Usage: `cargo run --profile ci -p mast-lab -- presence-bench`
//!
//! Set `MAST_BIN` to a release build.

use mast_tests::cluster::{Cluster, servers};
use mast_tests::usage::cpu_of;
use mast_tests::{Client, Connect};
use serde_json::json;
use std::time::{Duration, Instant};

const DEVICES: usize = 2000;
const THREADS: usize = 200;
const PASSES: usize = 5;
/// Time for the writes that follow the CONNACKs.
const SETTLE: Duration = Duration::from_secs(2);

fn connect_all(cluster: &Cluster) -> Vec<Client> {
    let connect = |n: usize| Connect::v5(&format!("d{n}")).persistent().open(&cluster.edges[n % 2]);
    std::thread::scope(|scope| {
        let start =
            |first| scope.spawn(move || Vec::from_iter((first..DEVICES).step_by(THREADS).map(connect)));
        Vec::from_iter((0..THREADS).map(start))
            .into_iter()
            .flat_map(|thread| thread.join().expect("clients"))
            .collect()
    })
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

pub fn execute() {
    let cluster = Cluster::start();
    let members = cluster.cores.iter().chain(&cluster.edges);
    let pids = Vec::from_iter(members.flat_map(|member| servers(member).into_iter().chain([member.id()])));
    let cpu = || pids.iter().map(|pid| cpu_of(*pid)).sum::<f64>();
    let mut clients = connect_all(&cluster);
    // Every device loses its connection and comes back. Returns the seconds until all are connected, and the CPU seconds.
    let mut storm = |enabled: bool| {
        cluster.apis()[0].put("/api/v1/tenants/default/presence", &json!({ "enabled": enabled })).ok();
        std::thread::sleep(SETTLE);
        let (started, before) = (Instant::now(), cpu());
        clients.drain(..).for_each(Client::reset);
        clients = connect_all(&cluster);
        let time = started.elapsed().as_secs_f64();
        std::thread::sleep(SETTLE);
        [time, cpu() - before]
    };
    let passes = Vec::from_iter((0..PASSES).map(|_| [storm(false), storm(true)]));
    for (at, name) in ["time", "CPU"].into_iter().enumerate() {
        let [off, on] = [0, 1].map(|state| median(passes.iter().map(|pass| pass[state][at]).collect()));
        let ratio = median(passes.iter().map(|[off, on]| on[at] / off[at]).collect());
        println!("{name}: {off:.2} s without presence, {on:.2} s with it, paired {ratio:.2} x");
    }
}
