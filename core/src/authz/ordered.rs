//! Ordered rules: the first one that matches decides.

use super::Access;
use super::cover::covers;
use super::network::Network;
use super::policy::Who;
use super::principal::{Layer, ResolvedRule};
use super::template::Template;
use crate::message::QoS;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A rule's decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The operation is allowed.
    Allow,
    /// The operation is denied.
    Deny,
}

/// The operations that a rule applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Publishing, including wills.
    Publish,
    /// Subscribing, and receiving the resulting messages.
    Subscribe,
    /// Receiving only.
    Receive,
    /// Every operation.
    All,
    /// Subscribing to a filter that lies within the rule's. It does not cover receiving.
    SubscribePattern,
    /// Subscribing to exactly the rule's filter. It does not cover receiving.
    SubscribeLiteral,
}

impl Action {
    /// Whether this action includes `access`.
    #[must_use]
    pub const fn includes(self, access: Access) -> bool {
        match self {
            Action::Publish => matches!(access, Access::Publish),
            Action::Subscribe => matches!(access, Access::Subscribe | Access::Receive),
            Action::Receive => matches!(access, Access::Receive),
            Action::All => true,
            Action::SubscribePattern | Action::SubscribeLiteral => matches!(access, Access::Subscribe),
        }
    }

    /// Whether this action includes every operation that `other` does.
    fn contains(self, other: Action) -> bool {
        let all = [Access::Publish, Access::Receive, Access::Subscribe];
        self != Action::SubscribeLiteral
            && all.into_iter().all(|access| self.includes(access) || !other.includes(access))
    }

    /// The action's keyword in rule definitions.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Action::Publish => "publish",
            Action::Subscribe => "subscribe",
            Action::Receive => "receive",
            Action::All => "all",
            Action::SubscribePattern => "subscribe-pattern",
            Action::SubscribeLiteral => "subscribe-literal",
        }
    }
}

/// A set of QoS levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QosSet(u8);

impl QosSet {
    /// All levels.
    pub const ANY: QosSet = QosSet(0b111);

    /// The set of the given levels.
    #[must_use]
    pub fn of(levels: &[QoS]) -> QosSet {
        QosSet(levels.iter().fold(0, |set, qos| set | 1 << *qos as u8))
    }

    /// Whether the set contains `qos`.
    #[must_use]
    pub const fn has(self, qos: QoS) -> bool {
        self.0 & (1 << qos as u8) != 0
    }
}

/// The clients that a rule applies to. An empty list matches every client. Otherwise one entry of the list must match,
/// except for `attributes`, where all must.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// Tenant name patterns, for node rules.
    pub tenants: Vec<Template>,
    /// User name patterns. The empty pattern matches anonymous clients.
    pub users: Vec<Template>,
    /// Patterns of client ids.
    pub client_ids: Vec<Template>,
    /// Group patterns. The client must be in a matching group.
    pub groups: Vec<Template>,
    /// Networks, one of which must contain the client's address.
    pub sources: Vec<Network>,
    /// Attributes and their values.
    pub attributes: Vec<(Box<str>, Template)>,
}

/// One rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderedRule {
    /// The rule's name, used in explanations of a verdict.
    pub name: Box<str>,
    /// Where the rule is defined, for the operator.
    pub origin: Box<str>,
    /// Whether the rule allows or denies.
    pub effect: Effect,
    /// The operations that it applies to.
    pub action: Action,
    /// Topic filters, one of which must match. An empty list matches every topic, including `$` topics.
    pub topics: Vec<Template>,
    /// The clients that it applies to.
    pub conditions: Conditions,
    /// The QoS levels of a publish, or those requested in a SUBSCRIBE. A delivery's QoS is not checked, so a rule that
    /// denies only some levels does not apply to deliveries.
    pub qos: QosSet,
    /// The RETAIN flag to match. If set, the rule applies only to publishes.
    pub retain: Option<bool>,
}

impl OrderedRule {
    /// Whether the rule applies to every client, QoS and RETAIN flag.
    fn is_unconditional(&self) -> bool {
        self.conditions == Conditions::default() && self.qos == QosSet::ANY && self.retain.is_none()
    }

    /// Whether this rule matches everything that `later` does, which makes `later` unreachable.
    fn shadows(&self, later: &OrderedRule) -> bool {
        let covered = |filter: &Template| {
            let inner = filter.widest();
            self.topics.iter().any(|outer| outer.plain().is_some_and(|outer| covers(outer, &inner)))
        };
        self.is_unconditional()
            && self.action.contains(later.action)
            && (self.topics.is_empty()
                || !later.topics.is_empty() && later.topics.iter().all(covered)
                || later.topics.is_empty() && self.topics.iter().any(|t| t.plain() == Some("#")))
    }
}

/// A list of rules in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleList {
    rules: Vec<OrderedRule>,
}

impl RuleList {
    /// Creates a list from `rules`.
    #[must_use]
    pub fn new(rules: Vec<OrderedRule>) -> RuleList {
        RuleList { rules }
    }

    /// All rules in order. [`Verdict::rule`] indexes this slice.
    #[must_use]
    pub fn rules(&self) -> &[OrderedRule] {
        &self.rules
    }

    /// The indexes of unreachable rules, each paired with the earlier rule that shadows it.
    #[must_use]
    pub fn hidden(&self) -> Vec<(u32, u32)> {
        let mut hidden = Vec::new();
        for (n, later) in (0u32..).zip(&self.rules) {
            let by = (0..n).zip(&self.rules).find(|(_, earlier)| earlier.shadows(later));
            hidden.extend(by.map(|(by, _)| (n, by)));
        }
        hidden
    }

    /// The first rule that matches every operation of every client, which makes later lists unreachable.
    #[must_use]
    pub fn decides_all(&self) -> Option<u32> {
        let all = |r: &OrderedRule| {
            r.is_unconditional()
                && r.action == Action::All
                && (r.topics.is_empty() || r.topics.iter().any(|t| t.plain() == Some("#")))
        };
        (0u32..).zip(&self.rules).find(|(_, r)| all(r)).map(|(n, _)| n)
    }

    /// Appends the rules that apply to a client to `out`.
    pub(super) fn resolve(&self, layer: Layer, who: &Who<'_>, out: &mut Vec<ResolvedRule>) {
        for (index, rule) in (0u32..).zip(&self.rules) {
            let denies = rule.effect == Effect::Deny;
            if !rule.conditions.hold(who, denies) {
                continue;
            }
            let resolved = |filter| ResolvedRule {
                filter,
                exact: rule.action == Action::SubscribeLiteral,
                allow: !denies,
                action: rule.action,
                qos: rule.qos,
                retain: rule.retain,
                layer,
                index,
            };
            if rule.topics.is_empty() {
                out.push(resolved(None));
            }
            for topic in &rule.topics {
                if let Some(filter) = topic.filter(who, denies) {
                    out.push(resolved(Some(filter)));
                }
            }
        }
    }
}
