//! Measures how a tenant that floods at its rate limit affects another tenant's latency, in pairs of runs with and
//! without the flood.
//!
//! Usage: `cargo run --profile dist -p mast-lab -- noisy-tenant PAIRS`
//!
//! Exits with 1 if, in the median pair, the flood both more than doubles the p99 latency and adds more than 2 ms, or if
//! a message is missing, duplicated or reordered.

use std::{process::ExitCode, time::Duration};

use crate::noisy_tenant::{Plan, run};

pub fn execute(pairs: u32) -> ExitCode {
    let plan = Plan { allowed: 20_000, loud: 10, quiet_rate: 1000, time: Duration::from_secs(10) };
    println!("{plan:?}");
    println!("pair  p99 us: quiet  flood  ratio  more us  broker's CPU %: quiet  flood  flood/s  waits");
    let (mut ratios, mut increases, mut faults) = (Vec::new(), Vec::new(), 0);
    for pair in 1..=pairs {
        let (quiet, flood) = (run(&plan, false), run(&plan, true));
        let ratio = flood.p99 as f64 / quiet.p99.max(1) as f64;
        let increase = flood.p99 as f64 - quiet.p99 as f64;
        println!(
            "{pair:>4}  {:>13}  {:>5}  {ratio:>5.2}  {increase:>7}  {:>21.1}  {:>5.1}  {:>7.0}  {:>5}",
            quiet.p99,
            flood.p99,
            quiet.cpu * 100.0,
            flood.cpu * 100.0,
            flood.loud,
            flood.waits
        );
        faults += quiet.faults + flood.faults;
        ratios.push(ratio);
        increases.push(increase);
    }
    let median = |all: &mut Vec<f64>| {
        all.sort_by(f64::total_cmp);
        all[all.len() / 2]
    };
    let (ratio, increase) = (median(&mut ratios), median(&mut increases));
    println!(
        "median: {ratio:.2} times, {increase} us more; {faults} messages missing, duplicated or out of order"
    );
    if faults == 0 && (ratio <= 2.0 || increase <= 2000.0) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
