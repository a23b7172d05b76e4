//! Repeatedly kills a broker under load. Exits with 1 if a delivery guarantee is violated.
//!
//! Usage: `cargo run --release -p mast-lab -- kill-rounds 200`

use std::process::ExitCode;

pub fn execute(rounds: u32) -> ExitCode {
    println!("{rounds} rounds of kill -9 under QoS 1 and 2 load in both directions, durability synced");
    let report = mast_tests::kill::run(rounds, |done| {
        if done % 10 == 0 || done == rounds {
            println!("{done} of {rounds}");
        }
    });
    println!("{report:#?}");
    if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
