//! Gets past a run of bad messages of any length, without giving up the backlog of a target that takes nothing.
//!
//! Only a message that the target accepts can tell the two apart. A *sweep* therefore tries each message alone, once and
//! without a pause, and puts back those that are refused. After the pending messages, it tries *previews* of the rest of the
//! backlog (`session/previews.rs`), which stays in the log. If the target accepts a message, the earlier ones are tried again,
//! and have a round against them (`evidence.rs`). If it accepts none, the oldest is retried after each pause.

use super::interface::{Channel, RequestId};
use super::rejections::MAX_STREAK;
use super::{Dispatcher, Ending, Flight};
use crate::time::Mono;
use alloc::collections::BTreeSet;
use alloc::format;

/// A sweep that has found nothing is repeated so rarely that it averages this many requests per pause.
const TRIES_PER_PAUSE: u32 = 10;
const MAX_FAILED_KEYS: usize = 4096;

/// The search for a message beyond the pending ones that the target accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::connector) enum Search {
    #[default]
    Off,
    /// All messages have been tried, and the session is to show further previews.
    Wanted,
    Trying,
    /// The backlog has no further message.
    Exhausted,
}

/// One pass over the backlog.
#[derive(Debug, Default)]
struct Pass {
    /// The requests that were refused.
    tries: u32,
    pauses: u32,
    /// The previews that have been tried and removed.
    previews: u64,
    /// It continues where the session's previews have stopped.
    has_searched: bool,
    /// It skips no message.
    is_full: bool,
    /// With a side queue, one failure stands for its key, because the key's other messages would follow it there.
    failed_keys: BTreeSet<u32>,
    /// When it first skipped such a message.
    skipped_at: Option<Mono>,
}

#[derive(Debug, Default)]
pub(super) struct Sweep {
    has_previews: bool,
    pass: Pass,
    search: Search,
    /// The search waits for previews until then.
    deadline: Option<Mono>,
    /// The previews are to start again at the oldest message.
    must_rewind: bool,
    /// How many of the next messages were refused as previews before the target accepted a later one.
    refused_ahead: u64,
}

impl Sweep {
    pub const fn count_try(&mut self) {
        self.pass.tries = self.pass.tries.saturating_add(1);
    }

    pub const fn deadline(&self) -> Option<Mono> {
        self.deadline
    }

    const fn stop_search(&mut self) {
        self.search = Search::Off;
        self.deadline = None;
    }

    pub fn end(&mut self) {
        self.stop_search();
        self.pass = Pass::default();
    }
}

impl Dispatcher {
    /// Whether the failure of a message that was sent alone is a part of a sweep, or starts one.
    pub(super) fn is_swept(&self, now: Mono, flight: &Flight, ending: Ending, channel: Channel) -> bool {
        if matches!(channel, Channel::Lanes { fail_separately: true, .. }) {
            return false;
        }
        let entry = self.queue.entry(flight.seqs[0]);
        let is_stuck = ending == Ending::Replied
            && !flight.is_witness
            && !self.can_hold(now)
            && self.isolation.evidence().are_several_failing()
            && entry.suspicion.as_deref().is_some_and(|suspicion| suspicion.is_lasting(now));
        is_stuck
            || self.rejections.has_failures()
            || entry.rounds().is_some()
            || self.queue.is_preview(flight.seqs[0])
            || self.isolation.series_length(now) >= MAX_STREAK
    }

    /// Holds the message's key or gives the message up if it has enough rounds, and otherwise puts it back.
    pub(super) fn fail_in_sweep(
        &mut self,
        now: Mono,
        request: RequestId,
        seq: u64,
        reason: &str,
        ending: Ending,
        channel: Channel,
    ) {
        self.queue.unsend(seq);
        self.isolation.end_trial();
        let entry = self.queue.entry(seq);
        let key = entry.message.key;
        let rounds = entry.rounds().unwrap_or(0);
        let is_convicted = rounds >= self.isolation.evidence().rounds_needed(now, entry.suspicion.as_deref());
        let is_held = rounds > 0 && self.hold(now, key, true);
        if is_held || is_convicted {
            if !is_held {
                let reason = format!("{reason}, {} times, while other messages were accepted", rounds + 1);
                self.queue.reject(seq, reason);
            }
            self.explain_failures(now);
            self.failures = 0;
        } else {
            self.refuse(request, seq, reason.into(), channel);
            self.rejections.begin_sweep(request);
            if !self.queue.entry(seq).is_delivered() {
                self.queue.note_swept(seq);
                self.note_failed_key(now, key);
            }
        }
        match ending {
            Ending::Replied => self.window.widen(),
            Ending::Broken => {
                self.window.collapse(&self.policy);
                self.begin_failure(now, 0);
                self.failure = Some(reason.into());
            }
        }
    }

    fn note_failed_key(&mut self, now: Mono, key: u32) {
        if self.can_hold(now) && !self.sweep.pass.is_full {
            let keys = &mut self.sweep.pass.failed_keys;
            if keys.len() >= MAX_FAILED_KEYS {
                keys.clear();
            }
            keys.insert(key);
        }
    }

    /// Puts a waiting message back untried if another has failed for its key, and returns whether it has.
    pub(super) fn skip_in_sweep(&mut self, now: Mono, seq: u64) -> bool {
        let entry = self.queue.entry(seq);
        let skips = !entry.is_retry() && self.sweep.pass.failed_keys.contains(&entry.message.key);
        if skips {
            self.sweep.pass.skipped_at.get_or_insert(now);
            self.queue.refuse(seq, "an earlier message of its topic has failed".into());
        }
        skips
    }

    /// Draws the conclusions from a message that the target has accepted, before it is marked as delivered.
    pub(super) fn accept_in_sweep(&mut self, now: Mono, seq: u64) {
        if self.queue.is_preview(seq) {
            let refused = self.sweep.pass.previews + self.queue.previews_before(seq);
            // The accepted message ends the count when it arrives.
            self.sweep.refused_ahead = self.sweep.refused_ahead.max(refused + 1);
            return;
        }
        // The target may have been repaired, so the refusals of the previews no longer count.
        self.sweep.refused_ahead = 0;
        if self.queue.entry(seq).is_retried_in_sweep() {
            self.isolation.acquit_swept(now);
            self.queue.forget_rounds();
        }
    }

    /// Gives a message that has just arrived the result of its preview.
    pub(super) fn recall_preview(&mut self, seq: u64) {
        if self.sweep.refused_ahead == 0 || self.queue.is_preview(seq) {
            return;
        }
        let entry = self.queue.entry_mut(seq);
        if entry.is_delivered() {
            self.sweep.refused_ahead = 0;
        } else if entry.note_refused_preview() {
            self.sweep.refused_ahead -= 1;
        }
    }

    /// Asks for further previews, now that every message has been refused. Returns false if it is time for a pause.
    pub(super) fn searches(&mut self, now: Mono) -> bool {
        let sweep = &mut self.sweep;
        let knows_witness = sweep.refused_ahead > 0;
        match sweep.search {
            // A search can take long, so the outage is reported first.
            Search::Off if !sweep.has_previews || self.failures == 0 && !knows_witness => return false,
            Search::Off => {
                // The previews have stopped at the page with the witness, which can serve again.
                sweep.must_rewind |= !sweep.pass.has_searched && !knows_witness;
                sweep.pass.has_searched = true;
            }
            Search::Trying if self.queue.previews_before(self.queue.end()) > 0 => {}
            Search::Wanted | Search::Trying => return sweep.deadline.is_some_and(|deadline| now < deadline),
            Search::Exhausted => return false,
        }
        sweep.search = Search::Wanted;
        sweep.deadline = Some(now.after_millis(self.policy.timeout_ms));
        true
    }

    /// Reports the outage, and chooses what to retry after the pause. `oldest` is the oldest refused message.
    pub(super) fn pause_sweep(&mut self, now: Mono, oldest: Option<u64>) {
        self.sweep.stop_search();
        self.begin_failure(now, 0);
        let has_failures = self.rejections.has_failures();
        if has_failures {
            self.window.collapse(&self.policy);
        }
        if let Some((_, reason)) = self.queue.refused().next() {
            let cause = if has_failures { "" } else { "the target rejects every message: " };
            self.failure = Some(format!("{cause}{reason}"));
        }
        let pass = &mut self.sweep.pass;
        pass.pauses = pass.pauses.saturating_add(1);
        let is_due = match pass.skipped_at {
            // A short outage is over by then, and has cost only one request per key.
            Some(at) => now >= at.after_millis(self.policy.retry_max_ms / 2),
            None => pass.pauses > pass.tries / TRIES_PER_PAUSE,
        };
        if is_due {
            // The oldest message may really be bad, and the others may have met an outage that is over.
            *pass = Pass { is_full: pass.is_full || pass.skipped_at.is_some(), ..Pass::default() };
            self.sweep.refused_ahead = 0;
            self.queue.retry_refused();
        } else if let Some(oldest) = oldest {
            self.queue.unsend(oldest);
        }
    }
}

/// What the session does for a search.
impl Dispatcher {
    pub(in crate::connector) const fn enable_previews(&mut self) {
        self.sweep.has_previews = true;
    }

    pub(in crate::connector) const fn search(&self) -> Search {
        self.sweep.search
    }

    /// Whether the previews are to start again at the oldest message.
    pub(in crate::connector) const fn take_rewind(&mut self) -> bool {
        core::mem::replace(&mut self.sweep.must_rewind, false)
    }

    /// The messages that are pushed from now on are previews.
    pub(in crate::connector) fn begin_previews(&mut self) {
        self.queue.begin_previews();
        self.sweep.search = Search::Trying;
    }

    pub(in crate::connector) fn has_preview_in_flight(&self) -> bool {
        self.flights.values().flat_map(|flight| &flight.seqs).any(|seq| self.queue.is_preview(*seq))
    }

    /// Removes the previews, and returns how many of the first need not be shown again.
    pub(in crate::connector) fn remove_previews(&mut self) -> usize {
        if self.has_preview_in_flight() {
            self.abandon_flights();
        }
        let tried = self.queue.remove_previews();
        if self.sweep.search != Search::Off {
            self.sweep.pass.previews += tried as u64;
        }
        if self.sweep.search == Search::Trying {
            self.sweep.search = Search::Wanted;
        }
        tried
    }

    /// No further preview can be shown for now.
    pub(in crate::connector) fn end_search(&mut self) {
        if self.sweep.search != Search::Off {
            self.sweep.search = Search::Exhausted;
        }
    }
}
