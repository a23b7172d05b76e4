//! Adds a tenant that is deleted while the node runs. Its clients ("guests") are raw clients that send valid MQTT, and
//! their deliveries are not checked. The oracles check that other tenants are unaffected and that none of its state
//! remains.

use super::{ClientSpec, Fault, Moment, Op, Role, Scenario, TimedFault, TimedOp};
use crate::draw::Draw;
use mast_core::codec::{Connect, Packet, Property, PropsBuf, Publish, Version, Will};
use mast_core::message::QoS;

const FILTERS: [&str; 5] = ["#", "r/+", "$share/g/#", "$share/h/r/0", "a"];
const TOPICS: [&str; 4] = ["r/0", "r/1", "r/2", "a"];

/// Adds the tenant, its clients and its deletion to a quarter of the scenarios.
pub(super) fn add(scenario: &mut Scenario, d: &mut Draw) {
    if !d.chance(25) {
        return;
    }
    let tenant = scenario.topology.tenants;
    scenario.topology.tenants += 1;
    if !scenario.topology.one_shard.is_empty() {
        scenario.topology.one_shard.push(d.chance(50));
    }
    let calm_at_ms = scenario.calm_at_ms;
    let deleted_at_ms = d.range(calm_at_ms / 3, calm_at_ms - 500);
    for guest in 0..d.range(1, 4) {
        let client = scenario.topology.clients.len();
        scenario.topology.clients.push(guest_spec(tenant, &format!("g{guest}")));
        add_ops(scenario, d, client, deleted_at_ms);
    }
    let fault = Fault::EndTenant { tenant };
    scenario.faults.push(TimedFault { at_ms: deleted_at_ms, fault });
    if d.chance(30) {
        // Crash shortly after the deletion has started.
        let fault = Fault::Crash { power: d.chance(50), down_ms: d.range(1, 500), moment: Moment::Any };
        scenario.faults.push(TimedFault { at_ms: deleted_at_ms + d.range(0, 300), fault });
    }
    scenario.ops.sort_by_key(|op| op.at_ms);
    scenario.faults.sort_by_key(|fault| fault.at_ms);
}

fn guest_spec(tenant: u8, name: &str) -> ClientSpec {
    ClientSpec {
        tenant,
        name: name.to_owned(),
        v5: true,
        role: Role::Stranger,
        expiry_secs: 0,
        receive_maximum: 0,
        alias_maximum: 0,
        max_packet: 0,
        keep_alive: 0,
        reconnect_ms: 0,
        auth_steps: 0,
    }
}

/// Adds a client's successive connections, which may continue after the deletion. Many publishes are timed just before
/// it.
fn add_ops(scenario: &mut Scenario, d: &mut Draw, client: usize, deleted_at_ms: u64) {
    let spec = scenario.topology.clients[client].clone();
    let mut at_ms = d.range(100, deleted_at_ms);
    let mut add = |at_ms: u64, op: Op| scenario.ops.push(TimedOp { at_ms, client, op });
    for _ in 0..d.range(1, 4) {
        let version = if d.chance(50) { Version::V5 } else { Version::V311 };
        let mut first_bytes = connect(&spec, version, d);
        for _ in 0..d.below(3) {
            let filter = *d.pick(&FILTERS);
            subscribe(&mut first_bytes, version, filter, d);
        }
        add(at_ms, Op::Raw { bytes: first_bytes, anew: true });
        for _ in 0..d.range(1, 12) {
            at_ms += d.below(deleted_at_ms / 4 + 2);
            let at_ms = if d.chance(50) {
                at_ms
            } else {
                (deleted_at_ms - d.below(30).min(deleted_at_ms)).max(at_ms)
            };
            let mut bytes = Vec::new();
            for _ in 0..d.range(1, 6) {
                publish(&mut bytes, version, &spec, d);
            }
            add(at_ms, Op::Raw { bytes, anew: false });
        }
        if d.chance(50) {
            add(at_ms + 1, Op::Cut);
        }
        at_ms += d.below(1_000);
    }
}

fn connect(spec: &ClientSpec, version: Version, d: &mut Draw) -> Vec<u8> {
    let (empty, mut props) = (PropsBuf::new(), PropsBuf::new());
    let expiry = *d.pick(&[0, 60, u32::MAX]);
    if version == Version::V5 {
        let pushed = props.push(&Property::SessionExpiry(expiry));
        debug_assert!(pushed.is_ok(), "the CONNECT property must encode");
    }
    let user = format!("t{}/{}", spec.tenant, spec.name);
    let will = d.chance(50).then(|| Will {
        qos: QoS::AtLeastOnce,
        retain: d.chance(50),
        props: empty.as_props(),
        topic: "r/1",
        payload: b"will of a guest",
    });
    encode(
        &Packet::Connect(Connect {
            version,
            bridge: false,
            clean_start: d.chance(30),
            keep_alive: 0,
            props: props.as_props(),
            client_id: &spec.name,
            will,
            username: Some(&user),
            password: Some(b"right"),
        }),
        version,
    )
}

/// Appends a SUBSCRIBE with one filter. The filters are short, so the Remaining Length fits in one byte.
fn subscribe(bytes: &mut Vec<u8>, version: Version, filter: &str, d: &mut Draw) {
    let mut body = vec![0, 1];
    if version == Version::V5 {
        body.push(0);
    }
    body.extend((filter.len() as u16).to_be_bytes());
    body.extend(filter.as_bytes());
    body.push(d.below(3) as u8);
    bytes.extend([0x82, body.len() as u8]);
    bytes.extend(body);
}

fn publish(bytes: &mut Vec<u8>, version: Version, spec: &ClientSpec, d: &mut Draw) {
    let (props, topic) = (PropsBuf::new(), *d.pick(&TOPICS));
    let qos = QoS::from_bits(d.below(3) as u8).unwrap_or(QoS::AtMostOnce);
    // Use the payload format of model clients, so that a receiver in another tenant detects the leak.
    let payload = format!("M|{}|{}|{topic}|0|0|0|", spec.tenant, spec.name);
    let publish = Publish {
        dup: false,
        qos,
        retain: d.chance(60),
        topic,
        packet_id: if qos == QoS::AtMostOnce { 0 } else { d.range(1, 60_000) as u16 },
        props: props.as_props(),
        payload: payload.as_bytes(),
    };
    bytes.extend(encode(&Packet::Publish(publish), version));
}

/// Encodes a packet. This cannot fail, because these packets are small.
fn encode(packet: &Packet<'_>, version: Version) -> Vec<u8> {
    let mut bytes = Vec::new();
    let encoded = packet.encode(version, &mut bytes);
    debug_assert!(encoded.is_ok(), "{encoded:?}");
    bytes
}
