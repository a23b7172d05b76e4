//! Scenarios of the joint simulation: a cluster scenario, plus settings and faults of the real store.

use super::generate::{Swarm, generate_with_tenant_deletion};
use super::new_groups::new_groups;
use super::{ClientSpec, Fault, FilterSpec, Op, Role, Scenario, TimedFault, TimedOp, cluster};
use crate::draw::{Draw, Stream};
use serde::{Deserialize, Serialize};

const NODES: u16 = 3;
/// No run has this much uptime, even with its clock steps.
const UNREACHABLE_AGE_MS: u64 = 24 * 3_600_000;
/// One seed in this many runs the scenario in which a node dies right after shared subscriptions were acknowledged.
const NEW_GROUPS_EVERY: u64 = 10;

/// Settings of the real cluster store and of its surroundings. The default has no limit that a scenario can reach.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct JointKnobs {
    /// `cluster.trim_interval`.
    pub trim_interval_ms: u64,
    /// `cluster.max_bytes`.
    pub max_bytes: u64,
    /// The limit on each tenant's stored messages.
    pub tenant_bytes: u64,
    /// `offline.max_age`.
    pub max_age_ms: u64,
    /// The recent messages that an edge keeps in memory.
    pub ring_bytes: usize,
    /// `cluster.telemetry`: the filters whose messages are stored in packs.
    pub telemetry: Vec<String>,
    /// The one-way delay of a healthy link.
    pub link_delay_us: u64,
    /// How far a replica may lag.
    pub replica_lag_us: u64,
    /// The tenant that [`Fault::EndTenant`] deletes. The next tenant is the last, and is then created under the same name.
    pub recreated_tenant: Option<u8>,
    /// Set in scripted scenarios. Its links replace `link_delay_us`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub layout: Option<super::Layout>,
    /// A core node trims the log. Otherwise an edge does, as with an external NATS.
    pub core_janitor: bool,
}

impl JointKnobs {
    /// Whether a tenant's own limit can delete queued messages. A full store never does.
    pub(crate) fn limits_queues(&self) -> bool {
        self.tenant_bytes < u64::MAX || self.max_age_ms < UNREACHABLE_AGE_MS
    }
}

impl Default for JointKnobs {
    fn default() -> JointKnobs {
        JointKnobs {
            trim_interval_ms: 3_000,
            max_bytes: 8 << 30,
            tenant_bytes: u64::MAX,
            max_age_ms: 30 * 24 * 3_600_000,
            ring_bytes: 1 << 20,
            telemetry: Vec::new(),
            link_delay_us: 0,
            replica_lag_us: 0,
            recreated_tenant: None,
            layout: None,
            core_janitor: false,
        }
    }
}

/// What happens to the link between an edge and the cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum LinkFault {
    /// Nothing passes, and everything arrives afterwards.
    Stall,
    /// Everything is lost.
    Disconnect,
    /// It has a long delay and little bandwidth.
    Slow {
        /// One way.
        delay_ms: u64,
        /// In each direction.
        kbit_per_sec: u64,
    },
}

/// The joint scenario of a seed, with at most `shards` shards on each of three edges.
#[must_use]
pub fn joint(seed: u64, shards: u16) -> Scenario {
    let draw = &mut Draw::of(seed, Stream::Joint);
    let mut knobs = JointKnobs {
        trim_interval_ms: *draw.pick(&[500, 2_000, 5_000]),
        ring_bytes: *draw.pick(&[0, 4 << 10, 1 << 20]),
        telemetry: if draw.chance(40) { vec!["a/#".to_owned(), "b/x".to_owned()] } else { Vec::new() },
        link_delay_us: *draw.pick(&[0, 0, 1_000, 10_000]),
        replica_lag_us: *draw.pick(&[0, 5_000, 100_000]),
        // Not drawn, so that the other choices of a seed stay the same.
        core_janitor: seed.count_ones() % 2 == 1,
        ..JointKnobs::default()
    };
    if seed % NEW_GROUPS_EVERY == NEW_GROUPS_EVERY - 1 {
        let knobs = JointKnobs { link_delay_us: 0, replica_lag_us: 0, ..knobs };
        return Scenario { joint: Some(knobs), ..new_groups(seed, NODES, shards) };
    }
    let (mut scenario, swarm) = generate_with_tenant_deletion(seed, shards);
    cluster::add_nodes(&mut scenario, NODES);
    scenario.topology.partitions = *draw.pick(&[1, 2, 4]);
    // A commit takes several requests, each of which waits this long.
    scenario.world.store_delay_us = scenario.world.store_delay_us.min(20_000);
    scenario.knobs.durability = 2;
    match draw.below(10) {
        0 | 1 => knobs.tenant_bytes = draw.range(500, 20_000),
        2 => knobs.max_bytes = draw.range(600, 1_500) << 10,
        3 => knobs.max_age_ms = draw.range(4_000, 20_000),
        _ => {}
    }
    knobs.recreated_tenant = recreate_tenant(&mut scenario, swarm, draw);
    add_faults(&mut scenario, draw);
    leave_while_receiving(&mut scenario, draw);
    match draw.below(20) {
        0..4 => move_while_publishing(&mut scenario, draw),
        4 => outlast_registration(&mut scenario, &mut knobs, draw),
        _ => {}
    }
    if knobs.max_bytes < 2 << 20 && draw.chance(40) {
        hoard_retained(&mut scenario, knobs.max_bytes);
    }
    scenario.ops.retain(|op| op.at_ms <= scenario.calm_at_ms);
    scenario.faults.retain(|fault| fault.at_ms <= scenario.calm_at_ms);
    scenario.ops.sort_by_key(|op| op.at_ms);
    scenario.faults.sort_by_key(|fault| fault.at_ms);
    Scenario { joint: Some(knobs), ..scenario }
}

pub(super) fn add_faults(scenario: &mut Scenario, draw: &mut Draw) {
    let mut add = |percent, draw: &mut Draw, fault: &dyn Fn(&mut Draw) -> Fault| {
        for _ in 0..if draw.chance(percent) { draw.range(1, 2) } else { 0 } {
            scenario
                .faults
                .push(TimedFault { at_ms: draw.range(1_500, scenario.calm_at_ms), fault: fault(draw) });
        }
    };
    let clients = scenario.topology.clients.len() as u64;
    add(30, draw, &|draw| Fault::ChangeLeaders { ms: draw.range(10, 3_000), server_fails: draw.chance(50) });
    add(15, draw, &|draw| Fault::LoseMessages { ms: draw.range(100, 5_000) });
    add(25, draw, &|draw| Fault::CrashJanitor {
        after_writes: draw.below(8) as u8,
        down_ms: draw.range(1, 12_000),
    });
    add(30, draw, &|draw| {
        let slow =
            LinkFault::Slow { delay_ms: draw.range(10, 150), kbit_per_sec: *draw.pick(&[250, 1_000, 4_000]) };
        let fault = *draw.pick(&[LinkFault::Stall, LinkFault::Disconnect, slow]);
        Fault::Link { client: draw.below(clients) as usize, ms: draw.range(100, 10_000), fault }
    });
    let partitions = scenario.topology.partitions;
    add(10, draw, &|_| Fault::AddPartitions { count: partitions + 1 });
}

/// If the scenario deletes a tenant, adds the one that gets its name. Returns the deleted tenant.
fn recreate_tenant(scenario: &mut Scenario, swarm: Swarm, draw: &mut Draw) -> Option<u8> {
    let (at_ms, tenant) = scenario.faults.iter().find_map(|timed| match timed.fault {
        Fault::EndTenant { tenant } => Some((timed.at_ms, tenant)),
        _ => None,
    })?;
    let clients = &mut scenario.topology.clients;
    let guests = Vec::from_iter((0..clients.len()).filter(|client| clients[*client].tenant == tenant));
    if draw.chance(60) {
        // A guest's last messages wait on an edge that misses the deletion, and are sent when it returns.
        let fault = *draw.pick(&[LinkFault::Stall, LinkFault::Disconnect]);
        let fault = Fault::Link { client: *draw.pick(&guests), ms: draw.range(6_000, 12_000), fault };
        scenario.faults.push(TimedFault { at_ms: at_ms - 40, fault });
    }
    scenario.calm_at_ms = scenario.calm_at_ms.max(at_ms + 12_000);
    scenario.topology.tenants += 1;
    let observer = clients.iter().find(|spec| spec.role == Role::Observer)?.clone();
    // They use the guests' client IDs, so they would find any session that the deletion left.
    for (name, role) in [("g0", Role::Any), ("g1", Role::Any), ("observer", Role::Observer)] {
        let spec = ClientSpec {
            tenant: tenant + 1,
            name: name.to_owned(),
            role,
            reconnect_ms: 300,
            ..observer.clone()
        };
        let client = clients.len();
        scenario.ops.push(TimedOp { at_ms, client, op: Op::Connect { clean: false, will: None } });
        for _ in 0..if role == Role::Any { 15 } else { 0 } {
            let op = if draw.chance(30) { Some(subscribe("#", 1)) } else { swarm.next(draw, &spec) };
            let at_ms = draw.range(at_ms, scenario.calm_at_ms);
            scenario.ops.extend(op.map(|op| TimedOp { at_ms, client, op }));
        }
        clients.push(spec);
    }
    Some(tenant)
}

fn subscribe(filter: &str, qos: u8) -> Op {
    let filter =
        FilterSpec { filter: filter.to_owned(), qos, no_local: false, rap: false, retain_handling: 0 };
    Op::Subscribe { filters: vec![filter], id: 0 }
}

fn publish(topic: &str, qos: u8, count: u32, pad: usize) -> Op {
    Op::Publish {
        topic: topic.to_owned(),
        qos,
        retain: false,
        expiry_secs: 0,
        pad,
        alias: false,
        count,
        clear: false,
    }
}

/// Adds a persistent MQTT 5 client of tenant 0 that does only what it is told.
fn add_client(scenario: &mut Scenario, name: &str) -> usize {
    let clients = &mut scenario.topology.clients;
    let observer =
        clients.iter().find(|spec| spec.role == Role::Observer).expect("every tenant has one").clone();
    clients.push(ClientSpec { name: name.to_owned(), role: Role::Any, reconnect_ms: 0, ..observer });
    clients.len() - 1
}

fn add_ops(scenario: &mut Scenario, steps: impl IntoIterator<Item = (u64, usize, Op)>) {
    scenario.ops.extend(steps.into_iter().map(|(at_ms, client, op)| TimedOp { at_ms, client, op }));
}

const fn connect() -> Op {
    Op::Connect { clean: false, will: None }
}

/// A client goes offline with unacknowledged messages. More arrive, the log is trimmed, and it resumes on any edge.
fn leave_while_receiving(scenario: &mut Scenario, draw: &mut Draw) {
    if !draw.chance(50) {
        return;
    }
    let [receiver, publisher] = ["away", "feeder"].map(|name| add_client(scenario, name));
    let (at_ms, qos) = (draw.range(2_000, scenario.calm_at_ms - 1_500), draw.range(1, 2) as u8);
    let steps = [
        (0, receiver, connect()),
        (0, publisher, connect()),
        (1_000, receiver, subscribe("s/away", qos)),
        (at_ms, receiver, Op::StopReading { ms: 2_000 }),
        (at_ms, publisher, publish("s/away", qos, 3, 0)),
        (at_ms + 1_200, receiver, Op::Cut),
        (at_ms + 1_400, publisher, publish("s/away", qos, 20, 200)),
    ];
    add_ops(scenario, steps);
}

/// An edge is cut off while clients have QoS 2 publishes pending there. They move to other edges, and faults end soon after, so
/// no later commit hides a fault that the edge fails to clear.
fn move_while_publishing(scenario: &mut Scenario, draw: &mut Draw) {
    let (client, cut_at) = (add_client(scenario, "mover"), scenario.calm_at_ms);
    let fault =
        Fault::Link { client, ms: 6_000, fault: *draw.pick(&[LinkFault::Stall, LinkFault::Disconnect]) };
    scenario.faults.push(TimedFault { at_ms: cut_at, fault });
    let steps = [
        (cut_at - 2_000, client, connect()),
        (cut_at + 10, client, publish("b/moved", 2, 1, 0)),
        (cut_at + 1_000, client, connect()),
    ];
    add_ops(scenario, steps);
    scenario.calm_at_ms = cut_at + 6_000;
}

/// The client ID of the publisher in [`hoard_retained`].
pub(crate) const HOARDER: &str = "hoarder";

/// A tenant retains more than the store can hold. Trimming cannot free that space, so its publishes are refused.
fn hoard_retained(scenario: &mut Scenario, max_bytes: u64) {
    const TOPICS: u64 = 24;
    let hoarder = add_client(scenario, HOARDER);
    add_ops(scenario, [(500, hoarder, connect())]);
    for n in 0..TOPICS {
        let mut op = publish(&format!("hoard/{n}"), 1, 1, (max_bytes / TOPICS) as usize);
        if let Op::Publish { retain, .. } = &mut op {
            *retain = true;
        }
        add_ops(scenario, [(1_500 + 50 * n, hoarder, op)]);
    }
    // The final subscribers must be able to receive all of it before the run ends.
    scenario.world.socket_buffer = scenario.world.socket_buffer.max(1 << 20);
}

/// An edge is cut off until the janitor trims a filling log without it.
fn outlast_registration(scenario: &mut Scenario, knobs: &mut JointKnobs, draw: &mut Draw) {
    let (publisher, cut_at) = (add_client(scenario, "filler"), scenario.calm_at_ms);
    let client = draw.below(publisher as u64) as usize;
    scenario.faults.push(TimedFault {
        at_ms: cut_at,
        fault: Fault::Link { client, ms: 50_000, fault: LinkFault::Disconnect },
    });
    knobs.max_bytes = 4 << 20;
    for at_ms in [cut_at + 2_000, cut_at + 12_000] {
        add_ops(
            scenario,
            [(at_ms, publisher, connect()), (at_ms + 2_000, publisher, publish("a/b", 1, 20, 10_000))],
        );
    }
    // Large messages through a tiny socket are millions of events.
    scenario.world.socket_buffer = scenario.world.socket_buffer.max(4_096);
    scenario.calm_at_ms = cut_at + 50_000;
}
