//! Settings for authorization rules, of the node (`[[rule]]`) and of tenants (`[[tenant.<name>.rule]]`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use mast_core::{
    authz::{Action, Conditions, Effect, Network, OrderedRule, QosSet, RuleList, Template},
    message::QoS,
};

use super::{
    invalid,
    kind::{Kind, Switch},
    layers::Layers,
    table::{choice, section},
};

/// Maximum length of a rule's name.
const MAX_NAME_BYTES: usize = 128;

choice! {
    /// Whether a rule allows or denies.
    RuleEffect { Allow = "allow", Deny = "deny" }
}

choice! {
    /// The operations that a rule applies to.
    RuleAction { Publish = "publish", Subscribe = "subscribe", Receive = "receive", All = "all", SubscribePattern = "subscribe-pattern", SubscribeLiteral = "subscribe-literal" }
}

choice! {
    /// The decision when no rule matches.
    DefaultAccess { Deny = "deny", Allow = "allow" }
}

section! {
    /// Rules for all tenants, which come before those of a tenant, as an array of tables (`[[rule]]`) in evaluation
    /// order; the first one that matches decides. In topics and patterns `%c` stands for the client id, `%u` for the
    /// user, `%t` for the tenant, `${name}` for an attribute, `%%` for a percent sign; patterns may contain `*`. See
    /// docs/rights.md for details.
    RuleKeys {
        /// Name of the rule. Empty: its number.
        name: Option<String> = "", Kind::Text;
        /// Whether the rule allows or denies; required.
        effect: RuleEffect = "deny", Kind::Choice(RuleEffect::WORDS);
        /// Action that the rule covers: `publish` (including wills), `subscribe` (including the resulting
        /// deliveries), `receive` only, or `all`. `subscribe-pattern` covers only subscribing to filters within a topic
        /// of the rule, and `subscribe-literal` only to exactly that filter.
        action: RuleAction = "all", Kind::Choice(RuleAction::WORDS);
        /// Topic filters, one of which must match. Empty: every topic, including those that begin with `$`.
        topics: Vec<String> = "", Kind::List;
        /// Tenant name patterns; for node rules only. Empty: all.
        tenants: Vec<String> = "", Kind::List;
        /// Patterns of user names; "" is for clients without a user name. Empty: all clients.
        users: Vec<String> = "", Kind::List;
        /// Patterns of client ids. Empty: all.
        client_ids: Vec<String> = "", Kind::List;
        /// Patterns of groups, one of which the user must be in. Empty: no group is required.
        groups: Vec<String> = "", Kind::List;
        /// Networks, such as "10.0.0.0/8", in one of which the client's address must be. Empty: anywhere.
        sources: Vec<String> = "", Kind::List;
        /// Attributes that the client must all have, such as "site=berlin".
        attributes: Vec<String> = "", Kind::List;
        /// QoS of a publish, or QoS that SUBSCRIBE asks for, such as [0, 1]. Empty: any.
        qos: Vec<String> = "", Kind::Qos;
        /// RETAIN flag of a publish; `auto` matches both values. Only for `action = "publish"`.
        retain: Switch = "auto", Kind::Switch;
    }
}

/// All rules of the configuration.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RuleLists {
    /// The node's rules; `None` if there are none.
    pub node: Option<Arc<RuleList>>,
    /// The rules of each tenant that has any, by tenant name.
    pub tenants: BTreeMap<String, Arc<RuleList>>,
}

/// Reads the rules of the node and of all tenants.
pub(super) fn rules(layers: &mut Layers, tenants: &[String]) -> RuleLists {
    let mut lists = RuleLists { node: list(layers, &["rule"]), ..RuleLists::default() };
    for tenant in tenants {
        if let Some(list) = list(layers, &["tenant", tenant, "rule"]) {
            lists.tenants.insert(tenant.clone(), list);
        }
    }
    lists
}

/// The keys of all valid rules, in order, for display. Each has its name.
pub(super) fn as_written(layers: &Layers, tenants: &[String]) -> BTreeMap<Option<String>, Vec<RuleKeys>> {
    let list = |path: &[&str]| {
        let numbered =
            layers.children(path).into_iter().filter_map(|name| Some((name.parse::<u32>().ok()?, name)));
        Vec::from_iter(BTreeMap::from_iter(numbered).into_values().filter_map(|number| {
            let keys = RuleKeys::build(&layers.section(&[path, &[&number]].concat(), RuleKeys::KEYS)).ok()?;
            Some(RuleKeys { name: keys.name.clone().or(Some(number)), ..keys })
        }))
    };
    let own = tenants.iter().map(|tenant| (Some(tenant.clone()), list(&["tenant", tenant, "rule"])));
    own.chain([(None, list(&["rule"]))]).filter(|(_, rules)| !rules.is_empty()).collect()
}

/// Builds the rule list at `path`; `None` if there are no rules.
fn list(layers: &mut Layers, path: &[&str]) -> Option<Arc<RuleList>> {
    let mut numbers = Vec::new();
    for name in layers.children(path) {
        match name.parse::<u32>() {
            Ok(number) => numbers.push((number, name)),
            Err(_) => {
                let what = format!("rules must be numbered or written as [[{}]]", path.join("."));
                invalid(layers, &[path, &[&name]].concat(), what);
            }
        }
    }
    numbers.sort_unstable();
    let (mut rules, mut names) = (Vec::new(), BTreeSet::new());
    for (_, name) in &numbers {
        let rule_path = [path, &[name]].concat();
        let keys = match RuleKeys::build(&layers.section(&rule_path, RuleKeys::KEYS)) {
            Ok(keys) => keys,
            Err(key) => {
                let at = [&rule_path[..], &[key]].concat();
                invalid(layers, &at, "invalid value for this key".into());
                continue;
            }
        };
        match rule(layers, &rule_path, &keys) {
            Err((key, problem)) => invalid(layers, &[&rule_path[..], &[key]].concat(), problem),
            Ok(rule) if !names.insert(rule.name.clone()) => {
                let what = format!("\"{}\" is already the name of an earlier rule", rule.name);
                invalid(layers, &[&rule_path[..], &["name"]].concat(), what);
            }
            Ok(rule) => rules.push(rule),
        }
    }
    (!numbers.is_empty()).then(|| Arc::new(RuleList::new(rules)))
}

type Problem = (&'static str, String);

/// Builds one rule. The error holds the invalid key and a description of the problem.
fn rule(layers: &Layers, rule_path: &[&str], keys: &RuleKeys) -> Result<OrderedRule, Problem> {
    let set = |key| layers.is_set(&[rule_path, &[key]].concat());
    if !set("effect") {
        return Err(("effect", "is required: \"allow\" or \"deny\"".into()));
    }
    let number = rule_path.last().copied().unwrap_or_default();
    let name = keys.name.as_deref().unwrap_or(number);
    if name.len() > MAX_NAME_BYTES || name.chars().any(char::is_control) {
        return Err(("name", format!("must be at most {MAX_NAME_BYTES} bytes without control characters")));
    }
    let action = match keys.action {
        RuleAction::Publish => Action::Publish,
        RuleAction::Subscribe => Action::Subscribe,
        RuleAction::Receive => Action::Receive,
        RuleAction::All => Action::All,
        RuleAction::SubscribePattern => Action::SubscribePattern,
        RuleAction::SubscribeLiteral => Action::SubscribeLiteral,
    };
    let retain = match keys.retain {
        Switch::Auto => None,
        Switch::On => Some(true),
        Switch::Off => Some(false),
    };
    if retain.is_some() && action != Action::Publish {
        return Err(("retain", "only a publish has RETAIN: set action = \"publish\"".into()));
    }
    if !keys.qos.is_empty() && action == Action::Receive {
        return Err(("qos", "QoS is a condition of publishes and of SUBSCRIBE, not of deliveries".into()));
    }
    if !keys.tenants.is_empty() && rule_path.first() == Some(&"tenant") {
        return Err(("tenants", "a tenant's rules apply only to that tenant: remove this key".into()));
    }
    for tenant in keys.tenants.iter().filter(|item| crate::tenant_references::is_literal(item)) {
        crate::identity::check_reference(tenant).map_err(|what| ("tenants", what))?;
    }
    let origin = layers.origin(&[rule_path, &["effect"]].concat());
    let rule = OrderedRule {
        name: name.into(),
        origin: format!("{origin}, {}", rule_path.join(".")).into(),
        effect: match keys.effect {
            RuleEffect::Allow => Effect::Allow,
            RuleEffect::Deny => Effect::Deny,
        },
        action,
        topics: keys.topics.iter().map(|t| topic(t)).collect::<Result<_, _>>().map_err(|e| ("topics", e))?,
        conditions: conditions(keys)?,
        qos: qos(&keys.qos),
        retain,
    };
    // A mistyped allow rule only grants less, which is no reason to refuse a start.
    match crate::mistyped::in_rule(&rule).into_iter().next() {
        Some(problem) if keys.effect == RuleEffect::Deny => Err(problem),
        Some(_) | None => Ok(rule),
    }
}

fn topic(text: &str) -> Result<Template, String> {
    let template = Template::parse(text).map_err(|e| format!("\"{text}\": {e}"))?;
    mast_core::authz::joining::check_rule_topic(text).map_err(|why| format!("\"{text}\": {why}"))?;
    if text.is_empty() || !is_filter(&template.sample()) {
        return Err(format!(
            "\"{text}\" is not a valid topic filter: + and # must fill a whole level, and # must be last"
        ));
    }
    Ok(template)
}

fn conditions(keys: &RuleKeys) -> Result<Conditions, Problem> {
    let patterns = |key, texts: &[String]| {
        let parsed = texts.iter().map(|t| Template::parse(t).map_err(|e| (key, format!("\"{t}\": {e}"))));
        parsed.collect::<Result<Vec<_>, Problem>>()
    };
    let mut sources = Vec::new();
    for text in &keys.sources {
        sources.push(Network::parse(text).map_err(|e| ("sources", format!("\"{text}\": {e}")))?);
    }
    let mut attributes = Vec::new();
    for text in &keys.attributes {
        let Some((name, value)) = text.split_once('=').filter(|(name, _)| !name.is_empty()) else {
            return Err(("attributes", format!("\"{text}\" is not of the form \"name=value\"")));
        };
        let value = Template::parse(value).map_err(|e| ("attributes", format!("\"{text}\": {e}")))?;
        attributes.push((name.into(), value));
    }
    Ok(Conditions {
        tenants: patterns("tenants", &keys.tenants)?,
        users: patterns("users", &keys.users)?,
        client_ids: patterns("client_ids", &keys.client_ids)?,
        groups: patterns("groups", &keys.groups)?,
        sources,
        attributes,
    })
}

/// Converts the `qos` key, whose values are already validated. An empty list matches any QoS.
fn qos(levels: &[String]) -> QosSet {
    let level = |text: &String| text.parse().ok().and_then(QoS::from_bits);
    if levels.is_empty() {
        return QosSet::ANY;
    }
    QosSet::of(&levels.iter().filter_map(level).collect::<Vec<_>>())
}

#[cfg(test)]
#[path = "rules_tests.rs"]
mod tests;

/// Whether `filter` is empty or a valid MQTT topic filter.
pub fn is_filter(filter: &str) -> bool {
    let limits = mast_core::topic::Limits { max_bytes: u16::MAX, max_levels: u16::MAX, max_plus: u16::MAX };
    filter.is_empty() || mast_core::topic::check_filter(filter, &limits).is_ok()
}
