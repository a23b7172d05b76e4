//! Tests of the real shell, from accept to drain, on a simulated network, clock and disk (docs/simulation.md,
//! "Turmoil"). Each test runs a scenario with several seeds. Each seed runs twice, and clients must receive identical
//! bytes both times.

mod broker;
mod client_host;
mod platform;
mod run;
mod shared;
mod stream;

mod crashes;
mod drain_and_reload;
mod handshakes;
mod links;
mod traffic;

use run::Run;

/// Environment variable that selects a single seed.
const SEED_VARIABLE: &str = "MAST_TURMOIL_SEED";

/// Runs a scenario with the seeds `0..seeds`, or only with the seed from the environment. CI selects one seed.
fn each_seed(seeds: u64, scenario: fn(u64) -> Run) {
    let wanted = std::env::var(SEED_VARIABLE).ok().map(|text| text.parse().expect("a number"));
    let seeds = wanted.map_or(0..seeds, |seed| seed..seed + 1);
    for seed in seeds {
        let _hint = ReproductionHint(seed);
        let first = scenario(seed).hash();
        assert_eq!(first, scenario(seed).hash(), "two runs with the same seed differ");
    }
}

/// Prints how to reproduce a failure if it is dropped during a panic.
struct ReproductionHint(u64);

impl Drop for ReproductionHint {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("reproduce with {SEED_VARIABLE}={}", self.0);
        }
    }
}
