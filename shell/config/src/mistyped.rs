//! Finds names and topics in rules and bans that look right, but do not match what their author sees. Stored rules and bans
//! may have them.

use mast_base::user_file::invisible;
use mast_core::authz::{Conditions, Effect, OrderedRule};

/// Why a text differs from how it looks.
fn hidden_part(text: &str) -> Option<String> {
    if text.starts_with(' ') || text.ends_with(' ') {
        return Some(format!("{text:?} starts or ends with a space; remove it"));
    }
    invisible::check(text).err().map(|problem| format!("{text:?}: {problem}"))
}

/// Why a name of a user, client or group would block nobody.
pub fn in_name(name: &str) -> Option<String> {
    // A distinguished name, such as `CN=a, O=b`, is one name.
    let is_list = name.contains(',') && !name.contains('=');
    hidden_part(name)
        .or_else(|| is_list.then(|| format!("{name:?} is read as one name; give each name separately")))
}

/// A comma without a space is common within a topic.
fn in_topic(topic: &str) -> Option<String> {
    let is_list = topic.contains(", ");
    hidden_part(topic)
        .or_else(|| is_list.then(|| format!("{topic:?} is read as one topic; give each topic separately")))
}

/// The key and a message for each such text of a rule. An allow rule can have commas: a pattern in their place would allow
/// more, whereas it is safe in a deny rule.
pub fn in_rule(rule: &OrderedRule) -> Vec<(&'static str, String)> {
    type Check = fn(&str) -> Option<String>;
    let (of_name, of_topic): (Check, Check) = match rule.effect {
        Effect::Deny => (in_name, in_topic),
        Effect::Allow => (hidden_part, hidden_part),
    };
    let Conditions { tenants, users, client_ids, groups, attributes, sources: _ } = &rule.conditions;
    let mut found = Vec::new();
    for (key, templates, check) in [
        ("topics", &rule.topics, of_topic),
        ("tenants", tenants, of_name),
        ("users", users, of_name),
        ("client_ids", client_ids, of_name),
        ("groups", groups, of_name),
    ] {
        found.extend(
            templates.iter().filter_map(|text| check(&text.to_string())).map(|problem| (key, problem)),
        );
    }
    for (name, value) in attributes {
        let problem = hidden_part(name).or_else(|| hidden_part(&value.to_string()));
        found.extend(problem.map(|problem| ("attributes", problem)));
    }
    found
}
