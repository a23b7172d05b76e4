//! A scenario on several nodes that share a store.

use super::{ClientSpec, Fault, FilterSpec, Op, Role, Scenario, TimedFault, TimedOp};
use crate::draw::{Draw, Stream};

/// Removes the deletion of a tenant. In a cluster that needs the real store, so only the joint simulation has it.
pub fn remove_guests(scenario: &mut Scenario) {
    scenario.faults.retain(|timed| !matches!(timed.fault, Fault::EndTenant { .. }));
    let strangers: Vec<bool> = scenario.topology.clients.iter().map(|c| c.role == Role::Stranger).collect();
    scenario.ops.retain(|timed| !strangers[timed.client]);
}

/// Turns a single-node scenario into one of a cluster, and adds the faults that only a cluster can have.
pub fn add_nodes(scenario: &mut Scenario, nodes: u16) {
    scenario.topology.nodes = nodes;
    scenario.topology.partitions = 4;
    scenario.knobs.offline_refuse_new = false;
    send_away(scenario, &mut Draw::of(scenario.seed, Stream::SendAway));
    receive_still(scenario, &mut Draw::of(scenario.seed, Stream::ReceiveStill));
    stand_still(scenario, &mut Draw::of(scenario.seed, Stream::StandStill));
    scenario.ops.sort_by_key(|op| op.at_ms);
}

/// In some scenarios nodes send their clients away for a while.
fn send_away(scenario: &mut Scenario, d: &mut Draw) {
    if !d.chance(25) {
        return;
    }
    for _ in 0..d.range(1, 3) {
        let node = d.below(u64::from(scenario.topology.nodes)) as u16;
        let begins = d.below(scenario.calm_at_ms);
        for (at_ms, on) in [(begins, true), (begins + d.range(50, 8_000), false)] {
            scenario.faults.push(TimedFault { at_ms, fault: Fault::SendAway { node, on } });
        }
    }
}

/// In some scenarios a node stands still for longer than its lease.
fn stand_still(scenario: &mut Scenario, d: &mut Draw) {
    if d.chance(15) {
        let client = d.below(scenario.topology.clients.len() as u64) as usize;
        let fault = Fault::StandStill { client, ms: d.range(2_500, 9_000) };
        scenario.faults.push(TimedFault { at_ms: d.range(1_500, scenario.calm_at_ms), fault });
    }
}

/// In some scenarios a client has just received something when its node stands still. It goes to another and receives more there.
/// Once the first node goes on, it must not write how far the client had come when it was there: the session's next node would
/// send the rest again.
fn receive_still(scenario: &mut Scenario, d: &mut Draw) {
    let clients = &scenario.topology.clients;
    let lasting = |spec: &ClientSpec| spec.role == Role::Any && spec.expiry_secs > 1_000;
    let Some(client) = clients.iter().position(lasting) else { return };
    let publisher =
        clients.iter().rposition(|spec| spec.role == Role::Any && spec.tenant == clients[client].tenant);
    let Some(publisher) = publisher.filter(|publisher| *publisher != client && d.chance(30)) else { return };
    let filter =
        FilterSpec { filter: "b/#".to_owned(), qos: 2, no_local: false, rap: false, retain_handling: 2 };
    let publish = |count| Op::Publish {
        topic: "b/x".to_owned(),
        qos: 2,
        retain: false,
        expiry_secs: 0,
        pad: 0,
        alias: false,
        count,
        clear: false,
    };
    let connect = || Op::Connect { clean: false, will: None };
    let begin = d.range(2_000, scenario.calm_at_ms);
    let still = begin + d.range(300, 1_200);
    let fault = Fault::StandStill { client, ms: 1_800 };
    scenario.faults.push(TimedFault { at_ms: still, fault });
    let steps = [
        (begin, client, Op::Subscribe { filters: vec![filter], id: 0 }),
        (begin + 200, publisher, publish(2)),
        (still + 100, client, connect()),
        (still + 500, publisher, publish(3)),
        (still + 3_000, client, connect()),
    ];
    // What else it sent would wait at the first node, and take the session back.
    let free = |op: &TimedOp| op.client != client || !(begin..still + 5_000).contains(&op.at_ms);
    scenario.ops.retain(free);
    scenario.ops.extend(steps.map(|(at_ms, client, op)| TimedOp { at_ms, client, op }));
}
