//! Ordered access rules in the API's format, and their conversion to the form that shards evaluate.

use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use mast_config::rule_forms;
use mast_core::authz::joining::check_rule_topic;
use mast_core::authz::{Action, Conditions, Effect, Network, OrderedRule, QosSet, RuleList, Template};
use mast_core::message::QoS;
use mast_core::topic::{Limits, check_filter};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most rules in one list, and the most entries in one list of a rule.
const RULES_MAX: usize = 1000;
const ENTRIES_MAX: usize = 100;
/// The most entries in all conditions of a rule list. Each CONNECT evaluates them.
const CONDITIONS_MAX: usize = 10_000;
/// The most placeholders in one string.
const PLACEHOLDERS_MAX: usize = 16;
/// The bounds of [`RuleList::lookup_cost`] and [`RuleList::scan_cost`].
const LOOKUP_COST_MAX: u64 = 32 << 10;
const SCAN_COST_MAX: u64 = 512 << 10;
/// The key of the node rules, in place of a tenant's name. No tenant can have this name.
pub const NODE: &str = "_global";

/// Whether a rule allows or denies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RuleEffect {
    Allow,
    Deny,
}

/// The action to which a rule applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RuleAction {
    Publish,
    /// Subscribing, and receiving the subscription's messages.
    Subscribe,
    Receive,
    All,
    /// Only subscribing, to a filter within one of the rule's.
    #[serde(rename = "subscribe-pattern")]
    SubscribePattern,
    /// Only subscribing, to exactly one of the rule's filters.
    #[serde(rename = "subscribe-literal")]
    SubscribeLiteral,
}

/// An access rule. The first matching rule of a list decides. An empty condition matches every client. A condition with
/// several entries matches if any entry does, but all attributes must match. Strings may contain `%c`, `%u`, `%t` and
/// `${attribute}`; patterns may also contain `*`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RuleSpec {
    /// The name under which the rule's decisions are reported. Default: its number.
    #[serde(default)]
    #[schema(required)]
    pub name: String,
    #[serde(deserialize_with = "rule_forms::word")]
    pub effect: RuleEffect,
    /// Default: `all`.
    #[serde(default = "all_actions", deserialize_with = "rule_forms::word")]
    #[schema(required)]
    pub action: RuleAction,
    /// Topic filters. Empty means every topic.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "rule_forms::list")]
    pub topics: Vec<String>,
    /// Tenant patterns. Only node rules can have them.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "rule_forms::list")]
    pub tenants: Vec<String>,
    /// User name patterns. The empty pattern matches anonymous clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "rule_forms::list")]
    pub users: Vec<String>,
    /// Client ID patterns.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "rule_forms::list")]
    pub client_ids: Vec<String>,
    /// Group patterns.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "rule_forms::list")]
    pub groups: Vec<String>,
    /// Networks, such as 10.0.0.0/8.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "rule_forms::list")]
    pub sources: Vec<String>,
    /// Attribute names, each with a pattern for its value.
    #[serde(
        default,
        skip_serializing_if = "BTreeMap::is_empty",
        deserialize_with = "rule_forms::attributes"
    )]
    pub attributes: BTreeMap<String, String>,
    /// The QoS of the publish or subscription. Empty means any.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "rule_forms::qos")]
    pub qos: Vec<u8>,
    /// The RETAIN flag of the publish. If absent, either value matches.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "rule_forms::retain")]
    pub retain: Option<bool>,
}

const fn all_actions() -> RuleAction {
    RuleAction::All
}

impl RuleSpec {
    /// Names a rule that has no name after its place in its list.
    #[must_use]
    pub fn numbered(self, index: usize) -> RuleSpec {
        if self.name.is_empty() { RuleSpec { name: (index + 1).to_string(), ..self } } else { self }
    }

    /// The name and length of each of its lists. All but the first two are conditions.
    fn lengths(&self) -> [(&'static str, usize); 8] {
        [
            ("topics", self.topics.len()),
            ("qos", self.qos.len()),
            ("tenants", self.tenants.len()),
            ("users", self.users.len()),
            ("client_ids", self.client_ids.len()),
            ("groups", self.groups.len()),
            ("sources", self.sources.len()),
            ("attributes", self.attributes.len()),
        ]
    }

    /// The number of entries in all its lists, plus one for the rule itself.
    pub fn entries(&self) -> usize {
        1 + self.lengths().iter().map(|(_, length)| length).sum::<usize>()
    }
}

/// The stored rule list of a tenant or of the node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RulesObject {
    /// The tenant, or [`NODE`].
    pub of: String,
    pub rules: Vec<RuleSpec>,
}

impl Object for RulesObject {
    const KIND: &'static str = "rules";

    fn name(&self) -> Vec<String> {
        vec![self.of.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        (self.of != NODE).then_some(&*self.of)
    }
}

pub(crate) fn invalid_rule(rule: &str, what: impl std::fmt::Display) -> Problem {
    Problem::invalid(format!("rule \"{rule}\": {what}"), "correct it and send the whole list again")
}

fn templates(rule: &str, texts: &[String]) -> Result<Vec<Template>, Problem> {
    let parse = |text: &String| match Template::parse(text) {
        Ok(template) if text.len() <= 65_535 => Ok(template),
        Ok(_) => Err(invalid_rule(rule, "a string is longer than 65535 bytes")),
        Err(error) => Err(invalid_rule(rule, error)),
    };
    texts.iter().map(parse).collect()
}

fn build_one(spec: &RuleSpec, number: usize, of: &str) -> Result<OrderedRule, Problem> {
    let name = spec.name.as_str();
    if name.is_empty() || name.len() > 128 || name.chars().any(char::is_control) {
        let message =
            format!("rule {} needs a name of 1 to 128 bytes without control characters", number + 1);
        return Err(Problem::invalid(message, "add a name: denials are reported by rule name"));
    }
    if of != NODE && !spec.tenants.is_empty() {
        return Err(invalid_rule(name, "only node rules can have tenant patterns"));
    }
    let topics = templates(name, &spec.topics)?;
    for topic in &topics {
        let limits = Limits { max_bytes: 65_535, max_levels: 65_535, max_plus: u16::MAX };
        check_filter(&topic.sample(), &limits).map_err(|_| {
            invalid_rule(name, format_args!("\"{}\" is not a valid topic filter", topic.sample()))
        })?;
    }
    let network =
        |text: &String| Network::parse(text).map_err(|e| invalid_rule(name, format_args!("{text}: {e}")));
    let level = |n: &u8| {
        QoS::from_bits(*n).filter(|_| *n < 3).ok_or_else(|| invalid_rule(name, "qos must be 0, 1 or 2"))
    };
    let levels = spec.qos.iter().map(level).collect::<Result<Vec<QoS>, Problem>>()?;
    let mut attributes = Vec::new();
    for (attribute, text) in &spec.attributes {
        let template = templates(name, std::slice::from_ref(text))?.pop();
        attributes.extend(template.map(|template| (Box::from(attribute.as_str()), template)));
    }
    Ok(OrderedRule {
        name: name.into(),
        origin: format!("{of}, rule {} of the API", number + 1).into(),
        effect: match spec.effect {
            RuleEffect::Allow => Effect::Allow,
            RuleEffect::Deny => Effect::Deny,
        },
        action: match spec.action {
            RuleAction::Publish => Action::Publish,
            RuleAction::Subscribe => Action::Subscribe,
            RuleAction::Receive => Action::Receive,
            RuleAction::All => Action::All,
            RuleAction::SubscribePattern => Action::SubscribePattern,
            RuleAction::SubscribeLiteral => Action::SubscribeLiteral,
        },
        topics,
        conditions: Conditions {
            tenants: templates(name, &spec.tenants)?,
            users: templates(name, &spec.users)?,
            client_ids: templates(name, &spec.client_ids)?,
            groups: templates(name, &spec.groups)?,
            sources: spec.sources.iter().map(network).collect::<Result<_, _>>()?,
            attributes,
        },
        qos: if levels.is_empty() { QosSet::ANY } else { QosSet::of(&levels) },
        retain: spec.retain,
    })
}

/// Compiles a list for the shards. It applies no limits, so that a list stored by an earlier release still loads.
pub(crate) fn compile(of: &str, specs: &[RuleSpec]) -> Result<Arc<RuleList>, Problem> {
    let rules = specs.iter().enumerate().map(|(n, spec)| build_one(spec, n, of));
    Ok(Arc::new(RuleList::new(rules.collect::<Result<Vec<_>, _>>()?)))
}

/// Checks the lengths of the lists within each rule, and their sum.
fn check_entries(specs: &[RuleSpec]) -> Result<(), Problem> {
    let mut conditions = 0;
    for spec in specs {
        let (name, lengths) = (&spec.name, spec.lengths());
        if let Some((list, length)) = lengths.into_iter().find(|(_, length)| *length > ENTRIES_MAX) {
            let name = &name[..name.floor_char_boundary(128)];
            return Err(invalid_rule(
                name,
                format_args!("{list} can have at most {ENTRIES_MAX} entries, not {length}"),
            ));
        }
        conditions += lengths[2..].iter().map(|(_, length)| length).sum::<usize>();
    }
    if conditions > CONDITIONS_MAX {
        let message = format!(
            "the conditions of a list can have at most {CONDITIONS_MAX} entries in all, not {conditions}"
        );
        return Err(Problem::invalid(message, "name groups or patterns instead of single clients"));
    }
    Ok(())
}

/// Checks that evaluating the list for a packet takes a bounded time.
fn check_cost(list: &RuleList) -> Result<(), Problem> {
    for OrderedRule { name, topics, conditions, .. } in list.rules() {
        let Conditions { tenants, users, client_ids, groups, attributes, sources: _ } = conditions;
        let strings = [topics, tenants, users, client_ids, groups].into_iter().flatten();
        if strings
            .chain(attributes.iter().map(|(_, value)| value))
            .any(|text| text.size().1 > PLACEHOLDERS_MAX)
        {
            return Err(invalid_rule(
                name,
                format_args!("a string can have at most {PLACEHOLDERS_MAX} placeholders"),
            ));
        }
    }
    let costs = [
        ("the topics that can match one message", list.lookup_cost(), LOOKUP_COST_MAX),
        ("the topics of a list", list.scan_cost(), SCAN_COST_MAX),
    ];
    let Some((topics, cost, max)) = costs.into_iter().find(|(_, cost, max)| cost > max) else {
        return Ok(());
    };
    Err(Problem::invalid(
        format!("{topics} can have a size of at most {max}, not {cost}"),
        "use fewer or shorter topics: each distinct one counts its bytes, 16 more, 64 per placeholder and 1 per use",
    ))
}

/// Validates a rule list and compiles it for the shards. `of` is a tenant or [`NODE`]. An unreachable rule is an error,
/// because its author must have meant something else.
pub fn build(of: &str, specs: &[RuleSpec]) -> Result<Arc<RuleList>, Problem> {
    if specs.len() > RULES_MAX {
        let message = format!("a list can have at most {RULES_MAX} rules");
        return Err(Problem::invalid(message, "combine rules with placeholders and patterns"));
    }
    check_entries(specs)?;
    let list = compile(of, specs)?;
    for spec in specs {
        for topic in &spec.topics {
            check_rule_topic(topic)
                .map_err(|why| invalid_rule(&spec.name, format_args!("\"{topic}\": {why}")))?;
        }
    }
    check_cost(&list)?;
    if let Some((hidden, by)) = list.hidden().first() {
        let name = |n: &u32| specs.get(*n as usize).map_or("", |spec| spec.name.as_str());
        let message =
            format!("rule \"{}\" is unreachable: the earlier rule \"{}\" shadows it", name(hidden), name(by));
        return Err(Problem::invalid(message, "put the narrower rule first, or remove it"));
    }
    Ok(list)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn list(rules: serde_json::Value) -> Result<Arc<RuleList>, Problem> {
        build("acme", &serde_json::from_value::<Vec<RuleSpec>>(rules).unwrap_or_else(|e| panic!("{e}")))
    }

    #[test]
    fn a_stored_list_beyond_the_limits_still_compiles() {
        let rule =
            json!([{ "name": "r", "effect": "allow", "action": "all", "sources": vec!["10.0.0.0/8"; 101] }]);
        let specs: Vec<RuleSpec> = serde_json::from_value(rule).expect("a valid rule");
        assert!(build("acme", &specs).is_err() && compile("acme", &specs).is_ok());
    }

    #[test]
    fn a_stored_list_with_a_mistyped_name_still_compiles() {
        let rule = json!([{ "name": "r", "effect": "deny", "users": ["eve ", "a, b"] }]);
        let specs: Vec<RuleSpec> = serde_json::from_value(rule).expect("a valid rule");
        assert!(compile("acme", &specs).is_ok());
    }

    #[test]
    fn valid_rules_compile_and_invalid_or_unreachable_rules_are_rejected() {
        let good = list(json!([
            { "name": "own", "effect": "allow", "action": "all", "topics": ["d/%c/#"], "qos": [0, 1] },
            { "name": "rest", "effect": "deny", "action": "publish", "users": ["guest-*"] },
        ]));
        assert_eq!(good.unwrap_or_else(|p| panic!("{p:?}")).rules().len(), 2);
        let rule = |more: serde_json::Value| {
            let mut rule = json!({ "name": "r", "effect": "allow", "action": "all" });
            if let (Some(rule), Some(more)) = (rule.as_object_mut(), more.as_object()) {
                rule.extend(more.clone());
            }
            list(json!([rule]))
        };
        for bad in [
            json!({ "topics": ["a/#/b"] }),
            json!({ "topics": ["%x"] }),
            json!({ "sources": ["10.0.0.0/99"] }),
            json!({ "qos": [3] }),
            json!({ "tenants": ["a"] }),
            json!({ "name": "" }),
        ] {
            assert!(rule(bad.clone()).is_err(), "{bad}");
        }
        let shadow = list(json!([
            { "name": "all", "effect": "allow", "action": "all" },
            { "name": "late", "effect": "deny", "action": "publish", "topics": ["x"] },
        ]));
        let problem = shadow.err().unwrap_or_else(|| panic!("a hidden rule was taken"));
        assert!(
            problem.message.contains("\"late\"") && problem.message.contains("\"all\""),
            "{}",
            problem.message
        );
    }
}
