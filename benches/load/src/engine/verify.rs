//! Stamps payloads and checks deliveries for loss, reordering and duplicates.

use crate::report::Report;

const MAGIC: [u8; 4] = *b"MQLD";

/// The first bytes of every payload, after a magic number.
pub struct Stamp {
    pub stream: usize,
    /// Starts at 1 in each stream.
    pub sequence: u64,
    pub time_ns: u64,
}

impl Stamp {
    pub const LEN: usize = 24;

    #[inline]
    pub fn write(&self, payload: &mut [u8]) {
        let bytes = &mut payload[..Self::LEN];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4..8].copy_from_slice(&(self.stream as u32).to_be_bytes());
        bytes[8..16].copy_from_slice(&self.sequence.to_be_bytes());
        bytes[16..].copy_from_slice(&self.time_ns.to_be_bytes());
    }

    #[inline]
    pub fn read(payload: &[u8]) -> Option<Self> {
        let (stream, rest) = payload.strip_prefix(&MAGIC)?.split_first_chunk()?;
        let (sequence, rest) = rest.split_first_chunk()?;
        Some(Self {
            stream: u32::from_be_bytes(*stream) as usize,
            sequence: u64::from_be_bytes(*sequence),
            time_ns: u64::from_be_bytes(*rest.first_chunk()?),
        })
    }
}

/// A set of sequence numbers.
#[derive(Default, Clone)]
pub struct BitSet(Vec<u64>);

impl BitSet {
    /// Returns whether the number is new.
    #[inline]
    pub fn insert(&mut self, number: u64) -> bool {
        let (word, bit) = ((number / 64) as usize, 1 << (number % 64));
        if self.0.len() <= word {
            self.0.resize(word + 1 + self.0.len() / 2, 0);
        }
        let is_new = self.0[word] & bit == 0;
        self.0[word] |= bit;
        is_new
    }

    pub fn contains(&self, number: u64) -> bool {
        self.0.get((number / 64) as usize).is_some_and(|word| word >> (number % 64) & 1 == 1)
    }
}

/// Where sequence numbers must increase.
#[derive(Default, Clone, Copy)]
pub enum Order {
    /// Each stream has one subscriber.
    PerStream,
    /// Each of this many subscribers may receive every stream.
    PerSubscriber(usize),
    #[default]
    Unchecked,
}

#[derive(Default, Clone, Copy)]
pub struct Checks {
    pub order: Order,
    /// Valid only if each message has one receiver.
    pub duplicates: bool,
}

#[derive(Default)]
pub struct Verifier {
    checks: Checks,
    streams: usize,
    highest_sequence: Vec<u64>,
    received: Vec<BitSet>,
}

impl Verifier {
    pub fn new(checks: Checks, streams: usize) -> Self {
        let rows = match checks.order {
            Order::PerStream => 1,
            Order::PerSubscriber(subscribers) => subscribers,
            Order::Unchecked => 0,
        };
        let received = vec![BitSet::default(); if checks.duplicates { streams } else { 0 }];
        Self { checks, streams, highest_sequence: vec![0; rows * streams], received }
    }

    #[inline]
    pub fn check(&mut self, subscriber: usize, stamp: &Stamp, tally: &mut Tally) {
        if self.checks.duplicates && !self.received[stamp.stream].insert(stamp.sequence) {
            tally.duplicates += 1;
        }
        let highest = match self.checks.order {
            Order::PerStream => &mut self.highest_sequence[stamp.stream],
            Order::PerSubscriber(_) => &mut self.highest_sequence[subscriber * self.streams + stamp.stream],
            Order::Unchecked => return,
        };
        if stamp.sequence > *highest {
            tally.gaps += stamp.sequence - *highest - 1;
            *highest = stamp.sequence;
        } else {
            tally.order_violations += 1;
        }
    }

    /// Needs [`Checks::duplicates`].
    pub fn was_received(&self, stream: usize, sequence: u64) -> bool {
        self.received[stream].contains(sequence)
    }
}

/// Counters for the whole run, including the warm-up. README.md defines them.
#[derive(Default)]
pub struct Tally {
    pub sent: u64,
    pub acked: u64,
    pub rejected: u64,
    pub delivered: u64,
    pub order_violations: u64,
    pub gaps: u64,
    pub duplicates: u64,
    pub dup_flags: u64,
    pub retain_flags: u64,
    pub foreign: u64,
    pub stalls: u64,
    pub sessions_present: u64,
    pub connections_refused: u64,
    pub connections_lost: u64,
    pub subscriptions_refused: u64,
}

impl Tally {
    pub fn awaits_acks(&self) -> bool {
        self.acked + self.rejected < self.sent
    }

    pub fn report(&self, report: &mut Report) {
        for (name, count) in [
            ("sent", self.sent),
            ("acked", self.acked),
            ("delivered", self.delivered),
            ("order_violations", self.order_violations),
            ("gaps", self.gaps),
            ("dups", self.duplicates),
            ("dup_flag", self.dup_flags),
            ("foreign", self.foreign),
            ("rejected", self.rejected),
            ("conn_refused", self.connections_refused),
            ("conn_lost", self.connections_lost),
            ("sub_refused", self.subscriptions_refused),
            ("stalls", self.stalls),
        ] {
            report.value(name, count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_generator_counts_lost_reordered_and_duplicate_messages() {
        let mut verifier = Verifier::new(Checks { order: Order::PerStream, duplicates: true }, 1);
        let mut tally = Tally::default();
        for sequence in [1, 5, 2, 5, 6] {
            verifier.check(0, &Stamp { stream: 0, sequence, time_ns: 0 }, &mut tally);
        }
        assert_eq!((tally.gaps, tally.order_violations, tally.duplicates), (3, 2, 1));
        assert!(verifier.was_received(0, 2) && !verifier.was_received(0, 3));
    }
}
