//! The timestamps behind a connection's timeouts: keep alive, incomplete packets and stalled output.

use crate::sparse::{Empty, Sparse};
use crate::time::{Mono, Now, Wall};

/// The allowed silence per second of keep alive, in µs [MQTT-3.1.2-22].
const SILENCE_MICROS: u64 = 1_500_000;

/// When a connection last made progress in each direction.
#[derive(Debug)]
pub(crate) struct Activity {
    /// Maximum time without a packet, in µs; 0 means no limit.
    keep_alive_micros: u64,
    /// When the last complete packet arrived. A trickle of bytes does not count.
    last_seen: Mono,
    /// When the CONNECT was admitted.
    since: Wall,
    stalls: Sparse<Stalls>,
}

/// The timestamps that only a slow connection needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Stalls {
    /// When the current packet was first seen to be incomplete.
    partial_since: Option<Mono>,
    /// Since when pending output has made no progress.
    stalled_since: Option<Mono>,
}

impl Empty for Stalls {
    const EMPTY: &'static Stalls = &Stalls { partial_since: None, stalled_since: None };
}

crate::field::fields! {
    Activity { keep_alive_micros, last_seen, since, stalls }
    Stalls { partial_since, stalled_since }
}

impl Activity {
    pub(super) fn new(now: Now) -> Activity {
        Activity { keep_alive_micros: 0, last_seen: now.mono, since: now.wall, stalls: Sparse::default() }
    }

    pub(super) fn set_keep_alive(&mut self, secs: u16) {
        self.keep_alive_micros = u64::from(secs) * SILENCE_MICROS;
    }

    pub const fn keep_alive_secs(&self) -> u32 {
        (self.keep_alive_micros / SILENCE_MICROS) as u32
    }

    pub const fn admitted_at(&self) -> Wall {
        self.since
    }

    /// When keep alive ends the connection unless a packet arrives; `None` if it is disabled.
    pub fn keep_alive_deadline(&self) -> Option<Mono> {
        (self.keep_alive_micros > 0).then(|| self.last_seen.after_micros(self.keep_alive_micros))
    }

    /// Microseconds since the last complete packet.
    pub const fn silence_micros(&self, now: Mono) -> u64 {
        now.micros_since(self.last_seen)
    }

    pub(super) const fn restart_keep_alive(&mut self, now: Mono) {
        self.last_seen = now;
    }

    pub(super) fn wrote(&mut self, now: Mono, has_more: bool) {
        self.stalls.assign(Stalls { stalled_since: has_more.then_some(now), ..*self.stalls });
    }

    /// Returns whether a packet has been `incomplete` for `timeout_micros`. That is measured from the first such check,
    /// because the silence before it was allowed.
    pub(super) fn check_packet(&mut self, incomplete: bool, now: Mono, timeout_micros: u64) -> bool {
        let since = self.stalls.partial_since.filter(|since| incomplete && self.last_seen <= *since);
        self.stalls.assign(Stalls { partial_since: since.or(incomplete.then_some(now)), ..*self.stalls });
        since.is_some_and(|since| now.micros_since(since) >= timeout_micros)
    }

    /// Returns whether `pending` output has made no progress for `timeout_micros`.
    pub(super) fn check_output(&mut self, pending: bool, now: Mono, timeout_micros: u64) -> bool {
        let stalled_since = pending.then(|| self.stalls.stalled_since.unwrap_or(now));
        self.stalls.assign(Stalls { stalled_since, ..*self.stalls });
        stalled_since.is_some_and(|since| now.micros_since(since) >= timeout_micros)
    }

    /// The size of the parts that are allocated on first use, without their contents.
    pub fn boxed_bytes(&self) -> usize {
        self.stalls.boxed_bytes()
    }
}
