//! What a change of rules would do to the queue of an offline session.

use crate::authz::Principal;
use crate::ids::TenantId;
use crate::message::{Message, QoS};
use crate::topic::matches;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// An offline session with a subscription that new rules may restrict.
#[derive(Clone, Debug)]
pub struct NarrowedSession {
    /// The session's tenant.
    pub tenant: TenantId,
    /// The client ID.
    pub client: Box<str>,
    /// Without the shared ones.
    pub(crate) subscriptions: Vec<(Box<str>, QoS)>,
    pub(crate) former: Principal,
    pub(crate) new: Principal,
}

impl NarrowedSession {
    /// Whether only the new rules would drop this queued message when the same client reconnects.
    #[must_use]
    pub fn loses(&self, message: &Message) -> bool {
        self.receives(&self.former, message) && !self.receives(&self.new, message)
    }

    fn receives(&self, permissions: &Principal, message: &Message) -> bool {
        let topic = message.topic();
        let delivers = |filter: &str, qos: QoS| {
            matches(filter, topic)
                && (permissions.upholds_subscription(filter, qos)
                    || permissions.upholds_subscription(topic, qos))
        };
        permissions.may_read(topic, message.stored_props())
            && self.subscriptions.iter().any(|(filter, qos)| delivers(filter, *qos))
    }
}
