//! Fuzz target `session_script`: turns bytes into a scenario with MQTT 3.1.1 and 5 clients, a raw client that sends
//! arbitrary bytes, and node crashes. The simulator runs it and its oracles check it.

use super::build::Source;
use crate::scenario::{
    ClientSpec, Fault, FilterSpec, Knobs, Moment, Op, Role, Scenario, TimedFault, TimedOp, Topology,
    WillSpec, WorldKnobs,
};
use crate::world::run;
use mast_core::codec::{Connect, Packet, Property, PropsBuf, Version};

/// Maximum operations and faults in a script. Further input is ignored.
const MAX_OPS: usize = 48;
/// The tenant of the raw client.
const RAW_CLIENT_TENANT: u8 = 2;

const TOPICS: [&str; 8] = ["a", "a/b", "a/c", "a/b/c", "b/x", "b", "s/1", "s/2"];
const FILTERS: [&str; 8] = ["a", "a/b", "a/+", "a/#", "#", "+/x", "s/#", "$share/mixed/a/#"];
/// Pauses between operations, ms.
const PAUSES_MS: [u64; 8] = [0, 0, 1, 20, 100, 400, 2_000, 6_000];
const VERSIONS: [Version; 3] = [Version::V5, Version::V311, Version::V31];

/// Runs the scenario that `data` encodes.
///
/// # Panics
/// If an oracle fails. The message contains the scenario in the format of `mast-sim --replay`.
pub fn session_script(data: &[u8]) {
    let scenario = scenario_of(data);
    let Some(failure) = run(&scenario).failure else { return };
    let json = serde_json::to_string(&scenario).unwrap_or_default();
    let tail = failure.tail.join("\n");
    panic!("{}: {}\n{tail}\nscenario: {json}", failure.oracle, failure.how);
}

/// Decodes `data` into a scenario. Every input is valid.
#[must_use]
pub fn scenario_of(data: &[u8]) -> Scenario {
    let mut source = Source::new(data);
    let s = &mut source;
    let seed = u64::from(s.byte());
    let shards = 1 + u16::from(s.byte() % 3);
    let knobs = knobs(s);
    let world = world(s);
    let clients = clients(s);
    let (ops, faults, end) = script(s, &clients);
    Scenario {
        seed,
        topology: Topology { nodes: 1, partitions: 0, shards, tenants: 3, one_shard: Vec::new(), clients },
        knobs,
        world,
        ops,
        faults,
        calm_at_ms: end + 1_000,
        permissions: Vec::new(),
        limits: Vec::new(),
        quiet: false,
        joint: None,
    }
}

fn knobs(s: &mut Source<'_>) -> Knobs {
    let (windows, queues, rest) = (s.byte(), s.byte(), s.byte());
    let choose = |byte: u8, shift: u8, options: [u64; 4]| options[usize::from(byte >> shift) & 3];
    Knobs {
        receive_maximum: choose(windows, 0, [64, 1, 2, 10]) as u16,
        max_inflight_out: choose(windows, 2, [64, 1, 2, 10]) as u16,
        topic_alias_max: choose(windows, 4, [4, 0, 1, 2]) as u16,
        topic_alias_out_max: choose(windows, 6, [4, 0, 1, 2]) as u16,
        out_high_water: choose(queues, 0, [256 * 1024, 128, 512, 2048]) as usize,
        queue_messages: choose(queues, 2, [1000, 1, 2, 8]) as usize,
        queue_bytes: choose(queues, 4, [1024 * 1024, 200, 1000, 10_000]) as usize,
        step_budget: choose(queues, 6, [4096, 1, 2, 64]) as u32,
        store_deadline_ms: choose(rest, 0, [15_000, 2_000, 5_000, 5_000]),
        cursor_flush_ms: 200,
        stall_ms: 5_000,
        durability: choose(rest, 2, [2, 2, 1, 0]) as u8,
        offline_messages: choose(rest, 4, [10_000, 10_000, 1, 4]),
        offline_bytes: None,
        emqx_prefixes: false,
        share_absence_ms: 500,
        sys_interval_ms: 0,
        offline_refuse_new: rest >> 4 & 3 > 1 && windows & 1 == 1,
        keep_qos0: queues & 1 == 1,
    }
}

fn world(s: &mut Source<'_>) -> WorldKnobs {
    let (net, store) = (s.byte(), s.byte());
    let choose = |byte: u8, shift: u8, options: [u64; 4]| options[usize::from(byte >> shift) & 3];
    WorldKnobs {
        net_delay_us: choose(net, 0, [10, 1_000, 20_000, 200_000]),
        chunk: choose(net, 2, [65_536, 1, 7, 64]) as usize,
        socket_buffer: choose(net, 4, [65_536, 64, 500, 4_096]) as usize,
        partial_write: choose(net, 6, [0, 0, 10, 80]) as u8,
        resets: 0,
        busy: 0,
        peer_delay_us: choose(store, 0, [0, 50, 2_000, 50_000]),
        store_delay_us: choose(store, 2, [10, 500, 10_000, 100_000]),
        sync_us: choose(store, 4, [10, 2_000, 20_000, 300_000]),
        auth_us: choose(store, 6, [0, 0, 1_000, 50_000]),
        keeps_unneeded: false,
        foreign: true,
    }
}

/// The first tenant has three ordinary clients, an observer of wills and up to two shared group members. The second has
/// a client with the same ID as one of the first. The third has the raw client.
fn clients(s: &mut Source<'_>) -> Vec<ClientSpec> {
    let mut clients: Vec<ClientSpec> = ["c0", "c1", "c2"].iter().map(|name| client(s, 0, name)).collect();
    clients.push(client(s, 1, "c0"));
    let plain = |tenant, name: &str, role| ClientSpec {
        tenant,
        name: name.to_owned(),
        v5: true,
        expiry_secs: 100_000,
        receive_maximum: 0,
        alias_maximum: 0,
        max_packet: 0,
        keep_alive: 0,
        role,
        reconnect_ms: if role == Role::Stranger { 0 } else { 100 },
        auth_steps: 0,
    };
    clients.push(plain(RAW_CLIENT_TENANT, "stranger", Role::Stranger));
    clients.push(plain(0, "observer", Role::Observer));
    for worker in 0..s.byte() % 3 {
        clients.push(plain(0, &format!("w{worker}"), Role::Worker));
    }
    clients
}

fn client(s: &mut Source<'_>, tenant: u8, name: &str) -> ClientSpec {
    let (kind, limits) = (s.byte(), s.byte());
    let v5 = kind & 1 == 0;
    let expiry_secs = match kind >> 1 & 3 {
        0 | 1 => 7 * 24 * 3600,
        2 => 0,
        _ if v5 => 3,
        _ => 7 * 24 * 3600,
    };
    ClientSpec {
        tenant,
        name: name.to_owned(),
        v5,
        expiry_secs,
        receive_maximum: if v5 { u16::from(limits & 3) } else { 0 },
        alias_maximum: if v5 { u16::from(limits >> 2 & 3) } else { 0 },
        max_packet: if v5 && limits >> 4 & 7 == 1 { 120 } else { 0 },
        keep_alive: if limits >> 7 == 1 { 4 } else { 0 },
        role: Role::Any,
        reconnect_ms: if kind >> 3 & 1 == 1 { 50 } else { 0 },
        auth_steps: 0,
    }
}

/// Decodes the operations and faults. Also returns the time of the last one, ms.
fn script(s: &mut Source<'_>, clients: &[ClientSpec]) -> (Vec<TimedOp>, Vec<TimedFault>, u64) {
    let (mut ops, mut faults) = (initial_ops(clients), Vec::new());
    let initial_count = ops.len();
    let mut at_ms = 600;
    while !s.is_empty() && ops.len() + faults.len() < initial_count + MAX_OPS {
        let (selector, client_and_pause) = (s.byte(), s.byte());
        at_ms += PAUSES_MS[usize::from(client_and_pause >> 5)];
        let raw_client = clients.iter().position(|c| c.role == Role::Stranger).unwrap_or(0);
        let client = usize::from(client_and_pause & 31) % clients.len();
        let (client, op) = match selector % 16 {
            12 => {
                faults.push(TimedFault { at_ms, fault: fault(s) });
                continue;
            }
            13 | 14 => (raw_client, raw_bytes(s)),
            15 => (raw_client, raw_connect(s)),
            kind if client == raw_client => (raw_client, raw_client_op(s, kind)),
            kind => match clients[client].role {
                Role::Observer => continue,
                Role::Worker => (client, connection_op(s, kind, &clients[client])),
                Role::Any | Role::Stranger => (client, op(s, kind, &clients[client])),
            },
        };
        ops.push(TimedOp { at_ms, client, op });
    }
    ops.sort_by_key(|op| op.at_ms);
    (ops, faults, at_ms)
}

/// The initial operations: all clients except the raw one connect, and the observer and the group members subscribe.
fn initial_ops(clients: &[ClientSpec]) -> Vec<TimedOp> {
    let mut ops = Vec::new();
    for (client, spec) in clients.iter().enumerate() {
        let filter = match spec.role {
            Role::Stranger => continue,
            Role::Any => None,
            Role::Observer => Some(("will/#", 2)),
            Role::Worker => Some(("$share/g/s/#", 1 + spec.name.ends_with('1') as u8)),
        };
        let clean = !spec.v5 && spec.expiry_secs == 0;
        ops.push(TimedOp { at_ms: client as u64, client, op: Op::Connect { clean, will: None } });
        if let Some((filter, qos)) = filter {
            let filters = vec![FilterSpec {
                filter: filter.to_owned(),
                qos,
                no_local: false,
                rap: false,
                retain_handling: 2,
            }];
            ops.push(TimedOp { at_ms: 500, client, op: Op::Subscribe { filters, id: 0 } });
        }
    }
    ops
}

fn op(s: &mut Source<'_>, kind: u8, spec: &ClientSpec) -> Op {
    match kind {
        0..=3 => publish(s),
        4 | 5 => subscribe(s),
        6 => Op::Unsubscribe { filters: vec![s.pick(&FILTERS[..7]).to_owned()] },
        _ => connection_op(s, kind, spec),
    }
}

fn publish(s: &mut Source<'_>) -> Op {
    let (selector, options) = (s.byte(), s.byte());
    let retain = selector >> 5 & 1 == 1;
    Op::Publish {
        topic: TOPICS[usize::from(selector & 7)].to_owned(),
        qos: (selector >> 3 & 3) % 3,
        retain,
        expiry_secs: if selector >> 6 == 3 { 2 } else { 0 },
        pad: [0, 30, 200, 1_000][usize::from(options & 3)],
        alias: options >> 2 & 1 == 1,
        count: [1, 2, 4, 8][usize::from(options >> 3 & 3)],
        clear: retain && options >> 5 == 7,
    }
}

fn subscribe(s: &mut Source<'_>) -> Op {
    let (selector, options) = (s.byte(), s.byte());
    let filter = FILTERS[usize::from(selector & 7)];
    let spec = FilterSpec {
        filter: filter.to_owned(),
        qos: (selector >> 3 & 3) % 3,
        no_local: selector >> 5 & 1 == 1 && !filter.starts_with("$share"),
        rap: selector >> 6 & 1 == 1,
        retain_handling: options & 3,
    };
    let retain_handling = spec.retain_handling % 3;
    let mut filters = vec![FilterSpec { retain_handling, ..spec }];
    if options >> 2 & 1 == 1 && filter != "b/x" {
        filters.push(FilterSpec { filter: "b/x".to_owned(), ..filters[0].clone() });
    }
    Op::Subscribe { filters, id: u32::from(options >> 3) }
}

/// An operation that affects the connection, as opposed to publishing or subscribing.
fn connection_op(s: &mut Source<'_>, kind: u8, spec: &ClientSpec) -> Op {
    let options = s.byte();
    let ms = [50, 500, 3_000, 7_000][usize::from(options & 3)];
    match kind {
        7 if options >> 7 == 1 => Op::Ping,
        7 => Op::Disconnect { with_will: options & 1 == 1 },
        8 => Op::Cut,
        9 if options & 1 == 1 => Op::Vanish,
        9 => Op::Garbage { seed: u64::from(options) },
        10 if options >> 7 == 1 => Op::StopReading { ms },
        10 => Op::StopAcking { ms },
        _ => {
            let will = (options >> 1 & 1 == 1 && spec.role == Role::Any).then(|| WillSpec {
                qos: (options >> 2 & 3) % 3,
                retain: options >> 4 & 1 == 1,
                delay_secs: u32::from(options >> 5 & 1) * 3,
            });
            Op::Connect { clean: (!spec.v5 && spec.expiry_secs == 0) || options & 1 == 1, will }
        }
    }
}

fn fault(s: &mut Source<'_>) -> Fault {
    let options = s.byte();
    let ms = [10, 300, 2_000, 5_000][usize::from(options >> 3 & 3)];
    match options & 7 {
        0..=2 => {
            let moment =
                [Moment::Any, Moment::Commit, Moment::Watermark, Moment::Any][usize::from(options >> 6)];
            Fault::Crash { power: options >> 5 & 1 == 1, down_ms: ms, moment }
        }
        3 => Fault::StoreFull { ms },
        4 => Fault::StoreDown { ms },
        5 => Fault::StoreSilent { ms },
        _ => Fault::SlowSync { ms },
    }
}

/// Makes the raw client send arbitrary bytes, or a valid packet of any type.
fn raw_bytes(s: &mut Source<'_>) -> Op {
    let options = s.byte();
    let bytes = if options & 1 == 1 {
        let mut bytes = Vec::new();
        let version = VERSIONS[usize::from(options >> 1 & 3) % 3];
        // Encoding fails if the packet is too long for its length field. No real client could send it either.
        if s.packet(version, |packet| packet.encode(version, &mut bytes)).is_err() {
            bytes.clear();
        }
        bytes
    } else {
        let mut bytes = s.binary();
        bytes.truncate(255);
        bytes
    };
    Op::Raw { bytes, anew: options >> 7 == 1 }
}

/// Makes the raw client open a new connection with a valid CONNECT.
fn raw_connect(s: &mut Source<'_>) -> Op {
    let options = s.byte();
    let version = VERSIONS[usize::from(options & 3) % 3];
    let mut props = PropsBuf::new();
    if version.is_v5() {
        let expiry = [0, 2, 100, u32::MAX][usize::from(options >> 2 & 3)];
        for property in [Property::SessionExpiry(expiry), Property::TopicAliasMaximum(3)] {
            props.push(&property).expect("numbers fit");
        }
    }
    let connect = Packet::Connect(Connect {
        version,
        bridge: options >> 4 & 1 == 1 && !version.is_v5(),
        clean_start: options >> 5 & 1 == 0,
        keep_alive: 0,
        props: props.as_props(),
        client_id: if options >> 6 & 1 == 1 { "x" } else { "c0" },
        will: None,
        username: None,
        password: None,
    });
    let mut bytes = Vec::new();
    connect.encode(version, &mut bytes).expect("a short CONNECT");
    Op::Raw { bytes, anew: true }
}

/// An operation of the raw client: send bytes, close the socket or stop reading.
fn raw_client_op(s: &mut Source<'_>, kind: u8) -> Op {
    match kind {
        0..=7 => raw_bytes(s),
        8 | 9 => Op::Cut,
        _ => Op::StopReading { ms: u64::from(s.byte()) * 20 },
    }
}
