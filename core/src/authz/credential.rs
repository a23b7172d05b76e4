//! Rules that come with a client's credential, such as the `acl` of an EMQX-style authentication response.
//!
//! They are stored as one attribute of [`Claims`], so session records and recordings keep their format. The
//! attribute's name contains NUL, which no rule or placeholder can refer to.

use super::ordered::{Action, Effect, QosSet};
use super::policy::Who;
use super::principal::{Layer, ResolvedRule};
use super::template::Template;
use crate::identity::Claims;
use crate::message::QoS;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Holds `<allow> <action> <QoS levels> <retain> <exact> <topic>` for each rule, terminated by NUL.
const ATTRIBUTE: &str = "\0acl";

/// One rule of a credential. The first match decides, after the node's rules and before the tenant's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CredentialRule {
    /// The decision if the rule matches.
    pub effect: Effect,
    /// The operations that it covers.
    pub action: Action,
    /// A topic filter in [`Template`] syntax. Empty matches every topic.
    pub topic: String,
    /// Match only a subscription to exactly this filter.
    pub exact: bool,
    /// The QoS levels that it covers.
    pub qos: QosSet,
    /// Match only publishes with this RETAIN flag.
    pub retain: Option<bool>,
}

impl CredentialRule {
    fn encode(&self) -> String {
        let covered = |level: &u8| QoS::from_bits(*level).is_some_and(|qos| self.qos.has(qos));
        let levels: String = (0..3).filter(covered).map(|level| char::from(b'0' + level)).collect();
        let retain = self.retain.map(|retain| format!("{retain}")).unwrap_or_default();
        let (allow, action) = (self.effect == Effect::Allow, self.action.as_str());
        format!("{allow} {action} {levels} {retain} {} {}\0", self.exact, self.topic)
    }
}

impl Claims {
    /// Adds the credential's ACL, if it has one. An empty ACL grants nothing.
    #[must_use]
    pub fn with_acl(mut self, acl: Option<&[CredentialRule]>) -> Claims {
        if let Some(rules) = acl {
            let text: String = rules.iter().map(CredentialRule::encode).collect();
            Arc::make_mut(self.attributes.get_or_insert_default()).insert(ATTRIBUTE.into(), text.into());
        }
        self
    }

    pub(crate) fn has_rules(&self) -> bool {
        self.attribute(ATTRIBUTE).is_some()
    }
}

/// Appends the client's credential rules. An unreadable rule denies everything.
pub(super) fn resolve(who: &Who<'_>, out: &mut Vec<ResolvedRule>) {
    for (index, text) in (0..).zip(who.claims.attribute(ATTRIBUTE).unwrap_or_default().split_terminator('\0'))
    {
        let (action, qos, layer) = (Action::All, QosSet::ANY, Layer::Credential);
        let deny = ResolvedRule {
            filter: None,
            exact: false,
            allow: false,
            action,
            qos,
            retain: None,
            is_general: false,
            layer,
            index,
        };
        match decode(text, &deny) {
            None => out.push(deny),
            Some((rule, topic)) if topic.plain() == Some("") => out.push(rule),
            Some((rule, topic)) => out.extend(with_topic(rule, &topic, who)),
        }
    }
}

/// EMQX inserts a value as it is, so a denial must cover any number of levels in its place.
fn with_topic(rule: ResolvedRule, topic: &Template, who: &Who<'_>) -> Option<ResolvedRule> {
    if !rule.allow
        && let Some(wider) = topic.filter_below_special_value(who)
    {
        // A leading value can start with `$`, which `#` does not match.
        let filter = if wider == "#" { None } else { Some(wider.into_boxed_str()) };
        return Some(ResolvedRule { filter, exact: false, ..rule });
    }
    let filter = topic.filter(who, !rule.allow)?;
    Some(ResolvedRule { filter: Some(filter), ..rule })
}

fn decode(text: &str, base: &ResolvedRule) -> Option<(ResolvedRule, Template)> {
    let [allow, action, levels, retain, exact, topic] = text.splitn(6, ' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    let actions = [Action::Publish, Action::Subscribe, Action::Receive, Action::All];
    let levels: Vec<QoS> =
        levels.bytes().filter_map(|digit| QoS::from_bits(digit.wrapping_sub(b'0'))).collect();
    let rule = ResolvedRule {
        allow: allow.parse().ok()?,
        action: actions.into_iter().find(|known| known.as_str() == action)?,
        qos: QosSet::of(&levels),
        retain: retain.parse().ok(),
        exact: exact.parse().ok()?,
        ..base.clone()
    };
    Some((rule, Template::parse(topic).ok()?))
}
