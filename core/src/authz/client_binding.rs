//! Finds the rules that confine a client only if it cannot choose its client ID, or its name.

use super::mosquitto::Acl;
use super::ordered::{Effect, OrderedRule};
use super::policy::{Policy, Who};
use super::template::Template;
use crate::identity::Claims;
use alloc::string::ToString;

/// Whether a client ID pattern keeps a user from the IDs of others. A pattern with a wildcard never does, because a user name can
/// contain a separator: `%u-*` gives `dev7` the IDs of `dev7-1`.
#[must_use]
pub fn binds(pattern: &str) -> bool {
    !pattern.contains('*')
}

/// Whether a rule allows topics by the client ID, without tying them or that ID to the user.
#[must_use]
pub fn trusts_client_id(rule: &OrderedRule) -> bool {
    let is_tied = |pattern: &Template| pattern.has_user() && binds(&pattern.to_string());
    let patterns = &rule.conditions.client_ids;
    rule.effect == Effect::Allow
        && rule.topics.iter().any(|topic| topic.has_client_id() && !topic.has_user())
        && (patterns.is_empty() || !patterns.iter().all(is_tied))
}

/// Whether a rule applies to a client from some address and with some client ID.
#[must_use]
pub fn may_apply(rule: &OrderedRule, who: &Who<'_>) -> bool {
    rule.conditions.hold_for_identity(who, false)
}

/// Whether a rule can apply to any client of a tenant.
#[must_use]
pub fn may_apply_in(rule: &OrderedRule, tenant: &str) -> bool {
    let claims = Claims::default();
    let who = Who { tenant, user: None, client_id: "", claims: &claims };
    let patterns = &rule.conditions.tenants;
    // As in a deny rule, a placeholder without a value matches any text.
    patterns.is_empty() || patterns.iter().any(|pattern| pattern.matches_glob(&who, true, tenant))
}

/// Whether a policy allows a client topics that contain its user name or client ID, from some address and with some client ID.
#[must_use]
pub fn grants_by_name(policy: &Policy<'_>, who: &Who<'_>) -> bool {
    let has_name = |topic: &Template| topic.has_user() || topic.has_client_id();
    let mut rules = policy.node.into_iter().chain(policy.tenant).flat_map(|list| list.rules());
    rules.any(|rule| rule.effect == Effect::Allow && rule.topics.iter().any(has_name) && may_apply(rule, who))
        || policy.list.is_some_and(Acl::grants_by_name)
}
