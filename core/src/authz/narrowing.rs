//! Compares a client's permissions before and after a change of rules.

use super::principal::{Access, Principal, Request};
use crate::message::QoS;
use crate::topic::covers;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// What a rule means for the deliveries of one subscription.
#[derive(PartialEq)]
struct DeliveryRule {
    /// `None` if it decides all topics of the subscription.
    filter: Option<Box<str>>,
    exact: bool,
    allow: bool,
}

/// Whether `new` is `former` with more allow rules or fewer deny rules. Each list ends with a rule for all topics.
fn only_widens(mut former: &[DeliveryRule], mut new: &[DeliveryRule]) -> bool {
    while let ([was, former_rest @ ..], [is, new_rest @ ..]) = (former, new) {
        let allows_rest = is.allow && is.filter.is_none();
        let denied_rest = !was.allow && was.filter.is_none();
        if allows_rest || denied_rest {
            return true;
        }
        if was == is {
            former = former_rest;
            new = new_rest;
        } else if is.allow && (was.allow || new.len() > former.len()) {
            new = new_rest;
        } else if was.allow {
            return false;
        } else {
            former = former_rest;
        }
    }
    false
}

impl Principal {
    /// The rules that decide the deliveries of a subscription, in their order.
    fn delivery_rules(&self, subscribed: &str) -> Vec<DeliveryRule> {
        let mut rules = Vec::new();
        let mut allows_rest = self.otherwise().allowed;
        for rule in self.overlapping(subscribed) {
            if !rule.action.includes(Access::Receive)
                || !rule.matches_qos_and_retain(&Request::receive(subscribed))
            {
                continue;
            }
            let has_wildcards = rule.allow || !rule.exact;
            if rule.filter.as_deref().is_none_or(|own| has_wildcards && covers(own, subscribed)) {
                allows_rest = rule.allow;
                break;
            }
            rules.push(DeliveryRule { filter: rule.filter, exact: rule.exact, allow: rule.allow });
        }
        rules.push(DeliveryRule { filter: None, exact: false, allow: allows_rest });
        rules
    }

    /// Whether a subscription may deliver fewer topics than with the `former` permissions. It can be true although no topic is lost.
    pub(crate) fn may_narrow(&self, former: &Principal, filter: &str, qos: QoS) -> bool {
        !self.upholds_subscription(filter, qos)
            || !only_widens(&former.delivery_rules(filter), &self.delivery_rules(filter))
    }

    /// Whether a subscription delivers every topic that the client may receive.
    pub(crate) fn upholds_subscription(&self, filter: &str, qos: QoS) -> bool {
        !self.separates_subscribing() || self.check(&Request::subscribe(filter, qos)).allowed
    }
}
