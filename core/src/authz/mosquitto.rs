//! Access control lists with Mosquitto's semantics.
//!
//! A client's rules are evaluated in this order: its user's denials, its user's grants, pattern denials and pattern
//! grants. The first match decides, and the default is to deny. An anonymous client gets the rules that precede the
//! first `user` line. Mosquitto accepts every filter and checks each delivery; [`crate::authz`] describes how mast
//! treats filters.

use alloc::{
    borrow::ToOwned,
    boxed::Box,
    collections::BTreeMap,
    string::{String, ToString},
    vec::Vec,
};

use super::ordered::{Action, QosSet};
use super::policy::{Policy, Who};
use super::principal::{Access, Layer, Principal, Request, ResolvedRule, Verdict};
use crate::identity::Claims;
use crate::message::QoS;

/// The access that a rule gives to the topics that it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grant {
    /// May receive.
    Read,
    /// May publish.
    Write,
    /// May receive and publish.
    ReadWrite,
    /// May neither receive nor publish.
    Deny,
}

impl Grant {
    const fn action(self) -> Action {
        match self {
            Grant::Read => Action::Subscribe,
            Grant::Write => Action::Publish,
            Grant::ReadWrite | Grant::Deny => Action::All,
        }
    }
}

/// The clients that a rule applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// Clients without a user name.
    Anonymous,
    /// One user.
    User(String),
    /// Every client; `%c` and `%u` in the filter stand for its client id and user name.
    Pattern,
}

/// One rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The clients that the rule applies to.
    pub subject: Subject,
    /// The access that it gives.
    pub grant: Grant,
    /// The topic filter.
    pub filter: String,
    /// The rule's line number in its file, for explanations; 0 if it has none.
    pub line: u32,
}

/// A list of rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Acl {
    rules: Vec<Rule>,
    /// Indexes into `rules`, denials first.
    anonymous: Vec<u32>,
    users: BTreeMap<String, Vec<u32>>,
    patterns: Vec<u32>,
    /// No list is configured: everything is allowed.
    open: bool,
}

impl Acl {
    /// The list that allows everything, for a broker without an access control list.
    pub fn allow_all() -> Acl {
        Acl { open: true, ..Acl::default() }
    }

    /// Creates a list from `rules`. An empty list denies everything.
    pub fn new(rules: Vec<Rule>) -> Acl {
        let mut acl = Acl { rules, ..Acl::default() };
        for denials in [true, false] {
            for (index, rule) in (0u32..).zip(&acl.rules) {
                if (rule.grant == Grant::Deny) != denials {
                    continue;
                }
                match &rule.subject {
                    Subject::Anonymous => acl.anonymous.push(index),
                    Subject::User(user) => acl.users.entry(user.clone()).or_default().push(index),
                    Subject::Pattern => acl.patterns.push(index),
                }
            }
        }
        acl
    }

    /// All rules in their original order. [`Verdict::rule`] indexes this slice.
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Whether everything is allowed because there is no list.
    pub fn is_open(&self) -> bool {
        self.open
    }

    /// The first `pattern` line that grants topics by client ID, and not also by user.
    #[must_use]
    pub fn client_id_pattern(&self) -> Option<&Rule> {
        let mut patterns = self.patterns.iter().filter_map(|index| self.rules.get(*index as usize));
        patterns.find(|rule| {
            rule.grant != Grant::Deny && rule.filter.contains("%c") && !rule.filter.contains("%u")
        })
    }

    /// Whether a `pattern` line grants topics by user name or client ID.
    pub(super) fn grants_by_name(&self) -> bool {
        let mut patterns = self.patterns.iter().filter_map(|index| self.rules.get(*index as usize));
        patterns.any(|rule| {
            rule.grant != Grant::Deny && (rule.filter.contains("%u") || rule.filter.contains("%c"))
        })
    }

    /// Appends a client's rules to `out`, and returns the verdict that applies if no rule matches.
    pub(super) fn resolve_into(&self, who: &Who<'_>, out: &mut Vec<ResolvedRule>) -> Verdict {
        let (user, client_id) = (who.user, who.client_id);
        let layer = if who.claims.listener().is_some() { Layer::Listener } else { Layer::List };
        let own = match user {
            None => Some(&self.anonymous),
            Some(user) => self.users.get(user),
        };
        let is_self_named = who.claims.is_self_named();
        for index in own.into_iter().flatten() {
            if let Some(rule) = self.rules.get(*index as usize)
                && (rule.grant == Grant::Deny || !is_self_named)
            {
                out.push(resolved(rule, rule.filter.as_str().into(), layer, *index));
            }
        }
        // As in Mosquitto, a wildcard in either name disables all patterns, even those without a placeholder.
        let has_wildcard = is_unsafe(client_id) || user.is_some_and(is_unsafe);
        // A user `a/b` would reach into the topics of the user `a`. Clients choose their own id in any case.
        let nested_user = user.is_some_and(|name| name.contains('/'));
        let is_skipped = |index: &u32| {
            let grants_by_user = |rule: &Rule| rule.grant != Grant::Deny && rule.filter.contains("%u");
            has_wildcard || nested_user && self.rules.get(*index as usize).is_some_and(grants_by_user)
        };
        let unsafe_pattern = self.patterns.iter().copied().find(is_skipped);
        for index in self.patterns.iter().filter(|index| !is_skipped(index)) {
            let Some(rule) = self.rules.get(*index as usize) else { continue };
            if let Some(filter) = substitute(&rule.filter, user, client_id) {
                out.push(resolved(rule, filter.into(), layer, *index));
            }
        }
        let layer = if unsafe_pattern.is_some() { layer } else { Layer::NoRule };
        Verdict { allowed: false, layer, rule: unsafe_pattern }
    }

    /// Resolves a client's rules, for a tenant that has only this list.
    #[must_use]
    pub fn resolve(&self, user: Option<&str>, client_id: &str) -> Principal {
        let claims = Claims::default();
        let policy = Policy { list: Some(self), ..Policy::default() };
        policy.resolve(&Who { tenant: "", user, client_id, claims: &claims })
    }

    /// Checks a single operation. For repeated checks, resolve a [`Principal`] once instead.
    #[must_use]
    pub fn check(&self, user: Option<&str>, client_id: &str, access: Access, topic: &str) -> Verdict {
        let request = Request { access, topic, qos: QoS::AtMostOnce, retain: false };
        self.resolve(user, client_id).check(&request)
    }
}

fn resolved(rule: &Rule, filter: Box<str>, layer: Layer, index: u32) -> ResolvedRule {
    let is_literal = *filter == *rule.filter;
    ResolvedRule {
        filter: Some(filter),
        exact: false,
        allow: rule.grant != Grant::Deny,
        action: rule.grant.action(),
        qos: QosSet::ANY,
        retain: None,
        is_general: rule.subject == Subject::Pattern && is_literal,
        layer,
        index,
    }
}

/// Whether a name contains a character that must not be substituted into a filter.
fn is_unsafe(name: &str) -> bool {
    name.contains(['+', '#', '\0'])
}

/// Replaces `%c` and `%u` in a filter. Returns `None` if it has `%u` and the client has no user name.
fn substitute(filter: &str, user: Option<&str>, client_id: &str) -> Option<String> {
    if !filter.contains('%') {
        return Some(filter.to_owned());
    }
    let mut out = String::with_capacity(filter.len() + client_id.len());
    let mut rest = filter;
    while let Some(at) = rest.find('%') {
        out.push_str(&rest[..at]);
        let tail = &rest[at..];
        let used = if tail.starts_with("%c") {
            out.push_str(client_id);
            2
        } else if tail.starts_with("%u") {
            out.push_str(user?);
            2
        } else {
            out.push('%');
            1
        };
        rest = &tail[used..];
    }
    out.push_str(rest);
    Some(out.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{format, vec};

    fn rule(subject: Subject, grant: Grant, filter: &str) -> Rule {
        Rule { subject, grant, filter: filter.to_owned(), line: 0 }
    }

    fn user(name: &str) -> Subject {
        Subject::User(name.to_owned())
    }

    fn allowed(acl: &Acl, who: Option<&str>, access: Access, topic: &str) -> bool {
        acl.check(who, "dev1", access, topic).allowed
    }

    #[test]
    fn no_acl_allows_everything_and_an_empty_acl_denies_everything() {
        assert!(allowed(&Acl::allow_all(), None, Access::Publish, "a"));
        assert!(Acl::allow_all().resolve(None, "c").reads_everything());
        assert!(!allowed(&Acl::new(vec![]), None, Access::Publish, "a"));
        assert!(!allowed(&Acl::new(vec![]), Some("ann"), Access::Subscribe, "#"));
    }

    #[test]
    fn a_user_has_its_own_rules_and_not_those_of_anonymous_clients() {
        let acl = Acl::new(vec![
            rule(Subject::Anonymous, Grant::Read, "public/#"),
            rule(user("ann"), Grant::ReadWrite, "ann/+"),
        ]);
        assert!(allowed(&acl, None, Access::Receive, "public"));
        assert!(!allowed(&acl, None, Access::Publish, "public/x"));
        assert!(!allowed(&acl, Some("ann"), Access::Receive, "public/x"));
        assert!(allowed(&acl, Some("ann"), Access::Publish, "ann/x"));
        assert!(!allowed(&acl, Some("ann"), Access::Publish, "ann/x/y"));
        assert!(!allowed(&acl, Some("bob"), Access::Publish, "ann/x"));
        assert_eq!(acl.check(Some("ann"), "c", Access::Publish, "ann/x").rule, Some(1));
    }

    #[test]
    fn a_denial_overrides_a_grant_regardless_of_order() {
        let acl = Acl::new(vec![
            rule(user("ann"), Grant::ReadWrite, "#"),
            rule(user("ann"), Grant::Deny, "secret/#"),
        ]);
        assert!(allowed(&acl, Some("ann"), Access::Publish, "open"));
        assert_eq!(
            acl.check(Some("ann"), "c", Access::Publish, "secret/x"),
            Verdict { allowed: false, layer: Layer::List, rule: Some(1) }
        );
        assert!(!allowed(&acl, Some("ann"), Access::Receive, "secret"));
    }

    #[test]
    fn a_subscription_is_refused_only_if_it_matches_no_readable_topic() {
        let acl = Acl::new(vec![
            rule(user("ann"), Grant::Read, "a/+/c"),
            rule(user("ann"), Grant::Write, "w/#"),
            rule(user("ann"), Grant::Deny, "a/secret/#"),
        ]);
        for filter in ["#", "a/#", "a/b/c", "+/+/+", "a/+/#"] {
            assert!(allowed(&acl, Some("ann"), Access::Subscribe, filter), "{filter}");
        }
        for filter in ["w/x", "a/secret/c", "a/secret/#", "b/#", "a", "+/+", "$SYS/#"] {
            assert!(!allowed(&acl, Some("ann"), Access::Subscribe, filter), "{filter}");
        }
    }

    #[test]
    fn patterns_substitute_names_literally_and_reject_unsafe_ones() {
        let acl = Acl::new(vec![
            rule(Subject::Pattern, Grant::ReadWrite, "dev/%c/u-%u/#"),
            rule(Subject::Pattern, Grant::Write, "log/%c/100%"),
        ]);
        let check = |user, id: &str, topic: &str| acl.check(user, id, Access::Publish, topic).allowed;
        assert!(check(Some("ann"), "d1", "dev/d1/u-ann/x"));
        assert!(!check(Some("ann"), "d1", "dev/d2/u-ann/x"));
        assert!(check(None, "d1", "log/d1/100%"), "a pattern without %u needs no user name");
        assert!(!check(None, "d1", "dev/d1/u-/x"));
        for id in ["+", "#", "d+"] {
            assert!(!check(Some("ann"), id, &format!("log/{id}/100%")), "{id}");
            assert_eq!(acl.check(Some("ann"), id, Access::Publish, "x").rule, Some(0));
        }
        assert!(!check(Some("+"), "d1", "dev/d1/u-ann/x"));
        assert!(!check(Some("ann/x"), "d1", "dev/d1/u-ann/x/x"));
        assert!(check(Some("ann"), "%u", "dev/%u/u-ann/x"), "a name is not expanded again");
    }

    #[test]
    fn a_user_grant_overrides_a_pattern_denial() {
        let acl = Acl::new(vec![
            rule(Subject::Pattern, Grant::Deny, "x/#"),
            rule(Subject::Pattern, Grant::ReadWrite, "#"),
            rule(user("ann"), Grant::ReadWrite, "x/y"),
        ]);
        assert!(allowed(&acl, Some("ann"), Access::Publish, "x/y"));
        assert!(!allowed(&acl, Some("ann"), Access::Publish, "x/z"));
        assert!(!allowed(&acl, Some("bob"), Access::Publish, "x/y"));
        assert!(allowed(&acl, Some("bob"), Access::Publish, "z"));
    }

    #[test]
    fn acl_wildcards_do_not_match_dollar_topics() {
        let acl = Acl::new(vec![rule(Subject::Anonymous, Grant::ReadWrite, "#")]);
        assert!(!allowed(&acl, None, Access::Receive, "$SYS/x"));
        assert!(!acl.resolve(None, "c").reads_everything());
        let acl = Acl::new(vec![
            rule(Subject::Anonymous, Grant::ReadWrite, "#"),
            rule(Subject::Anonymous, Grant::Read, "$SYS/#"),
        ]);
        assert!(allowed(&acl, None, Access::Receive, "$SYS/x"));
        assert!(acl.resolve(None, "c").reads_everything());
    }
}
