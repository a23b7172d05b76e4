//! The size of an offline session's backlog: the logged messages that it has yet to receive.
//!
//! Each new message is added to a running count. That count drifts upwards because messages expire, so it is
//! corrected by *measurements*, in which the store counts the backlog. `delivery/offline.rs` drives both.

use crate::ids::OpId;
use crate::settings::OfflineLimits;
use crate::store::position::{Position, Seq};
use crate::store::read::Measured;
use crate::time::Mono;

/// The size of an offline session's backlog in the log.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    messages: u64,
    bytes: u64,
    /// The last measurement covered the log up to here.
    upto: Position,
    /// The session was announced as full to all shards.
    full: bool,
    /// When to measure again. A timer that fires earlier belongs to a previous offline period.
    measure_at: Option<Mono>,
    /// The measurement in flight, with the values of `messages` and `bytes` when it began.
    measurement: Option<(OpId, u64, u64)>,
}

crate::field::fields! { Backlog { messages, bytes, upto, full, measure_at, measurement } }

impl Backlog {
    pub const fn messages(&self) -> u64 {
        self.messages
    }

    /// Whether the session was announced as full.
    pub const fn is_full(&self) -> bool {
        self.full
    }

    /// Records whether the backlog is full. Returns true if that is a change, which has to be announced to
    /// all shards.
    pub const fn set_full(&mut self, full: bool) -> bool {
        core::mem::replace(&mut self.full, full) != full
    }

    /// Counts a logged message of `size` bytes. Returns false if the last measurement included it.
    pub fn add(&mut self, seq: Seq, size: usize) -> bool {
        let new = !self.upto.covers(seq.partition(), seq);
        if new {
            self.messages += 1;
            self.bytes += size as u64;
        }
        new
    }

    pub const fn is_measuring(&self) -> bool {
        self.measurement.is_some()
    }

    pub fn begin_measurement(&mut self, op: OpId) {
        debug_assert!(!self.is_measuring());
        self.measurement = Some((op, self.messages, self.bytes));
    }

    /// Ends the measurement `op`, which has no result if it failed. Returns false if it belongs to an earlier offline period.
    pub fn end_measurement(&mut self, op: OpId, result: Option<&Measured>) -> bool {
        let Some((_, messages, bytes)) = self.measurement.take_if(|(begun, ..)| *begun == op) else {
            return false;
        };
        if let Some(measured) = result {
            // Messages counted since the read began may also be in its result. The next measurement corrects the excess.
            self.messages = measured.kept + (self.messages - messages);
            self.bytes = measured.kept_bytes + (self.bytes - bytes);
            self.upto.raise_to(&measured.upto);
        }
        true
    }

    /// Plans the next measurement. Returns false if one is planned already.
    pub fn plan_measurement(&mut self, at: Mono) -> bool {
        let first = self.measure_at.is_none();
        self.measure_at.get_or_insert(at);
        first
    }

    /// Returns true, once, when the planned measurement is due.
    pub fn take_due(&mut self, now: Mono) -> bool {
        self.measure_at.take_if(|at| *at <= now).is_some()
    }

    pub fn is_over(&self, limits: &OfflineLimits) -> bool {
        self.messages >= limits.max_messages || self.bytes >= limits.max_bytes
    }
}
