//! Prints the broker's CPU seconds for creating n and 10 n users, rules, tenants, bans and imported clients. Exits with 1
//! if ten times as many cost more than 12 times as much.
//!
//! Usage: `cargo run --profile dist -p mast-lab -- admin-scale [DIVISOR [JOB...]]`
//!
//! `DIVISOR` reduces all sizes. At full size the broker needs a memory budget of 8 GiB.

use std::process::ExitCode;

use crate::admin_scale::JOBS;

const MAX_RATIO: f64 = 12.0;
/// CPU time is counted in steps of this many seconds, so a reading can be too low by one.
const RESOLUTION: f64 = 0.01;

pub fn execute(divisor: usize, names: &[String]) -> ExitCode {
    println!("| Job | n | CPU s | 10 n | CPU s | Ratio |\n| --- | ---: | ---: | ---: | ---: | ---: |");
    let mut is_linear = true;
    for job in JOBS.iter().filter(|job| names.is_empty() || names.iter().any(|name| name == job.name)) {
        let n = job.full_size / divisor / 10;
        let (small, large) = ((job.run)(n), (job.run)(10 * n));
        println!("| {} | {n} | {small:.2} | {} | {large:.2} | {:.1} |", job.name, 10 * n, large / small);
        is_linear &= large <= MAX_RATIO * (small + RESOLUTION);
    }
    if is_linear { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
