//! Tells bad messages from a target that rejects everything, as it does after a mistake in a URL or a table.
//!
//! A rejection is provisional until the target accepts a later request. Without one, only a few are believed, and the
//! backlog waits as in any other outage, while a sweep (`sweep.rs`) looks for a message that the target accepts.

use super::Dispatcher;
use super::holds::Verdict;
use super::interface::{Channel, DeliveryBug, RequestId};
use crate::time::Mono;
use alloc::collections::BTreeSet;
use alloc::string::String;

/// More rejections than this in a row are an outage.
pub(super) const MAX_STREAK: u32 = 10;
const MAX_BAD_KEYS: usize = 1024;

/// The rejections, and the failures in a sweep, since the target last accepted a request.
#[derive(Debug, Default)]
struct Streak {
    length: u32,
    /// The target handles any later request after the first of them.
    after: RequestId,
    /// Until then, further messages can arrive and decide the matter.
    review_at: Option<Mono>,
    /// The last review has sent a delivered message again.
    has_repeated: bool,
    /// It is not made of rejections alone, so none of its messages can be given up without a witness.
    has_failures: bool,
}

#[derive(Debug, Default)]
pub(super) struct Rejections {
    streak: Streak,
    /// The keys whose latest message was rejected while the target accepted others.
    bad_keys: BTreeSet<u32>,
    /// In the side queue: the main queue has found that the target rejects everything.
    is_main_outage: bool,
}

impl Rejections {
    pub const fn has_streak(&self) -> bool {
        self.streak.length > 0
    }

    pub const fn is_outage(&self) -> bool {
        self.streak.length > MAX_STREAK || self.has_failures() || self.is_main_outage && self.has_streak()
    }

    pub const fn has_failures(&self) -> bool {
        self.streak.has_failures
    }

    /// The target handles any request after `after` later than the one that was refused.
    const fn extend_streak(&mut self, after: RequestId) {
        if self.streak.length == 0 {
            self.streak.after = after;
        }
        if self.streak.length <= MAX_STREAK {
            self.streak.review_at = None;
        }
        self.streak.length = self.streak.length.saturating_add(1);
    }

    /// Makes the streak an outage, which the acceptance of a request after `after` ends.
    pub const fn begin_sweep(&mut self, after: RequestId) {
        if !self.has_streak() {
            self.extend_streak(after);
        }
        self.streak.has_failures = true;
    }

    pub const fn follow(&mut self, main: &Rejections) {
        self.is_main_outage = main.is_outage();
    }

    pub const fn review_at(&self) -> Option<Mono> {
        self.streak.review_at
    }

    pub fn forget(&mut self, key: u32) {
        self.bad_keys.remove(&key);
    }
}

impl Dispatcher {
    /// Handles the rejection of a message that was sent alone.
    pub(super) fn rejected(
        &mut self,
        now: Mono,
        request: RequestId,
        seq: u64,
        reason: String,
        channel: Channel,
    ) {
        let entry = self.queue.entry(seq);
        let key = entry.message.key;
        if self.queue.is_preview(seq) {
            self.refuse(request, seq, reason, channel);
        } else if entry.message.is_resent || self.policy.has_bug(DeliveryBug::EveryRejectionIsFinal) {
            self.queue.reject(seq, reason);
        } else if self.holds.verdict(key) >= Verdict::SingledOut {
            self.give_up_singled_out(seq, reason);
        } else if !self.rejections.is_outage() && self.rejections.bad_keys.contains(&key) {
            self.queue.reject(seq, reason);
            self.hold(now, key, true);
        } else if entry.was_refused() {
            self.queue.reject(seq, reason);
            self.note_bad_key(seq);
        } else {
            self.refuse(request, seq, reason, channel);
        }
    }

    /// Puts a message back until the target accepts another one, or the next review.
    pub(super) fn refuse(&mut self, request: RequestId, seq: u64, reason: String, channel: Channel) {
        self.queue.refuse(seq, reason);
        self.sweep.count_try();
        // Only an ordered connection handles the requests that were sent meanwhile after this one.
        let after = if matches!(channel, Channel::Pipeline { .. }) { request } else { self.last_request };
        self.rejections.extend_streak(after);
    }

    /// Gives up a message of the side queue. The main queue has shown that the target works.
    pub(super) fn give_up_singled_out(&mut self, seq: u64, reason: String) {
        self.queue.reject(seq, reason);
        // Otherwise each message that is given up would have the earlier ones retried.
        let is_oldest = self.queue.refused().next().is_none_or(|(oldest, _)| seq < oldest);
        if self.rejections.has_streak() && (is_oldest || !self.rejections.has_failures()) {
            self.end_streak();
        }
        self.backoff.reset();
        self.failures = 0;
    }

    fn note_bad_key(&mut self, seq: u64) {
        let keys = &mut self.rejections.bad_keys;
        if !self.queue.is_overtaken(seq) {
            if keys.len() >= MAX_BAD_KEYS {
                keys.clear();
            }
            keys.insert(self.queue.entry(seq).message.key);
        }
    }

    /// Decides the provisional rejections, if the target has accepted `request` after them.
    pub(super) fn note_witness(&mut self, request: RequestId) {
        if self.rejections.has_streak() && request > self.rejections.streak.after {
            if self.rejections.is_outage() {
                self.queue.count_round();
            }
            self.end_streak();
        }
    }

    fn end_streak(&mut self) {
        if self.rejections.is_outage() {
            // The target may have been repaired. The retries must not start while later messages are in flight.
            self.queue.retry_refused();
            self.is_draining = true;
        } else {
            for seq in alloc::vec::Vec::from_iter(self.queue.refused().map(|(seq, _)| seq)) {
                self.note_bad_key(seq);
            }
            self.queue.reject_refused();
        }
        self.rejections.streak = Streak::default();
        self.sweep.end();
    }

    /// Deals with provisional rejections once nothing else can be sent. Returns a delivered message to send again, which
    /// shows whether the target still accepts anything.
    pub(super) fn review_rejections(&mut self, now: Mono) -> Option<u64> {
        if !self.rejections.has_streak() || !self.flights.is_empty() {
            return None;
        }
        let oldest =
            self.queue.refused().next().map(|(seq, _)| seq).filter(|seq| !self.queue.is_preview(*seq));
        let is_outage = self.rejections.is_outage();
        if oldest.is_none() && !(self.rejections.has_failures() && self.queue.front_slot().is_some()) {
            return None;
        }
        let delivered = oldest.and_then(|oldest| self.queue.witnesses(oldest, |_| true).delivered);
        let streak = &mut self.rejections.streak;
        if is_outage {
            streak.review_at = None;
            if delivered.is_some() && !core::mem::replace(&mut streak.has_repeated, true) {
                return delivered;
            }
            if !self.searches(now) {
                self.rejections.streak.has_repeated = false;
                self.pause_sweep(now, oldest);
            }
        } else if delivered.is_some()
            || now >= *streak.review_at.get_or_insert(now.after_millis(self.policy.retry_min_ms))
        {
            streak.review_at = None;
            self.queue.reject_refused();
        }
        None
    }
}
