//! Puts a cluster with one slow edge under pressure, and prints a table row per scenario. Exits with 1 if a guarantee
//! is violated or a figure misses its target.
//!
//! Usage: `cargo run --release -p mast-lab -- cluster-pressure [mbit=1,4,20] [partitions=1,4] [size=1] [NAME…]`
//!
//! A name selects the scenarios that start with it, and no name selects all. The defaults are `mbit=4 partitions=1`.
//! `MAST_BIN` selects the broker. After a failure, the nodes' last log lines go to stderr.

use mast_tests::pressure::{Figures, Scenario, Setup, Testbed, scenarios};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};

/// The message of the current scenario's first panic, on any thread. Later ones are its consequences.
static FIRST_PANIC: Mutex<Option<String>> = Mutex::new(None);

struct Options {
    rates: Vec<f64>,
    partitions: Vec<u16>,
    size: f64,
    scenarios: Vec<Scenario>,
}

fn list<T: FromStr>(text: &str) -> Option<Vec<T>> {
    text.split(',').map(|item| item.parse().ok()).collect()
}

fn options(words: Vec<String>) -> Option<Options> {
    let mut options = Options { rates: vec![4.0], partitions: vec![1], size: 1.0, scenarios: scenarios() };
    let mut names = Vec::new();
    for word in words {
        match word.split_once('=') {
            Some(("mbit", value)) => options.rates = list(value)?,
            Some(("partitions", value)) => options.partitions = list(value)?,
            Some(("size", value)) => options.size = value.parse().ok()?,
            None if options.scenarios.iter().any(|scenario| scenario.name.starts_with(&word)) => {
                names.push(word)
            }
            _ => return None,
        }
    }
    options.scenarios.retain(|s| names.is_empty() || names.iter().any(|name| s.name.starts_with(name)));
    let positive = options.rates.iter().chain([&options.size]).all(|number| *number > 0.0);
    positive.then_some(options)
}

/// Runs a scenario, on the `spare` cluster if that is safe. Leaves its cluster there if the next one can use it.
fn run(scenario: &Scenario, setup: Setup, size: f64, spare: &mut Option<Testbed>) -> Result<Figures, String> {
    let reused = spare.take().filter(|_| scenario.shares_cluster);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let bed = reused.unwrap_or_else(|| Testbed::start(setup, scenario.store, scenario.fast_edges));
        let figures = (scenario.run)(&bed, size);
        *spare = scenario.shares_cluster.then_some(bed);
        figures
    }));
    let cause = FIRST_PANIC.lock().unwrap_or_else(PoisonError::into_inner).take();
    outcome.map_err(|_| cause.unwrap_or_default())
}

pub fn execute(words: Vec<String>) -> ExitCode {
    let Some(Options { rates, partitions, size, scenarios: chosen }) = options(words) else {
        let names: Vec<_> = scenarios().into_iter().map(|scenario| scenario.name).collect();
        eprintln!(
            "usage: mast-lab cluster-pressure [mbit=1,4,20] [partitions=1,4] [size=1] [NAME]…\n{}",
            names.join("\n")
        );
        return ExitCode::from(2);
    };
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let line = panic.payload_as_str().and_then(|text| text.lines().next()).unwrap_or_default();
        FIRST_PANIC.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| line.to_owned());
        print_panic(panic);
    }));
    println!("| Scenario | Mbit/s | Partitions | Result | Figures |\n| --- | --- | --- | --- | --- |");
    let mut clean = true;
    for &mbit in &rates {
        for &partitions in &partitions {
            let mut spare = None;
            for scenario in &chosen {
                let (result, details) = match run(scenario, Setup { mbit, partitions }, size, &mut spare) {
                    Ok(figures) if figures.meet_targets() => ("ok", figures.to_string()),
                    Ok(figures) => ("MISSED", figures.to_string()),
                    Err(cause) => ("FAILED", cause),
                };
                println!("| {} | {mbit} | {partitions} | {result} | {details} |", scenario.name);
                clean &= result == "ok";
            }
        }
    }
    if clean { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
