//! Converts the column `go_auth_acl`: the topics that the ACL query of mosquitto-go-auth returns for each kind of access.

use crate::auth::credential_acl::{MAX_RULES, for_all_topics};
use mast_config::rules::is_filter;
use mast_core::authz::{Action, CredentialRule, Effect};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;

pub(super) const COLUMN: &str = "go_auth_acl";
const SHARE_PREFIX: &str = "$share/";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Topics {
    read: Vec<Option<String>>,
    write: Vec<Option<String>>,
    subscribe: Vec<Option<String>>,
}

fn too_long() -> String {
    format!("invalid {COLUMN}: it exceeds the limit of {MAX_RULES} rules")
}

/// The topic as a rule's template, with the user name inserted. `None` if it matches nothing.
fn template(topic: &str, name: &str) -> Option<String> {
    if topic.contains("%u") && name.contains(['+', '#']) {
        return None;
    }
    let pieces = topic.split("%c").map(|piece| piece.replace("%u", name).replace('%', "%%"));
    let text = Vec::from_iter(pieces).join("%c");
    let is_valid = !text.is_empty() && is_filter(&text) && !text.contains("${");
    is_valid.then_some(text)
}

fn templates(topics: &[Option<String>], name: &str) -> Result<BTreeSet<String>, String> {
    // The plugin's query fails if a topic is NULL.
    if topics.contains(&None) {
        return Ok(BTreeSet::new());
    }
    let mut all: BTreeSet<String> =
        topics.iter().flatten().filter_map(|topic| template(topic, name)).collect();
    // The plugin's wildcards also match `$`.
    if all.contains("#") {
        all.insert("$SYS/#".to_owned());
    }
    if all.len() > MAX_RULES { Err(too_long()) } else { Ok(all) }
}

/// The part after any `$share/GROUP/`.
fn without_group(filter: &str) -> Option<&str> {
    match filter.strip_prefix(SHARE_PREFIX) {
        None => Some(filter),
        Some("#") => Some("#"),
        Some(rest) => rest.split_once('/').map(|(_, filter)| filter).filter(|filter| !filter.is_empty()),
    }
}

/// The filter for the topics that match both.
fn intersect(first: &str, second: &str) -> Option<String> {
    let mut firsts = first.split('/');
    let mut seconds = second.split('/');
    let mut levels: Vec<&str> = Vec::new();
    loop {
        match (firsts.next(), seconds.next()) {
            (Some("#"), level) => {
                levels.extend(level.into_iter().chain(seconds));
                break;
            }
            (level, Some("#")) => {
                levels.extend(level.into_iter().chain(firsts));
                break;
            }
            (None, None) => break,
            (Some("+"), Some(level)) | (Some(level), Some("+")) => levels.push(level),
            (Some(level), Some(other)) if level == other => levels.push(level),
            _ => return None,
        }
    }
    Some(levels.join("/")).filter(|filter| !filter.is_empty())
}

/// A message needs a filter that the client may subscribe to, and a topic that it may read.
fn receivable(subscribe: &BTreeSet<String>, read: &BTreeSet<String>) -> Result<BTreeSet<String>, String> {
    let filters: BTreeSet<String> =
        subscribe.iter().filter_map(|filter| without_group(filter)).map(str::to_owned).collect();
    let mut common: BTreeSet<String> = filters.intersection(read).cloned().collect();
    let others: Vec<&String> = read.difference(&filters).collect();
    for filter in filters.difference(read) {
        common.extend(others.iter().filter_map(|topic| intersect(filter, topic)));
        if common.len() > MAX_RULES {
            return Err(too_long());
        }
    }
    Ok(common)
}

/// The rules of the user `name`.
pub(super) fn parse(column: &Value, name: &str) -> Result<Vec<CredentialRule>, String> {
    let topics = Topics::deserialize(column).map_err(|error| format!("invalid {COLUMN}: {error}"))?;
    let write = templates(&topics.write, name)?;
    let subscribe = templates(&topics.subscribe, name)?;
    let receive = receivable(&subscribe, &templates(&topics.read, name)?)?;
    let allow = |action: Action, topic: &String| CredentialRule {
        topic: topic.clone(),
        ..for_all_topics(Effect::Allow, action)
    };
    let is_shared = |filter: &&String| filter.starts_with(SHARE_PREFIX);
    let mut rules = Vec::new();
    // The plugin gets a subscription with its `$share/GROUP/`, so only such a row or `#` lets a client join a group.
    if !subscribe.contains("#") {
        rules.extend(subscribe.iter().filter(is_shared).map(|filter| allow(Action::Subscribe, filter)));
        let topic = format!("{SHARE_PREFIX}#");
        rules.push(CredentialRule { topic, ..for_all_topics(Effect::Deny, Action::Subscribe) });
    }
    rules.extend(write.intersection(&receive).map(|topic| allow(Action::All, topic)));
    rules.extend(write.difference(&receive).map(|topic| allow(Action::Publish, topic)));
    rules.extend(receive.difference(&write).map(|topic| allow(Action::Subscribe, topic)));
    // The remaining subscriptions are granted, but deliver nothing.
    rules.push(for_all_topics(Effect::Deny, Action::Receive));
    let remaining = subscribe.difference(&receive).filter(|filter| !is_shared(filter));
    rules.extend(remaining.map(|filter| allow(Action::Subscribe, filter)));
    rules.push(for_all_topics(Effect::Deny, Action::All));
    if rules.len() > MAX_RULES { Err(too_long()) } else { Ok(rules) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::authz::{Policy, Principal, Request, Who};
    use mast_core::identity::Claims;
    use mast_core::message::QoS;
    use serde_json::json;

    fn principal(name: &str, column: &Value) -> Principal {
        let claims = Claims::default().with_acl(Some(parse(column, name).unwrap().as_slice()));
        let policy = Policy { node: None, tenant: None, list: None, allow_otherwise: true };
        policy.resolve(&Who { tenant: "default", user: Some(name), client_id: "c1", claims: &claims })
    }

    #[test]
    fn a_message_needs_a_row_for_subscribing_and_one_for_reading() {
        for (subscribe, read, topic, expected) in [
            ("#", "home/#", "home/door", true),
            ("#", "home/#", "office/door", false),
            ("home/#", "#", "office/door", false),
            ("+/door", "home/#", "home/door", true),
            ("+/door", "home/#", "home/lamp", false),
            ("dev/ann/#", "dev/%u/+", "dev/ann/1", true),
            ("dev/+", "dev/%c", "dev/c1", true),
            ("$share/g/jobs/#", "jobs/#", "jobs/1", true),
            ("#", "#", "$SYS/broker/uptime", true),
            ("+", "/#", "home", false),
            ("$share/g/", "#", "home", false),
            ("", "", "home", false),
        ] {
            let client = principal("ann", &json!({ "subscribe": [subscribe], "read": [read], "write": [] }));
            assert_eq!(
                client.check(&Request::receive(topic)).allowed,
                expected,
                "{subscribe} {read} {topic}"
            );
        }
    }

    #[test]
    fn a_subscription_needs_a_row_that_includes_its_group() {
        for (row, filter, expected) in [
            ("#", "#", true),
            ("#", "unreadable", true),
            ("#", "$share/g/jobs/#", true),
            ("$share/g/jobs/#", "$share/g/jobs/#", true),
            ("$share/g/jobs/#", "$share/other/jobs/#", false),
            ("jobs/#", "$share/g/jobs/#", false),
            ("jobs/#", "other", false),
        ] {
            let client = principal("ann", &json!({ "subscribe": [row], "read": ["jobs/#"], "write": [] }));
            assert_eq!(
                client.check_subscription(filter, QoS::AtMostOnce).allowed,
                expected,
                "{row} {filter}"
            );
        }
    }

    #[test]
    fn a_user_name_is_never_a_wildcard_or_a_placeholder() {
        let column = json!({ "subscribe": [], "read": [], "write": ["dev/%u"] });
        for name in ["+", "#", "%c", "${clientid}"] {
            let request = Request::publish("dev/c1", QoS::AtMostOnce, false);
            assert!(!principal(name, &column).check(&request).allowed, "{name}");
        }
    }

    #[test]
    fn a_topic_with_every_access_counts_once_towards_the_limit() {
        for (count, is_accepted) in [(1000, true), (1100, false)] {
            let topics = Vec::from_iter((0..count).map(|number| format!("dev/{number}")));
            let column = json!({ "subscribe": topics, "read": topics, "write": topics });
            assert_eq!(parse(&column, "ann").is_ok(), is_accepted, "{count}");
        }
    }
}
