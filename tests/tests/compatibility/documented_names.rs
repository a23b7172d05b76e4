//! Every name that the user docs of 0.1.5 show still exists. `tests/fixtures/README.md` describes the list.

use super::fixture::FIXTURES;
use crate::support::{sh, try_sh};
use mast_tests::broker::{binary, workspace};
use mast_tests::{Api, Broker};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

static LIST: LazyLock<String> = LazyLock::new(|| {
    std::fs::read_to_string(format!("{FIXTURES}/8ea776bc/documented-names.txt")).expect("the list of names")
});

/// The subjects of the lines `KIND SUBJECT: NAME...`, each with its names.
fn documented(kind: &str) -> BTreeMap<&'static str, Vec<&'static str>> {
    let lines = LIST.lines().filter_map(|line| line.strip_prefix(kind)?.strip_prefix(' '));
    let entries: BTreeMap<_, _> = lines
        .map(|line| line.split_once(':').expect("a subject"))
        .map(|(subject, names)| (subject, names.split_whitespace().collect()))
        .collect();
    assert!(!entries.is_empty(), "the list has no {kind}");
    entries
}

/// Fails with every documented subject for which `current` returns `None`, and every name that it omits.
#[track_caller]
fn assert_none_missing(kind: &str, current: impl Fn(&str) -> Option<BTreeSet<String>>) {
    let mut missing = Vec::new();
    for (subject, names) in documented(kind) {
        let Some(found) = current(subject) else {
            missing.push(subject.to_owned());
            continue;
        };
        missing.extend(
            names.iter().filter(|name| !found.contains(**name)).map(|name| format!("{subject} {name}")),
        );
    }
    assert!(missing.is_empty(), "missing: {missing:#?}");
}

/// The flags that a help text declares, with their aliases. A flag that a description only mentions does not count.
fn declared_flags(help: &str) -> BTreeSet<String> {
    let mut declarations = Vec::new();
    for line in help.lines() {
        let text = line.trim_start();
        if text.starts_with('-') && line.len() - text.len() <= 6 {
            declarations.extend(text.split("  ").next());
        }
        declarations.extend(text.split_once("[alias").map(|(_, aliases)| aliases));
    }
    let words = declarations.iter().flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '-'));
    words.filter(|word| word.starts_with('-')).map(str::to_owned).collect()
}

/// It has no effect any more, so the help omits it.
const HIDDEN_FLAG: &str = "--disconnect";

#[test]
fn documented_commands_and_flags_exist() {
    let scratch = Broker::prepared();
    let commands = documented("command");
    assert_none_missing("command", |command| {
        let (success, help) = try_sh(&scratch, &command.replacen("mast", "mast help", 1));
        let mut flags = declared_flags(&help);
        if commands[command].contains(&HIDDEN_FLAG) {
            assert!(!help.contains(HIDDEN_FLAG), "{help}");
            if try_sh(&scratch, &format!("{command} {HIDDEN_FLAG} --help")).0 {
                flags.insert(HIDDEN_FLAG.to_owned());
            }
        }
        success.then_some(flags)
    });
}

#[test]
fn documented_configuration_keys_exist() {
    let reference = sh(&Broker::prepared(), "mast config reference");
    assert_none_missing("keys", |section| {
        // A section's tuning keys are in a second table with the same heading.
        let tables: Vec<&str> = reference.split("\n## ").filter(|text| text.starts_with(section)).collect();
        let rows = tables.iter().flat_map(|table| table.lines());
        let keys = rows.filter_map(|row| Some(row.strip_prefix("| `")?.split_once('`')?.0.to_owned()));
        (!tables.is_empty()).then(|| keys.collect())
    });
}

/// Many metrics appear only on a node that uses their feature. `tests/deploy/check.sh` runs such nodes and fails unless
/// `docs/metrics.md` describes exactly their metrics, so this takes types and labels from that page.
#[test]
fn documented_metrics_exist_with_their_types_and_labels() {
    let page = std::fs::read_to_string(workspace().join("docs/metrics.md")).expect("the metrics reference");
    let scratch = Broker::prepared();
    let names: Vec<&str> =
        documented("metric").keys().filter_map(|metric| metric.split(' ').next()).collect();
    scratch.write("names", &names.join("\n"));
    let compiled = sh(&scratch, &format!("LC_ALL=C grep -aoFf names '{}'", binary().display()));
    assert_none_missing("metric", |metric| {
        let (name, kind) = metric.split_once(' ').expect("a type");
        let row = page.lines().find_map(|row| row.strip_prefix(&format!("| `{name}` | {kind} |")))?;
        let labels = row.split('|').next()?.split('`').skip(1).step_by(2);
        compiled.lines().any(|found| found == name).then(|| labels.map(str::to_owned).collect())
    });
}

/// The parts of a route, or the fields and quoted choices of an object, each with the schemas of its value.
type Members<'a> = BTreeMap<String, Vec<&'a Value>>;

/// Compares an OpenAPI document with the list. It follows references from each route, so schemas can have any name.
struct ApiComparison<'a> {
    document: &'a Value,
    objects: BTreeMap<&'static str, Vec<&'static str>>,
    /// The pairs of a listed object and its current schemas that have been compared. An object can contain itself.
    compared: BTreeSet<(&'static str, String)>,
    missing: Vec<String>,
}

impl<'a> ApiComparison<'a> {
    fn compare_route(&mut self, route: &str, expected: &[&'static str]) {
        let (method, path) = route.split_once(' ').expect("a method");
        match self.document["paths"][path].get(method) {
            Some(operation) => self.compare(route, expected, &parts_of(operation)),
            None => self.missing.push(route.to_owned()),
        }
    }

    /// Each of `expected` is `NAME`, or `NAME=OBJECT` if its value has members.
    fn compare(&mut self, place: &str, expected: &[&'static str], current: &Members<'a>) {
        for member in expected {
            let (name, object) = member.split_once('=').unwrap_or((member, ""));
            let place = format!("{place} > {name}");
            let Some(schemas) = current.get(name) else {
                self.missing.push(place);
                continue;
            };
            if !object.is_empty() && self.compared.insert((object, format!("{schemas:?}"))) {
                let mut nested = Members::new();
                for schema in schemas {
                    self.collect(schema, &mut nested);
                }
                self.compare(&place, &self.objects[object].clone(), &nested);
            }
        }
    }

    /// Finds the members of a schema, looking through references, alternatives, lists and maps.
    fn collect(&self, schema: &'a Value, members: &mut Members<'a>) {
        if let Some(reference) = schema["$ref"].as_str() {
            self.collect(self.document.pointer(&reference[1..]).expect(reference), members);
        }
        for (name, field) in entries(&schema["properties"]) {
            members.entry(name.clone()).or_default().push(field);
        }
        for choice in elements(&schema["enum"]) {
            members.entry(choice.to_string()).or_default();
        }
        let alternatives = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|key| elements(&schema[key]));
        let contents = ["items", "additionalProperties"].into_iter().filter_map(|key| schema.get(key));
        for inner in alternatives.chain(contents) {
            self.collect(inner, members);
        }
    }
}

/// An operation's parameters, request body, response bodies and response headers.
fn parts_of(operation: &Value) -> Members<'_> {
    let mut parts = Members::new();
    for parameter in elements(&operation["parameters"]) {
        let [location, name] = ["in", "name"].map(|key| parameter[key].as_str().expect(key));
        parts.insert(format!("{location}.{name}"), vec![&parameter["schema"]]);
    }
    let responses = entries(&operation["responses"]).map(|(status, response)| (status.as_str(), response));
    for (name, message) in responses.chain([("body", &operation["requestBody"])]) {
        for (_, media) in entries(&message["content"]) {
            parts.entry(name.to_owned()).or_default().push(&media["schema"]);
        }
        for (header, _) in entries(&message["headers"]) {
            parts.insert(format!("{name}.{header}"), Vec::new());
        }
    }
    parts
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

#[test]
fn documented_api_routes_and_fields_exist() {
    let broker = Broker::start();
    let document = Api::bootstrap(&broker).get("/api/v1/openapi.json").ok();
    let mut comparison = ApiComparison {
        document: &document,
        objects: documented("object"),
        compared: BTreeSet::new(),
        missing: Vec::new(),
    };
    for (route, parts) in documented("route") {
        comparison.compare_route(route, &parts);
    }
    assert!(comparison.missing.is_empty(), "missing: {:#?}", comparison.missing);
}
