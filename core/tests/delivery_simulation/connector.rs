//! A connector's main and side queue, each with its connection to the target.

use super::connection::Connection;
use super::local::{Local, Logged, clock};
use super::target::Target;
use super::{Published, RETRY_MS};
use mast_core::connector::dispatch::Policy;
use mast_core::erasure::{Boundary, Erasure};
use mast_core::rng::Rng;
use mast_core::time::Mono;

const EXCHANGE_INTERVAL_MS: u64 = 100;

struct Queue {
    local: Local,
    connection: Option<Connection>,
    connect_at_ms: u64,
}

impl Queue {
    /// Returns whether something has happened.
    fn step(&mut self, now_ms: u64, target: &mut Target, rng: &mut Rng) -> bool {
        let now = Mono(1000 * now_ms);
        self.local.exchange(now);
        let session = &mut self.local.session;
        if self.connection.is_none() && now_ms >= self.connect_at_ms {
            self.connection = Connection::open(now, session, target);
            self.connect_at_ms = now_ms + RETRY_MS.0;
        }
        if self.connection.as_mut().is_some_and(|open| !open.step(now, session, target, rng)) {
            self.connection = None;
            session.dispatcher().disconnected();
            session.dispatcher().take_failure();
            session.settle();
            self.connect_at_ms = now_ms + session.dispatcher().take_pause(now).unwrap_or(RETRY_MS.0);
            self.local.release_memory(rng);
        }
        self.connection.as_ref().is_some_and(Connection::is_active)
    }
}

pub struct Connector {
    main: Queue,
    side: Queue,
    has_side_queue: bool,
    exchange_at_ms: u64,
    pub now_ms: u64,
}

impl Connector {
    pub fn new(published: &[Published], window: u16, policy: Policy) -> Connector {
        let queue =
            |log| Queue { local: Local::new(log, window, policy), connection: None, connect_at_ms: 0 };
        let log = published.iter().enumerate().map(|(number, message)| Logged::new(number, message));
        Connector {
            main: queue(log.collect()),
            side: queue(Vec::new()),
            has_side_queue: false,
            exchange_at_ms: 0,
            now_ms: 0,
        }
    }

    pub fn use_side_queue(&mut self) {
        self.has_side_queue = true;
        let Local { session, filters, .. } = &mut self.main.local;
        session.use_side_queue(
            "c",
            &mut filters.iter().map(String::as_str).collect(),
            clock(Mono(1000 * self.now_ms)),
        );
        self.side.local.session.become_side_queue("c");
    }

    /// Only the main queue's latest progress survives, which is the worst case for the order.
    pub fn crash(&mut self) {
        self.main.local.store_cursor();
        for queue in [&mut self.main, &mut self.side] {
            queue.local.crash(Mono(1000 * self.now_ms));
            queue.connection = None;
        }
        if self.has_side_queue {
            self.use_side_queue();
        }
    }

    /// Erases a topic whose messages have all been moved to the side queue.
    pub fn erase_side_queue(&mut self, topic: u64) {
        self.side.local.drop_unsent();
        self.side.local.session.erase(&[Erasure::new(
            None,
            Some(&format!("t/{topic}")),
            Boundary::Number(1),
        )]);
        self.side.connection = None;
    }

    pub fn is_drained(&self) -> bool {
        self.main.local.is_drained() && self.side.local.is_drained()
    }

    pub fn held_slots(&self) -> usize {
        self.main.local.session.held_slots()
    }

    /// The number of messages that were copied to the side queue.
    pub fn moved(&self) -> usize {
        self.side.local.log.len()
    }

    /// Makes each message larger.
    pub fn pad(&mut self, bytes: usize) {
        self.main.local.log.iter_mut().for_each(|message| message.pad(bytes));
    }

    pub fn dead_letters(&self) -> Vec<usize> {
        [&self.main.local.dead_letters[..], &self.side.local.dead_letters].concat()
    }

    pub fn step(&mut self, target: &mut Target, rng: &mut Rng) {
        let mut is_active = self.main.step(self.now_ms, target, rng);
        self.side.local.log.append(&mut self.main.local.set_aside);
        if self.held_slots() > 0 {
            is_active |= self.side.step(self.now_ms, target, rng);
        }
        if self.held_slots() > 0 && self.now_ms >= self.exchange_at_ms {
            self.exchange_at_ms = self.now_ms + EXCHANGE_INTERVAL_MS;
            let main = &mut self.main.local.session;
            if let Some(ticket) = main.unfinished_ticket()
                && self.side.local.is_drained()
            {
                main.side_queue_emptied(ticket);
            }
            if !main.exchange(Mono(1000 * self.now_ms), &mut self.side.local.session) {
                assert!(self.side.local.is_drained(), "the side queue was closed with a backlog");
            }
        }
        self.now_ms += if is_active { 2 } else { 20 };
    }
}
