//! The responses of the authorization service, and how long the broker may act on each.

use super::TENANT;
use crate::facts::Publication;
use mast_core::conn::service::{Decision, Operation};

#[derive(Debug)]
pub struct Response {
    pub client: usize,
    pub link: usize,
    pub operation: Operation,
    pub decision: Decision,
    /// It does not apply to packets that are sent later.
    pub valid_until: u64,
}

/// An operation as its client sent it.
#[derive(Debug)]
pub struct Attempt<'a> {
    pub client: usize,
    /// The connections on which it may have been processed.
    pub links: std::ops::RangeInclusive<usize>,
    pub sent: u64,
    pub topic: &'a str,
    pub is_subscribe: bool,
    pub qos: u8,
    pub retain: bool,
}

impl Attempt<'_> {
    pub fn of(publication: &Publication) -> Attempt<'_> {
        let first = publication.link.unwrap_or(0);
        let has_one_link = publication.sends == 1 && !publication.inheritable;
        Attempt {
            client: publication.client,
            links: first..=if has_one_link { first } else { usize::MAX },
            sent: publication.sent_at.unwrap_or(0),
            topic: &publication.topic,
            is_subscribe: false,
            qos: publication.qos,
            retain: publication.retain,
        }
    }
}

#[derive(Debug, Default)]
pub struct Service {
    /// From this time on, every shard asks the service.
    since: Option<u64>,
    /// Until this time, a shard may cache decisions under the previous settings.
    changing_until: u64,
    responses: Vec<Response>,
}

impl Service {
    /// Records new settings, which have cleared every cache by the time `applied`.
    pub fn changed(&mut self, applied: u64) {
        self.since.get_or_insert(applied);
        self.changing_until = applied;
        for response in &mut self.responses {
            response.valid_until = response.valid_until.min(applied);
        }
    }

    pub fn responded(&mut self, mut response: Response) {
        response.valid_until = response.valid_until.max(self.changing_until);
        self.responses.push(response);
    }

    pub fn is_used(&self) -> bool {
        self.since.is_some()
    }

    /// Whether an operation that was sent at this time needs the service's permission.
    pub fn governs(&self, tenant: u8, sent: u64) -> bool {
        tenant == TENANT && self.since.is_some_and(|since| since < sent)
    }

    /// Whether the attempt may have got this decision. A failure also affects the connection's other operations.
    pub fn may_decide(&self, attempt: &Attempt<'_>, decision: Decision) -> bool {
        self.responses.iter().any(|response| {
            let operation = &response.operation;
            response.client == attempt.client
                && response.decision == decision
                && attempt.links.contains(&response.link)
                && (decision == Decision::Failed
                    || attempt.sent <= response.valid_until
                        && *operation.topic == *attempt.topic
                        && operation.is_subscribe == attempt.is_subscribe
                        && operation.qos as u8 == attempt.qos
                        && operation.retain == attempt.retain)
        })
    }

    /// Whether a request of this connection has got no decision.
    pub fn has_failed(&self, link: usize) -> bool {
        self.responses.iter().any(|response| response.link == link && response.decision == Decision::Failed)
    }

    pub fn may_refuse(&self, attempt: &Attempt<'_>) -> bool {
        self.may_decide(attempt, Decision::Denied) || self.may_decide(attempt, Decision::Failed)
    }
}
