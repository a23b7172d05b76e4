//! Builds scripted joint scenarios with a real cluster's defaults, and reads their outcome.

use mast_core::settings::Settings;
use mast_sim::facts::{Fact, Publication};
use mast_sim::jetstream::{LinkStats, PingSettings};
use mast_sim::scenario::{
    ClientSpec, FilterSpec, JointKnobs, Knobs, Layout, LinkShape, Op, Role, Scenario, TimedOp, Topology,
    WorldKnobs,
};
use mast_sim::world::{Failure, Measurements, run_measured};
use std::ops::Range;

/// The edge with the slow link. Its name sorts first.
pub const SLOW: usize = 0;
pub const FAST: usize = 1;
pub const OTHER_FAST: usize = 2;
/// The tenant that causes the pressure.
pub const A: u8 = 0;
/// The tenant that must not suffer from it.
pub const B: u8 = 1;
/// By this time, all clients have connected and subscribed.
pub const START_MS: u64 = 5_000;

pub const FAST_LINK: LinkShape = LinkShape { delay_us: 500, kbit_per_sec: 1_000_000 };
/// As in the configuration that `mast_cluster::conf` writes for an edge.
const PINGS: PingSettings =
    PingSettings { interval_us: 2_000_000, max_unanswered: 2, reconnect_us: 1_000_000 };

/// A link with a round trip of 80 ms.
pub const fn slow_link(mbit: u64) -> LinkShape {
    LinkShape { delay_us: 40_000, kbit_per_sec: mbit * 1000 }
}

pub const fn wire_time_ms(link: LinkShape, bytes: usize) -> u64 {
    bytes as u64 * 8 / link.kbit_per_sec
}

/// Publishes one message with about `bytes` of payload.
pub fn publish(topic: &str, qos: u8, retain: bool, bytes: usize) -> Op {
    let topic = topic.to_owned();
    Op::Publish { topic, qos, retain, expiry_secs: 0, pad: bytes, alias: false, count: 1, clear: false }
}

pub fn subscribe(filters: &[impl ToString], qos: u8) -> Op {
    let spec = |filter| FilterSpec { filter, qos, no_local: false, rap: false, retain_handling: 0 };
    Op::Subscribe { filters: filters.iter().map(ToString::to_string).map(spec).collect(), id: 0 }
}

pub const CONNECT: Op = Op::Connect { clean: false, will: None };

/// Tenant B's publisher and subscriber.
#[derive(Clone, Copy)]
pub struct Bystanders {
    publisher: usize,
    subscriber: usize,
}

/// A scenario under construction, with three edges and two tenants.
pub struct Script {
    pub store: JointKnobs,
    partitions: u8,
    layout: Layout,
    clients: Vec<ClientSpec>,
    ops: Vec<TimedOp>,
}

impl Script {
    pub fn new(slow: LinkShape, partitions: u8) -> Script {
        let layout = Layout {
            edges_of_clients: Vec::new(),
            links: vec![slow, FAST_LINK, FAST_LINK],
            pings: Some(PINGS),
            max_payload: 8 << 20,
            max_packet: 4 << 20,
            lease_ms: 15_000,
        };
        // The checks at the end of a run cannot wait for the default interval of five minutes.
        let store = JointKnobs {
            trim_interval_ms: 120_000,
            ring_bytes: 64 << 20,
            core_janitor: true,
            ..JointKnobs::default()
        };
        Script { store, partitions, layout, clients: Vec::new(), ops: Vec::new() }
    }

    pub fn at(&mut self, at_ms: u64, client: usize, op: Op) {
        self.ops.push(TimedOp { at_ms, client, op });
    }

    /// Adds a client that connects at once to the first of `edges`, and later to the next.
    pub fn client(&mut self, tenant: u8, edges: &[usize], persistent: bool) -> usize {
        let client = self.clients.len();
        self.clients.push(ClientSpec {
            tenant,
            name: format!("c{client}"),
            v5: true,
            expiry_secs: if persistent { 100_000 } else { 0 },
            receive_maximum: 0,
            alias_maximum: 0,
            max_packet: 0,
            keep_alive: 0,
            role: Role::Any,
            reconnect_ms: 0,
            auth_steps: 0,
        });
        self.layout.edges_of_clients.push(edges.to_vec());
        self.at(0, client, CONNECT);
        client
    }

    /// Adds a client with a clean session and one subscription.
    pub fn subscriber(&mut self, tenant: u8, edge: usize, filter: &str) -> usize {
        let client = self.client(tenant, &[edge], false);
        self.at(2_000, client, subscribe(&[filter], 1));
        client
    }

    /// Adds a member of a shared subscription of tenant A. It joins at `at_ms` and takes one message at a time.
    pub fn group_member(&mut self, edge: usize, at_ms: u64, filter: &str) -> usize {
        let client = self.client(A, &[edge], false);
        (self.clients[client].role, self.clients[client].receive_maximum) = (Role::Worker, 1);
        self.at(at_ms, client, subscribe(&[filter], 1));
        client
    }

    /// Adds a session of tenant A that goes offline before the start.
    pub fn offline_session(&mut self, edges: &[usize], filters: &[impl ToString]) -> usize {
        let client = self.client(A, edges, true);
        self.at(2_000, client, subscribe(filters, 1));
        self.at(4_000, client, Op::Disconnect { with_will: false });
        client
    }

    /// Makes tenant B publish four small QoS 1 messages per second on `edge`, for a subscriber on a fast edge.
    pub fn bystanders(&mut self, edge: usize, period_ms: Range<u64>) -> Bystanders {
        let (publisher, subscriber) = (self.client(B, &[edge], false), self.subscriber(B, FAST, "small"));
        period_ms.step_by(250).for_each(|at_ms| self.at(at_ms, publisher, publish("small", 1, false, 0)));
        Bystanders { publisher, subscriber }
    }

    /// Runs the script until `end_ms`, and then the simulation's usual final checks.
    pub fn run(mut self, end_ms: u64) -> Outcome {
        let settings = Settings::default();
        let knobs = Knobs {
            receive_maximum: settings.receive_maximum,
            max_inflight_out: settings.max_inflight_out,
            topic_alias_max: settings.topic_alias_max,
            topic_alias_out_max: settings.topic_alias_out_max,
            out_high_water: settings.out_high_water,
            queue_messages: settings.queue_messages,
            queue_bytes: settings.queue_bytes,
            step_budget: settings.step_budget,
            store_deadline_ms: settings.store_deadline_ms,
            cursor_flush_ms: settings.cursor_flush_ms,
            stall_ms: settings.stall_ms,
            durability: 2,
            offline_messages: settings.offline.max_messages,
            offline_bytes: None,
            emqx_prefixes: false,
            offline_refuse_new: false,
            keep_qos0: false,
            share_absence_ms: settings.share_absence_ms,
            sys_interval_ms: settings.sys_interval_ms,
        };
        let world = WorldKnobs {
            net_delay_us: 100,
            chunk: 1 << 20,
            socket_buffer: 8 << 20,
            partial_write: 0,
            resets: 0,
            busy: 0,
            peer_delay_us: 50,
            store_delay_us: 1_000,
            sync_us: 0,
            auth_us: 0,
            keeps_unneeded: true,
            foreign: false,
        };
        let (partitions, clients) = (self.partitions, self.clients);
        self.ops.sort_by_key(|op| op.at_ms);
        let (report, measured) = run_measured(&Scenario {
            seed: 1,
            topology: Topology {
                nodes: 3,
                partitions,
                shards: 2,
                tenants: 2,
                one_shard: Vec::new(),
                clients,
            },
            knobs,
            world,
            ops: self.ops,
            faults: Vec::new(),
            calm_at_ms: end_ms,
            permissions: Vec::new(),
            limits: Vec::new(),
            quiet: false,
            joint: Some(JointKnobs { layout: Some(self.layout), ..self.store }),
        });
        Outcome { failure: report.failure, measured, problems: Vec::new() }
    }
}

/// The result of a script. It collects unmet expectations, so that a failure shows all of them.
#[must_use = "call `finish`"]
pub struct Outcome {
    failure: Option<Failure>,
    measured: Measurements,
    problems: Vec<String>,
}

impl Outcome {
    pub fn link(&self, edge: usize) -> LinkStats {
        self.measured.links[edge]
    }

    pub fn link_bytes(&self, edge: usize) -> u64 {
        self.link(edge).bytes_up + self.link(edge).bytes_down
    }

    pub fn bytes_written(&self) -> u64 {
        self.measured.bytes_written
    }

    pub fn published(&self, client: usize) -> impl Iterator<Item = &Publication> {
        self.measured.publications.iter().filter(move |publication| publication.client == client)
    }

    /// The reason code of each of a client's refused publishes.
    pub fn refusals(&self, publisher: usize) -> Vec<u8> {
        let refusal = |(_, fact): &(u64, Fact)| match *fact {
            Fact::PublishAcked { client, reason, .. } if client == publisher && reason >= 0x80 => {
                Some(reason)
            }
            _ => None,
        };
        self.measured.facts.iter().filter_map(refusal).collect()
    }

    /// When a client received each message, in ms of the script.
    pub fn deliveries_ms(&self, subscriber: usize) -> Vec<u64> {
        // The first fact is a CONNECT at time 0 of the script.
        let started = self.measured.facts.first().map_or(0, |(at, _)| *at);
        let is_delivery =
            |fact: &Fact| matches!(fact, Fact::Delivered(delivery) if delivery.client == subscriber);
        let deliveries = self.measured.facts.iter().filter(|(_, fact)| is_delivery(fact));
        deliveries.map(|(at, _)| (at - started) / 1000).collect()
    }

    pub fn expect(&mut self, holds: bool, problem: String) {
        self.problems.extend((!holds).then_some(problem));
    }

    pub fn expect_at_most(&mut self, what: &str, value: u64, limit: u64) {
        self.expect(value <= limit, format!("{what}: {value}, above {limit}"));
    }

    /// Expects a successful acknowledgement of each QoS 1 or 2 message of a client.
    pub fn expect_accepted(&mut self, publisher: usize) {
        let missing = self.published(publisher).filter(|p| p.qos > 0 && p.acked_at.is_none()).count();
        let refusals = self.refusals(publisher);
        let (refused, first) = (refusals.len(), refusals.first());
        let problem =
            format!("client {publisher}: {missing} not accepted, {refused} of them refused ({first:02x?})");
        self.expect(missing == 0, problem);
    }

    /// Expects a client to have received exactly `count` messages, the last of them by `deadline_ms`.
    pub fn expect_received(&mut self, subscriber: usize, count: usize, deadline_ms: u64) {
        let times = self.deliveries_ms(subscriber);
        self.expect(times.len() == count, format!("client {subscriber} received {} of {count}", times.len()));
        let last = times.last().copied().unwrap_or(0);
        self.expect_at_most(&format!("the last delivery to client {subscriber}, ms"), last, deadline_ms);
    }

    /// Expects all of tenant B's messages to be accepted and delivered, and 99% to be acknowledged within 2 s.
    pub fn expect_unaffected(&mut self, Bystanders { publisher, subscriber }: Bystanders) {
        self.expect_accepted(publisher);
        self.expect_received(subscriber, self.published(publisher).count(), u64::MAX);
        let latency = |publication: &Publication| Some((publication.acked_at? - publication.sent_at?) / 1000);
        let mut latencies = Vec::from_iter(self.published(publisher).filter_map(latency));
        latencies.sort_unstable();
        let p99 = latencies.get(latencies.len() * 99 / 100).copied().unwrap_or(0);
        self.expect_at_most("tenant B's p99, ms", p99, 2_000);
    }

    /// Panics if an expectation was not met, a link was reset, or an oracle found a violation.
    #[track_caller]
    pub fn finish(mut self, case: &str) {
        let resets = self.measured.links.iter().map(|link| u64::from(link.resets)).sum();
        self.expect_at_most("link resets", resets, 0);
        if let Some(Failure { oracle, how, .. }) = self.failure {
            self.problems.push(format!("the oracle \"{oracle}\" ended the run: {how:.300}"));
        }
        assert!(self.problems.is_empty(), "{case}:\n{}", self.problems.join("\n"));
    }
}
