//! Finds placeholders that never get the value that their author expects. Stored settings may have them, and
//! the configuration file draws a warning. Only the API refuses new ones.

use crate::given::{self, Settings};
use crate::http_auth::{HttpAuth, HttpWire, PLACEHOLDERS};
use crate::http_request::sample;
use crate::rules::RuleLists;
use crate::tenant_identity::{InvalidSetting, Part};
use mast_base::model::problem::Problem;
use mast_core::authz::{Conditions, OrderedRule};
use std::collections::BTreeMap;

/// A message for each string of a rule that has such a placeholder.
pub fn in_rule(rule: &OrderedRule) -> Vec<String> {
    let Conditions { tenants, users, client_ids, groups, attributes, sources: _ } = &rule.conditions;
    let strings = [&rule.topics, tenants, users, client_ids, groups].into_iter().flatten();
    strings
        .chain(attributes.iter().map(|(_, value)| value))
        .filter_map(|text| text.check_placeholders().err())
        .collect()
}

/// The problems by field or header, whose text may be a secret.
fn in_request(http: &HttpAuth) -> BTreeMap<String, InvalidSetting> {
    let mut found = BTreeMap::new();
    for field in &http.body {
        if field.split_once('=').is_some_and(|(name, _)| name.contains("${")) {
            let problem = "each field is \"name=value\", and a placeholder in the name is not filled in";
            found.insert(field.clone(), InvalidSetting::new("body", problem));
        }
    }
    for header in &http.headers {
        // With the other formats, the text is likely meant literally.
        if http.wire == HttpWire::Emqx && sample(header).is_none() {
            let problem =
                format!("a header with an unknown placeholder is not filled in; there are {PLACEHOLDERS}");
            found.insert(header.clone(), InvalidSetting::new("headers", problem));
        }
    }
    found
}

fn in_settings(part: Part, settings: &Settings) -> BTreeMap<String, InvalidSetting> {
    let keys: &[&str] = match part {
        Part::Http => &["wire", "body", "headers"],
        // Its headers have placeholders of their own, and never load with an unknown one.
        Part::Authorization => &["body"],
        Part::Ca | Part::Host | Part::Jwt | Part::Postgres => return BTreeMap::new(),
    };
    let mut request = settings.clone();
    request.retain(|key, _| keys.contains(&key.as_str()));
    let layers = given::layers("http_auth", &request);
    let http = HttpAuth::build(&layers.section(&["http_auth"], HttpAuth::KEYS));
    http.map(|http| in_request(&http)).unwrap_or_default()
}

/// Refuses a field or header with such a placeholder, unless the `former` settings have it too.
pub fn check_change(part: Part, settings: &Settings, former: &Settings) -> Result<(), Problem> {
    let existing = in_settings(part, former);
    match in_settings(part, settings).into_iter().find(|(text, _)| !existing.contains_key(text)) {
        Some((_, problem)) => Err(problem.into()),
        None => Ok(()),
    }
}

/// The warnings for a configuration file.
pub(super) fn warnings(rules: &RuleLists, http: &HttpAuth) -> Vec<String> {
    let mut warnings =
        Vec::from_iter(in_request(http).values().map(|problem| format!("http_auth.{problem}")));
    let of_node = rules.node.iter().map(|list| ("the node".to_owned(), list));
    let of_tenants = rules.tenants.iter().map(|(name, list)| (format!("tenant {name}"), list));
    for (owner, list) in of_node.chain(of_tenants) {
        for rule in list.rules() {
            for message in in_rule(rule) {
                warnings.push(format!(
                    "rule \"{}\" of {owner}: {message}; it is read as an attribute",
                    rule.name
                ));
            }
            for (key, problem) in crate::mistyped::in_rule(rule) {
                warnings.push(format!("rule \"{}\" of {owner}: {key}: {problem}", rule.name));
            }
        }
    }
    warnings
}
