//! One seed: replicas that are slow, hostile or crash, while tenants come and go, links fail and the node crashes.

use super::oracle::{Oracle, Sent};
use super::world::{World, decode, encode};
use super::{puback, subscribe};
use mast_core::codec::{
    Disconnect, NamesBuf, Packet, Property, Props, PropsBuf, Publish, Reason, Unsubscribe, Version,
};
use mast_core::connector::relay::Tenant;
use mast_core::ids::TenantId;
use mast_core::message::QoS;
use mast_core::rng::Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const TENANTS: u32 = 8;
const SHARDS: [u16; 3] = [1, 3, 8];
const STEPS: usize = 700;
const NAMES: [&str; 3] = ["a", "ab", "b"];
/// The filters that a backend tries, each with whether it is within the grants.
const FILTERS: [(&str, bool); 14] = [
    ("+/tele/#", true),
    ("a/tele/#", true),
    ("+/live/#", true),
    ("b/live/+", true),
    ("#", false),
    ("+/#", false),
    ("+/+/1", false),
    ("+/tele/1", false),
    ("+/secret/#", false),
    ("t000/tele/#", false),
    ("/tele/#", false),
    ("tele/#", false),
    ("$share/g/+/tele/#", false),
    ("+/$share/$service:backend:tele%2F%23/tele/#", false),
];

struct Delivery {
    packet_id: u16,
    number: usize,
}

struct Replica {
    version: Version,
    window: usize,
    seen: BTreeSet<usize>,
    unacknowledged: VecDeque<Delivery>,
    /// Its own publishes.
    awaited: VecDeque<Delivery>,
    /// The topic of its Topic Alias 1.
    alias: Option<String>,
    last_id: u16,
}

pub struct Scenario {
    rng: Rng,
    world: World,
    oracle: Oracle,
    replicas: BTreeMap<u64, Replica>,
    /// The tenant 0 is never selected.
    last_tenant: u32,
    erasures: u64,
}

impl Scenario {
    /// Returns the result of [`Oracle::finish`].
    pub fn run(seed: u64) -> [usize; 2] {
        let mut scenario = Scenario {
            rng: Rng::new(seed),
            world: World::with_shards(TENANTS, SHARDS[seed as usize % SHARDS.len()]),
            oracle: Oracle::default(),
            replicas: BTreeMap::new(),
            last_tenant: 0,
            erasures: 0,
        };
        for name in NAMES {
            scenario.replace_tenant(name);
        }
        for _ in 0..STEPS {
            scenario.step();
            scenario.read_devices();
        }
        scenario.drain();
        scenario.oracle.finish()
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        items.get(self.rng.below(items.len().max(1) as u64) as usize).copied()
    }

    fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        self.pick(items).expect("not empty")
    }

    fn step(&mut self) {
        let numbers = Vec::from_iter(self.replicas.keys().copied());
        let Some(number) = self.pick(&numbers) else { return self.start_replica(3_000) };
        let links = self.world.links_of(number);
        let link = self.pick(&links);
        match self.rng.below(200) {
            0..50 => self.device_publishes(),
            50..100 => {
                let max = self.choose(&[1, 9, 5_000, usize::MAX]);
                if let Some(link) = link {
                    self.world.pump(number, link, max);
                }
            }
            100..125 => _ = self.world.pump_all(number),
            125..150 => {
                let count = self.choose(&[1, 1, 3, 100]);
                self.acknowledge(number, count);
            }
            150..172 => self.replica_publishes(number),
            172..180 => self.change_filter(number),
            180..188 => self.world.node.advance_ms(300),
            188..191 if numbers.len() < 3 => self.start_replica(30_000),
            191..193 => {
                if let Some(link) = link {
                    self.world.cut(number, link);
                }
            }
            193 => {
                self.world.crash(number);
                self.replicas.remove(&number);
            }
            194 => self.send(
                number,
                &Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, props: Props::EMPTY }),
            ),
            195 | 196 => {
                let name = self.choose(&NAMES);
                self.replace_tenant(name);
            }
            197 => {
                self.erasures += 1;
                self.announce_tenants();
            }
            198 => {
                self.world.crash_node();
                self.replicas.clear();
            }
            _ => {}
        }
        for number in Vec::from_iter(self.replicas.keys().copied()) {
            self.exchange(number, &[]);
        }
    }

    /// Gives a name to a new tenant, or leaves it unused if there is none left. The former tenant keeps publishing.
    fn replace_tenant(&mut self, name: &str) {
        if self.last_tenant + 1 < TENANTS {
            self.last_tenant += 1;
            self.oracle.selected.insert(name.to_owned(), TenantId(self.last_tenant));
        } else if self.oracle.selected.len() > 1 {
            self.oracle.selected.remove(name);
        }
        self.announce_tenants();
    }

    fn announce_tenants(&mut self) {
        let tenants = Vec::from_iter(
            self.oracle
                .selected
                .iter()
                .map(|(name, id)| Tenant { erasure_number: self.erasures, ..Tenant::selected(*id, name) }),
        );
        for relay in self.world.relays.values_mut() {
            relay.set_tenants(self.world.node.now.mono, &tenants);
        }
    }

    fn start_replica(&mut self, ack_timeout_ms: u64) {
        let version = self.choose(&[Version::V311, Version::V5, Version::V5]);
        let window = self.choose(&[1, 5, 128]);
        let limit = version.is_v5().then_some(Property::ReceiveMaximum(window));
        let number = self.world.connect(version, limit.as_slice(), ack_timeout_ms);
        let replica = Replica {
            version,
            window: if version.is_v5() { window.into() } else { 128 },
            seen: BTreeSet::new(),
            unacknowledged: VecDeque::new(),
            awaited: VecDeque::new(),
            alias: None,
            last_id: 0,
        };
        self.replicas.insert(number, replica);
        self.announce_tenants();
        self.exchange(number, &subscribe(1, FILTERS[0].0, version));
    }

    fn send(&mut self, number: u64, packet: &Packet<'_>) {
        let bytes = encode(packet, self.replicas[&number].version);
        self.exchange(number, &bytes);
    }

    /// Returns whether the replica has received anything.
    fn exchange(&mut self, number: u64, input: &[u8]) -> bool {
        let Some(replica) = self.replicas.get_mut(&number) else { return false };
        let output = self.world.exchange(number, input);
        for packet in decode(&output, replica.version) {
            match packet {
                Packet::Publish(publish) => {
                    let number = self.oracle.delivered(&publish, &replica.seen);
                    replica.seen.insert(number);
                    replica.unacknowledged.push_back(Delivery { packet_id: publish.packet_id, number });
                    assert!(replica.unacknowledged.len() <= replica.window, "Receive Maximum is exceeded");
                }
                Packet::PubAck(ack) => {
                    let oldest = replica.awaited.pop_front().expect("an unacknowledged publish");
                    assert_eq!(ack.packet_id, oldest.packet_id, "PUBACKs are out of order");
                    self.oracle.answered(oldest.number, replica.version.is_v5().then_some(ack.reason));
                }
                Packet::SubAck(ack) => {
                    let (filter, is_granted) = FILTERS[usize::from(ack.packet_id - 1)];
                    assert!(is_granted || Reason(ack.codes[0]).is_error(), "{filter} was accepted");
                }
                _ => {}
            }
        }
        if self.world.relay(number).is_finished() {
            self.world.crash(number);
            self.replicas.remove(&number);
        }
        !output.is_empty()
    }

    fn acknowledge(&mut self, number: u64, count: usize) {
        let Some(replica) = self.replicas.get_mut(&number) else { return };
        let mut bytes = Vec::new();
        let count = count.min(replica.unacknowledged.len());
        for delivery in replica.unacknowledged.drain(..count) {
            self.oracle.acknowledge(delivery.number);
            bytes.extend(puback(delivery.packet_id));
        }
        self.exchange(number, &bytes);
    }

    fn change_filter(&mut self, number: u64) {
        let index = self.rng.below(FILTERS.len() as u64) as usize;
        let filter = FILTERS[index].0;
        if self.rng.below(4) > 0 {
            let version = self.replicas[&number].version;
            self.exchange(number, &subscribe(index as u16 + 1, filter, version));
            return;
        }
        let mut names = NamesBuf::new();
        names.push(filter).expect("a short filter");
        self.send(
            number,
            &Packet::Unsubscribe(Unsubscribe {
                packet_id: 100,
                props: Props::EMPTY,
                filters: names.as_names(),
            }),
        );
    }

    fn device_publishes(&mut self) {
        let tenant = self.rng.below(u64::from(self.last_tenant) + 1) as u32;
        let topic = self.choose(&["tele/1", "tele/1", "tele/2", "live/1", "secret/1", "b/tele/1"]);
        let response_topic = self.choose(&[None, None, Some("b/cmd/1"), Some("/"), Some("../a/cmd/1")]);
        let padding = if self.rng.below(20) == 0 { 40_000 } else { self.choose(&[0, 900]) };
        let (_, payload) = self.oracle.send(Sent {
            tenant: Some(TenantId(tenant)),
            topic: topic.into(),
            response_topic: response_topic.map(str::to_owned),
            padding,
        });
        let mut props = PropsBuf::new();
        if let Some(response_topic) = response_topic {
            props.push(&Property::ResponseTopic(response_topic)).expect("a short topic");
        }
        let publish = qos_1(topic, 1, props.as_props(), &payload);
        self.world.node.send(self.world.devices[tenant as usize], &encode(&publish, Version::V5));
    }

    fn replica_publishes(&mut self, number: u64) {
        let name = self.choose(&["a", "a", "ab", "b", "b", "t000", ""]);
        let topic = self.choose(&["cmd/1", "cmd/1", "cmd/2", "secret/1", "b/cmd/1", "$SYS-alarms", ""]);
        let response_name = self.choose(&[None, None, Some("a"), Some("b")]);
        let alias_use = self.rng.below(4);
        let Some(replica) = self.replicas.get_mut(&number) else { return };
        let is_v5 = replica.version.is_v5();
        let mut full = format!("{name}/{topic}");
        let mut on_wire = full.clone();
        let mut props = PropsBuf::new();
        if is_v5 && alias_use < 2 {
            props.push(&Property::TopicAlias(1)).expect("a number");
            match &replica.alias {
                Some(known) if alias_use == 0 => {
                    full.clone_from(known);
                    on_wire.clear();
                }
                _ => replica.alias = Some(full.clone()),
            }
        }
        let response_name = if is_v5 { response_name } else { None };
        if let Some(response_name) = response_name {
            props.push(&Property::ResponseTopic(&format!("{response_name}/live/1"))).expect("a short topic");
        }
        let (name, topic) = full.split_once('/').expect("a separator");
        let is_granted = topic.starts_with("cmd/") && response_name.is_none_or(|own| own == name);
        let tenant = if is_granted { self.oracle.selected.get(name).copied() } else { None };
        let (message, payload) = self.oracle.send(Sent {
            tenant,
            topic: topic.into(),
            response_topic: response_name.map(|_| "live/1".into()),
            padding: 0,
        });
        replica.last_id += 1;
        let packet_id = replica.last_id;
        replica.awaited.push_back(Delivery { packet_id, number: message });
        self.send(number, &qos_1(&on_wire, packet_id, props.as_props(), &payload));
    }

    fn read_devices(&mut self) {
        for (tenant, device) in (0..).zip(&self.world.devices) {
            let bytes = self.world.node.take(*device).concat();
            for packet in decode(&bytes, Version::V5) {
                match packet {
                    Packet::Publish(publish) => self.oracle.arrived(TenantId(tenant), &publish),
                    Packet::PubAck(ack) => assert!(!ack.reason.is_error()),
                    other => panic!("a device was disturbed: {other:?}"),
                }
            }
        }
    }

    /// Adds a replica, and lets all acknowledge promptly until every link has been retried.
    fn drain(&mut self) {
        self.start_replica(30_000);
        for _ in 0..12 {
            let mut is_busy = true;
            while std::mem::take(&mut is_busy) {
                for number in Vec::from_iter(self.replicas.keys().copied()) {
                    self.acknowledge(number, usize::MAX);
                    is_busy |= self.world.pump_all(number);
                    is_busy |= self.exchange(number, &[]);
                    is_busy |=
                        self.replicas.get(&number).is_some_and(|replica| !replica.unacknowledged.is_empty());
                }
            }
            self.world.node.advance_ms(500);
        }
        self.read_devices();
        for (number, replica) in &self.replicas {
            assert!(
                replica.awaited.is_empty() || self.world.relays[number].end().is_some(),
                "a PUBACK is missing"
            );
        }
    }
}

pub fn qos_1<'a>(topic: &'a str, packet_id: u16, props: Props<'a>, payload: &'a [u8]) -> Packet<'a> {
    Packet::Publish(Publish {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: false,
        topic,
        packet_id,
        props,
        payload,
    })
}
