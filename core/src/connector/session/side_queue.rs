//! The side queue: a second persistent session, in which failing messages wait without delaying the others.
//!
//! The main session publishes the messages of held slots (`dispatch/holds.rs`) to it, wrapped like dead letters and numbered
//! with *tickets*. Three rules keep each key in order, even after a crash:
//!
//! - The main session records a held slot as a subscription before it moves any of its messages.
//! - It acknowledges a message only after the copy is stored.
//! - It releases a slot only after the side queue has finished the slot's last ticket and stored that progress.

use super::{Awaited, DeadLetter, Delivery, Session, SessionError};
use crate::codec::{Publish, Reason, SubOptions};
use crate::identity::{RESERVED_PREFIX, SIDE_QUEUE_SUFFIX};
use crate::message::QoS;
use crate::time::{Mono, Now};
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The main queue waits at most this long for the side queue to catch up, and at most once per interval.
const CATCH_UP_MS: u64 = 500;
const CATCH_UP_INTERVAL_MS: u64 = 2000;
/// A connection's tickets start at its time in milliseconds, multiplied by this.
const TICKETS_PER_MS: u64 = 1 << 16;

/// The steps in which slots return to the main queue. No message is set aside meanwhile.
#[derive(Clone, Copy, Debug)]
enum Release {
    CatchingUp {
        until: Mono,
    },
    /// The side queue stores that it has finished this ticket.
    Storing {
        ticket: u64,
    },
}

#[derive(Debug, Default)]
pub(super) struct SideQueue {
    /// Empty if the connector has no side queue.
    topic: String,
    /// Its session is subscribed and connected.
    is_open: bool,
    /// The last ticket of each recorded slot; `None` if it has had no message.
    slots: BTreeMap<u32, Option<u64>>,
    /// Stands for all messages of earlier connections.
    first_ticket: u64,
    last_ticket: u64,
    /// The latest ticket that the side queue has finished.
    finished: Option<u64>,
    release: Option<Release>,
    next_release_at: Mono,
    was_refused: bool,
}

impl SideQueue {
    pub fn slot_of(&self, filter: &str) -> Option<u32> {
        let rest = filter.strip_prefix(&self.topic)?;
        if self.topic.is_empty() { None } else { rest.strip_prefix('/')?.parse().ok() }
    }

    pub const fn note_finished(&mut self, delivery: &Delivery) {
        if delivery.ticket().is_some() {
            self.finished = delivery.ticket();
        }
    }
}

fn topic_of(connector: &str) -> String {
    format!("{RESERVED_PREFIX}{connector}{SIDE_QUEUE_SUFFIX}")
}

impl Session {
    /// Lets this session set messages aside. It removes the records of held slots from `filters`, which are its stored
    /// subscriptions. The caller must serve [`Session::held_slots`].
    pub fn use_side_queue(&mut self, connector: &str, filters: &mut Vec<&str>, now: Now) {
        let ticket = now.wall.0.wrapping_mul(TICKETS_PER_MS);
        let mut side = SideQueue {
            topic: topic_of(connector),
            first_ticket: ticket,
            last_ticket: ticket,
            ..SideQueue::default()
        };
        side.slots =
            filters.iter().filter_map(|filter| Some((side.slot_of(filter)?, Some(ticket)))).collect();
        filters.retain(|filter| side.slot_of(filter).is_none());
        self.dispatcher.enable_holds(now.mono, side.slots.keys().copied());
        self.side = side;
    }

    /// Makes this session the side queue of a connector.
    pub fn become_side_queue(&mut self, connector: &str) {
        self.dead_letters.receive_on(topic_of(connector));
        self.subscribe_to_returns();
    }

    /// While this is not 0, the caller must keep the side queue connected and call [`Session::exchange`] regularly.
    #[must_use]
    pub fn held_slots(&self) -> usize {
        self.side.slots.len()
    }

    /// Does without the side queue for a while, because it could not take a message at `time`. The messages of held slots
    /// then wait in the main queue until the side queue has finished their predecessors.
    pub const fn suspend_side_queue(&mut self, time: Mono) {
        self.dispatcher.suspend_holds(time);
    }

    /// Whether the connection has ended because the broker did not store a message in the side queue.
    #[must_use]
    pub const fn was_side_queue_refused(&self) -> bool {
        self.side.was_refused
    }

    /// The latest ticket that the broker has stored, unless the side queue has finished it. The side queue never sees a
    /// message that expires or is erased in the broker, so the caller must report when it finds it empty.
    #[must_use]
    pub fn unfinished_ticket(&self) -> Option<u64> {
        let unstored = self.awaited.iter().filter(|awaited| matches!(awaited, Awaited::SetAside(_))).count();
        Some(self.side.last_ticket - unstored as u64).filter(|ticket| self.side.finished < Some(*ticket))
    }

    /// Reports that the side queue was seen empty after [`Session::unfinished_ticket`] had returned `ticket`.
    pub fn side_queue_emptied(&mut self, ticket: u64) {
        self.side.finished = self.side.finished.max(Some(ticket));
    }

    /// Tells both queues of the other's progress, and releases the slots that have recovered. Returns false when the side
    /// queue is no longer needed.
    pub fn exchange(&mut self, now: Mono, side: &mut Session) -> bool {
        self.side.is_open |= side.is_ready();
        self.dispatcher.exchange(now, &mut side.dispatcher);
        if side
            .side
            .finished
            .is_some_and(|ticket| ticket > self.side.first_ticket && ticket <= self.side.last_ticket)
        {
            self.side.finished = self.side.finished.max(side.side.finished);
        }
        if side.is_ready() {
            self.side.release = self.advance_release(now, side);
        }
        self.settle();
        if self.side.slots.is_empty() {
            self.side.is_open = false;
            self.side.release = None;
        }
        !self.side.slots.is_empty()
    }

    /// The slots that can be released once the side queue has finished `ticket`.
    fn releasable(&self, now: Mono, ticket: Option<u64>) -> Vec<u32> {
        let finished = self.side.slots.iter().filter(|(_, last)| **last <= ticket).map(|(slot, _)| *slot);
        finished.filter(|slot| self.dispatcher.should_release(now, *slot)).collect()
    }

    fn advance_release(&mut self, now: Mono, side: &mut Session) -> Option<Release> {
        let finished = self.side.finished?;
        let lag = self.side.last_ticket - finished;
        let can_catch_up = side.dispatcher.failures() == 0 && lag <= side.window().into();
        match self.side.release {
            None => {
                let reachable = if can_catch_up { self.side.last_ticket } else { finished };
                if now < self.side.next_release_at || self.releasable(now, Some(reachable)).is_empty() {
                    return None;
                }
                self.side.next_release_at = now.after_millis(CATCH_UP_INTERVAL_MS);
                Some(Release::CatchingUp { until: now.after_millis(CATCH_UP_MS) })
            }
            Some(Release::CatchingUp { until })
                if now < until && (can_catch_up && lag > 0 || !side.rejected.is_empty()) =>
            {
                self.side.release
            }
            // A message whose dead letter is on its way has not been acknowledged.
            Some(Release::CatchingUp { .. }) if !side.rejected.is_empty() => None,
            Some(Release::CatchingUp { .. }) => {
                // The broker stores the side queue's cursor with this subscription.
                side.subscribe_to_returns();
                Some(Release::Storing { ticket: finished })
            }
            Some(Release::Storing { ticket }) => {
                self.releasable(now, Some(ticket)).into_iter().for_each(|slot| self.release(slot));
                None
            }
        }
    }

    fn release(&mut self, slot: u32) {
        self.dispatcher.release(slot);
        if self.side.slots.remove(&slot).is_some() {
            self.change(format!("{}/{slot}", self.side.topic), None);
        }
    }

    /// Releases a slot that may have lost its last message before it was recorded.
    pub(super) fn release_if_unrecorded(&mut self, slot: u32) {
        if !self.side.slots.contains_key(&slot) {
            self.dispatcher.release(slot);
        }
    }

    /// Handles the response to a subscription change. Returns false if `filter` does not record a held slot.
    pub(super) fn slot_recorded(&mut self, now: Mono, filter: &str, code: Reason) -> bool {
        let Some(slot) = self.side.slot_of(filter) else { return false };
        if code.is_error() {
            self.warn(format!("failing messages cannot be set aside: {code}"));
            self.suspend_side_queue(now);
            if self.side.slots.get(&slot) == Some(&None) {
                self.release(slot);
            }
        }
        true
    }

    /// Moves the oldest pending message to the side queue, if it belongs there and that is possible now.
    pub(super) fn set_front_aside(&mut self) -> bool {
        let Some(slot) = self.dispatcher.front_slot() else { return false };
        let now = self.dead_letters.now();
        let recorded = self.side.slots.get(&slot).copied();
        if !self.dispatcher.can_set_aside(now) {
            if recorded.flatten().is_none() {
                self.release(slot);
            }
            return false;
        }
        if recorded.is_none() {
            self.record_slots();
        }
        if !self.side.is_open || self.side.release.is_some() || !self.is_ready() || !self.can_publish() {
            return false;
        }
        let Some(delivery) = self.pending.front().cloned() else { return false };
        if delivery.expiry(now) == Some(0) {
            self.expire();
            return true;
        }
        if !self.dispatcher.admit_move(now, delivery.size()) {
            return false;
        }
        if let Err(why) = self.publish_aside(now, &delivery) {
            self.warn(format!("a failing message cannot be set aside: {why}"));
            self.suspend_side_queue(now);
            return false;
        }
        self.side.slots.insert(slot, Some(self.side.last_ticket));
        self.pop().is_some()
    }

    /// Records all slots that have a message to set aside.
    fn record_slots(&mut self) {
        if self.side.slots.is_empty() {
            // The side queue's dead letters are resent to this session.
            self.subscribe_to_returns();
        }
        let mut filters = Vec::new();
        for slot in self.dispatcher.aside_slots() {
            if let Entry::Vacant(unrecorded) = self.side.slots.entry(slot) {
                unrecorded.insert(None);
                filters.push(format!("{}/{slot}", self.side.topic));
            }
        }
        self.change_all(filters, Some(SubOptions::new(QoS::AtMostOnce)));
    }

    fn publish_aside(&mut self, now: Mono, delivery: &Delivery) -> Result<(), &'static str> {
        let original = delivery.publish();
        let props = DeadLetter::props_of_set_aside(delivery, self.side.last_ticket + 1, now);
        let topic = &self.side.topic.clone();
        let copy = Publish { topic, retain: false, props: props.as_props(), ..original };
        self.send(copy, QoS::AtLeastOnce, Awaited::SetAside(delivery.packet_id()))?;
        self.flow.copy_started(delivery.packet_id());
        self.side.last_ticket += 1;
        Ok(())
    }

    /// Handles the PUBACK of a copy. If it was not stored, only a new connection gets the message again.
    pub(super) fn aside_acknowledged(&mut self, packet_id: u16, reason: Reason) -> Result<(), SessionError> {
        if reason != Reason::SUCCESS {
            self.side.was_refused = true;
            return Err(SessionError::Closed(reason));
        }
        self.flow.copy_finished(packet_id);
        self.acknowledge(packet_id);
        Ok(())
    }
}
