//! Scenarios without faults in which clients pipeline packets and close without waiting for a response.
//! [`crate::oracles::pipelining`] checks them.

use super::quiet::quiet;
use super::{ClientSpec, FilterSpec, Op, Role, Scenario, TimedOp, WillSpec};
use crate::draw::Draw;

/// Prefix of the topics whose retained value changes while clients subscribe.
pub(crate) const VALUES: &str = "pipelined/value/";
/// Topic of the messages that clients send just before they close.
pub(crate) const PARTING: &str = "pipelined/parting";

/// Long enough for every response of a step to arrive.
const STEP_MS: u64 = 5_000;
const ROUNDS: usize = 12;
/// Clients that stay connected. One more client per round connects, publishes and closes.
const CONNECTED: usize = 4;

/// Generates the scenario of a seed. It reuses the delays and settings of the seed's quiet scenario.
#[must_use]
pub fn pipelined(seed: u64, nodes: u16, shards: u16) -> Scenario {
    let draw = &mut Draw::new(seed, 0x7069_7065);
    let mut scenario = quiet(seed, nodes, shards);
    scenario.topology.clients = (0..CONNECTED + ROUNDS).map(|index| client(draw, index)).collect();
    let mut ops = Vec::new();
    let mut add = |at_ms, client, op| ops.push(TimedOp { at_ms, client, op });
    (0..CONNECTED).for_each(|client| add(STEP_MS, client, Op::Connect { clean: true, will: None }));
    add(2 * STEP_MS, 0, subscribe(PARTING, 1, 0));
    for round in 0..ROUNDS {
        let (at, topic) = ((3 + 2 * round as u64) * STEP_MS, format!("{VALUES}{round}"));
        let publisher = round % CONNECTED;
        add(at, publisher, retain(&topic, draw.range(1, 2), false));
        let update = retain(&topic, draw.below(3), draw.chance(25));
        let own = subscribe(&topic, draw.below(3), draw.below(3));
        add(at + STEP_MS, publisher, Op::Pipeline { ops: vec![update, own] });
        for other in (0..CONNECTED).filter(|client| *client != publisher) {
            let spread_ms = 1 << draw.below(7);
            add(
                at + STEP_MS + draw.below(2 * spread_ms) - spread_ms,
                other,
                subscribe(&topic, draw.below(3), 0),
            );
        }
        let will = draw.chance(70).then_some(WillSpec { qos: 1, retain: false, delay_secs: 0 });
        add(at, CONNECTED + round, Op::PublishAndClose { topic: PARTING.to_owned(), will });
    }
    ops.sort_by_key(|op| op.at_ms);
    // Use large buffers, so that the broker has no valid reason to drop a QoS 0 message.
    scenario.knobs.out_high_water = 1 << 20;
    scenario.knobs.queue_messages = 1000;
    scenario.knobs.queue_bytes = 1 << 20;
    scenario.world.resets = 0;
    let calm_at_ms = (4 + 2 * ROUNDS as u64) * STEP_MS;
    Scenario { ops, faults: Vec::new(), calm_at_ms, quiet: false, ..scenario }
}

fn client(draw: &mut Draw, index: usize) -> ClientSpec {
    ClientSpec {
        tenant: 0,
        name: format!("p{index}"),
        v5: true,
        expiry_secs: if draw.chance(50) { 3600 } else { 0 },
        receive_maximum: 0,
        alias_maximum: 0,
        max_packet: 0,
        keep_alive: 0,
        role: Role::Any,
        reconnect_ms: 0,
        auth_steps: 0,
    }
}

fn retain(topic: &str, qos: u64, clear: bool) -> Op {
    let (topic, qos) = (topic.to_owned(), qos as u8);
    Op::Publish { topic, qos, retain: true, expiry_secs: 0, pad: 0, alias: false, count: 1, clear }
}

fn subscribe(filter: &str, qos: u64, retain_handling: u64) -> Op {
    let (filter, qos, retain_handling) = (filter.to_owned(), qos as u8, retain_handling as u8);
    Op::Subscribe {
        filters: vec![FilterSpec { filter, qos, no_local: false, rap: false, retain_handling }],
        id: 0,
    }
}
