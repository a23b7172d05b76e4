//! Parses the `acl` of an HTTP authentication response or a JWT, in both of EMQX's formats. Anything that EMQX enforces and
//! mast cannot is an error, because ignoring it could widen access. Like EMQX, mast ignores unknown members.

use mast_core::authz::{Action, CredentialRule, Effect, QosSet, Template};
use mast_core::message::QoS;
use serde::Deserialize;
use serde_json::Value;

/// Every session keeps its rules in memory and checks them in turn.
pub(super) const MAX_RULES: usize = 1024;
/// The members with which EMQX limits a rule to some clients.
const CONDITIONS: [&str; 7] =
    ["username_re", "clientid_re", "ipaddr", "zone", "zone_re", "listener", "listener_re"];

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
struct Rule {
    permission: String,
    action: String,
    topic: Option<String>,
    topics: Option<Vec<String>>,
    qos: Option<Value>,
    retain: Option<Value>,
}

/// The older format: topics that are not listed are denied.
#[derive(Default, Deserialize)]
#[serde(default)]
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
                if let Some(name) = CONDITIONS.into_iter().find(|name| rule.get(*name).is_some()) {
                    return Err(AclError::Unsupported("condition", name.to_owned()));
                }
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

pub(super) const fn for_all_topics(effect: Effect, action: Action) -> CredentialRule {
    CredentialRule { effect, action, topic: String::new(), exact: false, qos: QosSet::ANY, retain: None }
}

/// Numbers and booleans may come as strings.
fn as_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn qos_levels(qos: Option<&Value>) -> Result<QosSet, AclError> {
    let texts: Vec<String> = match qos {
        None => return Ok(QosSet::ANY),
        Some(Value::Array(levels)) => levels.iter().map(as_text).collect(),
        Some(levels) => as_text(levels).split(',').map(str::to_owned).collect(),
    };
    let mut levels = Vec::new();
    for text in texts {
        let level = text.trim().parse::<u8>().ok().and_then(QoS::from_bits);
        levels.push(level.ok_or(AclError::Unsupported("QoS", text))?);
    }
    Ok(QosSet::of(&levels))
}

fn retain_flag(retain: Option<&Value>) -> Result<Option<bool>, AclError> {
    match retain.map(as_text).as_deref() {
        None | Some("all") => Ok(None),
        Some("true" | "1") => Ok(Some(true)),
        Some("false" | "0") => Ok(Some(false)),
        Some(other) => Err(AclError::Unsupported("retain", other.to_owned())),
    }
}

fn convert(rule: Rule) -> Result<Vec<CredentialRule>, AclError> {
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
    let qos = qos_levels(rule.qos.as_ref())?;
    let retain = if action == Action::Subscribe { None } else { retain_flag(rule.retain.as_ref())? };
    let topics = match (rule.topic, rule.topics) {
        // EMQX reads only `topic`, but dropping the others from a denial would widen access.
        (Some(topic), Some(others)) if effect == Effect::Deny => [others, vec![topic]].concat(),
        (Some(topic), _) => vec![topic],
        (None, Some(topics)) => topics,
        (None, None) => return Err(AclError::Unsupported("topic", String::new())),
    };
    // `retain` restricts only the publishing half of a rule.
    let mut rules = Vec::new();
    for (half, retain) in [(Action::Publish, retain), (Action::Subscribe, None)] {
        if action == half || action == Action::All {
            rules.extend(for_topics(
                &CredentialRule { qos, retain, ..for_all_topics(effect, half) },
                &topics,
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
                // Without its prefix, a missing attribute of these names would stand for the client's own value.
                ("${clientid}", "${client_attrs.clientid}"),
                ("${username}", "${client_attrs.username}"),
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
