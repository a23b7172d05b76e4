//! Ordered rules: the first one that matches decides.

use super::Access;
use super::clients::ClientIndex;
use super::index::{Index, cost_of};
use super::network::Network;
use super::policy::Who;
use super::principal::{Layer, ResolvedRule};
use super::shared::SharedRules;
use super::template::Template;
use crate::message::QoS;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A client gets its own copy of the rules that apply to it if checking all of them costs at most this much: about 30
/// short filters. That is faster than the index.
const MAX_COPY_COST: u64 = 1024;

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
    pub(super) fn contains(self, other: Action) -> bool {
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

impl Conditions {
    /// Whether they can hold for only some clients of a tenant.
    fn tell_clients_apart(&self) -> bool {
        let Conditions { tenants: _, users, client_ids, groups, sources, attributes } = self;
        users.len() + client_ids.len() + groups.len() + sources.len() + attributes.len() > 0
    }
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
    pub(super) fn is_unconditional(&self) -> bool {
        self.conditions == Conditions::default() && self.qos == QosSet::ANY && self.retain.is_none()
    }

    /// Its topics; a single `None` if it applies to every topic.
    pub(super) fn filters(&self) -> impl Iterator<Item = Option<&Template>> {
        self.topics.iter().map(Some).chain(self.topics.is_empty().then_some(None))
    }

    /// The rule as if it had no topics.
    pub(super) fn for_all_topics(&self, layer: Layer, index: u32) -> ResolvedRule {
        ResolvedRule {
            filter: None,
            exact: self.action == Action::SubscribeLiteral,
            allow: self.effect == Effect::Allow,
            action: self.action,
            qos: self.qos,
            retain: self.retain,
            is_general: false,
            layer,
            index,
        }
    }

    /// Appends one rule for each of its topics, with a client's values filled in.
    pub(super) fn resolve(&self, layer: Layer, index: u32, who: &Who<'_>, out: &mut Vec<ResolvedRule>) {
        out.extend(self.filters().filter_map(|topic| self.for_topic(topic, layer, index, who)));
    }

    /// The rule for one of its [`filters`](OrderedRule::filters). `None` if the topic matches nothing for this client.
    pub(super) fn for_topic(
        &self,
        topic: Option<&Template>,
        layer: Layer,
        index: u32,
        who: &Who<'_>,
    ) -> Option<ResolvedRule> {
        let rule = self.for_all_topics(layer, index);
        let Some(topic) = topic else { return Some(rule) };
        let is_general = topic.plain().is_some() && !self.conditions.tell_clients_apart();
        Some(ResolvedRule { filter: Some(topic.filter(who, !rule.allow)?), is_general, ..rule })
    }
}

/// A list of rules in their order. Its clones share the rules.
#[derive(Clone, Debug, Default)]
pub struct RuleList {
    rules: Arc<[OrderedRule]>,
    index: Arc<Index>,
    clients: Arc<ClientIndex>,
}

impl PartialEq for RuleList {
    fn eq(&self, other: &RuleList) -> bool {
        self.rules == other.rules
    }
}

impl Eq for RuleList {}

impl RuleList {
    /// Creates a list from `rules`.
    #[must_use]
    pub fn new(rules: Vec<OrderedRule>) -> RuleList {
        let index = Arc::new(Index::new(&rules, |_, _| true));
        let clients = Arc::new(ClientIndex::new(&rules));
        RuleList { rules: rules.into(), index, clients }
    }

    /// Its rules, and then those of `later`.
    #[must_use]
    pub fn followed_by(&self, later: &RuleList) -> RuleList {
        RuleList::new([self.rules(), later.rules()].concat())
    }

    /// All rules in order. [`Verdict::rule`] indexes this slice.
    #[must_use]
    pub fn rules(&self) -> &[OrderedRule] {
        &self.rules
    }

    /// The indexes of unreachable rules, each paired with the earlier rule that shadows it. The work is at most
    /// proportional to the size of the list, so some may be missed in a list with very many overlapping filters.
    #[must_use]
    pub fn hidden(&self) -> Vec<(u32, u32)> {
        super::shadowing::hidden(&self.rules).0
    }

    /// The highest cost of checking one topic name. A distinct filter costs its bytes, 16 more, 64 per placeholder and 1
    /// per use. Only filters that may match the same topic add up.
    #[must_use]
    pub fn lookup_cost(&self) -> u64 {
        self.index.lookup_cost()
    }

    /// The cost of all filters, in the unit of [`RuleList::lookup_cost`]. A subscription with wildcards may visit them all.
    #[must_use]
    pub fn scan_cost(&self) -> u64 {
        self.index.scan_cost()
    }

    pub(super) fn index(&self) -> &Index {
        &self.index
    }

    /// The first rule that matches every operation of every client, which makes later lists unreachable.
    #[must_use]
    pub fn decides_all(&self) -> Option<u32> {
        let all = |r: &OrderedRule| {
            r.is_unconditional()
                && r.action == Action::All
                && (r.topics.is_empty() || r.topics.iter().any(|t| t.plain() == Some("#")))
        };
        (0u32..).zip(self.rules()).find(|(_, r)| all(r)).map(|(n, _)| n)
    }

    /// Appends the rules that apply to a client to `copies` if they are few. Otherwise returns a view of them.
    pub(super) fn resolve(
        &self,
        layer: Layer,
        who: &Who<'_>,
        copies: &mut Vec<ResolvedRule>,
    ) -> Option<SharedRules> {
        let mut applying = self.clients.candidates(who);
        applying.retain(|index| {
            let rule = &self.rules[*index as usize];
            rule.conditions.hold(who, rule.effect == Effect::Deny)
        });
        let rules = || applying.iter().map(|index| (*index, &self.rules[*index as usize]));
        let mut costs = rules().flat_map(|(_, rule)| rule.filters()).map(cost_of);
        if costs.try_fold(MAX_COPY_COST, u64::checked_sub).is_none() {
            return Some(SharedRules::new(self, layer, who, &applying, copies.len()));
        }
        rules().for_each(|(index, rule)| rule.resolve(layer, index, who, copies));
        None
    }
}
