//! What a shard asks a tenant's authorization service, after the rules have allowed an operation.
//!
//! The request travels as an authentication step, with a method that no client can send. The response is
//! [`AuthAnswer::Continue`] for a decision, and any other if the service has failed.

use crate::codec::Reason;
use crate::conn::handshake::{AuthAnswer, AuthQuestion};
use crate::field::{Field, Source, encoded};
use crate::identity::Claims;
use crate::message::QoS;
use alloc::boxed::Box;

const METHOD: &str = "\0authorize";

/// A publish, or one filter of a SUBSCRIBE.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
#[non_exhaustive]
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

impl ServiceRequest {
    pub(crate) fn into_question(self) -> AuthQuestion {
        AuthQuestion::Step {
            data: Some(encoded(&self).into()),
            client_id: self.client_id,
            method: METHOD.into(),
        }
    }

    /// `None` if the question is about authentication.
    #[must_use]
    pub fn of(question: &AuthQuestion) -> Option<ServiceRequest> {
        match question {
            AuthQuestion::Step { method, data: Some(data), .. } if &**method == METHOD => {
                Field::take(&mut Source::new(data))
            }
            AuthQuestion::Step { .. } | AuthQuestion::Password { .. } => None,
        }
    }
}

/// The result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Decision {
    /// The operation may proceed.
    Allowed,
    /// The service has denied it.
    Denied,
    /// The service gave no valid response in time, which also denies it.
    Failed,
}

impl Decision {
    /// A recording keeps only the length of the data, so that carries the decision.
    #[must_use]
    pub fn into_answer(self) -> AuthAnswer {
        match self {
            Decision::Allowed => AuthAnswer::Continue { data: "allow".into() },
            Decision::Denied => AuthAnswer::Continue { data: "".into() },
            Decision::Failed => AuthAnswer::Refuse { reason: Reason::SERVER_UNAVAILABLE },
        }
    }

    pub(crate) fn of(answer: &AuthAnswer) -> Decision {
        match answer {
            AuthAnswer::Continue { data } if data.is_empty() => Decision::Denied,
            AuthAnswer::Continue { .. } => Decision::Allowed,
            AuthAnswer::Accept { .. } | AuthAnswer::Refuse { .. } => Decision::Failed,
        }
    }
}
