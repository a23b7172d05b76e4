//! Scenarios with declared groups and a stream. Members and readers come, stall and go while publishers send and nodes fail.
//!
//! A scenario declares them by convention: the groups through the client IDs of their anchors, and the stream through a
//! `$since` subscription.

use super::quiet::quiet;
use super::{
    ClientSpec, Fault, FilterSpec, JointKnobs, Moment, Op, Role, Scenario, TimedFault, TimedOp, joint,
};
use crate::draw::Draw;
use mast_core::declared::{GroupPolicy, OrderKey, StreamPolicy, anchor_id, is_anchor};
use mast_core::policy::{History, TenantPolicy};

/// The filter of every group and of the stream.
pub(crate) const FILTER: &str = "k/#";
pub(crate) const KEEP_MS: u64 = 86_400_000;
const GROUPS: [&str; 5] = ["by-topic", "by-publisher", "by-level", "single-active", "unordered"];
const PUBLISHERS: usize = 3;
const CONNECT_MS: u64 = 3_000;
/// By then, the anchors have subscribed and the store knows the stream.
pub(super) const START_MS: u64 = 8_000;
/// The time from the last publish to the end of the fault phase.
pub(super) const TAIL_MS: u64 = 16_000;

/// The policy of a declared group in these scenarios.
pub(crate) fn policy_of(name: &str) -> Option<GroupPolicy> {
    let mut policy = GroupPolicy::new(FILTER);
    policy.ack_timeout_ms = 3_000;
    match GROUPS.iter().position(|group| *group == name)? {
        0 => policy.order = OrderKey::Topic,
        1 => policy.order = OrderKey::Publisher,
        2 => policy.order = OrderKey::Level(2),
        3 => policy.single_active = true,
        _ => {}
    }
    Some(policy)
}

impl Scenario {
    pub(crate) fn has_stream(&self) -> bool {
        self.ops.iter().any(|timed| {
            matches!(&timed.op, Op::Subscribe { filters, .. } if filters.iter().any(|spec| spec.filter.starts_with("$since/")))
        })
    }

    /// The names of the declared groups.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &'static str> {
        GROUPS
            .into_iter()
            .filter(|name| self.topology.clients.iter().any(|spec| spec.name == anchor_id(name)))
    }

    /// Adds the groups and the stream of tenant 0.
    pub(crate) fn declare(&self, policy: &mut TenantPolicy) {
        for name in self.groups() {
            policy_of(name).into_iter().for_each(|group| policy.declare_group(name, group));
        }
        if self.has_stream() {
            policy.declare_stream(StreamPolicy::new(FILTER, KEEP_MS), History::default());
        }
    }
}

pub(super) struct Script {
    pub draw: Draw,
    pub clients: Vec<ClientSpec>,
    pub ops: Vec<TimedOp>,
    pub end_ms: u64,
}

impl Script {
    pub fn add(&mut self, at_ms: u64, client: usize, op: Op) {
        self.ops.push(TimedOp { at_ms, client, op });
    }

    pub fn any_time(&mut self) -> u64 {
        self.draw.range(START_MS, self.end_ms)
    }

    /// Adds a client that connects at the start.
    pub fn client(&mut self, name: String, role: Role, is_persistent: bool) -> usize {
        let v5 = self.draw.chance(75) || is_anchor(&name);
        self.clients.push(ClientSpec {
            tenant: 0,
            name,
            v5,
            expiry_secs: if is_persistent { 100_000 } else { 0 },
            receive_maximum: if v5 { *self.draw.pick(&[1, 2, 5, 20]) } else { 0 },
            alias_maximum: 0,
            max_packet: 0,
            keep_alive: 10,
            role,
            reconnect_ms: *self.draw.pick(&[100, 1_000, 5_000]),
            auth_steps: 0,
        });
        self.add(CONNECT_MS, self.clients.len() - 1, Op::Connect { clean: !is_persistent, will: None });
        self.clients.len() - 1
    }

    pub fn subscribe(&mut self, at_ms: u64, client: usize, filter: &str, qos: u8) {
        let filters = vec![FilterSpec {
            filter: filter.to_owned(),
            qos,
            no_local: false,
            rap: false,
            retain_handling: 0,
        }];
        self.add(at_ms, client, Op::Subscribe { filters, id: 0 });
    }

    /// The client subscribes at some time. It then stalls, loses its connection and subscribes again.
    fn receiver(&mut self, client: usize, filter: &str) {
        let (from, qos) = (self.any_time(), self.draw.range(1, 2) as u8);
        self.subscribe(from, client, filter, qos);
        for _ in 0..self.draw.below(6) {
            let (at_ms, ms) = (self.draw.range(from, self.end_ms), self.draw.range(100, 6_000));
            match self.draw.below(8) {
                0 | 1 => self.add(at_ms, client, Op::StopAcking { ms }),
                2 => self.add(at_ms, client, Op::StopReading { ms }),
                3 | 4 => self.add(at_ms, client, Op::Cut),
                5 => self.add(at_ms, client, Op::Vanish),
                _ => self.subscribe(at_ms, client, filter, qos),
            }
        }
    }

    fn group(&mut self, name: &str) {
        let filter = format!("$share/{name}/{FILTER}");
        let anchor = self.client(anchor_id(name), Role::Worker, true);
        self.subscribe(CONNECT_MS + 2_000, anchor, &filter, 1);
        for member in 0..self.draw.range(2, 4) {
            // The first one certainly remains, so the backlog can drain.
            let is_persistent = member == 0 || self.draw.chance(60);
            let client = self.client(format!("{name}-{member}"), Role::Worker, is_persistent);
            self.receiver(client, &filter);
            if member == 0 {
                self.subscribe(self.end_ms + 15_000, client, &filter, 1);
            }
        }
    }

    fn reader(&mut self, number: u64) {
        let start = if self.draw.chance(50) {
            "earliest".to_owned()
        } else {
            format!("{}ms", self.draw.below(10_000))
        };
        let filter = format!("$since/{start}/{}", self.draw.pick(&[FILTER, "k/d1/#", "k/+/a"]));
        let is_persistent = self.draw.chance(80);
        let client = self.client(format!("reader-{number}"), Role::Any, is_persistent);
        self.receiver(client, &filter);
    }

    pub fn publisher(&mut self, number: usize) {
        let (client, qos) =
            (self.client(format!("publisher-{number}"), Role::Any, true), self.draw.range(1, 2) as u8);
        for _ in 0..self.draw.range(10, 30) {
            let topic = format!("k/d{}/{}", self.draw.below(4), self.draw.pick(&["a", "b"]));
            let (at_ms, count) = (self.any_time(), self.draw.range(1, 6) as u32);
            self.add(
                at_ms,
                client,
                Op::Publish {
                    topic,
                    qos,
                    retain: false,
                    expiry_secs: 0,
                    pad: 0,
                    alias: false,
                    count,
                    clear: false,
                },
            );
        }
    }
}

/// Generates the scenario of a seed. It reuses the delays and settings of the seed's quiet scenario.
#[must_use]
pub fn declared(seed: u64, nodes: u16, shards: u16) -> Scenario {
    let (mut scenario, mut draw) = (quiet(seed, nodes, shards), Draw::new(seed, 0x6465_636c));
    let end_ms = START_MS + draw.range(4_000, 20_000);
    let mut script = Script { draw, clients: Vec::new(), ops: Vec::new(), end_ms };
    let first = script.draw.below(GROUPS.len() as u64) as usize;
    for name in GROUPS.iter().cycle().skip(first).take(2) {
        script.group(name);
    }
    (0..script.draw.range(1, 3)).for_each(|number| script.reader(number));
    (0..PUBLISHERS).for_each(|number| script.publisher(number));
    let mut faults = Vec::new();
    for _ in 0..script.draw.below(3) {
        let (at_ms, draw) = (script.any_time(), &mut script.draw);
        let down_ms = if nodes > 1 { draw.range(100, 12_000) } else { 100 };
        faults.push(TimedFault {
            at_ms,
            fault: Fault::Crash { power: draw.chance(50), down_ms, moment: Moment::Any },
        });
    }
    faults.sort_by_key(|fault| fault.at_ms);
    script.ops.sort_by_key(|op| op.at_ms);
    scenario.topology.clients = script.clients;
    scenario.knobs.durability = 2;
    scenario.knobs.queue_messages = *script.draw.pick(&[4, 16, 1_000]);
    // The model store has no retention rules.
    scenario.world.keeps_unneeded = true;
    Scenario { ops: script.ops, faults, calm_at_ms: end_ms + TAIL_MS, quiet: false, ..scenario }
}

/// Like [`declared`] on the real cluster store, with its faults.
#[must_use]
pub fn declared_joint(seed: u64, shards: u16) -> Scenario {
    let (mut scenario, draw) = (declared(seed, 3, shards), &mut Draw::new(seed, 0x6465_636a));
    let knobs = JointKnobs {
        trim_interval_ms: *draw.pick(&[500, 2_000, 5_000]),
        ring_bytes: *draw.pick(&[0, 4 << 10, 1 << 20]),
        telemetry: if draw.chance(30) { vec![FILTER.to_owned()] } else { Vec::new() },
        link_delay_us: *draw.pick(&[0, 1_000]),
        replica_lag_us: *draw.pick(&[0, 5_000, 100_000]),
        core_janitor: draw.chance(50),
        ..JointKnobs::default()
    };
    scenario.topology.partitions = *draw.pick(&[1, 2, 4]);
    scenario.world.store_delay_us = scenario.world.store_delay_us.min(20_000);
    joint::add_faults(&mut scenario, draw);
    // A group exists only once its anchor has subscribed.
    scenario.faults.retain(|fault| fault.at_ms >= START_MS);
    scenario.faults.sort_by_key(|fault| fault.at_ms);
    Scenario { joint: Some(knobs), ..scenario }
}
