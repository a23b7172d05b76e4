//! Decides which messages leave a connector's main queue for its side queue, so that they delay no others.
//!
//! A *slot* is a key, or a lane if lanes fail separately. All messages of a *held* slot go to the side queue, which has a
//! dispatcher of its own. Holding a slot by mistake loses nothing, so little evidence is needed.
//!
//! While the target accepts nothing, their messages move no faster than a batch would be retried. A sweep (`sweep.rs`) then
//! looks for a message that shows that the target works.

use super::Dispatcher;
use super::interface::{Channel, DeliveryBug, Outcome};
use super::pace::Trickle;
use crate::time::Mono;
use alloc::collections::BTreeMap;

/// A held slot's messages are retried for this many times the longest pause.
const GRACE_PAUSES: u64 = 20;

/// What the main queue has shown about a held slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    #[default]
    Unknown,
    /// The target accepts other messages, so its rejections are final.
    SingledOut,
    /// That has lasted for the grace period, so its failures are final too.
    Overdue,
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    /// When it was held, or the side queue last delivered one of its messages.
    since: Mono,
    /// When the target was first known to accept other messages after that. The grace period starts here.
    passed_at: Option<Mono>,
    /// When it was held, or the side queue last gave up one of its messages.
    failed_at: Mono,
    /// The side queue has delivered a message since.
    is_working: bool,
}

impl Hold {
    const fn new(now: Mono, is_proven: bool) -> Hold {
        let passed_at = if is_proven { Some(now) } else { None };
        Hold { since: now, passed_at, failed_at: now, is_working: false }
    }
}

/// The number of lanes, if they fail separately.
#[derive(Clone, Copy, Debug, Default)]
struct Slots(Option<u32>);

impl Slots {
    fn of(self, key: u32) -> u32 {
        self.0.map_or(key, |lanes| key % lanes)
    }
}

#[derive(Debug, Default)]
pub(super) struct Holds {
    slots: Slots,
    /// The side queue takes messages from this time on. `None` if there is none.
    usable_from: Option<Mono>,
    held: BTreeMap<u32, Hold>,
    /// The slots that were held without evidence since the target last accepted a message.
    unproven: usize,
    trickle: Trickle,
    accepted_at: Mono,
    /// In the side queue: the verdict on each held slot.
    verdicts: BTreeMap<u32, Verdict>,
    /// In the side queue: whether each slot's latest message was delivered, since the last exchange.
    outcomes: BTreeMap<u32, bool>,
}

impl Holds {
    pub const fn connected(&mut self, channel: Channel) {
        self.slots = match channel {
            Channel::Lanes { count, fail_separately: true, .. } => Slots(Some(count as u32)),
            Channel::Lanes { .. } | Channel::Pipeline { .. } => Slots(None),
        };
    }

    /// The key's slot, if it is held.
    pub fn held_slot(&self, key: u32) -> Option<u32> {
        Some(self.slots.of(key)).filter(|slot| self.held.contains_key(slot))
    }

    pub fn verdict(&self, key: u32) -> Verdict {
        self.verdicts.get(&self.slots.of(key)).copied().unwrap_or_default()
    }

    pub const fn accepted(&mut self, now: Mono) {
        self.accepted_at = now;
        self.unproven = 0;
        self.trickle.reset();
    }

    pub fn finished(&mut self, key: u32, outcome: &Outcome) {
        let slot = self.slots.of(key);
        if self.verdicts.contains_key(&slot) {
            self.outcomes.insert(slot, *outcome == Outcome::Delivered);
        }
    }
}

impl Dispatcher {
    const fn grace_ms(&self) -> u64 {
        GRACE_PAUSES * self.policy.retry_max_ms
    }

    /// Lets it hold slots. `held` are those of an earlier connection, whose messages may still be in the side queue.
    pub(in crate::connector) fn enable_holds(&mut self, now: Mono, held: impl Iterator<Item = u32>) {
        self.holds.usable_from = Some(Mono(0));
        if !self.policy.has_bug(DeliveryBug::RestartForgetsHolds) {
            self.holds.held.extend(held.map(|slot| (slot, Hold::new(now, false))));
        }
        self.holds.unproven = self.holds.held.len();
    }

    /// Does without the side queue for the grace period after `since`.
    pub(in crate::connector) const fn suspend_holds(&mut self, since: Mono) {
        if self.holds.usable_from.is_some() {
            self.holds.usable_from = Some(since.after_millis(self.grace_ms()));
        }
    }

    pub(in crate::connector) fn can_set_aside(&self, now: Mono) -> bool {
        self.holds.usable_from.is_some_and(|from| now >= from)
    }

    pub(super) fn can_hold(&self, now: Mono) -> bool {
        // Two dispatchers would together exceed a rate.
        self.can_set_aside(now)
            && self.policy.rate == 0
            && !self.policy.has_bug(DeliveryBug::NothingWaitsAside)
    }

    /// Whether the target has accepted nothing since a slot was held, and may be failing as a whole.
    #[must_use]
    pub const fn has_unproven_holds(&self) -> bool {
        self.holds.unproven > 0
    }

    /// Sets the unfinished messages of a key's slot aside, and returns whether it could.
    pub(super) fn hold(&mut self, now: Mono, key: u32, is_proven: bool) -> bool {
        let slots = self.holds.slots;
        let slot = slots.of(key);
        // The rejections of one key are no reason to move a whole lane.
        let is_too_wide = is_proven && slots.0.is_some();
        if !self.can_hold(now) || is_too_wide || !self.queue.set_aside(slot, |key| slots.of(key) == slot) {
            return false;
        }
        self.holds.held.insert(slot, Hold::new(now, is_proven));
        self.holds.unproven += usize::from(!is_proven);
        self.rejections.forget(key);
        self.isolation.end_trial();
        true
    }

    /// Whether a message of this size may move to the side queue now. A single failing slot is not a sign of an outage.
    pub(in crate::connector) fn admit_move(&mut self, now: Mono, bytes: usize) -> bool {
        let is_admitted = self.holds.unproven <= 1 || self.holds.trickle.admit(now, bytes, &self.policy);
        if !is_admitted && self.holds.slots.0.is_none() {
            self.rejections.begin_sweep(self.last_request);
        }
        is_admitted
    }

    /// The slot of each message that is to be set aside.
    pub(in crate::connector) fn aside_slots(&self) -> impl Iterator<Item = u32> {
        self.queue.aside_slots()
    }

    /// The slot of the oldest message, if that is to be set aside.
    pub(in crate::connector) fn front_slot(&self) -> Option<u32> {
        self.queue.front_slot()
    }

    /// Whether a slot should return to the main queue once the side queue has finished its messages.
    pub(in crate::connector) fn should_release(&self, now: Mono, slot: u32) -> bool {
        let has_recovered = |hold: &Hold| {
            now >= hold.failed_at.after_millis(if hold.is_working {
                self.policy.retry_max_ms
            } else {
                self.grace_ms()
            })
        };
        !self.can_set_aside(now) || self.holds.held.get(&slot).is_none_or(has_recovered)
    }

    pub(in crate::connector) fn release(&mut self, slot: u32) {
        self.holds.held.remove(&slot);
        self.holds.unproven = self.holds.unproven.min(self.holds.held.len());
        self.queue.take_back(slot);
    }

    /// Takes the outcomes from the side queue's dispatcher, and gives it the current verdicts.
    pub(in crate::connector) fn exchange(&mut self, now: Mono, side: &mut Dispatcher) {
        for (slot, is_delivered) in core::mem::take(&mut side.holds.outcomes) {
            let Some(hold) = self.holds.held.get_mut(&slot) else { continue };
            hold.is_working = is_delivered;
            if is_delivered {
                hold.since = now;
                hold.passed_at = None;
                // A side queue that is refilled only when it is empty can catch up, so that its slots return.
                if side.is_empty() {
                    self.holds.trickle.reset();
                }
            } else {
                hold.failed_at = now;
            }
        }
        let accepted_at = self.holds.accepted_at;
        for hold in self.holds.held.values_mut().filter(|hold| accepted_at > hold.since) {
            hold.passed_at.get_or_insert(accepted_at);
        }
        // An outage can get every slot held, which leaves no failure in the main queue.
        let is_healthy = self.failures == 0 && !self.rejections.is_outage() && !self.has_unproven_holds();
        let is_recent = now <= accepted_at.after_millis(2 * self.grace_ms());
        let verdict = |hold: &Hold| {
            let Some(passed_at) = hold.passed_at else { return Verdict::Unknown };
            if !is_healthy {
                Verdict::Unknown
            } else if is_recent && now >= passed_at.after_millis(self.grace_ms()) {
                Verdict::Overdue
            } else {
                Verdict::SingledOut
            }
        };
        side.rejections.follow(&self.rejections);
        side.holds.verdicts = self.holds.held.iter().map(|(slot, hold)| (*slot, verdict(hold))).collect();
    }
}
