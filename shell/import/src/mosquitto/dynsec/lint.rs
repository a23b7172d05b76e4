//! Reports the parts of a dynamic security file that the conversion would skip, since any of them may be a restriction.

use super::Text;
use super::file::File;
use crate::mosquitto::plan::Plan;
use crate::report::Outcome;
use mast_base::user_file::invisible;
use serde_json::Value;
use std::collections::BTreeSet;

/// Keeps the report readable.
const MAX_FINDINGS: usize = 100;

/// Fields whose values are compared with names and topics.
const NAME_FIELDS: &[&str] = &["anonymousGroup", "clientid", "groupname", "rolename", "topic", "username"];
const OTHER_FIELDS: &[&str] = &[
    "acls",
    "acltype",
    "allow",
    "allowwildcardsubs",
    "changeIndex",
    "clients",
    "defaultACLAccess",
    "disabled",
    "encoded_password",
    "groups",
    "iterations",
    "password",
    "priority",
    "publishClientReceive",
    "publishClientSend",
    "roles",
    "salt",
    "subscribe",
    "unsubscribe",
];

/// Fields without an effect. `mosquitto_ctrl` spells them in more than one case.
const COMMENT_FIELDS: &[&str] = &["textdescription", "textname"];

/// The outcome, the text to locate, and the note.
type Findings<'a> = BTreeSet<(Outcome, &'a str, String)>;

pub(super) fn check(plan: &mut Plan<'_>, text: &Text, file: &File) {
    let document: Value = serde_json::from_str(&text.text).unwrap_or_default();
    let mut findings = Findings::new();
    visit(&document, &mut findings);
    for (kind, name) in file.undefined() {
        findings.insert((
            Outcome::Changed,
            name,
            format!("the {kind} {name:?} is not defined, so it is ignored"),
        ));
    }
    // The most severe come last in the set.
    for (outcome, value, note) in findings.into_iter().rev().take(MAX_FINDINGS) {
        plan.report.add(outcome, &text.place_of(value), "dynamic security", note);
    }
}

/// Checks field names and name values recursively. The JSON parser limits the depth.
fn visit<'a>(value: &'a Value, findings: &mut Findings<'a>) {
    value.as_array().into_iter().flatten().for_each(|item| visit(item, findings));
    for (field, value) in value.as_object().into_iter().flatten() {
        if NAME_FIELDS.contains(&field.as_str()) {
            let name = value.as_str().unwrap_or_default();
            if let Err(problem) = invisible::check(name) {
                findings.insert((Outcome::Error, name, format!("{field}: {problem}")));
            }
        } else if OTHER_FIELDS.contains(&field.as_str()) {
            visit(value, findings);
        } else if !COMMENT_FIELDS.iter().any(|known| known.eq_ignore_ascii_case(field)) {
            // Mosquitto ignores the case of field names, so it obeys `Disabled`.
            let lower: String = field.to_lowercase().chars().take(64).collect();
            let distance = |known: &str| strsim::osa_distance(&lower, &known.to_lowercase());
            let nearest = NAME_FIELDS.iter().chain(OTHER_FIELDS).min_by_key(|known| distance(known));
            findings.insert(match nearest.filter(|known| distance(known) <= 2) {
                Some(known) => {
                    (Outcome::Error, field, format!("unknown field {field:?}: expected {known:?}"))
                }
                None => (Outcome::Decision, field, format!("the unknown field {field:?} is ignored")),
            });
        }
    }
}
