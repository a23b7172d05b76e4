//! A session's resolved rules, against which every publish, subscription and delivery is checked.

use super::ordered::{Action, Effect, QosSet};
use super::shared::SharedRules;
use crate::erasure::Erasure;
use crate::field::{Field, Sink, Source};
use crate::message::QoS;
use crate::topic::matches;
use crate::topic::{covers, overlap};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// What a client wants to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Access {
    /// Publish to a topic, directly or with a will.
    Publish,
    /// Receive a message on a topic.
    Receive,
    /// Subscribe to a filter. Only [`Principal::check_subscription`] understands `$share/GROUP/`.
    Subscribe,
}

impl Access {
    /// The operation's name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Access::Publish => "publish",
            Access::Receive => "receive",
            Access::Subscribe => "subscribe",
        }
    }
}

/// An operation to authorize.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request<'a> {
    /// The kind of operation.
    pub access: Access,
    /// The topic, or the filter of [`Access::Subscribe`].
    pub topic: &'a str,
    /// The QoS of the publish, or the QoS requested in SUBSCRIBE. Ignored for a delivery.
    pub qos: QoS,
    /// RETAIN of the publish.
    pub retain: bool,
}

impl<'a> Request<'a> {
    /// A publish or a will.
    #[must_use]
    pub const fn publish(topic: &'a str, qos: QoS, retain: bool) -> Request<'a> {
        Request { access: Access::Publish, topic, qos, retain }
    }

    /// A delivery.
    #[must_use]
    pub const fn receive(topic: &'a str) -> Request<'a> {
        Request { access: Access::Receive, topic, qos: QoS::AtMostOnce, retain: false }
    }

    /// A filter of a SUBSCRIBE.
    #[must_use]
    pub const fn subscribe(filter: &'a str, qos: QoS) -> Request<'a> {
        Request { access: Access::Subscribe, topic: filter, qos, retain: false }
    }
}

/// Which list a verdict comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layer {
    /// There are no rules.
    Open,
    /// The topic is reserved for the broker.
    Reserved,
    /// The node's ordered rules.
    Node,
    /// The tenant's ordered rules.
    Tenant,
    /// The Mosquitto-style ACL.
    List,
    /// The client is a superuser, and no node rule matched.
    Superuser,
    /// There are rules, and none matches.
    NoRule,
    /// The rules that came with the client's credential.
    Credential,
    /// The listener's own list in Mosquitto's format.
    Listener,
    /// The authorization service.
    Service,
}

/// An authorization decision and its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict {
    /// Whether the operation is allowed.
    pub allowed: bool,
    /// The list that decided.
    pub layer: Layer,
    /// The index of the deciding rule in that list, if a rule decided.
    pub rule: Option<u32>,
}

impl Verdict {
    /// The verdict for a request that is decided regardless of the rules: a publish to `$SYS`, except for the state of a
    /// bridge, which Mosquitto reports to the remote broker.
    #[must_use]
    pub fn before_rules(request: &Request<'_>) -> Option<Verdict> {
        let is_bridge_state = || {
            let name = request
                .topic
                .strip_prefix("$SYS/broker/connection/")
                .and_then(|rest| rest.strip_suffix("/state"));
            name.is_some_and(|name| !name.contains('/'))
        };
        let reserved =
            request.access == Access::Publish && request.topic.starts_with("$SYS") && !is_bridge_state();
        reserved.then_some(Verdict::RESERVED)
    }

    /// The verdict when there are no rules.
    pub const OPEN: Verdict = Verdict { allowed: true, layer: Layer::Open, rule: None };
    /// The verdict for a topic that no client may publish to, regardless of the rules.
    pub const RESERVED: Verdict = Verdict { allowed: false, layer: Layer::Reserved, rule: None };
    /// The verdict when the authorization service has not allowed the request.
    pub(crate) const NOT_GRANTED_BY_SERVICE: Verdict =
        Verdict { allowed: false, layer: Layer::Service, rule: None };
}

/// The rules of one client.
#[derive(Debug, Clone)]
pub struct Principal {
    rules: Box<[ResolvedRule]>,
    /// Long lists, each of which is evaluated at its place among `rules`.
    shared: Box<[SharedRules]>,
    /// See [`Principal::rule_count`].
    count: u32,
    /// The prefix of all topics that it may read. A resumed session can have subscriptions and messages from another listener.
    mount_point: Option<Box<str>>,
    /// Its session has had a subscription that these rules would refuse.
    has_denied_subscriptions: bool,
    /// The active erasures of its tenant.
    erasures: Option<Arc<Vec<Erasure>>>,
    reads_all: bool,
    /// Whether any rule depends on QoS or RETAIN.
    by_quality: bool,
    /// The verdict if no rule matches.
    otherwise: Verdict,
}

/// Shared lists are written as if the client had its own copy.
impl Field for Principal {
    fn put(&self, out: &mut Sink) {
        let Principal {
            rules,
            shared,
            count: _,
            mount_point,
            has_denied_subscriptions,
            erasures,
            reads_all,
            by_quality,
            otherwise,
        } = self;
        let (mut all, mut copied) = (Vec::new(), 0);
        for list in shared {
            all.extend_from_slice(&rules[copied..list.after()]);
            copied = list.after();
            list.copy_into(&mut all);
        }
        all.extend_from_slice(&rules[copied..]);
        all.put(out);
        mount_point.put(out);
        has_denied_subscriptions.put(out);
        erasures.put(out);
        (*reads_all, *by_quality, *otherwise).put(out);
    }

    fn take(from: &mut Source<'_>) -> Option<Principal> {
        let rules: Box<[ResolvedRule]> = Field::take(from)?;
        let count = u32::try_from(rules.len()).ok()?;
        let mount_point = Field::take(from)?;
        let has_denied_subscriptions = Field::take(from)?;
        let erasures = Field::take(from)?;
        let (reads_all, by_quality, otherwise) = Field::take(from)?;
        Some(Principal {
            rules,
            shared: Box::default(),
            count,
            mount_point,
            has_denied_subscriptions,
            erasures,
            reads_all,
            by_quality,
            otherwise,
        })
    }
}

/// A rule whose conditions hold for the client, with its placeholders filled in.
#[derive(Debug, Clone)]
pub(super) struct ResolvedRule {
    /// `None` = every topic.
    pub filter: Option<Box<str>>,
    /// Wildcards in the filter are compared literally.
    pub exact: bool,
    pub allow: bool,
    pub action: Action,
    pub qos: QosSet,
    pub retain: Option<bool>,
    /// All clients of the tenant have this rule, with this filter.
    pub is_general: bool,
    pub layer: Layer,
    pub index: u32,
}

crate::field::fields! { ResolvedRule { filter, exact, allow, action, qos, retain, is_general, layer, index } }

impl ResolvedRule {
    pub const fn verdict(&self) -> Verdict {
        Verdict { allowed: self.allow, layer: self.layer, rule: Some(self.index) }
    }

    pub fn matches(&self, request: &Request<'_>) -> bool {
        if !self.action.includes(request.access) || !self.matches_qos_and_retain(request) {
            return false;
        }
        self.filter.as_ref().is_none_or(|filter| self.matches_topic(filter, request))
    }

    /// Whether it can allow receiving a topic but not subscribing to it, or deny only the subscription.
    fn separates_subscribing(&self) -> bool {
        match self.action {
            Action::Publish => false,
            Action::Receive => self.allow,
            Action::SubscribePattern | Action::SubscribeLiteral => true,
            Action::Subscribe | Action::All => self.exact || self.qos != QosSet::ANY,
        }
    }

    /// Whether the request's topic matches, if the rule's filter is `filter`.
    #[inline]
    pub fn matches_topic(&self, filter: &str, request: &Request<'_>) -> bool {
        // An allowed subscription must also receive its messages.
        if self.exact && !(self.allow && request.access == Access::Receive) {
            return filter == request.topic;
        }
        match (request.access, self.allow) {
            (Access::Publish | Access::Receive, _) => matches(filter, request.topic),
            (Access::Subscribe, false) => covers(filter, request.topic),
            (Access::Subscribe, true) if self.action == Action::SubscribePattern => {
                covers(filter, request.topic)
            }
            (Access::Subscribe, true) => overlap(filter, request.topic),
        }
    }

    pub fn matches_qos_and_retain(&self, request: &Request<'_>) -> bool {
        match request.access {
            Access::Publish => {
                self.qos.has(request.qos) && self.retain.is_none_or(|retain| retain == request.retain)
            }
            Access::Subscribe => self.qos.has(request.qos) && self.retain.is_none(),
            // The QoS was already checked when the client subscribed.
            Access::Receive => (self.allow || self.qos == QosSet::ANY) && self.retain.is_none(),
        }
    }
}

impl Principal {
    pub(super) fn new(rules: Vec<ResolvedRule>, shared: Vec<SharedRules>, otherwise: Verdict) -> Principal {
        let reads_all = reads_all(&rules, &shared, otherwise);
        let qualities = shared.iter().flat_map(SharedRules::rules).map(|(_, r)| (r.qos, r.retain));
        let by_quality =
            qualities.chain(rules.iter().map(|r| (r.qos, r.retain))).any(|q| q != (QosSet::ANY, None));
        let count = rules.len() + shared.iter().map(SharedRules::count).sum::<usize>();
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        Principal {
            rules: rules.into(),
            shared: shared.into(),
            count,
            mount_point: Default::default(),
            has_denied_subscriptions: Default::default(),
            erasures: Default::default(),
            reads_all,
            by_quality,
            otherwise,
        }
    }

    /// Whether the client may do this.
    #[must_use]
    pub fn check(&self, request: &Request<'_>) -> Verdict {
        let decides = self.rules.iter().position(|rule| rule.matches(request));
        let mut earlier = self.shared.iter().filter(|list| decides.is_none_or(|at| list.after() <= at));
        earlier
            .find_map(|list| list.check(request))
            .unwrap_or_else(|| decides.map_or(self.otherwise, |at| self.rules[at].verdict()))
    }

    /// The rules that have a topic in common with a filter, in their order.
    pub(super) fn overlapping(&self, filter: &str) -> Vec<ResolvedRule> {
        let own = |rules: &[ResolvedRule], found: &mut Vec<ResolvedRule>| {
            found.extend(rules.iter().filter(|rule| rule.overlaps(filter)).cloned());
        };
        let (mut found, mut visited) = (Vec::new(), 0);
        for list in &self.shared {
            own(&self.rules[visited..list.after()], &mut found);
            visited = list.after();
            list.copy_overlapping(filter, &mut found);
        }
        own(&self.rules[visited..], &mut found);
        found
    }

    /// The verdict if no rule matches.
    pub(super) const fn otherwise(&self) -> Verdict {
        self.otherwise
    }

    /// The most filters that one check can visit, including those of shared lists.
    #[must_use]
    pub fn rule_count(&self) -> usize {
        self.count as usize
    }

    #[cfg(test)]
    pub(super) fn copied_rules(&self) -> usize {
        self.rules.len()
    }

    /// Whether the client may receive every topic, so that deliveries need no check.
    #[must_use]
    pub fn reads_everything(&self) -> bool {
        self.reads_all
    }

    /// Whether the client may be allowed to receive a topic that it cannot subscribe to.
    pub(crate) fn separates_subscribing(&self) -> bool {
        let mut shared = self.shared.iter().flat_map(SharedRules::rules);
        self.rules.iter().any(ResolvedRule::separates_subscribing)
            || shared.any(|(index, rule)| rule.for_all_topics(Layer::Tenant, index).separates_subscribing())
    }

    #[inline]
    pub(crate) fn has_denied_subscriptions(&self) -> bool {
        self.has_denied_subscriptions
    }

    pub(crate) fn note_denied_subscription(&mut self) {
        self.has_denied_subscriptions = true;
    }

    /// Whether permission to publish to a topic can depend on QoS or RETAIN.
    #[must_use]
    pub fn asks_quality(&self) -> bool {
        self.by_quality
    }

    /// Whether there is nothing to check.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.rules.is_empty()
            && self.shared.is_empty()
            && self.otherwise.allowed
            && self.erasures.is_none()
            && self.mount_point.is_none()
    }

    /// Denies reading the topics outside a listener's mount point.
    pub(crate) fn confine_to(&mut self, mount_point: &str) {
        self.reads_all = false;
        self.mount_point = Some(mount_point.into());
    }

    /// Behind a mount point, any client's message on `PREFIX$receipts/…` would look like a receipt, so that is outside too.
    #[inline]
    pub(super) fn is_outside_mount_point(&self, topic: &str) -> bool {
        self.mount_point
            .as_deref()
            .is_some_and(|prefix| topic.strip_prefix(prefix).is_none_or(crate::receipt::is_reserved))
    }

    pub(crate) fn denying_all() -> Principal {
        Principal {
            rules: Box::default(),
            shared: Box::default(),
            count: 0,
            mount_point: Default::default(),
            has_denied_subscriptions: Default::default(),
            erasures: Default::default(),
            reads_all: false,
            by_quality: false,
            otherwise: Verdict { allowed: false, layer: Layer::NoRule, rule: None },
        }
    }

    /// Denies reading the messages that these erasures cover.
    pub fn withhold(&mut self, erasures: Arc<Vec<Erasure>>) {
        self.reads_all &= erasures.is_empty();
        self.erasures = Some(erasures);
    }

    pub(super) fn erasures(&self) -> &[Erasure] {
        self.erasures.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Whether the first of the credential's rules that matches allows all topics of the request.
    pub(crate) fn is_granted_by_credential(&self, request: &Request<'_>) -> bool {
        let rule = self.rules.iter().find(|rule| rule.layer == Layer::Credential && rule.matches(request));
        rule.is_some_and(|rule| {
            rule.allow && rule.filter.as_ref().is_none_or(|filter| covers(filter, request.topic))
        })
    }
}

/// Recognizes only the simple cases: no rule denies receiving, and either the default allows it or both `#` and
/// `$SYS/#` are granted. Other `$` topics are never published. A false negative only costs a check per delivery.
fn reads_all(rules: &[ResolvedRule], shared: &[SharedRules], otherwise: Verdict) -> bool {
    let own = || rules.iter().filter(|r| r.action.includes(Access::Receive));
    let shared = || {
        let rules = shared.iter().flat_map(SharedRules::rules).map(|(_, rule)| rule);
        rules.filter(|r| r.action.includes(Access::Receive))
    };
    // Only the first topics of a shared rule are searched, so that the work per client does not depend on their number.
    let granted = |filter: &str| {
        own().any(|r| r.filter.as_ref().is_none_or(|f| &**f == filter))
            || shared().flat_map(|r| r.filters().take(2)).any(|f| f.is_none_or(|f| f.plain() == Some(filter)))
    };
    own().all(|r| r.allow)
        && shared().all(|r| r.effect == Effect::Allow)
        && (otherwise.allowed || granted("#") && granted("$SYS/#"))
}
