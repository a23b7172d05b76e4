//! Mosquitto's `check_retain_source`: a retained message is delivered only while its publisher may publish to its topic.

use super::bridge::Bridge;
use super::database::Message;
use super::dynsec::Publishers;
use mast_core::authz::{Access, Acl};
use std::rc::Rc;

/// A file or plugin that decides who may publish.
#[derive(Clone)]
pub(super) enum Authorizer {
    Acl(Rc<Acl>),
    DynamicSecurity(Rc<Publishers>),
    /// A plugin that might deny anything.
    Unknown,
}

impl Authorizer {
    fn allows(&self, message: &Message) -> bool {
        let user = message.user.as_deref();
        match self {
            Authorizer::Acl(list) => {
                list.check(user, &message.client_id, Access::Publish, &message.topic).allowed
            }
            Authorizer::DynamicSecurity(publishers) => {
                publishers.allows(user, &message.client_id, &message.topic)
            }
            Authorizer::Unknown => false,
        }
    }
}

/// The authorizers of each listener.
pub(super) struct SourceCheck {
    /// With each listener's port, which is 0 for a unix socket.
    pub listeners: Vec<(u16, Vec<Authorizer>)>,
    /// Mosquitto's `per_listener_settings`.
    pub per_listener: bool,
    /// A bridge may publish anything, but Mosquitto's check treats it as a client. The import does so only if the option
    /// is set, because Mosquitto 2.0.11 otherwise skips the check, contrary to its manual.
    pub checks_bridges: bool,
}

impl SourceCheck {
    /// Whether the message's publisher may still publish it.
    pub fn allows(&self, message: &Message, bridges: &[Bridge]) -> bool {
        if !self.checks_bridges
            && message.port == 0
            && bridges.iter().any(|bridge| bridge.has_client_id(&message.client_id))
        {
            return true;
        }
        let allows =
            |authorizers: &[Authorizer]| authorizers.iter().all(|authorizer| authorizer.allows(message));
        // As in Mosquitto, the first listener with the stored port counts.
        match self.listeners.iter().find(|(port, _)| *port == message.port) {
            Some((_, authorizers)) => allows(authorizers),
            None if self.per_listener => false,
            None => self.listeners.iter().all(|(_, authorizers)| allows(authorizers)),
        }
    }
}
