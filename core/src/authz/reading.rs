//! Decides whether a client or an administrator may read a message, however it is reached.

use super::principal::{Layer, Principal, Request, Verdict};
use crate::codec::{Place, Props};
use crate::dead_letter::fields_of;
use crate::identity::RESERVED_PREFIX;
use crate::{erasure, origin, sparkplug};

/// The topic whose rules apply to a message. A dead letter or a rewound message travels on a reserved topic, and has its own
/// in its properties.
pub fn ruled_topic<'a>(topic: &'a str, stored_props: &'a [u8]) -> &'a str {
    if !topic.starts_with(RESERVED_PREFIX) {
        return topic;
    }
    let props = Props::parse(origin::split(stored_props).1, Place::Publish);
    props.ok().and_then(fields_of).map_or(topic, |[own, ..]| own)
}

impl Principal {
    /// Whether it may read a message with this topic and these properties.
    pub fn may_read(&self, topic: &str, stored_props: &[u8]) -> bool {
        !self.is_erased(topic, stored_props) && self.check_topic(ruled_topic(topic, stored_props)).allowed
    }

    /// Whether the rules let it read a topic.
    pub fn check_topic(&self, topic: &str) -> Verdict {
        if self.is_outside_mount_point(topic) {
            return Verdict { allowed: false, layer: Layer::Listener, rule: None };
        }
        // A rule that denies a birth message also denies its certificate. The default denial does not, so that an
        // application can be given certificates alone.
        let of_birth = sparkplug::birth_topic(topic).map(|birth| self.check(&Request::receive(birth)));
        of_birth
            .filter(|verdict| !verdict.allowed && verdict.rule.is_some())
            .unwrap_or_else(|| self.check(&Request::receive(topic)))
    }

    /// Whether a message has been erased, or is being erased.
    pub fn is_erased(&self, topic: &str, stored_props: &[u8]) -> bool {
        erasure::is_erased(self.erasures(), topic, stored_props)
    }
}
