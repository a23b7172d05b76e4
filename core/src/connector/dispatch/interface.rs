//! What a [`Dispatcher`](super::Dispatcher) and the code for one type of target tell each other.

use crate::time::Mono;
use alloc::string::String;
use smallvec::SmallVec;

/// A connector's timing. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// How long a reply may take.
    pub timeout_ms: u64,
    /// The first pause after a failure.
    pub retry_min_ms: u64,
    /// The pause doubles up to this.
    pub retry_max_ms: u64,
    /// The most messages per second, including retries. 0: unlimited.
    pub rate: u32,
    /// Whether the batches of [`Channel::Lanes`] and the session's window grow with the target's latency.
    pub follows_latency: bool,
    /// A mistake that the simulation must find. Only debug builds and the feature `planted` make it.
    pub bug: Option<DeliveryBug>,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            timeout_ms: 15_000,
            retry_min_ms: 500,
            retry_max_ms: 30_000,
            rate: 0,
            follows_latency: false,
            bug: None,
        }
    }
}

impl Policy {
    pub(in crate::connector) fn has_bug(&self, bug: DeliveryBug) -> bool {
        cfg!(any(debug_assertions, feature = "planted")) && self.bug == Some(bug)
    }
}

/// A bug that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryBug {
    /// A message waits for its acknowledgement for as long as the connection lasts.
    NoDeadline,
    /// A PUBACK with an unexpected code is a protocol error that blames no message.
    UnexpectedCodeEndsConnection,
    /// A request that has timed out is repeated in the same size.
    BatchNeverShrinks,
    /// The messages after a failed one are sent again under new IDs.
    FailureRepeatsLaterMessages,
    /// A target that rejects everything turns the backlog into dead letters.
    EveryRejectionIsFinal,
    /// A failing message stays in the main queue.
    NothingWaitsAside,
    /// After a restart, messages overtake those of their key in the side queue.
    RestartForgetsHolds,
}

/// How a target takes requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// One ordered connection, with one message per request and at most `depth` requests at a time.
    Pipeline {
        /// At least 1.
        depth: usize,
    },
    /// Concurrent connections, each with one request at a time. A message's lane is its key modulo `count`.
    Lanes {
        /// At least 1.
        count: usize,
        /// The most messages in a request.
        batch: usize,
        /// A lane can fail while the others work, as a Kafka partition does.
        fail_separately: bool,
    },
}

impl Channel {
    pub(super) const fn lane_of(self, key: u32) -> usize {
        match self {
            Channel::Pipeline { .. } => 0,
            Channel::Lanes { count, .. } => key as usize % count,
        }
    }

    /// Only a message of the same domain can show that the target takes others.
    pub(super) const fn domain_of(self, key: u32) -> usize {
        match self {
            Channel::Lanes { fail_separately: true, .. } => self.lane_of(key),
            Channel::Lanes { .. } | Channel::Pipeline { .. } => 0,
        }
    }
}

/// What the dispatcher knows about a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message {
    /// Recognizes the message if it is returned to the broker and delivered again.
    pub id: Option<u128>,
    /// Messages with the same key stay in order.
    pub key: u32,
    /// Its size in a request.
    pub bytes: usize,
    /// It is not sent at or after this time.
    pub expires: Option<Mono>,
    /// Whether the target acknowledges it. If not, it says nothing about the target's health.
    pub is_acknowledged: bool,
    /// It has been a dead letter, so another rejection is no sign of an outage.
    pub is_resent: bool,
}

impl Message {
    /// A message that the target acknowledges and that does not expire.
    #[must_use]
    pub const fn new(id: Option<u128>, key: u32, bytes: usize) -> Message {
        Message { id, key, bytes, expires: None, is_acknowledged: true, is_resent: false }
    }
}

/// Why a message can never be delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionCause {
    /// The target has refused it.
    Target,
    /// One of the connector's expressions has failed.
    Expression,
    /// The connector cannot send it, for example because of its size or its format.
    Unsendable,
}

/// How a message has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The target has it.
    Delivered,
    /// The target will never get it, for this reason.
    Rejected(RejectionCause, String),
    /// It expired before it was delivered.
    Expired,
    /// It is not meant for the target.
    Skipped,
    /// The connector's condition has not selected it.
    Filtered,
}

impl Outcome {
    /// A rejection with [`RejectionCause::Unsendable`].
    #[must_use]
    pub fn unsendable(reason: impl Into<String>) -> Outcome {
        Outcome::Rejected(RejectionCause::Unsendable, reason.into())
    }
}

/// Identifies a request. Later requests have higher IDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub(super) u64);

/// Messages to send together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// For [`Dispatcher::reply`](super::Dispatcher::reply).
    pub id: RequestId,
    /// 0 in a pipeline.
    pub lane: usize,
    /// The messages, in order.
    pub items: SmallVec<Item, 1>,
}

/// A message in a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item {
    /// Its index among the unfinished messages. It is valid until the next one is popped.
    pub index: usize,
    /// How often it has been queued again to restore its key's order. A target that deduplicates must store each such
    /// repetition.
    pub repetition: u32,
    /// Whether it has been sent before.
    pub is_retry: bool,
}

/// The target's response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// It has taken all messages.
    Accepted,
    /// It has the message at this position of a stream, now or from an earlier request with the same ID.
    Stored(u64),
    /// It says that it will never take this request. A batch is split to find the cause.
    Rejected(String),
    /// It says that it is overloaded or unavailable.
    Busy {
        /// The reason, for the connector's status.
        reason: String,
        /// The pause that it asks for, or 0.
        retry_after_ms: u64,
    },
    /// Anything else. The cause may be the target or a message.
    Failed(String),
    /// The request cannot be built, which says nothing about the target. A batch is split to find the cause.
    Unsendable(String),
    /// It has taken all messages except some, which it will never take.
    Partial {
        /// Their indexes in the request.
        rejected: alloc::vec::Vec<usize>,
        /// The reason for their dead letters.
        reason: String,
    },
}
