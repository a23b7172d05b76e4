//! Replays the minimized scenarios in `sim/regressions/`, each of which once exposed a bug.

use mast_sim::scenario::Scenario;
use mast_sim::world::run;
use std::path::Path;

#[test]
fn saved_regression_scenarios_pass() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions");
    let mut paths: Vec<_> = std::fs::read_dir(&folder)
        .expect("sim/regressions exists")
        .map(|entry| entry.expect("the directory entry is readable").path())
        .filter(|path| path.extension().is_some_and(|e| e == "json"))
        .collect();
    paths.sort();
    assert!(!paths.is_empty());
    for path in paths {
        let text = std::fs::read_to_string(&path).expect("the scenario file is readable");
        let scenario = Scenario::read(&text).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        if let Some(failure) = run(&scenario).failure {
            panic!("{}: {}: {}\n{}", path.display(), failure.oracle, failure.how, failure.tail.join("\n"));
        }
    }
}
