//! A simple model of a scenario's permissions over time, independent of the authorization code under test. A rule
//! change reaches the shards after a delay, so a request near that time may be decided by either the old or the new
//! rules.

use crate::scenario::{AboutSpec, GrantSpec, OrderedSpec, RuleSpec, TimedRules};
use crate::tracker::Known;
use mast_core::authz::{
    Access, Acl, Action, Conditions, Effect, Grant, OrderedRule, QosSet, Rule, RuleList, Subject, Template,
};
use mast_core::conn::handshake::Claims;
use mast_core::tenant::registry::Registry;
use mast_core::tenant::rules::Rules;
use mast_core::topic::naive::naive_matches;
use std::sync::Arc;

/// Maximum time for a rule change to reach every shard, µs.
pub const RULE_PROPAGATION_US: u64 = 150_000;

/// Topics that are accessible only through randomly generated rules ([`GrantSpec`]). The oracles of other guarantees
/// ignore them.
pub const PROTECTED: [&str; 4] = ["p/0", "p/1", "p/c0/x", "p/c1/x"];

/// All rule sets of a run.
#[derive(Clone, Debug, Default)]
pub struct AccessModel {
    /// Each rule set with the time from which it applies, µs, in ascending order.
    sets: Vec<(u64, TimedRules)>,
    /// A user who is exempt from tenant rules.
    superuser: Option<&'static str>,
    /// Additional time that a stalled node may need to apply a rule change, µs.
    stall_delay_us: u64,
}

impl AccessModel {
    /// Creates the model for a scenario that starts at `start`, µs.
    #[must_use]
    pub fn new(rules: &[TimedRules], start: u64, seed: u64) -> AccessModel {
        let sets: Vec<_> = rules.iter().map(|r| (start + r.at_ms * 1000, r.clone())).collect();
        let ordered = sets.iter().any(|(_, set)| !set.ordered.is_empty());
        AccessModel {
            superuser: (ordered && seed.is_multiple_of(4)).then_some("c2"),
            sets,
            stall_delay_us: 0,
        }
    }

    /// The claims that authentication returns for a user.
    #[must_use]
    pub fn claims(&self, user: &str) -> Claims {
        if !self.any_ordered() {
            return Claims::default();
        }
        let home = home_attribute(user).map(|home| Arc::new([(Box::from("home"), Box::from(home))].into()));
        let even = is_in_even_group(user).then(|| [Box::from("even")].into());
        Claims { superuser: self.is_superuser(user), attributes: home, groups: even, source: None }
    }

    /// Whether there are ordered rules.
    #[must_use]
    pub fn any_ordered(&self) -> bool {
        self.sets.iter().any(|(_, set)| !set.ordered.is_empty())
    }

    /// Whether a user is exempt from tenant rules.
    #[must_use]
    pub fn is_superuser(&self, user: &str) -> bool {
        self.superuser == Some(user)
    }

    /// Whether access to a topic may be denied at any time: it is a protected topic, or a deny rule or an ordered rule
    /// matches it.
    #[must_use]
    pub fn is_restricted(&self, topic: &str) -> bool {
        !self.sets.is_empty()
            && (topic.starts_with("p/")
                || self.sets.iter().any(|(_, set)| {
                    set.rules.iter().any(|r| r.grant == GrantSpec::Deny && naive_matches(&r.filter, topic))
                        || set.ordered.iter().any(|r| naive_matches(&widen_placeholders(&r.filter), topic))
                }))
    }

    /// Whether `access` to a topic is allowed if it is checked at any time between `from` and `to`. Returns `Maybe` if
    /// that depends on the exact time.
    #[must_use]
    pub fn verdict(&self, user: &str, access: Access, topic: &str, from: u64, to: u64) -> Known {
        if self.sets.is_empty() {
            return Known::Yes;
        }
        let (mut ever_allowed, mut ever_denied) = (false, false);
        for rules in self.active_between(from, to) {
            let allowed = evaluate_ordered(&rules.ordered, user, access, topic, self.is_superuser(user));
            if allowed.unwrap_or_else(|| acl_allows(&rules.rules, user, access, topic)) {
                ever_allowed = true;
            } else {
                ever_denied = true;
            }
        }
        match (ever_allowed, ever_denied) {
            (true, false) => Known::Yes,
            (false, _) => Known::No,
            (true, true) => Known::Maybe,
        }
    }

    /// Whether a user may be a member of a group with this filter at any time between `from` and `to`. It needs all topics of
    /// the filter. Generated rules deny a part of a group's filter only through a placeholder, which stands for `c0` or `c1`.
    #[must_use]
    pub fn may_join(&self, user: &str, filter: &str, from: u64, to: u64) -> Known {
        let topics = ["c0/x", "c1/x"].map(|rest| filter.replace('+', "c0").replace('#', rest));
        if topics.iter().any(|topic| self.verdict(user, Access::Receive, topic, from, to) == Known::No) {
            return Known::No;
        }
        let may_be_denied = self.active_between(from, to).any(|set| {
            let denials = Vec::from_iter(set.ordered.iter().filter(|rule| !rule.allow).cloned());
            topics.iter().any(|topic| {
                evaluate_ordered(&denials, user, Access::Receive, topic, self.is_superuser(user))
                    == Some(false)
            })
        });
        if may_be_denied { Known::Maybe } else { Known::Yes }
    }

    /// Allows for nodes that apply rule changes up to `by` µs late.
    pub fn allow_stall_delay(&mut self, by: u64) {
        self.stall_delay_us = self.stall_delay_us.max(by);
    }

    /// Whether there are rules.
    #[must_use]
    pub fn any(&self) -> bool {
        !self.sets.is_empty()
    }

    /// Whether there are rules, and `holds` is true for every rule set that may have been active between `from` and
    /// `to`.
    #[must_use]
    pub fn always(&self, from: u64, to: u64, holds: impl Fn(&TimedRules) -> bool) -> bool {
        self.any() && self.active_between(from, to).all(holds)
    }

    /// The rule sets that some shard may have used between `from` and `to`.
    fn active_between(&self, from: u64, to: u64) -> impl Iterator<Item = &TimedRules> {
        self.sets.iter().enumerate().filter_map(move |(i, (since, rules))| {
            let until = self
                .sets
                .get(i + 1)
                .map_or(u64::MAX, |(next, _)| next + RULE_PROPAGATION_US + self.stall_delay_us);
            // The first rule set applies from the start of the run.
            let may_be_active = (i == 0 || *since <= to) && until >= from;
            may_be_active.then_some(rules)
        })
    }

    /// The rules that are active at `now`, in the form that shards use.
    #[must_use]
    pub fn rules(&self, now: u64, registry: &Registry) -> Rules {
        let set = self.sets.iter().rev().find(|(since, _)| *since <= now).or(self.sets.first());
        let Some((_, set)) = set else { return Rules::default() };
        let mut rules = Rules::shared(Some(to_acl(&set.rules)));
        let list = |node| {
            let selected = set.ordered.iter().filter(|r| r.node == node).map(to_ordered_rule).collect();
            Arc::new(RuleList::new(selected))
        };
        if !set.ordered.is_empty() {
            rules.set_node(Some(list(true)));
            for tenant in registry.ids() {
                rules.give_ordered(tenant, list(false));
            }
        }
        rules
    }
}

/// Converts ACL rules to their `mast-core` form.
fn to_acl(rules: &[RuleSpec]) -> Arc<Acl> {
    let rules = rules.iter().map(|r| Rule {
        subject: r.user.clone().map_or(Subject::Pattern, Subject::User),
        grant: match r.grant {
            GrantSpec::Read => Grant::Read,
            GrantSpec::Write => Grant::Write,
            GrantSpec::ReadWrite => Grant::ReadWrite,
            GrantSpec::Deny => Grant::Deny,
        },
        filter: r.filter.clone(),
        line: 0,
    });
    Arc::new(Acl::new(rules.collect()))
}

/// Converts an ordered rule to its `mast-core` form.
fn to_ordered_rule(spec: &OrderedSpec) -> OrderedRule {
    let template = |text: &str| Template::parse(text).unwrap_or_else(|e| panic!("{text}: {e}"));
    OrderedRule {
        name: Box::from("r"),
        origin: Box::from(""),
        effect: if spec.allow { Effect::Allow } else { Effect::Deny },
        action: match spec.about {
            AboutSpec::Publish => Action::Publish,
            AboutSpec::Subscribe => Action::Subscribe,
            AboutSpec::Receive => Action::Receive,
            AboutSpec::All => Action::All,
        },
        topics: vec![template(&spec.filter)],
        conditions: Conditions {
            users: spec.user.iter().map(|u| template(u)).collect(),
            groups: spec.group.iter().map(|g| template(g)).collect(),
            ..Conditions::default()
        },
        qos: QosSet::ANY,
        retain: None,
    }
}

/// Replaces the placeholders of a filter with `+`, so that it matches what it could match for any user.
fn widen_placeholders(filter: &str) -> String {
    filter.replace("%c", "+").replace("%u", "+").replace("${home}", "+")
}

/// The value of a user's `home` attribute. One value is a wildcard, which must not be substituted into a filter.
fn home_attribute(user: &str) -> Option<&str> {
    match user {
        "c0" => Some("c0"),
        "c1" => Some("+"),
        "observer" => Some("c1"),
        _ => None,
    }
}

/// Whether a user is in the group "even".
fn is_in_even_group(user: &str) -> bool {
    matches!(user, "c0" | "c2")
}

/// Evaluates the node's ordered rules and then the tenant's; a superuser is allowed without the tenant's. Returns
/// `None` if no rule matches.
fn evaluate_ordered(
    rules: &[OrderedSpec],
    user: &str,
    access: Access,
    topic: &str,
    superuser: bool,
) -> Option<bool> {
    for node in [true, false] {
        if !node && superuser {
            return Some(true);
        }
        for rule in rules.iter().filter(|r| r.node == node) {
            let for_user = rule.user.as_deref().is_none_or(|u| u == user);
            let for_group = rule.group.as_deref().is_none_or(|g| g == "even" && is_in_even_group(user));
            let about = match rule.about {
                AboutSpec::Publish => access == Access::Publish,
                AboutSpec::Subscribe => access != Access::Publish,
                AboutSpec::Receive => access == Access::Receive,
                AboutSpec::All => true,
            };
            // In a simulation, a client's user name equals its client ID.
            let mut filter = rule.filter.replace("%c", user).replace("%u", user);
            if filter.contains("${home}") {
                match home_attribute(user).filter(|home| *home != "+") {
                    Some(home) => filter = filter.replace("${home}", home),
                    None if rule.allow => continue,
                    None => filter = filter.replace("${home}", "+"),
                }
            }
            if for_user && for_group && about && naive_matches(&filter, topic) {
                return Some(rule.allow);
            }
        }
    }
    None
}

/// Evaluates the ACL in this order: the user's denials, the user's grants, general denials, general grants. The first
/// match decides. Without a match, access is denied.
fn acl_allows(rules: &[RuleSpec], user: &str, access: Access, topic: &str) -> bool {
    for (own, denials) in [(true, true), (true, false), (false, true), (false, false)] {
        for rule in rules {
            let applies_to_user = rule.user.as_deref() == Some(user) || rule.user.is_none();
            if !applies_to_user || rule.user.is_some() != own || (rule.grant == GrantSpec::Deny) != denials {
                continue;
            }
            // In a simulation, a client's user name equals its client ID.
            let matches = naive_matches(&rule.filter.replace("%c", user), topic);
            let decides = match (access, rule.grant) {
                (_, GrantSpec::Deny | GrantSpec::ReadWrite)
                | (Access::Publish, GrantSpec::Write)
                | (Access::Receive | Access::Subscribe, GrantSpec::Read) => matches,
                (Access::Publish, GrantSpec::Read)
                | (Access::Receive | Access::Subscribe, GrantSpec::Write) => false,
            };
            if decides {
                return !denials;
            }
        }
    }
    false
}
