//! Finds out whether a message that keeps failing is bad, by sending it and a witness in turn (`evidence.rs`).

use super::evidence::{Evidence, Strike, Suspicion};
use super::interface::{Channel, DeliveryBug, Policy, RequestId};
use super::queue::Witnesses;
use super::{Dispatcher, Flight};
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

/// For this long after a bad message, pauses start shorter by this factor, because bad messages come in series.
const SERIES_MS: u64 = 60_000;
const SERIES_SPEEDUP: u64 = 8;

/// The request after a suspect's failure is for a witness.
#[derive(Clone, Copy, Debug)]
struct Turn {
    may_overtake: bool,
    /// A witness was pending at the failure, but may since have been returned to the broker.
    may_wait: bool,
}

#[derive(Debug, Default)]
pub(super) struct Isolation {
    evidence: Evidence,
    turn: Option<Turn>,
    /// The suspect needs a witness that has not failed, and none was pending.
    lacks_witness: bool,
    series_until: Mono,
    /// The bad messages and held keys in that series.
    series_length: u32,
}

impl Isolation {
    pub fn accepted(&mut self, domain: usize, request: RequestId) {
        self.evidence.accepted(domain, request);
    }

    pub const fn acquit(&mut self, now: Mono, suspicion: &Suspicion) {
        self.evidence.acquit(now, suspicion);
        if suspicion.failures() > 0 {
            self.series_length = 0;
        }
    }

    /// The target has accepted a message that failed in a sweep.
    pub const fn acquit_swept(&mut self, now: Mono) {
        self.evidence.note_unreliable(now);
        self.series_length = 0;
    }

    pub const fn evidence(&self) -> &Evidence {
        &self.evidence
    }

    pub fn series_length(&self, now: Mono) -> u32 {
        if now < self.series_until { self.series_length } else { 0 }
    }

    /// The oldest message has ended, whatever its outcome.
    pub const fn end_trial(&mut self) {
        self.turn = None;
        self.lacks_witness = false;
    }

    pub const fn untried_arrived(&mut self) {
        self.lacks_witness = false;
    }

    pub const fn other_failure(&mut self) {
        self.evidence.other_failure();
    }

    pub fn first_pause_ms(&self, now: Mono, policy: &Policy) -> u64 {
        policy.retry_min_ms.div_ceil(if now < self.series_until { SERIES_SPEEDUP } else { 1 })
    }
}

impl Witnesses {
    fn has_untried(&self) -> bool {
        [self.in_order, self.overtaking].into_iter().flatten().any(|(failures, _)| failures == 0)
    }

    /// The best witness, and whether it overtakes. One that has failed or was delivered is used only `if_necessary`.
    fn choose(&self, may_overtake: bool, if_necessary: bool) -> Option<(u64, bool)> {
        let in_order = self.in_order.map(|(failures, seq)| (failures, false, seq));
        let overtaking = if may_overtake { self.overtaking } else { None };
        let overtaking = overtaking.map(|(failures, seq)| (failures, true, seq));
        match in_order.into_iter().chain(overtaking).min() {
            Some((0, overtakes, seq)) => Some((seq, overtakes)),
            _ if !if_necessary => None,
            failed => {
                self.delivered.map(|seq| (seq, false)).or(failed.map(|(_, overtakes, seq)| (seq, overtakes)))
            }
        }
    }
}

impl Dispatcher {
    /// Whether a further message would help to tell a bad message from an outage.
    #[must_use]
    pub const fn lacks_witness(&self) -> bool {
        self.isolation.lacks_witness || self.rejections.has_streak()
    }

    fn witnesses(&self, suspect: u64, channel: Channel) -> Witnesses {
        let domain = channel.domain_of(self.queue.entry(suspect).message.key);
        self.queue.witnesses(suspect, |key| channel.domain_of(key) == domain)
    }

    fn is_singled_out(&self, now: Mono, seq: u64) -> bool {
        let suspicion = self.queue.entry(seq).suspicion.as_deref();
        suspicion.is_some_and(|suspicion| self.isolation.evidence.singles_out(now, seq, suspicion))
    }

    /// The message to send alone, given the oldest waiting one. `None` to wait for a witness to arrive.
    pub(super) fn suspect_or_witness(&mut self, now: Mono, oldest: u64, channel: Channel) -> Option<u64> {
        let Some(turn) = self.isolation.turn.take() else { return Some(oldest) };
        loop {
            let witnesses = self.witnesses(oldest, channel);
            match witnesses.choose(turn.may_overtake, !self.is_singled_out(now, oldest)) {
                Some((seq, _)) if self.queue.expire(seq, now) => {}
                Some((seq, _)) => return Some(seq),
                None if turn.may_wait => {
                    self.isolation.turn = Some(Turn { may_wait: false, ..turn });
                    self.isolation.lacks_witness = true;
                    self.pause(now, self.policy.retry_min_ms);
                    return None;
                }
                None => return Some(oldest),
            }
        }
    }

    /// Handles a failed request. `retry_after_ms` is `None` unless the target has said that it is busy.
    pub(super) fn fail(
        &mut self,
        now: Mono,
        request: RequestId,
        flight: &Flight,
        reason: String,
        retry_after_ms: Option<u64>,
        channel: Channel,
    ) {
        let waiting = flight.seqs.iter().filter(|seq| self.queue.unsend(**seq)).count();
        let seq = flight.seqs[0];
        if self.policy.has_bug(DeliveryBug::FailureRepeatsLaterMessages) {
            self.queue.repeat_after(seq, |_| true);
        }
        let is_alone = waiting == 1 && flight.seqs.len() == 1;
        // Only an ordered connection handles the requests that were sent meanwhile after this one.
        let after = if matches!(channel, Channel::Pipeline { .. }) { request } else { self.last_request };
        // A witness that fails is not tried again at once, so later successes say nothing about it.
        let after = if flight.is_witness { None } else { Some(after) };
        let entry = self.queue.entry_mut(seq);
        let strike = Strike {
            seq,
            domain: channel.domain_of(entry.message.key),
            after,
            is_busy: retry_after_ms.is_some(),
        };
        let counts = if is_alone {
            let suspicion = entry.suspicion.get_or_insert_with(|| Box::new(Suspicion::new(now)));
            self.isolation.evidence.strike(now, suspicion, strike)
        } else {
            self.isolation.evidence.other_failure();
            false
        };
        let retry_after_ms = retry_after_ms.unwrap_or(0);
        let is_on_trial = counts && flight.is_exclusive && !flight.is_witness;
        if waiting > 0 && self.sets_aside(now, seq, is_on_trial, channel)
            || is_on_trial && self.judge(now, seq, &reason, retry_after_ms == 0, channel)
        {
            self.resume_at = now.after_millis(retry_after_ms);
            self.has_pause = true;
        } else {
            self.begin_failure(now, retry_after_ms);
        }
        self.failure = Some(reason);
    }

    /// Moves a failed message to the side queue if other messages may fare better, and returns whether it has.
    fn sets_aside(&mut self, now: Mono, seq: u64, is_on_trial: bool, channel: Channel) -> bool {
        let entry = self.queue.entry(seq);
        let key = entry.message.key;
        let is_held = match entry.suspicion.as_deref() {
            _ if matches!(channel, Channel::Lanes { count: 2.., fail_separately: true, .. }) => {
                self.hold(now, key, false)
            }
            Some(suspicion) if is_on_trial && suspicion.is_witnessed() => self.hold(now, key, true),
            // The waits for several failing keys must not add up.
            Some(suspicion) if is_on_trial && (suspicion.is_lasting(now) || self.has_unproven_holds()) => {
                self.hold(now, key, false)
            }
            Some(_) | None => false,
        };
        if is_held {
            self.explain_failures(now);
            self.failures = 0;
            self.is_draining = true;
        }
        is_held
    }

    /// A message that has left the queue was the cause of the latest failures.
    pub(super) fn explain_failures(&mut self, now: Mono) {
        self.isolation.evidence.explained();
        self.isolation.series_length = self.isolation.series_length(now).saturating_add(1);
        self.isolation.series_until = now.after_millis(SERIES_MS);
        self.backoff.reset();
    }

    /// Gives up on the suspect or plans the next witness. Returns true if the next request needs no pause.
    fn judge(&mut self, now: Mono, seq: u64, reason: &str, is_prompt: bool, channel: Channel) -> bool {
        let witnesses = self.witnesses(seq, channel);
        let is_singled_out = self.is_singled_out(now, seq);
        let Some(suspicion) = self.queue.entry_mut(seq).suspicion.as_deref_mut() else { return false };
        if self.isolation.evidence.convicts(now, seq, suspicion, witnesses.has_untried()) {
            let reason =
                format!("{reason}, {} times, while other messages were accepted", suspicion.failures());
            self.queue.reject(seq, reason);
            self.explain_failures(now);
            return true;
        }
        if !suspicion.needs_witness() {
            return false;
        }
        let witness = witnesses.choose(is_prompt && suspicion.allows_overtaking(now), !is_singled_out);
        let may_overtake = witness.is_some_and(|(_, overtakes)| overtakes);
        if may_overtake {
            suspicion.note_overtaking();
        }
        // The later messages of a failing key are likely to fail too.
        self.isolation.lacks_witness = !matches!(witnesses.in_order, Some((0, _)));
        self.isolation.turn =
            Some(Turn { may_overtake, may_wait: witness.is_some() || self.queue.len() == 1 });
        if is_singled_out {
            self.backoff.reset();
        }
        witness.is_some()
    }
}
