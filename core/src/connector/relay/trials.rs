//! Delivers the messages that have failed, so that their next failure shows whether they are the cause.
//!
//! A message that was in flight when connections ended gets a *trial*: it is sent while no other is in flight. If it fails before
//! the backend has acknowledged anything, the backend may be down. The message is then withheld, so that a later one can show the
//! opposite. The tenant gets no PUBACK for that later one, and delivers both again in order.

use super::Relay;
use super::failures::{Failures, Hold, MessageKey, Next, Outcome};
use super::inbox::Received;
use super::links::LinkId;
use super::window::{Source, Unacknowledged};
use crate::codec::Reason;
use crate::time::Mono;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;

/// A backend that stops by itself after a message does so within this time, and the next message is not blamed.
const PAUSE_MS: u64 = 500;
/// The length of [`Hold::Brief`]. No hold is longer than half of the service's `ack_timeout`.
const BRIEF_HOLD_MS: u64 = 1_000;

#[derive(Debug, Default)]
enum Isolation {
    #[default]
    Off,
    /// This message waits until no other is in flight.
    Draining(LinkId, Received),
    /// No message is sent until the one on trial is acknowledged.
    Alone,
    /// Only a trial with a longer hold starts, because the backend may acknowledge only after further messages.
    Suspended { until: Mono },
}

#[derive(Clone, Copy, Debug)]
struct Trial {
    key: MessageKey,
    was_working: bool,
}

/// The messages of one link that wait for evidence.
#[derive(Debug)]
struct Withheld {
    keys: Vec<MessageKey>,
    until: Mono,
}

#[derive(Debug, Default)]
pub(super) struct Trials {
    /// As of the latest [`Relay::share_failures`].
    pub failures: Failures,
    outcomes: Vec<(MessageKey, Outcome)>,
    isolation: Isolation,
    /// The hold of the latest trial.
    hold: Hold,
    current: Option<Trial>,
    withheld: BTreeMap<LinkId, Withheld>,
    /// The backend's latest PUBACK on this connection.
    acknowledged_at: Option<Mono>,
}

/// What happens to a message that its link has delivered.
pub(super) enum Turn {
    Send,
    /// It keeps its place, and is passed to [`Relay::postpone`].
    Later,
    Taken,
}

impl Trials {
    const fn is_working(&self) -> bool {
        self.acknowledged_at.is_some()
    }

    fn has_paused(&self, now: Mono) -> bool {
        self.acknowledged_at.is_none_or(|at| now >= at.after_millis(PAUSE_MS))
    }

    /// Notes a PUBACK, even a late one.
    pub fn acknowledged(&mut self, now: Mono, key: Option<MessageKey>) {
        self.acknowledged_at = Some(now);
        self.finished(key);
    }

    /// Notes a message that will not be delivered again.
    pub fn finished(&mut self, key: Option<MessageKey>) {
        let Some(key) = key else { return };
        if self.current.take_if(|trial| trial.key == key).is_some()
            && matches!(self.isolation, Isolation::Alone)
        {
            self.isolation = Isolation::Off;
        }
        if self.failures.next(key).is_some() {
            self.outcomes.push((key, Outcome::Acknowledged));
        }
    }

    /// Notes the messages that will not be acknowledged in time. Without `is_timeout`, the connection has ended early.
    pub fn failed(&mut self, messages: &[Unacknowledged], is_timeout: bool) {
        for message in messages {
            let Some(key) = message.key else { continue };
            let trial = self.current.take_if(|trial| trial.key == key);
            // A later message can crash the backend, but cannot keep it from acknowledging an earlier one.
            let is_only_cause = is_timeout || matches!(self.isolation, Isolation::Alone);
            // If the backend has skipped it because its hold was too brief, it must get a longer one.
            let needs_trial = matches!(self.failures.next(key), Some(Next::SendAlone { .. }));
            let outcome = match (message.skipped, trial) {
                (Some(skipped), _) if is_timeout => skipped,
                (Some(_), _) if !needs_trial => continue,
                (None, Some(Trial { was_working, .. })) if is_only_cause => {
                    Outcome::FailedAlone { was_working }
                }
                _ => Outcome::Interrupted,
            };
            self.outcomes.push((key, outcome));
        }
    }

    pub const fn is_isolating(&self) -> bool {
        matches!(self.isolation, Isolation::Draining(..) | Isolation::Alone)
    }

    pub fn link_closed(&mut self, link: LinkId) {
        self.withheld.remove(&link);
        if matches!(self.isolation, Isolation::Draining(own, _) if own == link) {
            self.isolation = Isolation::Off;
        }
    }
}

impl Relay {
    /// Adds this connection's failures to those of its service, and learns those of the other connections. Call it before and
    /// after [`Relay::poll`].
    pub fn share_failures(&mut self, now: Mono, shared: &mut Failures) {
        if !self.trials.outcomes.is_empty() {
            shared.record(now, core::mem::take(&mut self.trials.outcomes));
        }
        self.trials.failures = shared.clone();
    }

    /// The next message of a link, unless a trial holds all back.
    pub(super) fn next_message(&mut self, now: Mono) -> Option<(LinkId, Received)> {
        if matches!(self.trials.isolation, Isolation::Off) {
            return self.inbox.pop(&mut self.links);
        }
        let timeout_ms = self.options.ack_timeout_ms;
        let hold_ms = match self.trials.hold {
            Hold::Brief => BRIEF_HOLD_MS.min(timeout_ms / 2),
            Hold::Long => timeout_ms / 2,
        };
        let is_stuck = self.backend.window.has_unskipped() && self.backend.is_silent(now, hold_ms);
        let suspended = Isolation::Suspended { until: now.after_millis(timeout_ms) };
        match core::mem::take(&mut self.trials.isolation) {
            Isolation::Draining(link, received) => {
                if is_stuck {
                    self.trials.isolation = suspended;
                }
                return Some((link, received));
            }
            Isolation::Alone if is_stuck => self.trials.isolation = suspended,
            Isolation::Alone if self.backend.window.has_unskipped() => {
                self.trials.isolation = Isolation::Alone;
                return None;
            }
            Isolation::Suspended { until } if now < until => {
                self.trials.isolation = Isolation::Suspended { until }
            }
            Isolation::Off | Isolation::Alone | Isolation::Suspended { .. } => {}
        }
        self.inbox.pop(&mut self.links)
    }

    pub(super) fn postpone(&mut self, link: LinkId, received: Received) {
        self.trials.isolation = Isolation::Draining(link, received);
    }

    /// Decides about a message, and starts its trial if it needs one.
    pub(super) fn take_turn(&mut self, now: Mono, source: &mut Source, packet: &Bytes) -> Turn {
        let Some(key) = source.key else { return Turn::Send };
        let next = self.trials.failures.next(key);
        source.has_failed = next.is_some();
        let (pauses, hold) = match next {
            Some(Next::Acknowledge) => {
                self.finish(*source, Reason::SUCCESS);
                return Turn::Taken;
            }
            Some(Next::Reject(fault)) => {
                self.reject(now, key, *source, packet, fault);
                return Turn::Taken;
            }
            Some(Next::AwaitEvidence) if !self.trials.is_working() => {
                let until = now.after_millis(self.options.ack_timeout_ms);
                let withheld = self.trials.withheld.entry(source.link);
                withheld.or_insert(Withheld { keys: Vec::new(), until }).keys.push(key);
                return Turn::Taken;
            }
            Some(Next::AwaitEvidence) => (true, Hold::Long),
            Some(Next::SendAlone { pauses, hold }) => (pauses, hold),
            // It overtakes a withheld message, and may be as bad.
            Some(Next::Send) | None if self.trials.withheld.contains_key(&source.link) => {
                (false, Hold::Brief)
            }
            Some(Next::Send) | None => return Turn::Send,
        };
        if matches!(self.trials.isolation, Isolation::Suspended { .. }) && hold <= self.trials.hold {
            return Turn::Send;
        }
        self.trials.hold = hold;
        let must_pause = pauses && !self.trials.has_paused(now);
        if must_pause || self.backend.window.has_unskipped() {
            return Turn::Later;
        }
        self.trials.isolation = Isolation::Alone;
        self.trials.current = Some(Trial { key, was_working: self.trials.is_working() });
        Turn::Send
    }

    /// Has the tenants deliver the withheld messages again, if the backend works or there is no other message to show that.
    ///
    /// It must precede the PUBACK to a tenant, whose message may have overtaken them.
    pub(super) fn release_withheld(&mut self, now: Mono) {
        if self.trials.withheld.is_empty() {
            return;
        }
        let (is_working, is_idle) = (self.trials.is_working(), self.backend.window.is_empty());
        let is_over = |_: &LinkId, withheld: &mut Withheld| is_working || is_idle && now >= withheld.until;
        for (link, withheld) in Vec::from_iter(self.trials.withheld.extract_if(.., is_over)) {
            self.trials.outcomes.extend(withheld.keys.into_iter().map(|key| (key, Outcome::Waited)));
            self.drop_link(now, link);
        }
    }
}
