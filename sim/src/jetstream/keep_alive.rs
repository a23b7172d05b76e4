//! The pings with which an edge's nats-server decides that its leaf link is dead. Times are in µs.
//!
//! Pings and pongs wait behind data in their direction, and only a pong counts as an answer, so a busy link can look dead.
//! The core's own pings are not modelled: it skips them while messages arrive, so the edge gives up no later.

use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The settings of nats-server that decide when a link is reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PingSettings {
    /// `ping_interval`.
    pub interval_us: u64,
    /// `ping_max`: the link is reset when a ping is due and this many are unanswered.
    pub max_unanswered: u32,
    /// `reconnect`: how long the link is down after a reset.
    pub reconnect_us: u64,
}

/// The pings of one connection.
pub(super) struct KeepAlive {
    settings: PingSettings,
    next_ping: u64,
    unanswered: u32,
    /// Arrival times at the core, ascending.
    pings: VecDeque<u64>,
    /// Arrival times at the edge, ascending.
    pongs: VecDeque<u64>,
}

impl KeepAlive {
    /// Starts the timer of a connection that is established at `connected_at`.
    pub const fn new(settings: PingSettings, connected_at: u64) -> KeepAlive {
        let next_ping = connected_at + settings.interval_us;
        KeepAlive { settings, next_ping, unanswered: 0, pings: VecDeque::new(), pongs: VecDeque::new() }
    }

    /// Does what is due by `now`. `arrivals` holds the times at which a ping and a pong would arrive if they were sent
    /// now, or `None` if the link carries nothing. If the edge resets the link, returns the time of its reconnect.
    pub fn advance(&mut self, now: u64, arrivals: Option<(u64, u64)>) -> Option<u64> {
        while self.pings.pop_front_if(|at| *at <= now).is_some() {
            self.pongs.extend(arrivals.map(|(_, pong)| pong));
        }
        while self.pongs.pop_front_if(|at| *at <= now).is_some() {
            self.unanswered = 0;
        }
        if now < self.next_ping {
            return None;
        }
        if self.unanswered >= self.settings.max_unanswered {
            let reconnect_at = now + self.settings.reconnect_us;
            *self = KeepAlive::new(self.settings, reconnect_at);
            return Some(reconnect_at);
        }
        self.unanswered += 1;
        self.next_ping = now + self.settings.interval_us;
        self.pings.extend(arrivals.map(|(ping, _)| ping));
        None
    }

    /// When [`KeepAlive::advance`] has work next. A pong matters only when the next ping is due.
    pub fn next_due(&self) -> u64 {
        self.pings.front().map_or(self.next_ping, |at| self.next_ping.min(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns when a link is first reset if its upward direction is busy until `busy_until`.
    fn first_reset(busy_until: u64) -> Option<u64> {
        let mut pings =
            KeepAlive::new(PingSettings { interval_us: 20, max_unanswered: 2, reconnect_us: 10 }, 0);
        (0..200).find(|now| pings.advance(*now, Some((busy_until.max(*now) + 1, now + 1))).is_some())
    }

    #[test]
    fn a_link_is_reset_only_if_no_pong_arrives_before_the_third_ping() {
        assert_eq!([first_reset(0), first_reset(58), first_reset(59)], [None, None, Some(60)]);
    }
}
