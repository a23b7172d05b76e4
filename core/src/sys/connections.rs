//! Measures a tenant's accepted connections on one shard: their total duration, and how many were open at once.

use crate::time::Mono;

/// Recordings omit this state, so it tolerates a close without the matching open.
#[derive(Debug, Default)]
pub(crate) struct ConnectionMeter {
    open: u64,
    /// The highest `open` since the last [`ConnectionMeter::read`].
    peak: u64,
    /// The sum of all connections' durations up to `updated`.
    micros: u128,
    updated: Mono,
}

/// The state of a [`ConnectionMeter`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ConnectionReading {
    pub open: u64,
    /// The most that were open at once since the previous reading.
    pub peak: u64,
    /// The sum of all connections' durations so far.
    pub millis: u64,
}

impl ConnectionMeter {
    fn advance(&mut self, now: Mono) {
        self.micros += u128::from(self.open) * u128::from(now.micros_since(self.updated));
        self.updated = now;
    }

    pub fn opened(&mut self, now: Mono) {
        self.advance(now);
        self.open += 1;
        self.peak = self.peak.max(self.open);
    }

    pub fn closed(&mut self, now: Mono) {
        self.advance(now);
        self.open = self.open.saturating_sub(1);
    }

    /// Reads the meter and starts a new peak.
    pub fn read(&mut self, now: Mono) -> ConnectionReading {
        self.advance(now);
        let peak = core::mem::replace(&mut self.peak, self.open);
        ConnectionReading { open: self.open, peak, millis: (self.micros / 1000) as u64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_between_two_readings_count_with_their_duration() {
        let (mut meter, second) = (ConnectionMeter::default(), |n: u64| Mono(n * 1_000_000));
        meter.opened(second(1));
        meter.opened(second(2));
        meter.closed(second(5));
        assert_eq!(meter.read(second(10)), ConnectionReading { open: 1, peak: 2, millis: 12_000 });
        assert_eq!(meter.read(second(20)), ConnectionReading { open: 1, peak: 1, millis: 22_000 });
    }
}
