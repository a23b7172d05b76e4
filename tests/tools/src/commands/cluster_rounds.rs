//! Injects each kind of failure into a cluster of three cores and two edges under load. Exits with 1 if a delivery
//! guarantee is violated.
//!
//! Usage: `cargo run --release -p mast-lab -- cluster-rounds 50 [FAILURE…]`
//!
//! Network partitions need root. `crowd` kills leaders while 5,000 clients are connected, and needs `ulimit -n 16384`.

use mast_tests::cluster_kill::{FAILURES, Failure, run};
use mast_tests::crowd;
use std::process::ExitCode;

/// The number of connected clients in the `crowd` scenario.
const CROWD_CLIENTS: usize = 5000;

pub fn execute(rounds: u32, words: Vec<String>) -> ExitCode {
    let named = |word: String| FAILURES.iter().find(|(name, _)| *name == word).map(|(_, failure)| *failure);
    let all = words.is_empty();
    let with_crowd = words.iter().any(|word| word == "crowd");
    let chosen: Option<Vec<Failure>> = words.into_iter().filter(|word| word != "crowd").map(named).collect();
    let Some(mut chosen) = chosen else {
        let names = FAILURES.map(|(name, _)| name).join(" | ");
        eprintln!("usage: mast-lab cluster-rounds [ROUNDS] [{names} | crowd]…");
        return ExitCode::from(2);
    };
    if all {
        chosen = FAILURES.map(|(_, failure)| failure).to_vec();
    }
    if all || with_crowd {
        println!("{rounds} leader kills with {CROWD_CLIENTS} clients");
        println!("{:#?}", crowd::run(CROWD_CLIENTS, rounds));
    }
    let (partitions, others): (Vec<Failure>, Vec<Failure>) =
        chosen.into_iter().partition(|f| f.is_partition());
    let mut clean = true;
    for failures in [others, partitions].iter().filter(|failures| !failures.is_empty()) {
        println!("{rounds} rounds of {failures:?} under QoS 1 and 2 load in both directions");
        let report = run(rounds, failures, |failure, round| println!("{failure:?} {round} of {rounds}"));
        println!("{report:#?}");
        clean &= report.is_clean();
    }
    if clean { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
