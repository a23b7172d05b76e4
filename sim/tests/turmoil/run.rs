//! The test harness: a simulated network with a broker and its clients, which a test advances step by step.

use super::broker::{self, BrokerHost, Signal};
use super::client_host;
use super::shared::{ClientHarness, Command, Shared};
use mast_sim::draw::Draw;
use mast_sim::facts::{End, Fact};
use mast_sim::oracles::FinalState;
use mast_sim::scenario::{ClientSpec, FilterSpec, Op, Role};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use turmoil::{Builder, Sim};

/// Maximum simulated time that a test waits for a condition.
const WAIT_TIMEOUT_MS: u64 = 120_000;
/// The system counts as idle after this long without a new fact.
const IDLE_MS: u64 = 5_000;

/// The DISCONNECT reason code "Server shutting down".
const SHUTTING_DOWN: u8 = 0x8B;

/// The independent random streams of a seed.
#[derive(Clone, Copy)]
enum Purpose {
    Links,
    Broker,
    Clients,
    Test,
}

/// One run of a scenario with one seed.
pub struct Run {
    pub sim: Sim<'static>,
    pub book: Shared,
    pub broker: Rc<BrokerHost>,
    /// Random numbers for the test itself.
    pub draw: Draw,
}

/// The host name of a client.
pub fn host(client: usize) -> String {
    format!("client-{client}")
}

/// An MQTT 5 client with the given Session Expiry Interval.
pub fn client(name: &str, expiry_secs: u32) -> ClientSpec {
    ClientSpec {
        tenant: 0,
        name: name.to_owned(),
        v5: true,
        expiry_secs,
        receive_maximum: 0,
        alias_maximum: 0,
        max_packet: 0,
        keep_alive: 10,
        role: Role::Any,
        reconnect_ms: 500,
        auth_steps: 0,
    }
}

/// A filter with default options.
pub fn filter(filter: &str, qos: u8) -> FilterSpec {
    FilterSpec { filter: filter.to_owned(), qos, no_local: false, rap: false, retain_handling: 0 }
}

/// An operation that publishes `count` messages to a topic.
pub fn publish(topic: &str, qos: u8, count: u32) -> Op {
    Op::Publish {
        topic: topic.to_owned(),
        qos,
        retain: false,
        expiry_secs: 0,
        pad: 0,
        alias: false,
        count,
        clear: false,
    }
}

impl Run {
    /// Starts a broker with `settings` in addition to the common ones, and clients that are not connected yet.
    pub fn new(seed: u64, settings: &str, clients: &[ClientSpec]) -> Run {
        let draw = |purpose: Purpose| Draw::new(seed, purpose as u64);
        let mut links = draw(Purpose::Links);
        let mut sim = Builder::new()
            .rng_seed(links.bits())
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(Duration::from_millis(links.range(1, 40)))
            .enable_random_order()
            .simulation_duration(Duration::from_secs(86_400))
            .build();
        let broker = Rc::new(BrokerHost::new(settings, draw(Purpose::Broker)));
        let shared_broker = Rc::clone(&broker);
        sim.host("broker", move || broker::run_process(Rc::clone(&shared_broker)));
        let book = Rc::new(RefCell::new(ClientHarness::new(clients)));
        let mut client_seeds = draw(Purpose::Clients);
        for index in 0..clients.len() {
            let (book, draws) = (Rc::clone(&book), RefCell::new(Draw::new(client_seeds.bits(), 0)));
            sim.host(host(index), move || {
                client_host::run_client(Rc::clone(&book), index, Draw::new(draws.borrow_mut().bits(), 0))
            });
        }
        let mut run = Run { sim, book, broker, draw: draw(Purpose::Test) };
        // Give the broker time to start.
        run.advance(100);
        run
    }

    /// Advances the simulation by `ms` milliseconds, and panics if a host or an oracle fails.
    pub fn advance(&mut self, ms: u64) {
        for _ in 0..ms {
            if let Err(error) = self.sim.step() {
                panic!("{error}\n{}", self.book.borrow().tail());
            }
        }
        if let Some(failure) = self.book.borrow().failure() {
            panic!("{failure}");
        }
    }

    /// The simulated time, µs.
    pub fn now(&self) -> u64 {
        self.sim.elapsed().as_micros() as u64
    }

    /// Queues an operation for a client.
    pub fn command(&self, client: usize, op: Op) {
        self.book.borrow_mut().command(client, Command::Do(op));
    }

    /// Connects a client, with Clean Start only if its session is not persistent.
    pub fn connect(&self, client: usize) {
        let clean = self.book.borrow().clients[client].spec.expiry_secs == 0;
        self.command(client, Op::Connect { clean, will: None });
    }

    /// Makes a client subscribe.
    pub fn subscribe(&self, client: usize, filters: &[FilterSpec]) {
        self.command(client, Op::Subscribe { filters: filters.to_vec(), id: 0 });
    }

    /// Advances the simulation until `holds` is true. `what` describes the condition in the timeout message.
    pub fn wait_until(&mut self, what: &str, holds: impl Fn(&ClientHarness, u64) -> bool) {
        let from = self.now();
        while !holds(&self.book.borrow(), self.now()) {
            assert!(
                self.now() < from + WAIT_TIMEOUT_MS * 1000,
                "timed out waiting until {what}\n{}",
                self.book.borrow().tail()
            );
            self.advance(10);
        }
    }

    /// Crashes a client's machine. With `silent`, its link fails first, so the broker does not notice. The client's
    /// session state survives.
    pub fn crash_client(&mut self, client: usize, silent: bool) {
        if silent {
            self.sim.partition(host(client), "broker");
        }
        let end = if silent { End::Vanished } else { End::Cut };
        let at = self.now();
        self.book.borrow_mut().ended(client, at, end);
        self.sim.crash(host(client));
    }

    /// Repairs a client's link and restarts its machine.
    pub fn restart_client(&mut self, client: usize) {
        self.sim.repair(host(client), "broker");
        self.sim.bounce(host(client));
    }

    /// Crashes the broker process. With `power`, the machine also loses power.
    pub fn crash_broker(&mut self, power: bool) {
        let at = self.now();
        self.book.borrow_mut().note(at, Fact::Crashed { power });
        self.sim.crash("broker");
        if power {
            self.broker.cut_power();
        }
    }

    /// Restarts the broker.
    pub fn restart_broker(&mut self) {
        self.sim.bounce("broker");
        let at = self.now();
        self.book.borrow_mut().note(at, Fact::Restarted);
    }

    /// Ends all faults, waits until every client has reconnected and finished its work, and runs the oracles' final
    /// checks.
    pub fn settle(&mut self) {
        let (at, clients) = (self.now(), self.book.borrow().clients.len());
        {
            let mut book = self.book.borrow_mut();
            book.note(at, Fact::Calm);
            for index in 0..clients {
                let client = &mut book.clients[index];
                (client.reading_paused_until, client.acks_paused_until, client.spec.reconnect_ms) =
                    (0, 0, 300);
                book.command(index, Command::Reconnect);
            }
        }
        self.wait_until("all clients are connected and idle", |book, now| {
            let last = book.facts.last().map_or(0, |(at, _)| *at);
            let idle = book.clients.iter().all(|client| client.online() && client.idle());
            idle && now > last + IDLE_MS * 1000
        });
        let mut book = self.book.borrow_mut();
        book.at_rest(&FinalState::default());
        if let Some(failure) = book.failure() {
            panic!("{failure}");
        }
    }

    /// Drains the broker and waits for its process to exit.
    pub fn drain(&mut self) {
        self.broker.signal(Signal::Drain);
        let from = self.now();
        while self.sim.is_host_running("broker") {
            assert!(self.now() < from + WAIT_TIMEOUT_MS * 1000, "the broker did not exit after the drain");
            self.advance(10);
        }
    }

    /// The value of a broker counter or gauge, summed over all its labels.
    pub fn metric(&self, name: &str) -> u64 {
        let text = self.broker.metrics.borrow().render();
        let has_name = |line: &&str| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' ']));
        let value = |line: &str| line.rsplit(' ').next().and_then(|value| value.parse().ok());
        let values: Vec<u64> = text.lines().filter(has_name).filter_map(value).collect();
        assert!(!values.is_empty(), "metric {name} not found:\n{text}");
        values.iter().sum()
    }

    /// Counts the facts that match a predicate.
    pub fn count(&self, predicate: impl Fn(&Fact) -> bool) -> usize {
        self.book.borrow().facts.iter().filter(|(_, fact)| predicate(fact)).count()
    }

    /// Ends a scenario: settles, drains the broker, and checks that every MQTT 5 client got DISCONNECT and no
    /// connection remains.
    pub fn finish(mut self) -> Run {
        self.settle();
        let clients = self.book.borrow().clients.len();
        let is_shutdown_disconnect =
            |fact: &Fact| matches!(fact, Fact::Goodbye { reason: SHUTTING_DOWN, .. });
        let before = self.count(is_shutdown_disconnect);
        self.drain();
        self.advance(1_000);
        let v5 = self.book.borrow().clients.iter().filter(|client| client.spec.v5).count();
        assert_eq!(self.count(is_shutdown_disconnect) - before, v5, "of {clients} clients");
        assert_eq!(self.metric("mast_connections_open"), 0);
        assert_eq!(self.metric("mast_handshakes_open"), 0);
        assert_eq!(self.metric("mast_tenant_canary_total"), 0);
        self
    }

    /// The hash of everything that clients received.
    pub fn hash(&self) -> u64 {
        self.book.borrow().hash.value()
    }
}
