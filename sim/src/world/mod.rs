//! The simulated world: an event loop that connects real shards and handshakes to model clients and a model store. It uses
//! no real clock or threads, so the scenario alone determines a run. Only the joint simulation (`joint`) uses tokio.
//!
//! Times are in µs of simulated time, unless a name gives another unit. A *life* is one run of a node's process, from start
//! to crash. Shards are numbered across all nodes.

mod auth;
mod config;
mod drop_statistics;
mod event;
mod final_checks;
mod group_membership;
mod inputs;
mod interest;
mod joint;
mod limits;
mod link;
mod net;
mod node;
mod operator;
mod ops;
mod outage;
mod partitions;
mod presence;
mod probe;
mod raw_clients;
mod receipts;
mod stall;
pub mod state;
pub mod store;
mod tenant_deletion;

use crate::client::{Client, METHOD};
use crate::draw::{Draw, Stream};
use crate::facts::Fact;
use crate::hash::RunHash;
use crate::marks::Marks;
use crate::oracles::Oracles;
use crate::permissions::AccessModel;
use crate::scenario::{Fault, Scenario, TimedFault, Topology};
use crate::tracker::DeliveryTracker;
use event::{Event, EventQueue};
pub use joint::scripted::{Measurements, run_measured};
use link::Link;
use mast_core::conn::handshake::HandshakeConfig;
use mast_core::settings::Settings;
use mast_core::store::read::ReadResult;
use mast_core::tenant::registry::Registry;
pub(crate) use node::LEASE_MS;
use node::Node;
pub use probe::{Probe, Segments};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::SimStore;

/// A run with more events than this counts as livelocked.
const MAX_EVENTS: u64 = 3_000_000;
/// The number of facts and remarks that a failure report shows.
const FAILURE_TAIL_LINES: usize = 60;

/// A violated guarantee.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The name of the oracle that detected it.
    pub oracle: String,
    /// A description of the violation.
    pub how: String,
    /// The last facts and remarks before the failure, one per line.
    pub tail: Vec<String>,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The first violated guarantee, if any.
    pub failure: Option<Failure>,
    /// A hash of the event times, network bytes and store writes. Equal runs have equal hashes.
    pub hash: u64,
    /// The coverage points that the run reached.
    pub marks: Marks,
    /// The number of events handled.
    pub events: u64,
    /// The number of messages that clients created, including wills.
    pub publications: usize,
    /// PUBLISH packets that clients received.
    pub deliveries: u64,
}

/// The whole state of a run.
struct World {
    scenario: Arc<Scenario>,
    now: u64,
    /// When the run began.
    started: u64,
    /// The state of the check that tenants stay within their limits.
    limit_check: limits::LimitCheck,
    event_queue: EventQueue,
    /// The main random stream: delays, placement and the details of faults.
    draw: Draw,
    /// The random stream that orders simultaneous events.
    tie_draw: Draw,
    /// The random stream for authentication outcomes.
    auth_draw: Draw,
    /// The stalled node, and when its stall ends.
    stalled: Option<(usize, u64)>,
    /// The index of a crash fault that waits for a store write to trigger it.
    pending_crash: Option<usize>,
    /// The sum of all wall clock changes, in ms.
    wall_shift: i64,
    registry: Registry,
    /// Each tenant whose deletion has begun, with `None` once that is complete.
    deletions: BTreeMap<u8, Option<mast_jobs::tenant_deletion::Deletion>>,
    operator: operator::Operator,
    settings: Arc<Settings>,
    handshake: Arc<HandshakeConfig>,
    /// The nodes by index. A node that is down is `None`.
    nodes: Vec<Option<Node>>,
    /// The current life of each node. It increases at every start and crash, which invalidates the node's queued events.
    lives: Vec<u32>,
    store: SimStore,
    /// The real cluster store. With it, `store` only counts faults.
    joint: Option<joint::Joint>,
    links: Vec<Link>,
    clients: Vec<Client>,
    tracker: DeliveryTracker,
    judges: Oracles,
    confirmed: receipts::Confirmed,
    facts: Vec<(u64, Fact)>,
    /// Trace lines: the number of facts recorded before the line, its time and its text.
    remarks: Vec<(usize, u64, String)>,
    marks: Marks,
    hash: RunHash,
    failure: Option<Failure>,
    /// The fault phase is over: no more faults or scenario operations are executed.
    faults_over: bool,
    done: bool,
    /// Dropped messages by reason, over all lives of all nodes.
    drops: [u64; mast_core::sys::DROPS.len()],
    /// The part of `drops` that was counted in lives that have ended.
    drops_before: [u64; mast_core::sys::DROPS.len()],
    /// The gaps that nodes counted in their earlier lives.
    gaps_before: crate::oracles::Gaps,
    /// Shard counters that have not been added to `marks` yet.
    coverage_counts: final_checks::CoverageCounts,
    verbose: bool,
    /// The number of facts already printed to the trace.
    facts_printed: usize,
    /// The number of events of each kind, to diagnose a livelock.
    event_counts: BTreeMap<&'static str, u64>,
    /// The shards being polled, in scenarios with busy shards. They are not polled recursively: work that their own effects
    /// cause waits for the next poll.
    polling: Vec<u16>,
    probe: Probe,
    /// The random stream that decides when to probe.
    probe_draw: Draw,
    /// The recordings of shards whose life has ended.
    recordings: Vec<Segments>,
}

/// Executes a scenario.
#[must_use]
pub fn run(scenario: &Scenario) -> Report {
    World::new(scenario, Probe::default()).run_to_end()
}

/// Executes a scenario while probing its shards, and also returns their recordings.
#[must_use]
pub fn run_probed(scenario: &Scenario, probe: Probe) -> (Report, Vec<Segments>) {
    let mut world = World::new(scenario, probe);
    let report = world.run_to_end();
    (0..world.nodes.len()).for_each(|node| world.keep_recordings(node));
    (report, world.recordings)
}

/// Builds the registry of the tenants `tenant0`, `tenant1` and so on.
fn registry(topology: &Topology) -> Registry {
    let names: Vec<String> = (0..topology.tenants).map(|t| format!("tenant{t}")).collect();
    // Unless the topology specifies it, the third tenant lives on one shard and the others are spread over all.
    let spread = |t: usize| !topology.one_shard.get(t).copied().unwrap_or(t == 2);
    let names: Vec<(&str, bool)> = names.iter().enumerate().map(|(t, n)| (n.as_str(), spread(t))).collect();
    Registry::placed(&names).unwrap_or_default()
}

impl World {
    fn new(scenario: &Scenario, probe: Probe) -> World {
        let mut settings = config::settings(&scenario.knobs, &scenario.topology);
        settings.max_packet = scenario.layout().map_or(settings.max_packet, |layout| layout.max_packet);
        let settings = Arc::new(settings);
        let handshake = HandshakeConfig {
            settings: Arc::clone(&settings),
            max_connect_packet: 64 * 1024,
            connect_deadline_ms: 10_000,
            auth_methods: Arc::from([Box::from(METHOD)]),
        };
        let clients = scenario.topology.clients.iter().cloned().enumerate();
        let mut world = World {
            now: 1_000_000,
            started: 1_000_000,
            limit_check: limits::LimitCheck::default(),
            event_queue: EventQueue::default(),
            draw: Draw::of(scenario.seed, Stream::World),
            tie_draw: Draw::of(scenario.seed, Stream::Ties),
            auth_draw: Draw::of(scenario.seed, Stream::Auths),
            pending_crash: None,
            stalled: None,
            wall_shift: 0,
            registry: registry(&scenario.topology),
            deletions: BTreeMap::new(),
            operator: operator::Operator::new(scenario.seed),
            settings,
            handshake: Arc::new(handshake),
            nodes: (0..scenario.topology.nodes).map(|_| None).collect(),
            lives: vec![0; usize::from(scenario.topology.nodes)],
            store: SimStore::new(scenario.topology.nodes > 1),
            joint: (scenario.joint.as_ref())
                .map(|knobs| joint::Joint::new(scenario.seed, knobs, scenario.topology.nodes.into())),
            links: Vec::new(),
            clients: clients.map(|(i, spec)| Client::new(i, spec, scenario.world.foreign)).collect(),
            tracker: DeliveryTracker::new(&scenario.topology.clients),
            judges: Oracles::default(),
            confirmed: receipts::Confirmed::new(),
            facts: Vec::new(),
            remarks: Vec::new(),
            marks: Marks::default(),
            hash: RunHash::default(),
            failure: None,
            faults_over: false,
            done: false,
            drops: Default::default(),
            drops_before: Default::default(),
            gaps_before: Default::default(),
            coverage_counts: final_checks::CoverageCounts::default(),
            verbose: std::env::var_os("MAST_SIM_TRACE").is_some(),
            facts_printed: 0,
            event_counts: BTreeMap::new(),
            polling: Vec::new(),
            probe,
            probe_draw: Draw::of(scenario.seed, Stream::Probes),
            recordings: Vec::new(),
            scenario: Arc::new(scenario.clone()),
        };
        let scenario = Arc::clone(&world.scenario);
        for (i, op) in scenario.ops.iter().enumerate() {
            world.schedule(world.now + op.at_ms * 1000, Event::Op(i));
        }
        for (i, fault) in scenario.faults.iter().enumerate() {
            world.schedule(world.now + fault.at_ms * 1000, Event::Fault(i));
        }
        world.schedule(world.now + scenario.calm_at_ms * 1000, Event::BeginRecovery);
        for rules in scenario.permissions.iter().skip(1) {
            world.schedule(world.now + rules.at_ms * 1000, Event::ChangeRules);
        }
        for limits in scenario.limits.iter().filter(|l| l.at_ms > 0) {
            world.schedule(world.now + limits.at_ms * 1000, Event::ChangeLimits);
        }
        world.tracker.permissions = AccessModel::new(&scenario.permissions, world.now, scenario.seed);
        world.tracker.clustered = scenario.topology.nodes > 1;
        let moves_clients = |timed: &TimedFault| matches!(timed.fault, Fault::SendAway { .. });
        world.tracker.moves_clients = scenario.faults.iter().any(moves_clients);
        world.tracker.max_inflight_out = scenario.knobs.max_inflight_out;
        world.tracker.quiet = scenario.quiet;
        world.tracker.keeps_qos0 = scenario.knobs.keep_qos0;
        world.tracker.offline_limits = world.settings.offline;
        world
    }

    fn run_to_end(&mut self) -> Report {
        let runtime = self.joint.as_ref().map(joint::Joint::runtime);
        let _context = runtime.as_ref().map(|runtime| runtime.enter());
        if self.joint.is_some() {
            self.catch_panic(World::start_joint);
        } else {
            (0..self.nodes.len()).for_each(|node| self.boot(node));
        }
        let mut events = 0;
        while !self.done
            && self.failure.is_none()
            && let Some((at, event)) = self.catch_panic(World::next_event).flatten()
        {
            self.now = self.now.max(at);
            self.tracker.now = self.now;
            self.hash.number(self.now);
            if self.verbose {
                self.print_new_facts();
            }
            events += 1;
            if events > MAX_EVENTS {
                let counts = format!("the run does not end: {:?}", self.event_counts);
                self.fail("liveness", &counts);
            }
            *self.event_counts.entry(event.kind()).or_default() += 1;
            self.catch_panic(|world| {
                world.handle_event(event);
                world.probe();
            });
            self.collect_violation();
        }
        self.collect_drops();
        self.final_marks();
        self.finish_joint();
        let deliveries = self.facts.iter().filter(|(_, f)| matches!(f, Fact::Delivered(_))).count() as u64;
        Report {
            failure: self.failure.take(),
            hash: self.hash.value(),
            marks: std::mem::take(&mut self.marks),
            events,
            publications: self.tracker.publications.len(),
            deliveries,
        }
    }

    /// Runs a step, and turns a panic into a failure.
    fn catch_panic<T>(&mut self, step: impl FnOnce(&mut World) -> T) -> Option<T> {
        let cause = match std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| step(self))) {
            Ok(value) => return Some(value),
            Err(cause) => cause,
        };
        let text = cause.downcast_ref::<String>().map(String::as_str);
        self.fail("panic", text.or_else(|| cause.downcast_ref::<&str>().copied()).unwrap_or("?"));
        None
    }

    /// Takes the next event. In a joint run, the real store first runs up to its time and may have output before it.
    fn next_event(&mut self) -> Option<(u64, Event)> {
        let until = self.event_queue.next_at()?;
        match self.joint.as_ref().and_then(|joint| joint.run_until(until)) {
            Some(at) => Some((at, Event::StoreOutput)),
            None => self.event_queue.next(),
        }
    }

    /// Schedules an event. Events with the same time run in random order.
    fn schedule(&mut self, at: u64, event: Event) {
        let tie = self.tie_draw.bits();
        self.event_queue.add(at, tie, event);
    }

    fn handle_event(&mut self, event: Event) {
        if let Some(at) = self.postponed_until(&event) {
            self.schedule(at, event);
            return;
        }
        match event {
            Event::Op(index) => self.execute_op(index),
            Event::Fault(index) => self.inject_fault(index),
            Event::Crash(index) => self.crash_now(index),
            Event::ChangeRules => self.rules_changed(),
            Event::ChangeLimits => self.limits_changed(),
            Event::BeginRecovery => self.begin_recovery(),
            Event::Restart { node } => self.restart(node),
            Event::ToServer { link, n } => self.arrive_at_server(link, n),
            Event::FinToServer { link } => self.fin_to_server(link),
            Event::ToClient { link, n } => self.arrive_at_client(link, n),
            Event::FinToClient { link } => self.fin_to_client(link),
            Event::Flush { link } => self.flush_and_settle(link),
            Event::ServerClosed { link } => self.server_closed(link),
            Event::Linger { link } => self.linger(link),
            Event::Authenticated { link } => self.authenticated(link),
            Event::HandshakeDeadline { link } => self.handshake_deadline(link),
            Event::ResumeReading { client } => {
                if let Some(link) = self.clients[client].wire.as_ref().map(|w| w.link) {
                    self.client_read(link);
                }
            }
            Event::ResumeAcking { client } => {
                self.with_client(client, |client, ctx| client.send_delayed_acks(ctx))
            }
            Event::KeepAlive { client, link } => self.keep_alive(client, link),
            Event::Reconnect { client } => self.reconnect(client),
            Event::Apply { life } if life == self.store_life() => self.apply_batch(),
            Event::Applied { life, synced } if life == self.store_life() => self.batch_applied(synced),
            Event::ExecuteRead { life, shard, op, read } if life == self.life_of(shard) => {
                self.execute_read(shard, op, &read)
            }
            Event::DeliverInput { life, shard, input_queue } if life == self.life_of(shard) => {
                self.deliver_input(shard, input_queue)
            }
            Event::Wake { life, shard, at } if life == self.life_of(shard) => self.timer_fired(shard, at),
            Event::ContinueDeletion { life, tenant } if life == self.life_of(0) => {
                self.continue_deletion(tenant)
            }
            Event::Decide { life, shard, op, conn, request } if life == self.life_of(shard) => {
                self.decide(shard, op, conn, *request)
            }
            Event::ErasureApplied(index) => self.erasure_applied(index),
            Event::EndErasure(index) => self.end_erasure(index),
            // These events belong to a life that has ended.
            Event::ContinueDeletion { .. }
            | Event::Decide { .. }
            | Event::Apply { .. }
            | Event::Applied { .. }
            | Event::ExecuteRead { .. }
            | Event::DeliverInput { .. }
            | Event::Wake { .. } => {}
            Event::CatchUp { node, partition } => self.catch_up(node, partition),
            Event::StoreOutput => self.take_store_output(),
            Event::FaultEnds if self.faults_over => {}
            Event::FaultEnds => self.fault_changed(),
            Event::CheckReady => self.check_ready(),
            Event::Recovered => self.reconnect_all(),
            Event::Final(step) => self.final_step(step),
        }
    }

    /// Executes a read on the model store and sends the result to the shard.
    fn execute_read(&mut self, shard: u16, op: mast_core::ids::OpId, read: &mast_core::store::read::Read) {
        let result = self.read_partitioned(shard, read).unwrap_or_else(|| self.store.read(self.now, read));
        if matches!(result, ReadResult::Failed(_)) {
            self.marks.hit("a read failed while the store was down");
        }
        if self.verbose {
            self.remark(format!("shard {shard} reads {read:?} -> {result:?}"));
        }
        self.send_input(store::ShardInput {
            shard,
            input: mast_core::shard::input::Input::ReadDone { op, result },
        });
    }

    /// Records a fact and passes it to the delivery tracker, then to the oracles.
    fn record(&mut self, fact: Fact) {
        self.tracker.now = self.now;
        self.tracker.take(&fact);
        self.judges.take(&fact, &self.tracker);
        self.facts.push((self.now, fact));
    }

    /// Adds a line to the trace and the failure report. Oracles do not see it.
    fn remark(&mut self, text: String) {
        if self.verbose {
            eprintln!("{:>10.3} ms  # {text}", self.now as f64 / 1000.0);
        }
        self.remarks.push((self.facts.len(), self.now, text));
    }

    /// Prints the facts recorded since the last call.
    fn print_new_facts(&mut self) {
        for (at, fact) in &self.facts[self.facts_printed..] {
            eprintln!("{:>10.3} ms  {fact:?}", *at as f64 / 1000.0);
        }
        self.facts_printed = self.facts.len();
    }

    /// Fails the run if an oracle has found a violation.
    fn collect_violation(&mut self) {
        if let Some((oracle, how)) = self.judges.failure.take() {
            self.fail(oracle, &how);
        }
    }

    /// Fails the run, unless it has already failed, and saves the last facts and remarks.
    fn fail(&mut self, oracle: &str, how: &str) {
        if self.failure.is_some() {
            return;
        }
        let mut tail = Vec::new();
        let mut remarks = self.remarks.iter().peekable();
        for (i, (at, fact)) in self.facts.iter().enumerate() {
            while let Some((_, at, text)) = remarks.next_if(|(before, _, _)| *before <= i) {
                tail.push(format!("{:>10.3} ms  # {text}", *at as f64 / 1000.0));
            }
            tail.push(format!("{:>10.3} ms  {fact:?}", *at as f64 / 1000.0));
        }
        tail.extend(remarks.map(|(_, at, text)| format!("{:>10.3} ms  # {text}", *at as f64 / 1000.0)));
        if !self.verbose {
            tail.drain(..tail.len().saturating_sub(FAILURE_TAIL_LINES));
        }
        tail.push(format!("{:>10.3} ms  now", self.now as f64 / 1000.0));
        self.failure = Some(Failure { oracle: oracle.to_owned(), how: how.to_owned(), tail });
    }
}
