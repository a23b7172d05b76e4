//! The link between an edge and the cores. All of the edge's connections share it, as they share a leaf node's. Times are in µs.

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

/// One direction of a link.
pub(super) struct Pipe<T> {
    /// With their arrival times, ascending.
    queue: VecDeque<(u64, T)>,
    /// When the last message has been put on the wire.
    busy_until: u64,
}

pub(super) struct Link {
    state: LinkState,
    pub to_server: Pipe<(ClientId, Message)>,
    /// Each message with its receiver.
    pub to_edge: Pipe<(Arc<dyn Inbox>, Message)>,
}

impl<T> Pipe<T> {
    const fn new() -> Pipe<T> {
        Pipe { queue: VecDeque::new(), busy_until: 0 }
    }

    pub fn push(&mut self, state: LinkState, now: u64, bytes: u64, item: T) {
        let (delay_us, kbit_per_sec) = match state {
            LinkState::Up { delay_us, kbit_per_sec } => (delay_us, kbit_per_sec),
            LinkState::Stalled => (0, 0),
            LinkState::Disconnected => return,
        };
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

    pub fn next_arrival(&self) -> Option<u64> {
        self.to_server
            .next_arrival()
            .into_iter()
            .chain(self.to_edge.next_arrival())
            .min()
            .filter(|_| self.is_up())
    }
}
