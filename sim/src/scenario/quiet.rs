//! Quiet scenarios: nothing is lost or limited, and clients act in rounds that end long before the next one starts. In
//! a round, either all clients of a tenant publish, or all change their subscriptions, or one connects or disconnects.
//! Only one outcome is therefore correct, and the reference broker computes it.

use super::{
    ClientSpec, Fault, FilterSpec, Knobs, Op, Role, Scenario, TimedFault, TimedOp, Topology, WillSpec,
    WorldKnobs,
};
use crate::draw::{Draw, Stream};

/// Interval between rounds.
const ROUND_MS: u64 = 20_000;
/// The operations of a round start within this time.
const ROUND_JITTER_MS: u64 = 500;

const TOPICS: [&str; 12] =
    ["a", "a/b", "a/c", "a/b/c", "b/x", "b", "/a", "a//b", "a/", "$data/a", "s/1", "s/2"];
const FILTERS: [&str; 19] = [
    "a", "a/b", "a/+", "a/#", "#", "b/x", "+/x", "b/#", "+", "+/+", "/+", "/#", "a/+/b", "a//#", "$data/#",
    "$data/a", "+/a", "s/+", "a/b/#",
];
/// Filters for subscriptions made while other work is pending. A client uses each at most once.
const LATE_FILTERS: [&str; 8] = ["+/#", "a/+/#", "b/+", "+/b/#", "+/c", "s/+/#", "b/x/#", "a/c/#"];
const GROUPS: [&str; 2] = ["$share/g/s/#", "$share/h/s/1"];

/// The features that a run enables.
#[derive(Clone, Copy, Debug)]
struct Swarm {
    /// Use small queues, which send many messages through the log. QoS 0 is then not used, because it could be dropped.
    small: bool,
    retain: bool,
    expiry: bool,
    wills: bool,
    workers: bool,
    old_version: bool,
}

impl Swarm {
    fn qos(self, d: &mut Draw) -> u8 {
        (if self.small { d.range(1, 2) } else { d.below(3) }) as u8
    }
}

/// The state of a client while the rounds are generated.
struct ClientState {
    client: usize,
    online: bool,
    /// How many of `LATE_FILTERS` it has used.
    late_filters_used: usize,
    /// Its connection has a will.
    will: bool,
    /// Its session ends with its connection.
    ends_with_connection: bool,
}

impl ClientState {
    /// Returns a `Connect` operation and updates the state.
    fn connect(&mut self, d: &mut Draw, swarm: Swarm, spec: &ClientSpec, will: bool) -> Op {
        // It is unspecified whether a takeover resumes a session that would end with its connection, so start clean.
        let resume_is_unspecified = self.online && self.ends_with_connection;
        let clean = !spec.v5 && spec.expiry_secs == 0
            || resume_is_unspecified
            || spec.role == Role::Any && d.chance(10);
        let will = if will { self::will(d, swarm, spec) } else { None };
        (self.online, self.will) = (true, will.is_some());
        self.ends_with_connection = if spec.v5 { spec.expiry_secs == 0 } else { clean };
        Op::Connect { clean, will }
    }
}

/// Generates the quiet scenario of a seed.
#[must_use]
pub fn quiet(seed: u64, nodes: u16, shards: u16) -> Scenario {
    let d = &mut Draw::of(seed, Stream::Quiet);
    let swarm = Swarm {
        small: d.chance(40),
        retain: d.chance(60),
        expiry: d.chance(30),
        wills: d.chance(50),
        workers: d.chance(40),
        old_version: d.chance(50),
    };
    let tenants = d.range(1, 2) as u8;
    let clients: Vec<ClientSpec> = (0..tenants).flat_map(|tenant| clients(d, swarm, tenant)).collect();
    let rounds = d.range(6, 25);
    let (mut ops, mut faults) = (Vec::new(), Vec::new());
    for tenant in 0..tenants {
        let of_tenant = (0..clients.len()).filter(|client| clients[*client].tenant == tenant);
        let mut states: Vec<ClientState> = of_tenant
            .map(|client| ClientState {
                client,
                online: false,
                late_filters_used: 0,
                will: false,
                ends_with_connection: false,
            })
            .collect();
        for round in 0..rounds {
            let mut add = |d: &mut Draw, client: usize, op: Op| {
                ops.push(TimedOp { at_ms: round * ROUND_MS + d.below(ROUND_JITTER_MS), client, op });
            };
            match (round, d.below(10)) {
                (0, _) => states.iter_mut().for_each(|s| {
                    let op = s.connect(d, swarm, &clients[s.client], true);
                    add(d, s.client, op);
                }),
                (1, _) | (_, 0 | 1) => {
                    for state in states.iter().filter(|s| s.online) {
                        if let Some(op) = change_subscriptions(d, swarm, &clients[state.client], round == 1) {
                            add(d, state.client, op);
                        }
                    }
                }
                (_, 2..=6) => publish(d, swarm, &clients, &states, &mut add),
                _ => {
                    let at = d.below(states.len() as u64) as usize;
                    let state = &mut states[at];
                    let (client, spec, begin) = (state.client, &clients[state.client], round * ROUND_MS);
                    let late = (spec.role == Role::Any && d.chance(60))
                        .then(|| LATE_FILTERS.get(state.late_filters_used))
                        .flatten();
                    match late {
                        Some(late) if !state.online => {
                            state.late_filters_used += 1;
                            let connect = state.connect(d, swarm, spec, false);
                            subscribe_during_backlog(d, swarm, client, begin, (connect, late), &mut ops);
                        }
                        // Only MQTT 5 can subscribe without retained messages, whose delivery would be unpredictable
                        // here.
                        Some(late) if nodes > 1 && spec.v5 && !state.will && !state.ends_with_connection => {
                            state.late_filters_used += 1;
                            let fault = Fault::StandStill { client, ms: 1_800 };
                            faults.push(TimedFault { at_ms: begin, fault });
                            subscribe_on_stalled_node(client, begin, late, &mut ops);
                        }
                        Some(_) | None => {
                            let op = connect_or_disconnect(d, swarm, spec, state);
                            add(d, client, op);
                        }
                    }
                }
            }
        }
    }
    ops.sort_by_key(|op| op.at_ms);
    faults.sort_by_key(|fault| fault.at_ms);
    let shards = d.range(1, u64::from(shards.max(1))) as u16;
    let one_shard = (0..tenants).map(|_| d.chance(40)).collect();
    Scenario {
        seed,
        topology: Topology { nodes, partitions: 4, shards, tenants, one_shard, clients },
        knobs: Knobs { keep_qos0: Draw::of(seed, Stream::QuietKeepQos0).chance(30), ..knobs(d, swarm) },
        world: world(d),
        ops,
        faults,
        calm_at_ms: rounds * ROUND_MS,
        permissions: Vec::new(),
        limits: Vec::new(),
        quiet: true,
        joint: None,
    }
}

fn clients(d: &mut Draw, swarm: Swarm, tenant: u8) -> Vec<ClientSpec> {
    let mut clients: Vec<ClientSpec> = (0..d.range(2, 5)).map(|n| client(d, swarm, tenant, n)).collect();
    let workers = if swarm.workers { d.range(1, 3) } else { 0 };
    for n in 0..workers {
        let spec = client(d, swarm, tenant, n);
        clients.push(ClientSpec { name: format!("w{n}"), role: Role::Worker, expiry_secs: 100_000, ..spec });
    }
    clients
}

fn client(d: &mut Draw, swarm: Swarm, tenant: u8, n: u64) -> ClientSpec {
    let v5 = !(swarm.old_version && d.chance(50));
    // A session expires between two rounds, if at all.
    let expiries: &[u32] = if v5 { &[0, 50, 100_000, 100_000] } else { &[0, 604_800, 604_800] };
    ClientSpec {
        tenant,
        name: format!("c{n}"),
        v5,
        expiry_secs: *d.pick(expiries),
        receive_maximum: if v5 && swarm.small { d.range(1, 5) as u16 } else { 0 },
        alias_maximum: if v5 { d.below(4) as u16 } else { 0 },
        max_packet: 0,
        keep_alive: 0,
        role: Role::Any,
        reconnect_ms: 0,
        auth_steps: 0,
    }
}

fn will(d: &mut Draw, swarm: Swarm, spec: &ClientSpec) -> Option<WillSpec> {
    (swarm.wills && spec.role == Role::Any && d.chance(60)).then(|| WillSpec {
        qos: d.below(3) as u8,
        retain: swarm.retain && d.chance(30),
        delay_secs: if d.chance(40) { d.range(1, 5) as u32 } else { 0 },
    })
}

/// Either opens a new connection or ends the current one.
fn connect_or_disconnect(d: &mut Draw, swarm: Swarm, spec: &ClientSpec, state: &mut ClientState) -> Op {
    let op = match d.below(5) {
        0 => Op::Cut,
        1 | 2 => Op::Disconnect { with_will: d.chance(30) },
        _ => return state.connect(d, swarm, spec, true),
    };
    if !state.online {
        return state.connect(d, swarm, spec, true);
    }
    state.online = false;
    op
}

/// A client reconnects and adds a subscription while its backlog is still being delivered. For the new filter it must
/// get only later messages, not older ones from the log.
fn subscribe_during_backlog(
    d: &mut Draw,
    swarm: Swarm,
    client: usize,
    at_ms: u64,
    (connect, late): (Op, &str),
    ops: &mut Vec<TimedOp>,
) {
    let filter = FilterSpec { retain_handling: 2, ..filter(d, swarm, late.to_owned()) };
    let subscribe = Op::Subscribe { filters: vec![filter], id: d.range(1, 300) as u32 };
    for (after, op) in [(0, Op::StopAcking { ms: 2_000 }), (10, connect), (1_000, subscribe)] {
        ops.push(TimedOp { at_ms: at_ms + after, client, op });
    }
}

/// A client sends SUBSCRIBE to a stalled node, moves to another node and unsubscribes there. When the first node
/// resumes, it must not store the subscription: it no longer owns the session, and the next owner would load it.
fn subscribe_on_stalled_node(client: usize, at_ms: u64, late: &str, ops: &mut Vec<TimedOp>) {
    let filter =
        FilterSpec { filter: late.to_owned(), qos: 1, no_local: false, rap: false, retain_handling: 2 };
    let subscribe = Op::Subscribe { filters: vec![filter], id: 0 };
    let connect = || Op::Connect { clean: false, will: None };
    let unsubscribe = || Op::Unsubscribe { filters: vec![late.to_owned()] };
    let steps = [
        (100, subscribe),
        (200, connect()),
        (1_500, unsubscribe()),
        // Repeat it, because the client had to wait if it reconnected to the stalled node.
        (4_000, unsubscribe()),
        (5_000, connect()),
    ];
    ops.extend(steps.map(|(after, op)| TimedOp { at_ms: at_ms + after, client, op }));
}

/// A random SUBSCRIBE or UNSUBSCRIBE for a client, or nothing.
fn change_subscriptions(d: &mut Draw, swarm: Swarm, spec: &ClientSpec, first: bool) -> Option<Op> {
    if spec.role == Role::Worker {
        let name = spec.name.bytes().map(usize::from).sum::<usize>();
        let filter = GROUPS[name % 2].to_owned();
        let filters = vec![FilterSpec { filter, qos: 2, no_local: false, rap: false, retain_handling: 0 }];
        return first.then_some(Op::Subscribe { filters, id: 0 });
    }
    if !first && d.chance(30) {
        return None;
    }
    if !first && d.chance(35) {
        return Some(Op::Unsubscribe { filters: vec![(*d.pick(&FILTERS)).to_owned()] });
    }
    let mut filters: Vec<FilterSpec> = Vec::new();
    for _ in 0..d.range(1, 4) {
        let filter = (*d.pick(&FILTERS)).to_owned();
        if filters.iter().all(|f| f.filter != filter) {
            filters.push(self::filter(d, swarm, filter));
        }
    }
    if d.chance(15) {
        // Enough filters that the broker no longer searches them linearly.
        filters.extend((0..40).map(|n| self::filter(d, swarm, format!("many/{n}"))));
    }
    Some(Op::Subscribe { filters, id: if d.chance(50) { d.range(1, 300) as u32 } else { 0 } })
}

fn filter(d: &mut Draw, swarm: Swarm, filter: String) -> FilterSpec {
    FilterSpec {
        filter,
        qos: swarm.qos(d),
        no_local: d.chance(15),
        rap: d.chance(30),
        retain_handling: d.below(3) as u8,
    }
}

/// Adds publishes for the connected clients. No two clients write the same retained topic in a round.
fn publish(
    d: &mut Draw,
    swarm: Swarm,
    clients: &[ClientSpec],
    states: &[ClientState],
    add: &mut impl FnMut(&mut Draw, usize, Op),
) {
    let mut written: Vec<(&str, usize)> = Vec::new();
    for state in states.iter().filter(|s| s.online && clients[s.client].role == Role::Any) {
        for _ in 0..d.below(4) {
            let topic = *d.pick(&TOPICS);
            let retained_by_other =
                written.iter().any(|(of, client)| *of == topic && *client != state.client);
            let retain = swarm.retain && !topic.starts_with('$') && !retained_by_other && d.chance(40);
            if retain {
                written.push((topic, state.client));
            }
            let op = Op::Publish {
                topic: topic.to_owned(),
                qos: swarm.qos(d),
                retain,
                // A message expires between two rounds.
                expiry_secs: if swarm.expiry && d.chance(40) { *d.pick(&[10, 30, 50]) } else { 0 },
                pad: d.below(60) as usize,
                alias: d.chance(30),
                count: if d.chance(30) { d.range(2, 20) } else { 1 } as u32,
                clear: retain && d.chance(20),
            };
            add(d, state.client, op);
        }
    }
}

fn knobs(d: &mut Draw, swarm: Swarm) -> Knobs {
    let small = |d: &mut Draw, small_values: &[u64], default: u64| {
        if swarm.small && d.chance(70) { *d.pick(small_values) } else { default }
    };
    Knobs {
        receive_maximum: *d.pick(&[1, 5, 64]),
        max_inflight_out: small(d, &[1, 2, 4], 64) as u16,
        topic_alias_max: d.range(0, 5) as u16,
        topic_alias_out_max: d.range(0, 5) as u16,
        out_high_water: small(d, &[128, 512], 256 * 1024) as usize,
        queue_messages: small(d, &[1, 2, 4, 8], 1000) as usize,
        queue_bytes: small(d, &[200, 1000], 1024 * 1024) as usize,
        step_budget: *d.pick(&[1, 8, 4096]),
        store_deadline_ms: 15_000,
        cursor_flush_ms: *d.pick(&[50, 200, 1_000]),
        stall_ms: 30_000,
        durability: d.below(3) as u8,
        offline_messages: 10_000,
        offline_bytes: None,
        emqx_prefixes: false,
        share_absence_ms: *d.pick(&[500, 2_000, 30_000]),
        offline_refuse_new: false,
        keep_qos0: false,
        sys_interval_ms: 0,
    }
}

fn world(d: &mut Draw) -> WorldKnobs {
    WorldKnobs {
        net_delay_us: *d.pick(&[10, 1_000, 20_000]),
        chunk: *d.pick(&[7, 64, 1_000, 65_536]),
        socket_buffer: *d.pick(&[500, 4_096, 65_536]),
        partial_write: *d.pick(&[0, 10, 80]),
        peer_delay_us: *d.pick(&[0, 50, 2_000, 20_000]),
        store_delay_us: *d.pick(&[10, 500, 10_000]),
        sync_us: *d.pick(&[10, 2_000, 20_000]),
        auth_us: *d.pick(&[0, 1_000]),
        keeps_unneeded: d.chance(50),
        foreign: d.chance(50),
        resets: 0,
        busy: 0,
    }
}
