//! Accounts for the messages between one publisher and its subscriber, without I/O.
//!
//! The publisher repeats each message until it is acknowledged, so the acknowledged sequence numbers have no gaps.

use mast_core::message::QoS;
use mast_core::time::Mono;

use super::Report;
use crate::bench::tracker::DeliveryTracker;

/// The shortest wait for an acknowledgement that counts as a pause.
const PAUSE_MICROS: u64 = 1_000_000;

/// A message's payload.
#[derive(Clone, Copy)]
pub struct Stamp {
    seq: u64,
    /// The first attempt, or the time of it if the publisher had been connected.
    due: Mono,
}

impl Stamp {
    /// The sequence number, the time and their checksum.
    pub fn encode(self) -> Vec<u8> {
        let mut payload = [self.seq.to_be_bytes(), self.due.0.to_be_bytes()].concat();
        payload.extend(crc32fast::hash(&payload).to_be_bytes());
        payload
    }
}

/// What a subscriber has received.
#[derive(Clone, Copy)]
pub enum Arrival {
    Intact(Stamp),
    /// It has the size of a stamp, but its payload or QoS is not as sent.
    Changed,
    Foreign,
}

impl Arrival {
    /// Checks a message on the pair's topic.
    pub fn of(payload: &[u8], qos: QoS) -> Arrival {
        let ([seq, time], [_, _, _, _]) = payload.as_chunks() else { return Arrival::Foreign };
        let stamp = Stamp { seq: u64::from_be_bytes(*seq), due: Mono(u64::from_be_bytes(*time)) };
        if qos == QoS::AtLeastOnce && stamp.encode() == payload {
            Arrival::Intact(stamp)
        } else {
            Arrival::Changed
        }
    }
}

#[derive(Clone, Copy)]
enum Publisher {
    /// It is connected, and waits for this time.
    Waiting(Mono),
    /// It has lost its connection since its last message. The next one is due at this time.
    Interrupted(Mono),
    /// This message became due without a connection.
    Overdue(Stamp),
    Sent(Stamp),
}

pub struct Pair {
    publisher: Publisher,
    tracker: DeliveryTracker,
    totals: Report,
}

impl Default for Pair {
    fn default() -> Pair {
        Pair {
            publisher: Publisher::Waiting(Mono(0)),
            tracker: DeliveryTracker::default(),
            totals: Report::default(),
        }
    }
}

impl Pair {
    /// The message to send: the unacknowledged one again, or else the next.
    pub fn send(&mut self, now: Mono) -> Stamp {
        self.note_time(now);
        self.totals.resent += u64::from(matches!(self.publisher, Publisher::Sent(_)));
        let stamp = self.in_flight().unwrap_or(Stamp { seq: self.totals.acknowledged, due: now });
        self.publisher = Publisher::Sent(stamp);
        stamp
    }

    /// Begins the next message if only the lack of a connection has delayed it, so that an outage counts as its wait.
    pub fn note_time(&mut self, now: Mono) {
        if let Publisher::Interrupted(due) = self.publisher
            && due <= now
        {
            self.publisher = Publisher::Overdue(Stamp { seq: self.totals.acknowledged, due });
        }
    }

    pub fn publisher_disconnected(&mut self) {
        if let Publisher::Waiting(due) = self.publisher {
            self.publisher = Publisher::Interrupted(due);
        }
    }

    const fn in_flight(&self) -> Option<Stamp> {
        match self.publisher {
            Publisher::Overdue(stamp) | Publisher::Sent(stamp) => Some(stamp),
            Publisher::Waiting(_) | Publisher::Interrupted(_) => None,
        }
    }

    /// The next message is due at `next`, or at once if that has passed.
    pub fn acknowledged(&mut self, now: Mono, next: Mono) {
        let Some(stamp) = self.in_flight() else { return };
        self.publisher = Publisher::Waiting(next.max(now));
        let wait = now.micros_since(stamp.due);
        self.totals.acknowledged += 1;
        self.totals.acknowledgement.record(wait);
        record_wait(&mut self.totals, wait);
    }

    pub fn received(&mut self, arrival: Arrival, now: Mono) {
        let sent = self.totals.acknowledged + u64::from(self.has_message_in_flight());
        let stamp = match arrival {
            Arrival::Intact(stamp) if stamp.seq < sent => stamp,
            Arrival::Intact(_) | Arrival::Foreign => {
                self.totals.foreign += 1;
                return;
            }
            Arrival::Changed => {
                self.totals.changed += 1;
                return;
            }
        };
        if !self.tracker.contains(stamp.seq) {
            self.totals.delivery.record(now.micros_since(stamp.due));
        }
        self.tracker.record(stamp.seq);
    }

    pub fn failed(&mut self, error: String) {
        self.totals.errors += 1;
        self.totals.example_error = Some(error);
    }

    pub fn reconnected(&mut self) {
        self.totals.reconnects += 1;
    }

    pub fn has_message_in_flight(&self) -> bool {
        self.in_flight().is_some()
    }

    /// Whether every message was both acknowledged and received.
    pub fn is_settled(&self) -> bool {
        !self.has_message_in_flight() && self.missing() == 0
    }

    fn missing(&self) -> u64 {
        let ahead_of_its_ack = self.tracker.contains(self.totals.acknowledged);
        self.totals.acknowledged + u64::from(ahead_of_its_ack) - self.tracker.unique()
    }

    pub fn report(&self, now: Mono) -> Report {
        let mut report = self.totals.clone();
        report.lost = self.missing();
        report.duplicates = self.tracker.duplicates;
        report.out_of_order = self.tracker.reordered;
        if let Some(stamp) = self.in_flight() {
            report.unacknowledged = 1;
            record_wait(&mut report, now.micros_since(stamp.due));
        }
        report
    }
}

fn record_wait(report: &mut Report, micros: u64) {
    if micros >= PAUSE_MICROS {
        report.pauses += 1;
        report.longest_pause_micros = report.longest_pause_micros.max(micros);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unacknowledged_or_foreign_message_does_not_hide_a_loss() {
        let mut pair = Pair::default();
        pair.send(Mono(0));
        pair.acknowledged(Mono(1), Mono(2));
        let second = pair.send(Mono(2));
        pair.received(Arrival::Intact(second), Mono(3));
        pair.received(Arrival::of(&[0xff; 16], QoS::AtLeastOnce), Mono(4));
        let report = pair.report(Mono(5));
        assert_eq!([report.lost, report.unacknowledged, report.foreign], [1, 1, 1]);
    }

    #[test]
    fn a_pause_lasts_from_the_first_attempt_and_a_duplicate_is_not_a_fault() {
        let mut pair = Pair::default();
        for now in [Mono(0), Mono(2_900_000)] {
            let stamp = pair.send(now);
            pair.received(Arrival::of(&stamp.encode(), QoS::AtLeastOnce), now);
        }
        pair.acknowledged(Mono(3_000_000), Mono(3_000_000));
        let report = pair.report(Mono(9_000_000));
        assert_eq!([report.resent, report.duplicates, report.pauses], [1, 1, 1]);
        assert_eq!(report.longest_pause_micros, 3_000_000);
        assert_eq!(report.fault(), None);
    }
}
