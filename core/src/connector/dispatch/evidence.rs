//! Tells a message that the target will never take from an outage, when the target does not say which it is.
//!
//! A message that fails alone is a *suspect*. A *witness* is another message that the target accepts afterwards, and a
//! *round* ends when the suspect fails again after a witness. No outage produces a round, but a target that fails at
//! random does, so more rounds are required once any suspect has turned out to be fine.

use super::interface::RequestId;
use crate::time::Mono;
use alloc::collections::BTreeMap;

/// The rounds that prove a message bad: at a target that has been reliable, and at any other.
const ROUNDS: (u32, u32) = (4, 12);
/// If a reliable target has taken all other messages, this many failures after a witness are proof too.
const LONE_FAILURES: u32 = 5;
/// A target is unreliable for this long after it has accepted a suspect.
const UNRELIABLE_MS: u64 = 600_000;
/// A target that says that it is busy is believed for this long.
const BUSY_MS: u64 = 600_000;
/// A witness is sent from this many failures on.
const FAILURES_BEFORE_WITNESS: u32 = 2;
/// A witness that overtakes an earlier message of its key breaks their order if the target recovers at that moment. One is
/// therefore sent only once per this many failures, and only after this long.
const FAILURES_PER_OVERTAKING: u32 = 4;
const OVERTAKING_DELAY_MS: u64 = 3000;
/// A message that has failed for this long can be set aside without a witness.
const LASTING_MS: u64 = 5000;

/// One message's failures.
#[derive(Clone, Debug)]
pub(super) struct Suspicion {
    since: Mono,
    /// Excludes those while the target was believed to be busy.
    failures: u32,
    was_busy: bool,
    rounds: u32,
    /// The target has accepted later messages of the pipeline in which it first failed.
    was_passed: bool,
    /// The failures from the end of the first round on.
    witnessed_failures: u32,
    /// A request after this one is a witness. `None` if no request is.
    after: Option<RequestId>,
    /// `failures` when a witness was last allowed to overtake.
    overtaken_at: u32,
}

impl Suspicion {
    pub const fn new(now: Mono) -> Suspicion {
        Suspicion {
            since: now,
            failures: 0,
            was_busy: false,
            was_passed: false,
            rounds: 0,
            witnessed_failures: 0,
            after: None,
            overtaken_at: 0,
        }
    }

    pub const fn failures(&self) -> u32 {
        self.failures
    }

    pub const fn needs_witness(&self) -> bool {
        self.failures >= FAILURES_BEFORE_WITNESS
    }

    /// Whether it has failed again after the target accepted another message.
    pub const fn is_witnessed(&self) -> bool {
        self.rounds > 0
    }

    pub fn is_lasting(&self, now: Mono) -> bool {
        now >= self.since.after_millis(LASTING_MS)
    }

    pub fn allows_overtaking(&self, now: Mono) -> bool {
        self.rounds > 0
            || self.failures >= self.overtaken_at + FAILURES_PER_OVERTAKING
                && now >= self.since.after_millis(OVERTAKING_DELAY_MS)
    }

    pub const fn note_overtaking(&mut self) {
        self.overtaken_at = self.failures;
    }
}

/// The messages that have failed since the target last accepted one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Failing {
    #[default]
    None,
    Only(u64),
    Several,
}

/// One failure of a message that was sent alone.
#[derive(Clone, Copy, Debug)]
pub(super) struct Strike {
    /// The message's number in the queue.
    pub seq: u64,
    pub domain: usize,
    /// The target handles any later request after this failure. `None` if later successes prove nothing.
    pub after: Option<RequestId>,
    pub is_busy: bool,
}

/// What the target has shown about itself.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// The latest request that each domain has accepted.
    accepted: BTreeMap<usize, RequestId>,
    failing: Failing,
    unreliable_until: Mono,
}

impl Evidence {
    pub fn accepted(&mut self, domain: usize, request: RequestId) {
        let latest = self.accepted.entry(domain).or_default();
        *latest = request.max(*latest);
        self.failing = Failing::None;
    }

    /// The target has accepted a message after all.
    pub const fn acquit(&mut self, now: Mono, suspicion: &Suspicion) {
        if suspicion.failures > 0 {
            self.note_unreliable(now);
        }
    }

    pub const fn note_unreliable(&mut self, now: Mono) {
        self.unreliable_until = now.after_millis(UNRELIABLE_MS);
    }

    /// Whether more than one message has failed since the target last accepted one.
    pub fn are_several_failing(&self) -> bool {
        self.failing == Failing::Several
    }

    /// The rounds that prove a message bad.
    pub fn rounds_needed(&self, now: Mono, suspicion: Option<&Suspicion>) -> u32 {
        let is_reliable =
            suspicion.map_or(now >= self.unreliable_until, |suspicion| self.is_reliable(now, suspicion));
        if is_reliable { ROUNDS.0 } else { ROUNDS.1 }
    }

    /// Something other than a suspect has failed, such as a batch.
    pub const fn other_failure(&mut self) {
        self.failing = Failing::Several;
    }

    /// The failures so far are explained by a bad message.
    pub const fn explained(&mut self) {
        self.failing = Failing::None;
    }

    /// Records a failure. Returns false if it does not count against the message.
    pub fn strike(&mut self, now: Mono, suspicion: &mut Suspicion, strike: Strike) -> bool {
        suspicion.was_busy |= strike.is_busy;
        if strike.is_busy && now < suspicion.since.after_millis(BUSY_MS) {
            self.other_failure();
            return false;
        }
        let is_only = self.failing == Failing::None || self.failing == Failing::Only(strike.seq);
        self.failing = if is_only { Failing::Only(strike.seq) } else { Failing::Several };
        let latest = self.accepted.get(&strike.domain);
        let has_witness = latest.zip(suspicion.after).is_some_and(|(latest, after)| *latest > after);
        suspicion.failures = suspicion.failures.saturating_add(1);
        suspicion.rounds += u32::from(has_witness);
        suspicion.was_passed |= has_witness && suspicion.failures == FAILURES_BEFORE_WITNESS;
        suspicion.witnessed_failures =
            suspicion.witnessed_failures.saturating_add((suspicion.rounds > 0).into());
        suspicion.after = strike.after;
        true
    }

    fn is_reliable(&self, now: Mono, suspicion: &Suspicion) -> bool {
        now >= self.unreliable_until && !suspicion.was_busy
    }

    /// Whether a reliable target has accepted witnesses, and has failed nothing but this message since. A single round
    /// could be a short gap between two outages.
    pub fn singles_out(&self, now: Mono, seq: u64, suspicion: &Suspicion) -> bool {
        self.is_reliable(now, suspicion)
            && (suspicion.was_passed || suspicion.rounds > 1)
            && self.failing == Failing::Only(seq)
    }

    /// Whether the message is bad. `has_untried` is whether a message that has never failed could still be a witness.
    pub fn convicts(&self, now: Mono, seq: u64, suspicion: &Suspicion, has_untried: bool) -> bool {
        suspicion.rounds >= self.rounds_needed(now, Some(suspicion))
            || !has_untried
                && suspicion.witnessed_failures >= LONE_FAILURES
                && self.singles_out(now, seq, suspicion)
    }
}
