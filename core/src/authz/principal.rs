//! A session's resolved rules, against which every publish, subscription and delivery is checked.

use super::cover::{covers, overlap};
use super::ordered::{Action, QosSet};
use crate::message::QoS;
use crate::topic::matches;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// What a client wants to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Access {
    /// Publish to a topic, directly or with a will.
    Publish,
    /// Receive a message on a topic.
    Receive,
    /// Subscribe to a filter. For a shared subscription, this is the filter after the group name.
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
    /// The verdict for a request that is decided regardless of the rules: a publish to `$SYS`.
    #[must_use]
    pub fn before_rules(request: &Request<'_>) -> Option<Verdict> {
        let reserved = request.access == Access::Publish && request.topic.starts_with("$SYS");
        reserved.then_some(Verdict::RESERVED)
    }

    /// The verdict when there are no rules.
    pub const OPEN: Verdict = Verdict { allowed: true, layer: Layer::Open, rule: None };
    /// The verdict for a topic that no client may publish to, regardless of the rules.
    pub const RESERVED: Verdict = Verdict { allowed: false, layer: Layer::Reserved, rule: None };
}

/// The rules of one client.
#[derive(Debug, Clone)]
pub struct Principal {
    rules: Box<[ResolvedRule]>,
    reads_all: bool,
    /// Whether any rule depends on QoS or RETAIN.
    by_quality: bool,
    /// The verdict if no rule matches.
    otherwise: Verdict,
}

crate::field::fields! { Principal { rules, reads_all, by_quality, otherwise } }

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
    pub layer: Layer,
    pub index: u32,
}

crate::field::fields! { ResolvedRule { filter, exact, allow, action, qos, retain, layer, index } }

impl ResolvedRule {
    fn matches(&self, request: &Request<'_>) -> bool {
        if !self.action.includes(request.access) || !self.matches_qos_and_retain(request) {
            return false;
        }
        let Some(filter) = &self.filter else { return true };
        // An allowed subscription must also receive its messages.
        if self.exact && !(self.allow && request.access == Access::Receive) {
            return **filter == *request.topic;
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

    fn matches_qos_and_retain(&self, request: &Request<'_>) -> bool {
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
    pub(super) fn new(rules: Vec<ResolvedRule>, otherwise: Verdict) -> Principal {
        let reads_all = reads_all(&rules, otherwise);
        let by_quality = rules.iter().any(|r| r.qos != QosSet::ANY || r.retain.is_some());
        Principal { rules: rules.into_boxed_slice(), reads_all, by_quality, otherwise }
    }

    /// Whether the client may do this.
    #[must_use]
    pub fn check(&self, request: &Request<'_>) -> Verdict {
        let decides = self.rules.iter().find(|rule| rule.matches(request));
        decides.map_or(self.otherwise, |rule| Verdict {
            allowed: rule.allow,
            layer: rule.layer,
            rule: Some(rule.index),
        })
    }

    /// Whether the client may receive every topic, so that deliveries need no check.
    #[must_use]
    pub fn reads_everything(&self) -> bool {
        self.reads_all
    }

    /// Whether permission to publish to a topic can depend on QoS or RETAIN.
    #[must_use]
    pub fn asks_quality(&self) -> bool {
        self.by_quality
    }

    /// Whether there is nothing to check.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.rules.is_empty() && self.otherwise.allowed
    }
}

/// Recognizes only the simple cases: no rule denies receiving, and either the default allows it or both `#` and
/// `$SYS/#` are granted. Other `$` topics are never published. A false negative only costs a check per delivery.
fn reads_all(rules: &[ResolvedRule], otherwise: Verdict) -> bool {
    let reads = |r: &ResolvedRule| r.action.includes(Access::Receive);
    let granted = |filter: &str| {
        rules.iter().any(|r| r.allow && reads(r) && r.filter.as_ref().is_none_or(|f| &**f == filter))
    };
    rules.iter().all(|r| r.allow || !reads(r)) && (otherwise.allowed || granted("#") && granted("$SYS/#"))
}
