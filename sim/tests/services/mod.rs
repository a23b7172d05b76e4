//! Runs the relay of a service against real shards.

mod dead_letters;
mod oracle;
mod scenario;
mod world;

use mast_core::codec::{FiltersBuf, Packet, Property, Props, Reason, SubOptions, Subscribe, Version};
use mast_core::connector::relay::Tenant;
use mast_core::declared::service_group;
use mast_core::ids::TenantId;
use mast_core::message::QoS;
use mast_core::sys::Drop;
use mast_core::tenant::limits::{Limit, Limits, TenantLimits};
use scenario::{Scenario, qos_1};
use std::assert_matches;
use world::{DURABLE, SERVICE, World, decode, encode};

const SEEDS: u64 = 60;
const V5: Version = Version::V5;

fn subscribe(packet_id: u16, filter: &str, version: Version) -> Vec<u8> {
    let mut filters = FiltersBuf::new();
    filters.push(filter, SubOptions::new(QoS::AtLeastOnce)).expect("a short filter");
    encode(
        &Packet::Subscribe(Subscribe { packet_id, props: Props::EMPTY, filters: filters.as_filters() }),
        version,
    )
}

fn puback(packet_id: u16) -> Vec<u8> {
    [[0x40, 2], packet_id.to_be_bytes()].concat()
}

/// The packet ID and topic of each PUBLISH.
fn deliveries(output: &[u8]) -> Vec<(u16, String)> {
    let delivery = |packet: Packet<'_>| match packet {
        Packet::Publish(publish) => Some((publish.packet_id, publish.topic.to_owned())),
        _ => None,
    };
    decode(output, V5).into_iter().filter_map(delivery).collect()
}

impl World {
    /// Starts a relay for all tenants, which are named by their numbers, and subscribes. Returns its number and output.
    fn join(&mut self, properties: &[Property<'_>]) -> (u64, Vec<u8>) {
        let relay = self.connect(V5, properties, 5_000);
        let tenant = |number: u32| Tenant::selected(TenantId(number), &number.to_string());
        let tenants = Vec::from_iter((0..self.devices.len() as u32).map(tenant));
        let now = self.node.now.mono;
        self.relay(relay).set_tenants(now, &tenants);
        (relay, self.settle(relay, &subscribe(1, "+/tele/#", V5)))
    }

    fn publish(&mut self, tenant: usize, payload: &[u8]) {
        self.node.publish(self.devices[tenant], "tele/1", payload, 1);
    }

    /// The last tenant publishes once a second, and the backend acknowledges only its messages. Returns the topics of all deliveries.
    fn serve_last_tenant(&mut self, relay: u64, seconds: u64) -> Vec<String> {
        let last = self.devices.len() - 1;
        let mut topics = Vec::new();
        for _ in 0..seconds {
            self.publish(last, b"x");
            let mut received = deliveries(&self.settle(relay, &[]));
            while let Some((packet_id, topic)) = received.pop() {
                if topic == format!("{last}/tele/1") {
                    received.extend(deliveries(&self.settle(relay, &puback(packet_id))));
                }
                topics.push(topic);
            }
            self.node.advance_ms(1_000);
        }
        topics
    }

    fn timed_out_tenants(&mut self, relay: u64) -> Vec<String> {
        self.relay(relay).take_timed_out_tenants().into_iter().map(String::from).collect()
    }
}

#[test]
fn seeds_keep_isolation_order_and_acknowledgements() {
    let mut totals = [0, 0];
    for seed in 0..SEEDS {
        println!("seed {seed}");
        for (total, count) in totals.iter_mut().zip(Scenario::run(seed)) {
            *total += count as u64;
        }
    }
    assert!(totals.iter().all(|total| *total > SEEDS), "too little traffic: {totals:?}");
}

#[test]
fn a_quiet_tenant_does_not_wait_for_a_backlog() {
    let mut world = World::new(2);
    for _ in 0..500 {
        world.publish(0, b"old");
    }
    let (relay, output) = world.join(&[Property::ReceiveMaximum(1)]);
    assert_matches!(decode(&output, V5)[..], [Packet::ConnAck(_), Packet::SubAck(_), Packet::Publish(_)]);
    world.publish(1, b"new");
    world.settle(relay, &[]);
    let next = [1, 2].map(|packet_id| deliveries(&world.settle(relay, &puback(packet_id))).remove(0).1);
    assert_eq!(next, ["0/tele/1", "1/tele/1"]);
}

#[test]
fn time_in_the_relay_is_not_a_stall_but_a_silent_backend_is() {
    let mut world = World::new(4);
    for tenant in 0..4 {
        world.publish(tenant, b"x");
    }
    let (slow, _) = world.join(&[Property::ReceiveMaximum(1)]);
    let (standby, _) = world.join(&[]);
    for packet_id in [1, 2] {
        world.node.advance_ms(4_000);
        assert_eq!(deliveries(&world.settle(slow, &puback(packet_id))).len(), 1);
    }
    assert!(deliveries(&world.settle(standby, &[])).is_empty());
    world.node.advance_ms(5_500);
    let output = world.settle(slow, &[]);
    assert_matches!(decode(&output, V5)[..], [Packet::Disconnect(packet)] if packet.reason == Reason::ADMINISTRATIVE_ACTION);
    assert_eq!(deliveries(&world.settle(standby, &[])).len(), 2);
    assert_eq!(world.timed_out_tenants(slow).len(), 1);
}

#[test]
fn skipped_tenants_time_out_separately_and_block_no_other() {
    let count = |topics: &[String], wanted: &str| topics.iter().filter(|topic| *topic == wanted).count();
    let mut world = World::new(3);
    let (relay, _) = world.join(&[]);
    for tenant in 0..2 {
        for _ in 0..64 {
            world.publish(tenant, b"skipped");
        }
        let topics = world.serve_last_tenant(relay, 2);
        assert_eq!(count(&topics, &format!("{tenant}/tele/1")), 64);
        assert_eq!(count(&topics, "2/tele/1"), 2);
    }
    let topics = world.serve_last_tenant(relay, 4);
    assert_eq!(["0/tele/1", "1/tele/1", "2/tele/1"].map(|topic| count(&topics, topic)), [64, 0, 4]);
    assert_eq!(world.timed_out_tenants(relay), ["0"]);
}

#[test]
fn a_slow_backend_that_acknowledges_in_order_times_out_no_tenant() {
    let mut world = World::new(4);
    for tenant in 0..4 {
        world.publish(tenant, b"x");
    }
    let (relay, output) = world.join(&[]);
    assert_eq!(deliveries(&output).len(), 4);
    for packet_id in 1..=4 {
        world.node.advance_ms(4_000);
        assert!(world.settle(relay, &puback(packet_id)).is_empty());
    }
    assert!(world.timed_out_tenants(relay).is_empty());
}

#[test]
fn a_backend_is_disconnected_once_timed_out_messages_take_most_of_its_receive_maximum() {
    let mut world = World::new(2);
    world.publish(0, b"skipped");
    world.publish(0, b"skipped");
    let (relay, _) = world.join(&[Property::ReceiveMaximum(3)]);
    world.serve_last_tenant(relay, 6);
    assert!(world.relay(relay).end().is_none());
    let output = world.settle(relay, &[]);
    assert_matches!(decode(&output, V5)[..], [Packet::Disconnect(packet)] if packet.reason == Reason::ADMINISTRATIVE_ACTION);
}

#[test]
fn a_message_that_is_too_large_for_the_backend_is_counted_and_blocks_no_other() {
    let mut world = World::new(1);
    world.publish(0, &[0; 300]);
    world.publish(0, b"small");
    let (_, output) = world.join(&[Property::MaximumPacketSize(200)]);
    assert_eq!(deliveries(&output).len(), 1);
    assert_eq!(world.node.counters()[0].drops[Drop::TooLargeForClient as usize], 1);
}

#[test]
fn no_client_can_join_a_services_group() {
    let mut world = World::new(1);
    let filter = format!("$share/{}/{DURABLE}", service_group(SERVICE, DURABLE));
    for client_id in ["thief", "$connector/bridge", "$connector/@db"] {
        let client = world.node.connect(V5, client_id, 0);
        world.node.send(client, &subscribe(1, &filter, V5));
        let output = world.node.take(client).concat();
        assert_matches!(decode(&output, V5)[..], [Packet::SubAck(ack)] if ack.codes == [0x87],
            "{client_id}");
    }
}

#[test]
fn a_tenants_limits_neither_keep_a_service_out_nor_pause_it() {
    let mut world = World::new(1);
    let mut limits = TenantLimits::default();
    for name in ["connections", "subscriptions", "group_members", "publishes_per_second"] {
        limits.set(name, Some(Limit::enforced(1))).expect("a valid limit");
    }
    world.publish(0, b"x");
    world.node.tenancy.limits = Limits::shared(limits);
    world.node.reconfigure(world.node.settings.clone());
    let (relay, output) = world.join(&[]);
    assert_eq!(deliveries(&output).len(), 1);
    let commands =
        (1..=20).flat_map(|packet_id| encode(&qos_1("0/cmd/1", packet_id, Props::EMPTY, b"on"), V5));
    let output = world.settle(relay, &Vec::from_iter(commands));
    let is_stored = |packet: &&Packet<'_>| matches!(packet, Packet::PubAck(ack) if !ack.reason.is_error());
    assert_eq!(decode(&output, V5).iter().filter(is_stored).count(), 20);
}

#[test]
fn a_backend_can_delay_a_publish_to_a_granted_topic() {
    use crate::shard_support::{packet, text};

    let mut world = World::new(1);
    let settings = mast_core::settings::Settings { emqx_prefixes: true, ..world.node.settings.clone() };
    world.node.reconfigure(settings);
    let (relay, _) = world.join(&[]);
    for (topic, reason) in
        [("0/$delayed/1/cmd/7", Reason::SUCCESS), ("0/$delayed/1/other", Reason::NOT_AUTHORIZED)]
    {
        let output = world.settle(relay, &packet(0x32, &[&text(topic), &[0, 9, 0], b"on"]));
        assert_matches!(&decode(&output, V5)[..], [Packet::PubAck(ack)] if ack.reason == reason);
    }
    let device = world.devices[0];
    assert!(world.node.messages(device).is_empty());
    world.node.advance_ms(2_000);
    assert_eq!(world.node.messages(device), ["on"]);
}
