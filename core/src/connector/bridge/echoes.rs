//! Recognizes the messages that an MQTT 3.x broker returns to the bridge that sent them. Without Mosquitto's bridge flag, it
//! has no way to leave them out.

use crate::time::Mono;
use alloc::collections::VecDeque;
use core::hash::BuildHasher;

/// Beyond this, the oldest echo is no longer recognized.
const MAX_EXPECTED: usize = 16_384;

/// Stands for a topic and a payload.
pub(super) fn fingerprint(topic: &str, payload: &[u8]) -> u64 {
    foldhash::quality::FixedState::with_seed(0).hash_one((topic, payload))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remote {
    Unknown,
    Echoes,
    /// Waiting for its echoes would only suppress other clients' identical messages.
    Silent,
}

#[derive(Debug)]
pub(super) struct Echoes {
    remote: Remote,
    timeout_ms: u64,
    /// Each with the time at which it was sent, oldest first.
    expected: VecDeque<(u64, Mono)>,
    /// When the latest echo arrived, or the wait for one began.
    progress: Mono,
}

impl Echoes {
    pub const fn new(are_possible: bool, timeout_ms: u64) -> Echoes {
        let remote = if are_possible { Remote::Unknown } else { Remote::Silent };
        Echoes { remote, timeout_ms, expected: VecDeque::new(), progress: Mono(0) }
    }

    pub fn are_possible(&self) -> bool {
        self.remote != Remote::Silent
    }

    pub fn expect(&mut self, now: Mono, topic: &str, payload: &[u8]) {
        if self.expected.is_empty() {
            self.progress = now;
        } else if self.expected.len() == MAX_EXPECTED {
            self.expected.pop_front();
        }
        self.expected.push_back((fingerprint(topic, payload), now));
    }

    /// Whether an inbound message is an echo. If another client's identical message is taken for it, the echo replaces that.
    pub fn take(&mut self, now: Mono, topic: &str, payload: &[u8]) -> bool {
        if self.expected.is_empty() {
            return false;
        }
        let wanted = fingerprint(topic, payload);
        let position = self.expected.iter().position(|(fingerprint, _)| *fingerprint == wanted);
        let Some((_, sent_at)) = position.and_then(|at| self.expected.remove(at)) else { return false };
        // The remote broker has skipped these.
        while self.expected.pop_front_if(|(_, at)| at.after_millis(self.timeout_ms) < sent_at).is_some() {}
        self.remote = Remote::Echoes;
        self.progress = now;
        true
    }

    /// Stops waiting if no echo has arrived for a timeout.
    pub fn expire(&mut self, now: Mono) {
        if !self.expected.is_empty() && now > self.progress.after_millis(self.timeout_ms) {
            self.expected = VecDeque::new();
            if self.remote == Remote::Unknown {
                self.remote = Remote::Silent;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sent_message_explains_one_echo_until_the_timeout() {
        let mut echoes = Echoes::new(true, 1000);
        for payload in [b"1", b"1", b"2"] {
            echoes.expect(Mono(0), "a", payload);
        }
        assert!(!echoes.take(Mono(0), "b", b"1"));
        assert_eq!([(); 3].map(|()| echoes.take(Mono(0), "a", b"1")), [true, true, false]);
        let later = Mono(0).after_millis(1001);
        echoes.expire(later);
        assert!(!echoes.take(later, "a", b"2") && echoes.are_possible());
    }

    #[test]
    fn a_broker_that_does_not_echo_is_no_longer_waited_for() {
        let mut echoes = Echoes::new(true, 1000);
        echoes.expect(Mono(0), "a", b"1");
        echoes.expire(Mono(0).after_millis(1001));
        assert!(!echoes.are_possible());
    }
}
