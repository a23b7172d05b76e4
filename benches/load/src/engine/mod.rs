//! The event loop that drives all clients of a scenario.

mod connection;
mod publish;
mod verify;

use std::collections::VecDeque;
use std::io;

pub use connection::{Role, Session};
pub use publish::numbered_topic;
pub use verify::{Checks, Order, Tally};

use crate::histogram::Histogram;
use crate::options::Options;
use crate::report::Failure;
use crate::sys::{Epoll, MILLISECOND, now_ns};
use crate::transport::Transport;
use connection::Connection;
use publish::{Publisher, Stream};
use verify::Verifier;

/// What limits a publisher, apart from its unacknowledged messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pacing {
    /// Closed loop: at most this many messages per stream have not yet reached all their subscribers.
    /// Zero means no limit.
    Window(u64),
    /// Open loop: messages are due at fixed times.
    Schedule,
}

/// How a scenario publishes. Set it before the first message.
pub struct Workload {
    pub qos: u8,
    pub pacing: Pacing,
    /// Subscribers that receive each message.
    pub fan_out: u64,
    /// Send each message to a random one of this many [`numbered_topic`]s.
    pub random_topics: Option<u64>,
    /// Remember which messages were acknowledged, for [`Engine::compare_with_acks`].
    pub track_acks: bool,
    /// Send SIGKILL to a process (first) as soon as this many messages (second) are acknowledged.
    pub kill_after_acks: Option<(i32, u64)>,
}

pub struct Engine<'a> {
    pub workload: Workload,
    pub tally: Tally,
    /// Time from sending, or from the due time, to delivery. Recorded only while this is `Some`.
    pub latency: Option<Histogram>,
    connect_latency: Histogram,
    options: &'a Options,
    v5: bool,
    client_id_prefix: String,
    transport: Transport,
    epoll: Epoll,
    connections: Vec<Connection>,
    /// Connections with output to send at the end of this turn.
    unflushed: Vec<usize>,
    handshaking: usize,
    connected: usize,
    subacks: usize,
    last_error: Option<io::Error>,
    read_buffer: Vec<u8>,
    streams: Vec<Stream>,
    publishers: Vec<Publisher>,
    /// Publishers that may be able to send.
    runnable: VecDeque<usize>,
    verifier: Verifier,
    random_state: u64,
    /// The time of the latest wake-up or read.
    now_ns: u64,
    last_delivery_ns: u64,
    killed_at_ns: Option<u64>,
}

impl<'a> Engine<'a> {
    pub fn new(options: &'a Options) -> Result<Self, Failure> {
        Ok(Self {
            workload: Workload {
                qos: 0,
                pacing: Pacing::Window(0),
                fan_out: 1,
                random_topics: None,
                track_acks: false,
                kill_after_acks: None,
            },
            tally: Tally::default(),
            latency: None,
            connect_latency: Histogram::new(),
            options,
            v5: options.get("proto", 5) == 5,
            client_id_prefix: options.get("prefix", format!("lg{}", std::process::id())),
            transport: Transport::new(options)?,
            epoll: Epoll::new().map_err(Failure::Epoll)?,
            connections: Vec::new(),
            unflushed: Vec::new(),
            handshaking: 0,
            connected: 0,
            subacks: 0,
            last_error: None,
            read_buffer: vec![0; 256 * 1024],
            streams: Vec::new(),
            publishers: Vec::new(),
            runnable: VecDeque::new(),
            verifier: Verifier::default(),
            random_state: 0x9e37_79b9_7f4a_7c15,
            now_ns: now_ns(),
            last_delivery_ns: now_ns(),
            killed_at_ns: None,
        })
    }

    /// Waits for events once, handles them and sends the resulting output.
    pub fn turn(&mut self, timeout_ns: u64) {
        let count = self.epoll.wait(timeout_ns);
        self.now_ns = now_ns();
        for index in 0..count {
            let (events, connection) = self.epoll.event(index);
            self.on_event(connection, events);
        }
        self.flush_all();
    }

    pub fn idle(&mut self, duration_ns: u64) {
        let end = now_ns() + duration_ns;
        while let Some(left) = end.checked_sub(now_ns()) {
            self.turn(left.min(50 * MILLISECOND));
        }
    }

    /// Reads until there are `deliveries` in total, none arrives for `quiet_ns`, or `limit_ns` has passed.
    pub fn drain(&mut self, deliveries: u64, quiet_ns: u64, limit_ns: u64) {
        let start = now_ns();
        while self.tally.delivered < deliveries && now_ns() < start + limit_ns {
            self.turn(20 * MILLISECOND);
            if self.now_ns > self.last_delivery_ns.max(start) + quiet_ns {
                break;
            }
        }
    }

    /// Sets the checks for deliveries. Call it after adding all streams.
    pub fn verify(&mut self, checks: Checks) {
        self.verifier = Verifier::new(checks, self.streams.len());
    }

    /// Time from `connect` to CONNACK.
    pub fn connect_latency(&self) -> &Histogram {
        &self.connect_latency
    }

    pub fn connected(&self) -> usize {
        self.connected
    }

    pub fn last_delivery_ns(&self) -> u64 {
        self.last_delivery_ns
    }

    /// When [`Workload::kill_after_acks`] took effect.
    pub fn killed_at_ns(&self) -> Option<u64> {
        self.killed_at_ns
    }
}
