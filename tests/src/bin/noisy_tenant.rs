//! `cargo run --profile dist -p mast-tests --bin noisy_tenant -- 5`: what a tenant that floods at its limit costs another's
//! messages, in pairs of measurements with and without the flood; ends with 1 if the median of the pairs is above both
//! 2 times and 2 ms more than it was quiet.

use std::{process::ExitCode, time::Duration};

use mast_tests::noise::{Plan, run};

fn main() -> ExitCode {
    let pairs = std::env::args().nth(1).map_or(Ok(5), |n| n.parse());
    let Ok(pairs @ 1..) = pairs else {
        eprintln!("usage: noisy_tenant [PAIRS]");
        return ExitCode::from(2);
    };
    let plan = Plan { allowed: 20_000, loud: 10, quiet_rate: 1000, time: Duration::from_secs(10) };
    println!("{plan:?}");
    println!("pair  p99 us: quiet  flood  ratio  more us  broker's CPU %: quiet  flood  flood/s  waits");
    let (mut ratios, mut more, mut faults) = (Vec::new(), Vec::new(), 0);
    for pair in 1..=pairs {
        let (quiet, flood) = (run(&plan, false), run(&plan, true));
        let ratio = flood.p99 as f64 / quiet.p99.max(1) as f64;
        let above = flood.p99 as f64 - quiet.p99 as f64;
        println!(
            "{pair:>4}  {:>13}  {:>5}  {ratio:>5.2}  {above:>7}  {:>21.1}  {:>5.1}  {:>7.0}  {:>5}",
            quiet.p99,
            flood.p99,
            quiet.cpu * 100.0,
            flood.cpu * 100.0,
            flood.loud,
            flood.waits
        );
        faults += quiet.faults + flood.faults;
        ratios.push(ratio);
        more.push(above);
    }
    let median = |all: &mut Vec<f64>| {
        all.sort_by(f64::total_cmp);
        all[all.len() / 2]
    };
    let (ratio, above) = (median(&mut ratios), median(&mut more));
    println!("median: {ratio:.2} times, {above} us more; {faults} messages missing, double or out of order");
    if faults == 0 && (ratio <= 2.0 || above <= 2000.0) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
