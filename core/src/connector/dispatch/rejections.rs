//! Tells bad messages from a target that rejects everything, as it does after a mistake in a URL or a table.
//!
//! A rejection is provisional until the target accepts a later request. Without one, only a few are believed, and the
//! backlog waits as in any other outage.

use super::Dispatcher;
use super::holds::Verdict;
use super::interface::{Channel, DeliveryBug, RequestId};
use crate::time::Mono;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

/// More rejections than this in a row are an outage.
const MAX_STREAK: u32 = 10;
const MAX_BAD_KEYS: usize = 1024;

/// The rejections since the target last accepted a request.
#[derive(Debug, Default)]
struct Streak {
    length: u32,
    /// The target handles any later request after the first of them.
    after: RequestId,
    /// Until then, further messages can arrive and decide the matter.
    review_at: Option<Mono>,
    /// The last review has sent a delivered message again.
    has_repeated: bool,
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
        self.streak.length > MAX_STREAK || self.is_main_outage && self.has_streak()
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
        if entry.message.is_resent || self.policy.has_bug(DeliveryBug::EveryRejectionIsFinal) {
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
            self.queue.refuse(seq, reason);
            let streak = &mut self.rejections.streak;
            if streak.length == 0 {
                streak.after =
                    if matches!(channel, Channel::Pipeline { .. }) { request } else { self.last_request };
            }
            if streak.length <= MAX_STREAK {
                streak.review_at = None;
            }
            streak.length = streak.length.saturating_add(1);
        }
    }

    /// Gives up a message of the side queue. The main queue has shown that the target works.
    pub(super) fn give_up_singled_out(&mut self, seq: u64, reason: String) {
        self.queue.reject(seq, reason);
        self.end_streak(RequestId(u64::MAX));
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

    /// Decides the provisional rejections, because the target has accepted `request`.
    pub(super) fn end_streak(&mut self, request: RequestId) {
        if !self.rejections.has_streak() || request <= self.rejections.streak.after {
            return;
        }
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
    }

    /// Deals with provisional rejections once nothing else can be sent. Returns a delivered message to send again, which
    /// shows whether the target still accepts anything.
    pub(super) fn review_rejections(&mut self, now: Mono) -> Option<u64> {
        if !self.rejections.has_streak() || !self.flights.is_empty() {
            return None;
        }
        let (oldest, reason) = self.queue.refused().next()?;
        let delivered = self.queue.witnesses(oldest, |_| true).delivered;
        let is_outage = self.rejections.is_outage();
        let streak = &mut self.rejections.streak;
        if is_outage && delivered.is_some() && !core::mem::replace(&mut streak.has_repeated, true) {
            return delivered;
        }
        if delivered.is_none()
            && now < *streak.review_at.get_or_insert(now.after_millis(self.policy.retry_min_ms))
        {
            return None;
        }
        streak.review_at = None;
        streak.has_repeated = false;
        if !is_outage {
            self.queue.reject_refused();
            return None;
        }
        self.failure = Some(format!("the target rejects every message: {reason}"));
        self.begin_failure(now, 0);
        if !self.hold_blocking_keys(now) {
            self.queue.unsend(oldest);
        }
        None
    }
}
