//! Adapts a single-node scenario to a cluster of nodes that share a store.

use super::{ClientSpec, Fault, FilterSpec, Op, Role, Scenario, TimedFault, TimedOp};
use crate::draw::{Draw, Stream};

/// Removes the deletion of a tenant. In a cluster that needs the real store, so only the joint simulation has it.
pub fn remove_tenant_deletion(scenario: &mut Scenario) {
    scenario.faults.retain(|timed| !matches!(timed.fault, Fault::EndTenant { .. }));
    let strangers: Vec<bool> = scenario.topology.clients.iter().map(|c| c.role == Role::Stranger).collect();
    scenario.ops.retain(|timed| !strangers[timed.client]);
}

/// Turns a single-node scenario into one of a cluster, and adds the faults that only a cluster can have.
pub fn add_nodes(scenario: &mut Scenario, nodes: u16) {
    scenario.topology.nodes = nodes;
    scenario.topology.partitions = 4;
    scenario.knobs.offline_refuse_new = false;
    add_redirects(scenario, &mut Draw::of(scenario.seed, Stream::SendAway));
    add_stall_after_receive(scenario, &mut Draw::of(scenario.seed, Stream::StallAfterReceive));
    add_stall(scenario, &mut Draw::of(scenario.seed, Stream::Stall));
    scenario.ops.sort_by_key(|op| op.at_ms);
}

/// In some scenarios, nodes redirect their clients to other nodes for a while.
fn add_redirects(scenario: &mut Scenario, d: &mut Draw) {
    if !d.chance(25) {
        return;
    }
    for _ in 0..d.range(1, 3) {
        let node = d.below(u64::from(scenario.topology.nodes)) as u16;
        let start_ms = d.below(scenario.calm_at_ms);
        for (at_ms, on) in [(start_ms, true), (start_ms + d.range(50, 8_000), false)] {
            scenario.faults.push(TimedFault { at_ms, fault: Fault::SendAway { node, on } });
        }
    }
}

/// In some scenarios, a node stalls for longer than its lease.
fn add_stall(scenario: &mut Scenario, d: &mut Draw) {
    if d.chance(15) {
        let client = d.below(scenario.topology.clients.len() as u64) as usize;
        let fault = Fault::StandStill { client, ms: d.range(2_500, 9_000) };
        scenario.faults.push(TimedFault { at_ms: d.range(1_500, scenario.calm_at_ms), fault });
    }
}

/// In some scenarios, a node stalls just after a client has received messages. The client moves to another node and
/// receives more. When the first node resumes, it must not store its stale cursor, or the session's next owner would
/// redeliver the later messages.
fn add_stall_after_receive(scenario: &mut Scenario, d: &mut Draw) {
    let clients = &scenario.topology.clients;
    let is_persistent = |spec: &ClientSpec| spec.role == Role::Any && spec.expiry_secs > 1_000;
    let Some(client) = clients.iter().position(is_persistent) else { return };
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
    let start_ms = d.range(2_000, scenario.calm_at_ms);
    let stall_at_ms = start_ms + d.range(300, 1_200);
    let fault = Fault::StandStill { client, ms: 1_800 };
    scenario.faults.push(TimedFault { at_ms: stall_at_ms, fault });
    let steps = [
        (start_ms, client, Op::Subscribe { filters: vec![filter], id: 0 }),
        (start_ms + 200, publisher, publish(2)),
        (stall_at_ms + 100, client, connect()),
        (stall_at_ms + 500, publisher, publish(3)),
        (stall_at_ms + 3_000, client, connect()),
    ];
    // The client's other packets would wait at the stalled node and later take the session back, so remove them.
    let is_unaffected =
        |op: &TimedOp| op.client != client || !(start_ms..stall_at_ms + 5_000).contains(&op.at_ms);
    scenario.ops.retain(is_unaffected);
    scenario.ops.extend(steps.map(|(at_ms, client, op)| TimedOp { at_ms, client, op }));
}
