//! Parses the `acl` of an HTTP authentication response or a JWT, in both of EMQX's formats. Anything that mast cannot
//! enforce is an error, because ignoring it could widen access.

use mast_core::authz::{Action, CredentialRule, Effect, QosSet, Template};
use mast_core::message::QoS;
use serde::Deserialize;
use serde_json::Value;

/// Every session keeps its rules in memory and checks them in turn.
const MAX_RULES: usize = 1024;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AclError {
    #[error("invalid acl: {0}")]
    Syntax(#[from] serde_json::Error),
    #[error("invalid acl: unsupported {0} {1:?}")]
    Unsupported(&'static str, String),
    #[error("invalid acl: {0} rules exceed the limit of {MAX_RULES}")]
    TooLong(usize),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    permission: String,
    action: String,
    topic: Option<String>,
    #[serde(default)]
    topics: Vec<String>,
    qos: Option<QosLevels>,
    retain: Option<bool>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum QosLevels {
    One(u8),
    Several(Vec<u8>),
}

/// The older format: topics that are not listed are denied.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AllowLists {
    r#pub: Vec<String>,
    sub: Vec<String>,
    all: Vec<String>,
}

/// `None` if the credential has no ACL.
pub(crate) fn parse(acl: Option<&Value>) -> Result<Option<Vec<CredentialRule>>, AclError> {
    let mut rules = Vec::new();
    match acl {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::Array(list)) => {
            for rule in list {
                rules.extend(convert(Rule::deserialize(rule)?)?);
            }
        }
        Some(lists) => {
            let lists = AllowLists::deserialize(lists)?;
            for (action, topics) in
                [(Action::Publish, lists.r#pub), (Action::Subscribe, lists.sub), (Action::All, lists.all)]
            {
                rules.extend(for_topics(&for_all_topics(Effect::Allow, action), &topics)?);
            }
            rules.push(for_all_topics(Effect::Deny, Action::All));
        }
    }
    if rules.len() > MAX_RULES { Err(AclError::TooLong(rules.len())) } else { Ok(Some(rules)) }
}

const fn for_all_topics(effect: Effect, action: Action) -> CredentialRule {
    CredentialRule { effect, action, topic: String::new(), exact: false, qos: QosSet::ANY, retain: None }
}

fn convert(mut rule: Rule) -> Result<Vec<CredentialRule>, AclError> {
    let effect = match rule.permission.as_str() {
        "allow" => Effect::Allow,
        "deny" => Effect::Deny,
        _ => return Err(AclError::Unsupported("permission", rule.permission)),
    };
    let action = match rule.action.as_str() {
        "publish" | "pub" => Action::Publish,
        "subscribe" | "sub" => Action::Subscribe,
        "all" => Action::All,
        _ => return Err(AclError::Unsupported("action", rule.action)),
    };
    let levels = match rule.qos {
        None => vec![0, 1, 2],
        Some(QosLevels::One(level)) => vec![level],
        Some(QosLevels::Several(levels)) => levels,
    };
    let level = |n: u8| QoS::from_bits(n).ok_or_else(|| AclError::Unsupported("QoS", n.to_string()));
    let qos = QosSet::of(&levels.into_iter().map(level).collect::<Result<Vec<_>, _>>()?);
    if rule.topic.is_some() || rule.topics.is_empty() {
        rule.topics.push(rule.topic.unwrap_or_default());
    }
    // `retain` restricts only the publishing half of a rule.
    let mut rules = Vec::new();
    for (half, retain) in [(Action::Publish, rule.retain), (Action::Subscribe, None)] {
        if action == half || action == Action::All {
            rules.extend(for_topics(
                &CredentialRule { qos, retain, ..for_all_topics(effect, half) },
                &rule.topics,
            )?);
        }
    }
    Ok(rules)
}

fn for_topics(rule: &CredentialRule, topics: &[String]) -> Result<Vec<CredentialRule>, AclError> {
    let for_topic = |text: &String| {
        let literal = text.strip_prefix("eq ");
        let mut topic = literal.unwrap_or(text).replace('%', "%%");
        let mut attributes = 0;
        if literal.is_none() {
            attributes =
                topic.matches("${client_attrs.").count() - topic.matches("${client_attrs.tenant}").count();
            for (emqx_placeholder, mast_placeholder) in [
                ("${clientid}", "%c"),
                ("${username}", "%u"),
                ("${client_attrs.tenant}", "%t"),
                ("${client_attrs.", "${"),
            ] {
                topic = topic.replace(emqx_placeholder, mast_placeholder);
            }
        }
        let is_filter =
            Template::parse(&topic).is_ok_and(|template| mast_config::rules::is_filter(&template.sample()));
        if topic.is_empty() || !is_filter || topic.matches("${").count() != attributes {
            return Err(AclError::Unsupported("topic", text.clone()));
        }
        Ok(CredentialRule { exact: literal.is_some() && topic.contains(['+', '#']), topic, ..rule.clone() })
    };
    topics.iter().map(for_topic).collect()
}
