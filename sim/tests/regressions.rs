//! Replays the minimized scenarios in `sim/regressions/`, each of which once exposed a bug.

use crate::parts::{Part, test_in_parts};
use mast_sim::scenario::operated::Action;
use mast_sim::scenario::{Fault, JointKnobs, Scenario};
use mast_sim::world::run;
use std::path::Path;

/// The scenarios with their file names.
fn saved() -> Vec<(String, Scenario)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions");
    let mut paths: Vec<_> = std::fs::read_dir(&folder)
        .expect("sim/regressions exists")
        .map(|entry| entry.expect("the directory entry is readable").path())
        .filter(|path| path.extension().is_some_and(|e| e == "json"))
        .collect();
    paths.sort();
    let read = |path: &Path| {
        let text = std::fs::read_to_string(path).expect("the scenario file is readable");
        Scenario::read(&text).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
    };
    paths.iter().map(|path| (path.display().to_string(), read(path))).collect()
}

#[test]
fn a_scenario_is_written_with_one_operation_per_line_and_reads_back_equal() {
    for (name, scenario) in saved() {
        let json = scenario.to_json().expect("the scenario serializes");
        let from_ops = json.lines().skip_while(|line| !line.starts_with("  \"ops\""));
        let ops = from_ops.skip(1).take_while(|line| line.starts_with("    "));
        assert_eq!(ops.count(), scenario.ops.len(), "{name}");
        assert_eq!(Scenario::read(&json), Ok(scenario), "{name}");
    }
}

fn clusters_with_four_partitions() -> Vec<(String, Scenario)> {
    let mut all = saved();
    all.retain(|(_, scenario)| scenario.topology.nodes > 1 && scenario.joint.is_none());
    all.iter_mut().for_each(|(_, scenario)| scenario.topology.partitions = 4);
    all
}

fn assert_all_pass(part: Part, scenarios: &[(String, Scenario)]) {
    assert!(!scenarios.is_empty());
    let failures = part.of(scenarios).filter_map(|(name, scenario)| {
        run(scenario).failure.map(|failure| format!("{name}: {}: {}", failure.oracle, failure.how))
    });
    let failures = Vec::from_iter(failures);
    assert!(failures.is_empty(), "{failures:#?}");
}

fn saved_regression_scenarios_pass(part: Part) {
    assert_all_pass(part, &saved());
}
test_in_parts!(saved_regression_scenarios_pass);

fn cluster_regressions_pass_with_four_partitions(part: Part) {
    assert_all_pass(part, &clusters_with_four_partitions());
}
test_in_parts!(cluster_regressions_pass_with_four_partitions);

fn cluster_regressions_pass_on_the_real_store(part: Part) {
    let mut all = clusters_with_four_partitions();
    for (_, scenario) in &mut all {
        scenario.joint = Some(JointKnobs::default());
        // A joint run lacks the job that blanks erased messages in the real store.
        scenario.faults.retain(|timed| !matches!(timed.fault, Fault::Operator(Action::Erase { .. })));
        // A commit takes several requests, each of which waits this long.
        scenario.world.store_delay_us = scenario.world.store_delay_us.min(20_000);
    }
    assert_all_pass(part, &all);
}
test_in_parts!(cluster_regressions_pass_on_the_real_store);
