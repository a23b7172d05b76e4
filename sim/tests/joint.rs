//! Runs the shards on the real cluster store: the guarantees hold, a seed repeats, and injected bugs are found.

use crate::parts::{Part, test_in_parts};
use mast_core::planted::ClusterBug;
use mast_sim::marks::{JOINT, Marks};
use mast_sim::scenario::declared::declared_joint;
use mast_sim::scenario::joint::joint;
use mast_sim::world::run;
use std::process::Command;

const SHARDS: u16 = 4;

fn run_all(seeds: impl IntoIterator<Item = u64>) -> Marks {
    let mut marks = Marks::default();
    for seed in seeds {
        let report = run(&joint(seed, SHARDS));
        if let Some(failure) = report.failure {
            panic!("joint seed {seed}: {}: {}\n{}", failure.oracle, failure.how, failure.tail.join("\n"));
        }
        marks.add(&report.marks);
    }
    marks
}

#[test]
fn fixed_seeds_keep_every_guarantee_and_reach_all_coverage_points() {
    let marks = run_all((0..20).chain(EXTRA_SEEDS));
    let missed = Vec::from_iter(JOINT.iter().filter(|what| marks.count(what) == 0));
    assert!(missed.is_empty(), "never reached: {missed:?}");
}

/// These reach the rarer coverage points.
const EXTRA_SEEDS: [u64; 5] = [27, 51, 72, 182, 1651];

fn seeds_that_exposed_bugs_pass(part: Part) {
    run_all(part.of([
        144, 175, 182, 407, 627, 726, 763, 1012, 1293, 1739, 540_485, 550_383, 560_870, 561_011, 561_643,
        800_340, 800_478, 1_700_632,
    ]));
}
test_in_parts!(seeds_that_exposed_bugs_pass);

fn declared_groups_keep_their_order_and_replays_have_no_gap(part: Part) {
    // In 332, a reader moves to another edge with replayed messages in flight.
    for seed in part.of((0..4).chain([332])) {
        assert_eq!(
            run(&declared_joint(seed, SHARDS)).failure.map(|failure| failure.how),
            None,
            "seed {seed}"
        );
    }
}
test_in_parts!(declared_groups_keep_their_order_and_replays_have_no_gap);

fn presence_stays_correct(part: Part) {
    for seed in part.of(0..4) {
        assert_eq!(
            run(&joint(seed, SHARDS).with_presence()).failure.map(|failure| failure.how),
            None,
            "seed {seed}"
        );
    }
}
test_in_parts!(presence_stays_correct);

#[test]
fn receipts_are_true_and_complete() {
    for seed in 0..2 {
        let failure = run(&joint(seed, SHARDS).with_receipts()).failure;
        assert_eq!(failure.map(|failure| failure.how), None, "seed {seed}");
    }
}

#[test]
fn the_same_seed_twice_gives_the_same_hash() {
    for seed in 1000..1002 {
        let scenario = joint(seed, SHARDS);
        assert_eq!(run(&scenario).hash, run(&scenario).hash, "seed {seed}");
    }
}

/// A bug is injected for a whole process, so each gets its own.
#[test]
#[ignore = "takes minutes; tests/soak.sh runs it"]
fn every_injected_bug_is_found() {
    for bug in ClusterBug::ALL {
        // The search starts at a seed that is known to find the bug.
        let (start, oracle) = match bug {
            ClusterBug::PurgeBeforeCopy => (1, "no acknowledged loss"),
            ClusterBug::InFlightNotOwed => (6, "no acknowledged loss"),
            ClusterBug::TenantTokenReused => (52, "origin"),
            ClusterBug::GroupStartNotStored => (89, "shared groups"),
            ClusterBug::FaultOutlivesCommit => (52, "liveness"),
            ClusterBug::KeyHolderIgnored => (0, "key order"),
            ClusterBug::ReplayGoesLiveEarly => (1, "replay"),
            ClusterBug::TakeoverShownOffline => (4, "presence"),
        };
        let output = Command::new(env!("CARGO_BIN_EXE_mast-sim"))
            .args(["--joint", "--jobs", "1", "--seeds", "100", "--start", &start.to_string()])
            .args(["key order", "replay"].contains(&oracle).then_some("--declared"))
            .args((oracle == "presence").then_some("--presence"))
            .args(["--inject", &format!("{bug:?}")])
            .output()
            .expect("mast-sim starts");
        let text = String::from_utf8_lossy(&output.stdout);
        let first = text.lines().next().unwrap_or_default();
        assert!(first.starts_with("FAILED") && first.contains(oracle), "{bug:?}: {first}");
    }
}
