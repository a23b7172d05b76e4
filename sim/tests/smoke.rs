//! A few seeds of each simulation, for the quick tests. No other test runs these seeds.

use mast_sim::scenario::Scenario;
use mast_sim::scenario::generate::generate;
use mast_sim::scenario::joint::joint;
use mast_sim::world::run;

const FIRST_SEED: u64 = 2000;
const SHARDS: u16 = 4;

fn run_seeds(count: u64, scenario: impl Fn(u64) -> Scenario) {
    for seed in FIRST_SEED..FIRST_SEED + count {
        if let Some(failure) = run(&scenario(seed)).failure {
            panic!("seed {seed}: {}: {}\n{}", failure.oracle, failure.how, failure.tail.join("\n"));
        }
    }
}

#[test]
fn a_single_node_keeps_every_guarantee() {
    run_seeds(10, |seed| generate(seed, 1, SHARDS));
}

#[test]
fn a_cluster_keeps_every_guarantee() {
    run_seeds(5, |seed| generate(seed, 3, SHARDS));
}

#[test]
fn a_cluster_with_its_real_store_keeps_every_guarantee() {
    run_seeds(3, |seed| joint(seed, SHARDS));
}
