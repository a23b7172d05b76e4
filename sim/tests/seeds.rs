//! Runs fixed seeds: every guarantee holds, the coverage points are reached, and runs are reproducible.

use crate::parts::{Part, test_in_parts};
use mast_sim::marks::{Marks, OPERATED, SOMETIMES};
use mast_sim::scenario::declared::declared;
use mast_sim::scenario::generate::generate;
use mast_sim::scenario::new_groups::new_groups;
use mast_sim::scenario::operated::operated;
use mast_sim::scenario::pipelined::pipelined;
use mast_sim::scenario::quiet::quiet;
use mast_sim::world::run;

/// The number of seeds to run for each number of nodes.
const SEEDS: [(u64, u16); 2] = [(100, 1), (40, 3)];
/// A seed and its number of nodes that recall a group member, which only about one seed in a hundred does.
const RECALLING_SEED: (u64, u16) = (106, 1);
const SHARDS: u16 = 4;

#[test]
fn simulations_with_fixed_seeds_violate_no_guarantee_and_reach_all_coverage_points() {
    let mut marks = Marks::default();
    let seeds = SEEDS.iter().flat_map(|(count, nodes)| (0..*count).map(|seed| (seed, *nodes)));
    for (seed, nodes) in seeds.chain([RECALLING_SEED]) {
        let report = run(&generate(seed, nodes, SHARDS));
        if let Some(failure) = report.failure {
            let (oracle, how, tail) = (failure.oracle, failure.how, failure.tail.join("\n"));
            panic!("seed {seed} of {nodes} nodes: {oracle}: {how}\n{tail}");
        }
        marks.add(&report.marks);
    }
    let missed: Vec<&&str> = SOMETIMES.iter().filter(|what| marks.count(what) == 0).collect();
    assert!(missed.is_empty(), "never reached: {missed:?}");
}

fn fault_free_simulations_behave_like_the_reference_broker_model(part: Part) {
    for (seed, nodes) in part.of((0..60).map(|seed| (seed, 1)).chain((0..20).map(|seed| (seed, 3)))) {
        let report = run(&quiet(seed, nodes, SHARDS));
        if let Some(failure) = report.failure {
            let (oracle, how, tail) = (failure.oracle, failure.how, failure.tail.join("\n"));
            panic!("quiet seed {seed} of {nodes} nodes: {oracle}: {how}\n{tail}");
        }
    }
}
test_in_parts!(fault_free_simulations_behave_like_the_reference_broker_model);

#[test]
fn simulating_the_same_scenario_twice_gives_the_same_output_hash() {
    for (seed, nodes) in (1000..1010).map(|seed| (seed, 1)).chain((1000..1005).map(|seed| (seed, 3))) {
        let scenario = generate(seed, nodes, SHARDS);
        assert_eq!(run(&scenario).hash, run(&scenario).hash, "seed {seed} of {nodes} nodes");
    }
}

fn pipelined_packets_take_effect_in_order_and_survive_a_close(part: Part) {
    let mut failures = std::collections::BTreeMap::new();
    for (seed, nodes) in part.of((0..150).map(|seed| (seed, 1)).chain((0..30).map(|seed| (seed, 3)))) {
        if let Some(failure) = run(&pipelined(seed, nodes, 8)).failure {
            failures.entry(failure.oracle).or_insert((seed, nodes, failure.how));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
test_in_parts!(pipelined_packets_take_effect_in_order_and_survive_a_close);

fn a_new_shared_group_loses_nothing_when_its_node_dies(part: Part) {
    let mut failures = Vec::new();
    for (seed, nodes) in part.of((0..30).flat_map(|seed| [(seed, 1), (seed, 2), (seed, 3)])) {
        if let Some(failure) = run(&new_groups(seed, nodes, SHARDS)).failure {
            failures.push(format!("seed {seed} of {nodes} nodes: {}: {}", failure.oracle, failure.how));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
test_in_parts!(a_new_shared_group_loses_nothing_when_its_node_dies);

fn declared_groups_keep_their_order_and_replays_have_no_gap(part: Part) {
    // In 622 and 1386, a node crashes twice while an offline member holds a QoS 2 message.
    for (seed, nodes) in
        part.of((0..30).chain([622, 1386]).map(|seed| (seed, 1)).chain((0..10).map(|seed| (seed, 3))))
    {
        let failure = run(&declared(seed, nodes, SHARDS)).failure;
        assert_eq!(failure.map(|failure| failure.how), None, "seed {seed} of {nodes} nodes");
    }
}
test_in_parts!(declared_groups_keep_their_order_and_replays_have_no_gap);

#[test]
fn operator_actions_have_only_their_promised_effects_and_reach_all_coverage_points() {
    let mut marks = Marks::default();
    // In 63, an erasure ends while one of its messages is on the way from a group's leader to another node.
    for (seed, nodes) in (0..30).map(|seed| (seed, 1)).chain((0..10).chain([63]).map(|seed| (seed, 3))) {
        let report = run(&operated(seed, nodes, SHARDS));
        assert_eq!(report.failure.map(|failure| failure.how), None, "seed {seed} of {nodes} nodes");
        marks.add(&report.marks);
    }
    let missed = Vec::from_iter(OPERATED.iter().filter(|what| marks.count(what) == 0));
    assert!(missed.is_empty(), "never reached: {missed:?}");
}

fn presence_stays_correct(part: Part) {
    for (seed, nodes) in part.of((0..40).map(|seed| (seed, 1)).chain((0..20).map(|seed| (seed, 3)))) {
        let failure = run(&generate(seed, nodes, SHARDS).with_presence()).failure;
        assert_eq!(failure.map(|failure| failure.how), None, "seed {seed} of {nodes} nodes");
    }
}
test_in_parts!(presence_stays_correct);

fn receipts_are_true_and_complete(part: Part) {
    let mut marks = Marks::default();
    for (seed, nodes) in part.of((0..30).map(|seed| (seed, 1)).chain((0..15).map(|seed| (seed, 3)))) {
        let report = run(&generate(seed, nodes, SHARDS).with_receipts());
        assert_eq!(report.failure.map(|failure| failure.how), None, "seed {seed} of {nodes} nodes");
        marks.add(&report.marks);
    }
    assert!(marks.count("receipt: delivered") > 0);
}
test_in_parts!(receipts_are_true_and_complete);

fn a_full_store_and_a_long_outage_lose_nothing(part: Part) {
    for (seed, nodes) in part.of((0..20).map(|seed| (seed, 1)).chain((0..8).map(|seed| (seed, 3)))) {
        let failure = run(&generate(seed, nodes, SHARDS).strained()).failure;
        assert_eq!(failure.map(|failure| failure.how), None, "seed {seed} of {nodes} nodes");
    }
}
test_in_parts!(a_full_store_and_a_long_outage_lose_nothing);
