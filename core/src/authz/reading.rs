//! Decides whether a client or an administrator may read a message, however it is reached.

use super::principal::{Principal, Request, Verdict};
use crate::codec::{Place, Props};
use crate::identity::RESERVED_PREFIX;
use crate::origin;
use alloc::vec::Vec;

/// The User Properties that follow a dead letter's own.
pub(crate) const FIELDS: [&str; 8] = [
    "mast-topic",
    "mast-error",
    "mast-id",
    "mast-time",
    "mast-retain",
    "mast-received",
    "mast-client-id",
    "mast-username",
];

/// The values of [`FIELDS`]. `None` if it is not a dead letter.
pub(crate) fn fields_of(props: Props<'_>) -> Option<[&str; 8]> {
    let all = Vec::from_iter(props.user_properties());
    let fields = all.last_chunk::<8>().filter(|fields| fields.map(|(name, _)| name) == FIELDS)?;
    Some(fields.map(|(_, value)| value))
}

/// The topic whose rules apply to a message. A dead letter or a rewound message travels on a reserved topic, and has its own
/// in its properties.
#[doc(hidden)]
pub fn ruled_topic<'a>(topic: &'a str, stored_props: &'a [u8]) -> &'a str {
    if !topic.starts_with(RESERVED_PREFIX) {
        return topic;
    }
    let props = Props::parse(origin::split(stored_props).1, Place::Publish);
    props.ok().and_then(fields_of).map_or(topic, |[own, ..]| own)
}

impl Principal {
    /// Whether it may read a message with this topic and these properties.
    #[doc(hidden)]
    pub fn check_read(&self, topic: &str, stored_props: &[u8]) -> Verdict {
        self.check(&Request::receive(ruled_topic(topic, stored_props)))
    }
}
