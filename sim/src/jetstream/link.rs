//! The link between an edge and the cores. All of the edge's connections share it, as they share a leaf node's. Times are in µs.

use super::keep_alive::{KeepAlive, PingSettings};
use super::message::Message;
use super::server::{ClientId, Inbox};
use std::collections::VecDeque;
use std::sync::Arc;

/// Identifies a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkId(pub usize);

/// How a link treats messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// They arrive in order.
    Up {
        /// The one-way delay.
        delay_us: u64,
        /// The bandwidth in each direction; 0 for unlimited.
        kbit_per_sec: u64,
    },
    /// They wait, and arrive when the link is up again.
    Stalled,
    /// They are lost, and requests find no responders.
    Disconnected,
}

/// The traffic of a link since it was added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkStats {
    /// Bytes that the edge has sent, including those that were then lost.
    pub bytes_up: u64,
    /// Bytes sent to the edge, including those that were then lost.
    pub bytes_down: u64,
    /// The longest time that a message had to wait behind others, in either direction.
    pub longest_wait_us: u64,
    /// How often the link was reset because its pings went unanswered.
    pub resets: u32,
}

/// One direction of a link.
pub(super) struct Pipe<T> {
    /// With their arrival times, ascending.
    queue: VecDeque<(u64, T)>,
    /// When the last message has been put on the wire.
    busy_until: u64,
    bytes: u64,
    longest_wait: u64,
}

pub(super) struct Link {
    state: LinkState,
    keep_alive: Option<KeepAlive>,
    /// After a reset: when the edge reconnects, and the state that the link then has.
    reconnect: Option<(u64, LinkState)>,
    resets: u32,
    pub to_server: Pipe<(ClientId, Message)>,
    /// Each message with its receiver.
    pub to_edge: Pipe<(Arc<dyn Inbox>, Message)>,
}

impl<T> Pipe<T> {
    const fn new() -> Pipe<T> {
        Pipe { queue: VecDeque::new(), busy_until: 0, bytes: 0, longest_wait: 0 }
    }

    pub fn push(&mut self, state: LinkState, now: u64, bytes: u64, item: T) {
        let (delay_us, kbit_per_sec) = match state {
            LinkState::Up { delay_us, kbit_per_sec } => (delay_us, kbit_per_sec),
            LinkState::Stalled => (0, 0),
            LinkState::Disconnected => return,
        };
        self.bytes += bytes;
        self.longest_wait = self.longest_wait.max(self.busy_until.saturating_sub(now));
        self.busy_until = self.busy_until.max(now) + (bytes * 8000).checked_div(kbit_per_sec).unwrap_or(0);
        let arrival = (self.busy_until + delay_us).max(self.queue.back().map_or(0, |(at, _)| *at));
        self.queue.push_back((arrival, item));
    }

    pub fn pop(&mut self, now: u64) -> Option<T> {
        self.queue.pop_front_if(|(at, _)| *at <= now).map(|(_, item)| item)
    }

    /// Loses the newest messages: `keep` chooses how many of the given number stay.
    pub fn truncate(&mut self, keep: impl FnOnce(u64) -> u64) {
        self.queue.truncate(keep(self.queue.len() as u64) as usize);
        self.busy_until = 0;
    }

    /// The bandwidth has become unlimited, so the queued messages arrive by this time.
    fn speed_up(&mut self, latest: u64) {
        self.queue.iter_mut().for_each(|(at, _)| *at = latest.min(*at));
        self.busy_until = 0;
    }

    fn next_arrival(&self) -> Option<u64> {
        self.queue.front().map(|(at, _)| *at)
    }
}

impl Link {
    pub const fn new() -> Link {
        Link {
            state: LinkState::Up { delay_us: 0, kbit_per_sec: 0 },
            keep_alive: None,
            reconnect: None,
            resets: 0,
            to_server: Pipe::new(),
            to_edge: Pipe::new(),
        }
    }

    pub const fn state(&self) -> LinkState {
        self.state
    }

    pub const fn is_up(&self) -> bool {
        matches!(self.state, LinkState::Up { .. })
    }

    pub fn set_state(&mut self, state: LinkState, now: u64) {
        if let Some((_, later)) = &mut self.reconnect {
            *later = state;
            return;
        }
        let previous = std::mem::replace(&mut self.state, state);
        if let LinkState::Up { delay_us, kbit_per_sec: 0 } = state
            && previous != state
        {
            self.to_server.speed_up(now + delay_us);
            self.to_edge.speed_up(now + delay_us);
        }
        if state == LinkState::Disconnected {
            self.to_server.truncate(|_| 0);
            self.to_edge.truncate(|_| 0);
        }
    }

    pub fn stats(&self) -> LinkStats {
        LinkStats {
            bytes_up: self.to_server.bytes,
            bytes_down: self.to_edge.bytes,
            longest_wait_us: self.to_server.longest_wait.max(self.to_edge.longest_wait),
            resets: self.resets,
        }
    }

    pub fn enable_pings(&mut self, settings: PingSettings, now: u64) {
        self.keep_alive = Some(KeepAlive::new(settings, now));
    }

    /// Exchanges the pings that are due, and resets or reconnects the link.
    pub fn exchange_pings(&mut self, now: u64) {
        if let Some((_, state)) = self.reconnect.take_if(|(at, _)| *at <= now) {
            self.set_state(state, now);
        }
        let arrivals = match self.state {
            LinkState::Up { delay_us, .. } => Some((
                self.to_server.busy_until.max(now) + delay_us,
                self.to_edge.busy_until.max(now) + delay_us,
            )),
            LinkState::Stalled | LinkState::Disconnected => None,
        };
        if let Some(at) = self.keep_alive.as_mut().and_then(|pings| pings.advance(now, arrivals)) {
            let state = self.state;
            self.resets += u32::from(state != LinkState::Disconnected);
            self.set_state(LinkState::Disconnected, now);
            self.reconnect = Some((at, state));
        }
    }

    /// When the next message or ping is due, or the reconnect.
    pub fn next_arrival(&self) -> Option<u64> {
        let messages = [self.to_server.next_arrival(), self.to_edge.next_arrival()];
        let timers = [self.keep_alive.as_ref().map(KeepAlive::next_due), self.reconnect.map(|(at, _)| at)];
        messages.into_iter().filter(|_| self.is_up()).chain(timers).flatten().min()
    }
}
