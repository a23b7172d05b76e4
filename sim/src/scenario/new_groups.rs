//! Scenarios in which a node dies right after shared subscriptions were acknowledged, before any periodic cursor write.
//! [`crate::oracles::shared`] checks that the groups lose nothing.

use super::quiet::quiet;
use super::{ClientSpec, Fault, FilterSpec, Moment, Op, Role, Scenario, TimedFault, TimedOp};
use crate::draw::Draw;
use crate::world::LEASE_MS;

const GROUPS: usize = 4;
/// Members of each group. The last one subscribes after the crash.
const MEMBERS: usize = 4;
/// Several, so that one is likely to survive the crash.
const PUBLISHERS: usize = 3;
/// Long enough for every response of a step to arrive.
const STEP_MS: u64 = 5_000;
const CRASH_MS: u64 = 3 * STEP_MS;

/// Generates the scenario of a seed. It reuses the delays and settings of the seed's quiet scenario.
#[must_use]
pub fn new_groups(seed: u64, nodes: u16, shards: u16) -> Scenario {
    let draw = &mut Draw::new(seed, 0x6772_6f75);
    let mut scenario = quiet(seed, nodes, shards);
    let mut clients: Vec<ClientSpec> = (0..PUBLISHERS).map(|n| client(n, Role::Any, true)).collect();
    let mut ops = Vec::new();
    let mut add = |at_ms, client, op| ops.push(TimedOp { at_ms, client, op });
    for group in 0..GROUPS {
        // The group becomes persistent with its first member, with its second, or never.
        let first_persistent = *draw.pick(&[0, 0, 1, MEMBERS]);
        for member in 0..MEMBERS {
            let index = clients.len();
            clients.push(client(index, Role::Worker, member >= first_persistent));
            let at_ms = match member {
                0 if first_persistent > 0 => 2 * STEP_MS,
                last if last == MEMBERS - 1 => CRASH_MS + draw.range(1_000, LEASE_MS + 500),
                _ => CRASH_MS - 900 + 250 * member as u64 + draw.below(100),
            };
            add(at_ms, index, subscribe(group));
            // With a Receive Maximum of 1, the group then has a backlog when its node dies.
            add(at_ms, index, Op::StopAcking { ms: STEP_MS });
        }
    }
    (0..clients.len()).for_each(|client| add(STEP_MS, client, Op::Connect { clean: false, will: None }));
    for publisher in 0..PUBLISHERS {
        add(CRASH_MS - draw.range(100, 800), publisher, publish());
        add(CRASH_MS + draw.range(100, 900), publisher, publish());
    }
    ops.sort_by_key(|op| op.at_ms);
    scenario.topology.clients = clients;
    scenario.knobs.cursor_flush_ms = 1_000;
    scenario.knobs.durability = 2;
    let down_ms = if nodes > 1 { 2 * STEP_MS } else { 100 };
    let crash = Fault::Crash { power: draw.chance(50), down_ms, moment: Moment::Any };
    let faults = vec![TimedFault { at_ms: CRASH_MS, fault: crash }];
    Scenario { ops, faults, calm_at_ms: CRASH_MS + 3 * STEP_MS, quiet: false, ..scenario }
}

fn client(index: usize, role: Role, persistent: bool) -> ClientSpec {
    ClientSpec {
        tenant: 0,
        name: format!("g{index}"),
        v5: true,
        expiry_secs: if persistent { 100_000 } else { 0 },
        receive_maximum: 1,
        alias_maximum: 0,
        max_packet: 0,
        keep_alive: 0,
        role,
        reconnect_ms: 0,
        auth_steps: 0,
    }
}

fn subscribe(group: usize) -> Op {
    let filter = format!("$share/g{group}/jobs");
    let filters = vec![FilterSpec { filter, qos: 1, no_local: false, rap: false, retain_handling: 0 }];
    Op::Subscribe { filters, id: 0 }
}

fn publish() -> Op {
    let topic = "jobs".to_owned();
    Op::Publish { topic, qos: 1, retain: false, expiry_secs: 0, pad: 0, alias: false, count: 3, clear: false }
}
