//! Quiet scenarios: nothing fails, nothing is limited, and clients act in rounds that are over long before the next begins.
//! In a round, the clients of a tenant all publish, or all change their subscriptions, or one of them comes or goes. So
//! it is certain what each of them has to get, and the reference broker says it.

use super::{
    ClientSpec, Fault, FilterSpec, Knobs, Op, Role, Scenario, TimedFault, TimedOp, Topology, WillSpec,
    WorldKnobs,
};
use crate::draw::{Draw, Stream};

/// From one round to the next, ms.
const ROUND: u64 = 20_000;
/// In a round all begin within this time, ms.
const TOGETHER: u64 = 500;

const TOPICS: [&str; 12] =
    ["a", "a/b", "a/c", "a/b/c", "b/x", "b", "/a", "a//b", "a/", "$data/a", "s/1", "s/2"];
const FILTERS: [&str; 19] = [
    "a", "a/b", "a/+", "a/#", "#", "b/x", "+/x", "b/#", "+", "+/+", "/+", "/#", "a/+/b", "a//#", "$data/#",
    "$data/a", "+/a", "s/+", "a/b/#",
];
/// For subscriptions that are made while something waits, each once for a client.
const LATE: [&str; 8] = ["+/#", "a/+/#", "b/+", "+/b/#", "+/c", "s/+/#", "b/x/#", "a/c/#"];
const GROUPS: [&str; 2] = ["$share/g/s/#", "$share/h/s/1"];

/// What a run has.
#[derive(Clone, Copy, Debug)]
struct Swarm {
    /// Small bounds send much through the log. QoS 0 would be dropped there.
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

/// A client as the rounds know it.
struct Guest {
    client: usize,
    online: bool,
    /// How many of `LATE` it has used.
    late: usize,
    /// Its connection has a will.
    will: bool,
    /// Its session ends with its connection.
    brief: bool,
}

impl Guest {
    /// It connects.
    fn connect(&mut self, d: &mut Draw, swarm: Swarm, spec: &ClientSpec, will: bool) -> Op {
        // Whether a session goes on that ends with the connection it is taken from, nobody says.
        let undecided = self.online && self.brief;
        let clean = !spec.v5 && spec.expiry_secs == 0 || undecided || spec.role == Role::Any && d.chance(10);
        let will = if will { self::will(d, swarm, spec) } else { None };
        (self.online, self.will) = (true, will.is_some());
        self.brief = if spec.v5 { spec.expiry_secs == 0 } else { clean };
        Op::Connect { clean, will }
    }
}

/// The quiet scenario of a seed.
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
        let mut guests: Vec<Guest> = of_tenant
            .map(|client| Guest { client, online: false, late: 0, will: false, brief: false })
            .collect();
        for round in 0..rounds {
            let mut add = |d: &mut Draw, client: usize, op: Op| {
                ops.push(TimedOp { at_ms: round * ROUND + d.below(TOGETHER), client, op });
            };
            match (round, d.below(10)) {
                (0, _) => guests.iter_mut().for_each(|g| {
                    let op = g.connect(d, swarm, &clients[g.client], true);
                    add(d, g.client, op);
                }),
                (1, _) | (_, 0 | 1) => {
                    for guest in guests.iter().filter(|g| g.online) {
                        if let Some(op) = change(d, swarm, &clients[guest.client], round == 1) {
                            add(d, guest.client, op);
                        }
                    }
                }
                (_, 2..=6) => publish(d, swarm, &clients, &guests, &mut add),
                _ => {
                    let at = d.below(guests.len() as u64) as usize;
                    let guest = &mut guests[at];
                    let (client, spec, begin) = (guest.client, &clients[guest.client], round * ROUND);
                    let late =
                        (spec.role == Role::Any && d.chance(60)).then(|| LATE.get(guest.late)).flatten();
                    match late {
                        Some(late) if !guest.online => {
                            guest.late += 1;
                            let connect = guest.connect(d, swarm, spec, false);
                            return_late(d, swarm, client, begin, (connect, late), &mut ops);
                        }
                        // Only with MQTT 5 can it do without the retained messages, whose coming nobody can tell.
                        Some(late) if nodes > 1 && spec.v5 && !guest.will && !guest.brief => {
                            guest.late += 1;
                            let fault = Fault::StandStill { client, ms: 1_800 };
                            faults.push(TimedFault { at_ms: begin, fault });
                            leave_still(client, begin, late, &mut ops);
                        }
                        Some(_) | None => {
                            let op = come_or_go(d, swarm, spec, guest);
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
        calm_at_ms: rounds * ROUND,
        rights: Vec::new(),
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
    // Over between two rounds, if at all.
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

/// Another connection, or the end of the one that is there.
fn come_or_go(d: &mut Draw, swarm: Swarm, spec: &ClientSpec, guest: &mut Guest) -> Op {
    let op = match d.below(5) {
        0 => Op::Cut,
        1 | 2 => Op::Disconnect { with_will: d.chance(30) },
        _ => return guest.connect(d, swarm, spec, true),
    };
    if !guest.online {
        return guest.connect(d, swarm, spec, true);
    }
    guest.online = false;
    op
}

/// A client comes back, and while it is slow to take what has waited for it, it subscribes to more: of that it gets what is
/// published from then on, and not what the log has from before.
fn return_late(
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

/// A client sends SUBSCRIBE to a node that stands still, goes to another, and takes it back there. Once the first node goes
/// on, it must not write for a session that is not its own any more, which the session's next node would read.
fn leave_still(client: usize, at_ms: u64, late: &str, ops: &mut Vec<TimedOp>) {
    let filter =
        FilterSpec { filter: late.to_owned(), qos: 1, no_local: false, rap: false, retain_handling: 2 };
    let subscribe = Op::Subscribe { filters: vec![filter], id: 0 };
    let connect = || Op::Connect { clean: false, will: None };
    let unsubscribe = || Op::Unsubscribe { filters: vec![late.to_owned()] };
    let steps = [
        (100, subscribe),
        (200, connect()),
        (1_500, unsubscribe()),
        // If it came to the same node again, it had to wait.
        (4_000, unsubscribe()),
        (5_000, connect()),
    ];
    ops.extend(steps.map(|(after, op)| TimedOp { at_ms: at_ms + after, client, op }));
}

/// What a client does about its subscriptions, if anything.
fn change(d: &mut Draw, swarm: Swarm, spec: &ClientSpec, first: bool) -> Option<Op> {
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
        // So many that they are no longer looked at one by one.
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

/// Who is there publishes. No two of them write the same retained message.
fn publish(
    d: &mut Draw,
    swarm: Swarm,
    clients: &[ClientSpec],
    guests: &[Guest],
    add: &mut impl FnMut(&mut Draw, usize, Op),
) {
    let mut written: Vec<(&str, usize)> = Vec::new();
    for guest in guests.iter().filter(|g| g.online && clients[g.client].role == Role::Any) {
        for _ in 0..d.below(4) {
            let topic = *d.pick(&TOPICS);
            let others = written.iter().any(|(of, client)| *of == topic && *client != guest.client);
            let retain = swarm.retain && !topic.starts_with('$') && !others && d.chance(40);
            if retain {
                written.push((topic, guest.client));
            }
            let op = Op::Publish {
                topic: topic.to_owned(),
                qos: swarm.qos(d),
                retain,
                // Over between two rounds.
                expiry_secs: if swarm.expiry && d.chance(40) { *d.pick(&[10, 30, 50]) } else { 0 },
                pad: d.below(60) as usize,
                alias: d.chance(30),
                count: if d.chance(30) { d.range(2, 20) } else { 1 } as u32,
                clear: retain && d.chance(20),
            };
            add(d, guest.client, op);
        }
    }
}

fn knobs(d: &mut Draw, swarm: Swarm) -> Knobs {
    let small = |d: &mut Draw, little: &[u64], usual: u64| {
        if swarm.small && d.chance(70) { *d.pick(little) } else { usual }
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
        gate_deadline_ms: 15_000,
        cursor_flush_ms: *d.pick(&[50, 200, 1_000]),
        stall_ms: 30_000,
        durability: d.below(3) as u8,
        offline_messages: 10_000,
        share_strategy: d.below(5) as u8,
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
