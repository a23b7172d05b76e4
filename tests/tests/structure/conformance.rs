//! Checks that every specification statement has a test or an excuse, and that `docs/conformance.md` is up to date.

use mast_tests::{
    broker::workspace,
    registry::{Registry, Test, document},
};

#[test]
fn every_mqtt_requirement_has_a_test_or_an_exemption_and_conformance_md_is_current() {
    let workspace = workspace();
    let registry = Registry::read(&workspace);
    assert!(
        registry.problems.is_empty(),
        "{} problems:\n{}",
        registry.problems.len(),
        registry.problems.join("\n")
    );
    let path = workspace.join("docs/conformance.md");
    let text = document(&registry);
    if std::env::var_os("MAST_REGENERATE").is_some() {
        std::fs::write(&path, &text).expect("docs are writable");
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        committed == text,
        "docs/conformance.md is out of date: run this test with MAST_REGENERATE=1 and commit it"
    );
}

#[test]
fn the_conformance_scanner_assigns_requirement_ids_to_their_test_and_reports_stray_ones() {
    let mut registry = Registry::default();
    let source = "fn helper() {}\ncovers![\"MQTT-9\"];\n#[test]\nfn a_test() {\n    covers![\"MQTT-1\", \"v311:MQTT-2\"];\n}";
    registry.scan("f.rs", source);
    let test = Test { file: "f.rs".into(), name: "a_test".into() };
    assert!(registry.tests["MQTT-1"].contains(&test) && registry.tests["v311:MQTT-2"].contains(&test));
    assert!(!registry.tests.contains_key("MQTT-9"));
    assert_eq!(registry.problems.len(), 1);
}

#[test]
fn every_single_node_bug_case_has_a_test_named_after_its_id() {
    let tests = workspace().join("tests");
    let cases = std::fs::read_to_string(tests.join("bug-cases.tsv")).expect("the cases");
    let sources: String =
        ["bug_cases_access.rs", "bug_cases_delivery.rs", "bug_cases_protocol.rs", "bug_cases_transport.rs"]
            .map(|file| std::fs::read_to_string(tests.join("tests/mqtt").join(file)).expect("a source"))
            .concat();
    for case in cases.lines().skip(1) {
        let mut fields = case.split('\t');
        let (id, area) = (fields.next().expect("an id"), fields.nth(1).expect("an area"));
        let function = format!("fn {}_", id.to_lowercase().replace('-', "_"));
        assert!(area == "cluster" || sources.contains(&function), "{id} has no test");
    }
}
