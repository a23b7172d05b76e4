//! Decides whether a client may join a shared subscription. A member takes messages away from the other members, so a part of
//! the filter is not enough.

use super::ordered::Action;
use super::principal::{Layer, Principal, Request, ResolvedRule, Verdict};
use crate::message::QoS;
use crate::topic::{self, covers, has_wildcard, overlap};

/// Begins a shared subscription, and a rule's topic that names groups.
pub(crate) const SHARE_PREFIX: &str = "$share/";

/// Checks a valid topic filter of a new rule.
///
/// # Errors
/// It names a group, but can match no subscription to that group.
pub fn check_rule_topic(topic: &str) -> Result<(), &'static str> {
    match topic.strip_prefix(SHARE_PREFIX) {
        Some(rest) if rest != "#" && rest.split_once('/').is_none_or(|(_, filter)| filter.is_empty()) => {
            Err("a filter must follow the group, as in $share/GROUP/#")
        }
        Some(_) | None => Ok(()),
    }
}

impl Principal {
    /// Checks a filter as it is sent in a SUBSCRIBE, with any `$share/GROUP/`.
    #[must_use]
    pub fn check_subscription(&self, raw: &str, qos: QoS) -> Verdict {
        let Ok(Some(shared)) = topic::split_share(raw) else {
            return self.check(&Request::subscribe(raw, qos));
        };
        let verdict = self.check(&Request::subscribe(shared.filter, qos));
        if !verdict.allowed {
            return verdict;
        }
        self.denial_of_group(&Request::subscribe(raw, qos))
            .or_else(|| self.denial_within(shared.filter))
            .unwrap_or(verdict)
    }

    /// The rule that names the group and denies it, unless an earlier rule allows the whole subscription.
    fn denial_of_group(&self, request: &Request<'_>) -> Option<Verdict> {
        let applies = |rule: &ResolvedRule| match rule.filter.as_deref() {
            None => rule.allow && rule.action.includes(request.access),
            Some(_) if rule.action == Action::Publish => false,
            Some(filter) if rule.exact => filter == request.topic,
            Some(filter) if rule.allow => covers(filter, request.topic),
            Some(_) => true,
        };
        let rules = self.overlapping(request.topic);
        let first = rules.iter().find(|rule| rule.matches_qos_and_retain(request) && applies(rule))?;
        (!first.allow).then(|| first.verdict())
    }

    /// Why the client may not receive all topics of a filter; `None` if it may.
    ///
    /// A general rule may hide a part of the filter, or one such rule of the node would stop every tenant's groups. After a
    /// rule that grants a part, however, it confines the client to that part.
    fn denial_within(&self, filter: &str) -> Option<Verdict> {
        if self.is_outside_mount_point(filter) {
            return Some(Verdict { allowed: false, layer: Layer::Listener, rule: None });
        }
        let request = Request::receive(filter);
        let mut has_partial_grant = false;
        for rule in self.overlapping(filter) {
            let own = rule.filter.as_deref();
            let denies_only_a_filter = rule.exact && !rule.allow && own.is_some_and(has_wildcard);
            if denies_only_a_filter
                || !rule.action.includes(request.access)
                || !rule.matches_qos_and_retain(&request)
            {
                continue;
            }
            if own.is_none_or(|own| covers(own, filter)) {
                return (!rule.allow).then(|| rule.verdict());
            }
            if rule.allow {
                has_partial_grant = true;
            } else if has_partial_grant || !rule.is_general {
                return Some(rule.verdict());
            }
        }
        Some(self.otherwise()).filter(|verdict| !verdict.allowed)
    }
}

impl ResolvedRule {
    pub(super) fn overlaps(&self, filter: &str) -> bool {
        self.filter.as_deref().is_none_or(|own| overlap(own, filter))
    }
}
