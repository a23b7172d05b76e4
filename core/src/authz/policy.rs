//! Combines the rule lists that apply to one tenant, in evaluation order.

use super::mosquitto::Acl;
use super::ordered::RuleList;
use super::principal::{Layer, Principal, Verdict};
use crate::identity::Claims;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write as _;

/// The client properties that rules can match.
#[derive(Clone, Copy, Debug)]
pub struct Who<'a> {
    /// Its tenant's name.
    pub tenant: &'a str,
    /// Its user name; `None` = anonymous.
    pub user: Option<&'a str>,
    /// Its client id.
    pub client_id: &'a str,
    /// The other claims from authentication, such as groups and attributes.
    pub claims: &'a Claims,
}

/// A tenant's rules in evaluation order: the node's, the tenant's, the Mosquitto-style ACL, then the default.
#[derive(Clone, Copy, Debug, Default)]
pub struct Policy<'a> {
    /// The node operator's rules, which cannot be overridden.
    pub node: Option<&'a RuleList>,
    /// The tenant's ordered rules.
    pub tenant: Option<&'a RuleList>,
    /// The Mosquitto-style ACL, evaluated last. It has its own default, which is to deny.
    pub list: Option<&'a Acl>,
    /// Whether to allow an operation that no rule matches, if there is no ACL.
    pub allow_otherwise: bool,
}

impl Policy<'_> {
    /// Whether there are no rules at all.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.node.is_none() && self.tenant.is_none() && self.list.is_none_or(Acl::is_open)
    }

    /// Resolves a client's rules. The session keeps the result until the rules change.
    #[must_use]
    pub fn resolve(&self, who: &Who<'_>) -> Principal {
        if self.is_open() && !who.claims.has_rules() && who.claims.enrolled().is_none() {
            return Principal::new(Vec::new(), Vec::new(), Verdict::OPEN);
        }
        let mut rules = Vec::new();
        let mut shared =
            Vec::from_iter(self.node.and_then(|node| node.resolve(Layer::Node, who, &mut rules)));
        if who.claims.superuser {
            // The node's deny rules apply to superusers too.
            return Principal::new(
                rules,
                shared,
                Verdict { allowed: true, layer: Layer::Superuser, rule: None },
            );
        }
        super::credential::resolve(who, &mut rules);
        shared.extend(self.tenant.and_then(|tenant| tenant.resolve(Layer::Tenant, who, &mut rules)));
        let otherwise = match self.list.filter(|list| !list.is_open()) {
            Some(list) => list.resolve_into(who, &mut rules),
            None => Verdict { allowed: self.allow_otherwise, layer: Layer::NoRule, rule: None },
        };
        Principal::new(rules, shared, otherwise)
    }

    /// Whether the rule behind a denied delivery applies to every client, and no earlier rule can allow the topic.
    pub(crate) fn denies_everyone(&self, verdict: Verdict, topic: &str) -> bool {
        let node = self.node.map_or(&[][..], RuleList::rules);
        let (outer, list) = match verdict.layer {
            Layer::Node => (&[][..], node),
            Layer::Tenant => (node, self.tenant.map_or(&[][..], RuleList::rules)),
            _ => return false,
        };
        let Some((rule, earlier)) = verdict.rule.and_then(|at| list.get(..=at as usize)?.split_last()) else {
            return false;
        };
        let may_allow = |rule: &super::ordered::OrderedRule| {
            rule.effect == super::ordered::Effect::Allow
                && rule.action.includes(super::principal::Access::Receive)
                && rule
                    .filters()
                    .any(|filter| filter.is_none_or(|filter| crate::topic::matches(&filter.widest(), topic)))
        };
        rule.is_unconditional()
            && rule.topics.iter().all(|filter| filter.plain().is_some())
            && !outer.iter().chain(earlier).any(may_allow)
    }

    /// Describes what decided a verdict, for the client.
    #[must_use]
    pub fn reason(&self, verdict: Verdict) -> String {
        let mut out = String::new();
        let name = |list: Option<&RuleList>| {
            let rule = verdict.rule.and_then(|n| list?.rules().get(n as usize));
            rule.map_or_else(|| String::from("a deleted rule"), |r| alloc::format!("rule {}", r.name))
        };
        match verdict.layer {
            Layer::Open => out.push_str("there are no rules"),
            Layer::Reserved => out.push_str("the topic is the broker's own"),
            Layer::Node => {
                out.push_str(&name(self.node));
                out.push_str(" of the node");
            }
            Layer::Tenant => out.push_str(&name(self.tenant)),
            Layer::List => {
                out.push_str("access control list");
                let rule = verdict.rule.and_then(|n| self.list?.rules().get(n as usize));
                if let Some(rule) = rule {
                    // Writing to a String cannot fail.
                    let written = write!(out, ", line {}", rule.line);
                    debug_assert!(written.is_ok());
                }
            }
            Layer::Credential => out.push_str("the ACL of the credential"),
            Layer::Listener => out.push_str("the listener's access control list"),
            Layer::Service => out.push_str("the authorization service"),
            Layer::Superuser => out.push_str("superuser"),
            Layer::NoRule => out.push_str("no rule matches"),
        }
        out
    }
}
