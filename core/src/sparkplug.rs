//! The birth certificates of a Sparkplug aware broker (Sparkplug 3.0, chapter 10): a retained copy of each edge node's and
//! device's latest birth message.

use crate::message::{Message, MessageParts, QoS};
use alloc::sync::Arc;

/// A certificate's topic is this, followed by that of its birth message.
pub(crate) const PREFIX: &str = "$sparkplug/certificates/";

pub(crate) fn is_birth(topic: &str) -> bool {
    let Some(rest) = topic.strip_prefix("spBv1.0/") else { return false };
    let mut levels = rest.split('/');
    matches!((levels.nth(1), levels.count()), (Some("NBIRTH"), 1) | (Some("DBIRTH"), 2))
}

/// The topic of the birth message whose certificate has this topic.
pub(crate) fn birth_topic(topic: &str) -> Option<&str> {
    topic.strip_prefix(PREFIX)
}

/// The certificate of a message, if it is a birth message.
pub(crate) fn certificate(birth: &MessageParts<'_>) -> Option<Arc<Message>> {
    if !is_birth(birth.topic) || PREFIX.len() + birth.topic.len() > usize::from(u16::MAX) {
        return None;
    }
    let topic = &[PREFIX, birth.topic].concat();
    Some(Message::new(&MessageParts { topic, qos: QoS::AtLeastOnce, retain: true, ..*birth }))
}
