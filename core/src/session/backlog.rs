//! The measured size of an offline session's backlog.

use crate::ids::OpId;
use crate::settings::OfflineLimits;
use crate::store::position::Position;
use crate::time::Mono;

/// The size of an offline session's backlog in the log.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    pub messages: u64,
    pub bytes: u64,
    /// The last measurement covered the log up to here.
    pub upto: Position,
    /// The session was announced as full to all shards.
    pub full: bool,
    /// When to measure again. A timer that fires earlier belongs to a previous offline period.
    pub again: Option<Mono>,
    /// The measurement in flight, with the values of `messages` and `bytes` when it began.
    pub look: Option<(OpId, u64, u64)>,
}

crate::field::fields! { Backlog { messages, bytes, upto, full, again, look } }

impl Backlog {
    pub(crate) fn is_over(&self, limits: &OfflineLimits) -> bool {
        self.messages >= limits.max_messages || self.bytes >= limits.max_bytes
    }
}
