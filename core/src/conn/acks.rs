//! Acknowledgements that wait for the store, kept in publish order [MQTT-4.6.0-2], [MQTT-4.6.0-3].

use crate::authz::Verdict;
use crate::codec::{AckKind, Reason};
use crate::sys::Refused;
use alloc::collections::VecDeque;

/// The outcome of one publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckState {
    /// The commit is in flight.
    Waiting,
    /// Acknowledge with this reason code.
    Ready(Reason),
    /// A limit refused the publish.
    Refused(Refused),
    /// An authorization rule denied the publish.
    Denied(Verdict),
    /// The store had no room for the publish.
    StoreFull,
    /// The message exceeds the size that the store can hold.
    TooLargeToStore,
    /// The tenant is above its share of the memory budget.
    OverMemoryShare,
    /// The tenant's delayed publishes have used their part of the log.
    TooManyDelayed,
    /// The delay exceeds the maximum.
    DelayTooLong,
    /// No reason code can report the outcome, so the connection closes in place of this acknowledgement.
    Disconnect(Reason),
}

/// A PUBACK or PUBREC that has not been sent yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingAck {
    pub packet_id: u16,
    pub kind: AckKind,
    pub state: AckState,
    /// Its sequence number in this connection's queue.
    pub number: u64,
}

/// The pending acknowledgements of one connection.
#[derive(Debug, Default)]
pub(crate) struct AckQueue {
    waiting: VecDeque<PendingAck>,
    next: u64,
}

crate::field::fields! { AckQueue { waiting, next } }

impl crate::sparse::Empty for AckQueue {
    const EMPTY: &'static Self = &AckQueue { waiting: VecDeque::new(), next: 0 };
}

impl AckQueue {
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether the connection closes once the earlier acknowledgements have been sent.
    pub fn is_closing(&self) -> bool {
        self.waiting.back().is_some_and(|ack| matches!(ack.state, AckState::Disconnect(_)))
    }

    /// Whether an acknowledgement of this kind and packet ID is pending.
    pub fn contains(&self, kind: AckKind, packet_id: u16) -> bool {
        self.waiting.iter().any(|a| a.kind == kind && a.packet_id == packet_id)
    }

    /// Appends an acknowledgement and returns its number.
    pub fn push(&mut self, kind: AckKind, packet_id: u16, state: AckState) -> u64 {
        let number = self.next;
        self.next += 1;
        self.waiting.push_back(PendingAck { packet_id, kind, state, number });
        number
    }

    /// Sets the outcome of publish `number` once its commit has completed.
    pub fn resolve(&mut self, number: u64, state: AckState) {
        let Some(first) = self.waiting.front() else { return };
        let Some(index) = number.checked_sub(first.number) else { return };
        if let Some(ack) = self.waiting.get_mut(index as usize) {
            ack.state = state;
            if matches!(state, AckState::Disconnect(_)) {
                self.waiting.truncate(index as usize + 1);
            }
        }
    }

    /// Why the connection closes, once no acknowledgement precedes that.
    pub fn due_disconnect(&self) -> Option<Reason> {
        let AckState::Disconnect(reason) = self.waiting.front()?.state else { return None };
        Some(reason)
    }

    /// Removes the first acknowledgement if it can be sent.
    pub fn pop_ready(&mut self) -> Option<PendingAck> {
        match self.waiting.front()?.state {
            AckState::Waiting | AckState::Disconnect(_) => None,
            AckState::Ready(_)
            | AckState::Refused(_)
            | AckState::Denied(_)
            | AckState::StoreFull
            | AckState::TooLargeToStore
            | AckState::TooManyDelayed
            | AckState::DelayTooLong
            | AckState::OverMemoryShare => self.waiting.pop_front(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AckQueue, AckState};
    use crate::codec::{AckKind, Reason};

    #[test]
    fn a_later_publish_is_not_acknowledged_before_an_earlier_one() {
        let mut queue = AckQueue::default();
        let first = queue.push(AckKind::PubAck, 1, AckState::Waiting);
        queue.push(AckKind::PubAck, 2, AckState::Ready(Reason::SUCCESS));
        assert!(queue.pop_ready().is_none());
        queue.resolve(first, AckState::Ready(Reason::SUCCESS));
        assert_eq!(queue.pop_ready().map(|a| a.packet_id), Some(1));
        assert_eq!(queue.pop_ready().map(|a| a.packet_id), Some(2));
    }
}
