//! What a shard asks a tenant's authorization service, after the rules have allowed an operation.

use crate::identity::Claims;
use crate::message::QoS;
use alloc::boxed::Box;

/// The longest that an operation waits for its decision, including its time in the queue of a busy service.
pub const MAX_WAIT_MS: u64 = 300_000;

/// A publish, or one filter of a SUBSCRIBE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The topic, or the filter without the prefix of a shared subscription or replay.
    pub topic: Box<str>,
    /// False for a publish or a will.
    pub is_subscribe: bool,
    /// The QoS of the publish, or the one that the subscription requests.
    pub qos: QoS,
    /// The RETAIN flag of a publish.
    pub retain: bool,
}

/// An operation and its client.
#[derive(Clone, Debug)]
pub struct ServiceRequest {
    /// The client ID.
    pub client_id: Box<str>,
    /// `None` for an anonymous client.
    pub user: Option<Box<str>>,
    /// Its address and attributes.
    pub claims: Claims,
    /// What it wants to do.
    pub operation: Operation,
}

crate::field::fields! {
    Operation { topic, is_subscribe, qos, retain }
    ServiceRequest { client_id, user, claims, operation }
}

/// The result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The operation may proceed.
    Allowed,
    /// The service has denied it, or the request's template cannot express the client's values.
    Denied,
    /// No valid response came before the request timed out or was cancelled. A connection that still waits ends, so that
    /// the client tries again.
    Failed,
    /// The client was banned while it waited.
    Banned,
}

crate::field::variants! { Decision { 0 Allowed, 1 Denied, 2 Failed, 3 Banned } }
