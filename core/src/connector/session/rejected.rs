//! Stores the dead letters of rejected messages. A message is acknowledged only after that.
//!
//! If the broker refuses a dead letter, it is sent again each second, and no later message is finished meanwhile. The backlog
//! then waits in the log, within its own limits.

use super::{Awaited, DeadLetter, Delivery, Session, SessionError};
use crate::codec::{Publish, Reason};
use crate::connector::dispatch::RejectionCause;
use crate::erasure::Erasure;
use crate::message::QoS;
use crate::origin::Origin;
use crate::time::{Mono, Wall};
use crate::topic::escape::escape;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;

pub(super) const RETRY_INTERVAL_MS: u64 = 1_000;
/// No further message is rejected while this many bytes await their dead letters.
const MAX_BYTES: usize = 256 << 10;

/// Where a dead letter goes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Destination {
    Collector,
    /// `dead_letter_topic`, after the collecting session has stored it.
    TopicAsCopy,
    /// `dead_letter_topic`, and nowhere else.
    TopicOnly,
}

#[derive(Debug)]
struct Rejection {
    number: u64,
    delivery: Delivery,
    cause: RejectionCause,
    reason: String,
    time: Wall,
    destination: Destination,
    /// No PUBACK is awaited, because the latest was an error.
    is_refused: bool,
}

/// The rejected messages whose dead letters are not stored yet, oldest first.
#[derive(Debug, Default)]
pub(super) struct Rejected {
    all: VecDeque<Rejection>,
    bytes: usize,
    /// Set from a refusal until all are stored.
    retry_at: Option<Mono>,
}

impl Rejected {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub const fn is_full(&self) -> bool {
        self.bytes >= MAX_BYTES
    }

    /// The oldest message, if the backlog waits for a refused dead letter.
    pub fn blocking(&self) -> Option<&Delivery> {
        self.retry_at.and(self.all.front()).map(|rejection| &rejection.delivery)
    }

    pub fn erase(&mut self, erasures: &[Erasure]) {
        for rejection in &mut self.all {
            if rejection.delivery.is_covered(erasures) {
                rejection.delivery = rejection.delivery.placeholder();
                rejection.reason.clear();
            } else {
                rejection.delivery.detach();
            }
        }
        self.bytes = self.all.iter().map(|rejection| rejection.delivery.size()).sum();
    }

    fn remove(&mut self, index: usize) -> Option<Rejection> {
        let rejection = self.all.remove(index)?;
        self.bytes -= rejection.delivery.size();
        if self.all.is_empty() {
            *self = Rejected::default();
        }
        Some(rejection)
    }
}

impl Session {
    /// The target will never get the oldest pending message. It is acknowledged once its dead letter is stored.
    pub(super) fn reject(&mut self, cause: RejectionCause, reason: String) {
        let Some(delivery) = self.pop() else { return };
        let event = match cause {
            RejectionCause::Target => "the target rejected",
            RejectionCause::Expression => "an expression failed for",
            RejectionCause::Unsendable => "the connector cannot send",
        };
        self.warn(format!("{event} a message on {}: {reason}", delivery.publish().topic));
        self.flow.copy_started(delivery.packet_id());
        self.rejected.bytes += delivery.size();
        let destination =
            if self.dead_letters.are_collected() { Destination::Collector } else { Destination::TopicOnly };
        let (number, time) = (self.finished(), self.dead_letters.wall());
        let rejection = Rejection { number, delivery, cause, reason, time, destination, is_refused: false };
        self.rejected.all.push_back(rejection);
        self.send_dead_letter(self.rejected.all.len() - 1);
    }

    /// Sends the refused dead letters again, if that is due.
    pub(super) fn retry_dead_letters(&mut self) {
        let now = self.dead_letters.now();
        if self.rejected.retry_at.is_none_or(|due| now < due) {
            return;
        }
        while let Some(index) = self.rejected.all.iter().position(|rejection| rejection.is_refused)
            && self.can_reject()
        {
            self.send_dead_letter(index);
        }
    }

    /// Finishes the message instead if no dead letter is wanted, or none can ever be stored.
    fn send_dead_letter(&mut self, index: usize) {
        let rejection = &mut self.rejected.all[index];
        rejection.is_refused = false;
        let Rejection { number, time, destination, .. } = *rejection;
        let (delivery, reason) = (rejection.delivery.clone(), rejection.reason.clone());
        if delivery.is_erased() {
            return self.finish_rejected(index, destination == Destination::TopicAsCopy);
        }
        let (original, origin) = (delivery.publish(), delivery.origin());
        // Ordinary subscribers may not be allowed to see user names, and may refuse a client ID.
        let client_id = escape(origin.map_or("", |origin| origin.client_id), &[]);
        let (topic, origin) = match destination {
            Destination::Collector => {
                (Some(self.dead_letters.take_room(delivery.size() + reason.len())), origin)
            }
            Destination::TopicAsCopy | Destination::TopicOnly => (
                self.options.dead_letter_topic.clone(),
                origin.map(|origin| Origin { client_id: &client_id, username: None, ..origin }),
            ),
        };
        let (id, retain) = (delivery.id(), original.retain);
        let props = DeadLetter { topic: original.topic, reason: &reason, id, time, retain, origin }
            .props_after(original.props);
        let is_sent = topic.is_some_and(|topic| {
            let letter = Publish { topic: &topic, retain: false, props: props.as_props(), ..original };
            self.send(letter, QoS::AtLeastOnce, Awaited::DeadLetter(number)).is_ok()
        });
        if !is_sent {
            self.finish_rejected(index, destination == Destination::TopicAsCopy);
        }
    }

    fn finish_rejected(&mut self, index: usize, is_stored: bool) {
        let Some(Rejection { delivery, cause, .. }) = self.rejected.remove(index) else { return };
        self.flow.copy_finished(delivery.packet_id());
        if is_stored {
            self.counts.dead_lettered += 1;
        } else if delivery.is_erased() {
            return self.acknowledge_erased(delivery.packet_id());
        } else {
            self.counts.dropped += 1;
        }
        self.counts.rejection_cause = Some(cause);
        self.acknowledge(delivery.packet_id());
    }

    /// Handles the PUBACK of a dead letter.
    pub(super) fn dead_letter_acknowledged(&mut self, number: u64, code: Reason) -> Result<(), SessionError> {
        let index = self.rejected.all.iter().position(|rejection| rejection.number == number);
        let index = index.ok_or(SessionError::Protocol)?;
        let destination = self.rejected.all[index].destination;
        if code.is_error() {
            self.warn(format!("this broker refused a dead letter: {code}"));
        }
        match (destination, code) {
            (Destination::TopicAsCopy, _) => self.finish_rejected(index, true),
            (_, Reason::QUOTA_EXCEEDED | Reason::NOT_AUTHORIZED) => {
                self.warn(format!("this broker refused a dead letter, so the backlog waits: {code}"));
                self.retry_later(index);
            }
            (Destination::Collector, Reason::NO_MATCHING_SUBSCRIBERS) => {
                self.dead_letters.collector_lost();
                self.retry_later(index);
            }
            _ if super::is_permanent(code) => self.finish_rejected(index, false),
            _ if code.is_error() => return Err(SessionError::DeadLetter(code)),
            (Destination::Collector, _) if self.options.dead_letter_topic.is_some() => {
                self.rejected.all[index].destination = Destination::TopicAsCopy;
                self.send_dead_letter(index);
            }
            (Destination::Collector | Destination::TopicOnly, _) => self.finish_rejected(index, true),
        }
        Ok(())
    }

    fn retry_later(&mut self, index: usize) {
        self.rejected.all[index].is_refused = true;
        self.rejected.retry_at = Some(self.dead_letters.now().after_millis(RETRY_INTERVAL_MS));
    }
}
