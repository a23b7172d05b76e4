//! The fast path for repeated publishes (`shard/repeats.rs`) must have the same results as the general path.
//!
//! Each seed runs twice, with and without the fast path. Both nodes get the same reads at the same times, so everything that
//! clients, the authorization service and the operator see must be equal. One packet per read would not be a valid
//! reference: the store and the sockets make progress between reads, which changes queues and drops.

use crate::shard_support::{Client, Node, packet, text};
use mast_core::authz::{Action, Conditions, Effect, OrderedRule, QosSet, RuleList, Template};
use mast_core::codec::{self, Version};
use mast_core::conn::service::{Decision, Operation};
use mast_core::effect::LogEvent;
use mast_core::ids::TenantId;
use mast_core::message::QoS;
use mast_core::policy::{ServicePolicy, TenantPolicy};
use mast_core::rng::Rng;
use mast_core::settings::{OfflineLimits, Settings, WhenFull};
use mast_core::shard::Shard;
use mast_core::shard::input::Input;
use mast_core::sys::drops::Dropped;
use mast_core::sys::{Counters, TenantCounters, TenantUsage};
use mast_core::tenant::limits::{Limit, Limits, TenantLimits};
use mast_core::tenant::memory::Restrictions;
use mast_core::tenant::rules::Rules;
use std::sync::Arc;

const SEEDS: u64 = 100;
const STEPS: usize = 30;
/// A seed has exercised the fast path if that handled at least this many packets.
const MIN_REPEATS: u64 = 10;
const TENANT: TenantId = TenantId(0);
const TOPICS: [&str; 5] = ["t/a", "t/a", "t/b", "t/b", "u"];
/// The publisher's index in `Scenario::actors`.
const PUBLISHER: usize = 0;

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

fn one_in(rng: &mut Rng, n: u64) -> bool {
    rng.below(n) == 0
}

fn random_settings(rng: &mut Rng) -> Settings {
    Settings {
        max_packet: pick(rng, &[2000, 1 << 20, 1 << 20, 1 << 20]),
        receive_maximum: pick(rng, &[3, 64, 64]),
        max_inflight_out: pick(rng, &[2, 64]),
        message_expiry_max: pick(rng, &[0, 1]),
        max_match_nodes: if one_in(rng, 10) { 2 } else { 10_000 },
        out_high_water: pick(rng, &[500, 1 << 20]),
        queue_messages: pick(rng, &[4, 1000]),
        offline: OfflineLimits {
            max_messages: pick(rng, &[5, 10_000]),
            max_bytes: 1 << 20,
            when_full: pick(rng, &[WhenFull::DropOldest, WhenFull::RefuseNew]),
        },
        keep_qos0: one_in(rng, 4),
        step_budget: pick(rng, &[4, 4096]),
        ..Settings::default()
    }
}

fn random_policy(rng: &mut Rng) -> TenantPolicy {
    let mut policy = TenantPolicy::default();
    if one_in(rng, 4) {
        policy.queued_qos0.insert("t/a");
    }
    policy
}

fn random_limits(rng: &mut Rng) -> Limits {
    let mut limits = TenantLimits::default();
    if one_in(rng, 3) {
        let (name, value) = pick(
            rng,
            &[("publishes_per_second", 50), ("deliveries_per_second", 20), ("retained_messages", 1)],
        );
        limits.set(name, Some(Limit::enforced(value))).expect("a valid limit");
    }
    Limits::shared(limits)
}

fn rule(effect: Effect, action: Action, topic: &str) -> OrderedRule {
    OrderedRule {
        name: topic.into(),
        origin: "".into(),
        effect,
        action,
        topics: vec![Template::parse(topic).expect("a template")],
        conditions: Conditions::default(),
        qos: QosSet::ANY,
        retain: None,
    }
}

fn random_rules(rng: &mut Rng) -> Rules {
    let mut rules = Rules::default();
    let denial = match rng.below(8) {
        0 => rule(Effect::Deny, Action::Publish, "t/b"),
        1 => rule(Effect::Deny, Action::All, "u"),
        2 => {
            OrderedRule { qos: QosSet::of(&[QoS::AtLeastOnce]), ..rule(Effect::Deny, Action::Publish, "t/a") }
        }
        3 => OrderedRule { retain: Some(true), ..rule(Effect::Deny, Action::Publish, "t/a") },
        _ => return rules,
    };
    rules.give_ordered(TENANT, Arc::new(RuleList::new(vec![denial, rule(Effect::Allow, Action::All, "#")])));
    rules
}

/// No properties, outbound topic aliases, a Maximum Packet Size, or a request for origins.
fn random_connect_props(rng: &mut Rng) -> Vec<u8> {
    match rng.below(5) {
        0 => vec![0x22, 0, 4],
        1 => vec![0x27, 0, 0, 0, 200],
        2 => [vec![0x26], text("mast-origin"), text("true")].concat(),
        _ => Vec::new(),
    }
}

fn random_payload(rng: &mut Rng) -> Vec<u8> {
    // The large sizes are on both sides of the limit for a batch between shards, and are shared instead of copied.
    let len = if one_in(rng, 24) { pick(rng, &[3000, 5000]) } else { pick(rng, &[0, 8, 8, 60, 250]) };
    let mut payload = vec![rng.next_u64() as u8; len];
    if len > 0 && one_in(rng, 40) {
        // A local connector's copy starts like this.
        payload[..2].copy_from_slice(&[0, 2]);
    }
    payload
}

/// A client that keeps its identity over its connections.
struct Actor {
    client_id: String,
    version: Version,
    session_expiry: u32,
    connect_props: Vec<u8>,
    /// The SUBSCRIBE that follows each CONNECT; may be empty.
    subscribe: Vec<u8>,
    connection: Option<Client>,
    /// The PUBACK and PUBREL packets that it has yet to send.
    unsent_acks: Vec<u8>,
}

impl Actor {
    fn random(rng: &mut Rng, index: usize) -> Actor {
        let version = pick(rng, &[Version::V5, Version::V5, Version::V311]);
        let is_v5 = version == Version::V5;
        let mut subscribe = Vec::new();
        if index != PUBLISHER || one_in(rng, 4) {
            let filter = pick(rng, &["t/a", "t/#", "t/#", "#", "$share/g/t/#"]);
            let mut options: u8 = pick(rng, &[0, 1, 1]);
            if is_v5 && !filter.starts_with('$') && one_in(rng, 3) {
                // No Local.
                options |= 4;
            }
            let props = match version {
                // A Subscription Identifier.
                Version::V5 if one_in(rng, 4) => vec![2, 0x0B, 9],
                Version::V5 => vec![0],
                _ => Vec::new(),
            };
            subscribe = packet(0x82, &[&[0, 1], &props, &text(filter), &[options]]);
        }
        Actor {
            client_id: format!("c{index}-{}", rng.below(100)),
            version,
            session_expiry: pick(rng, &[0, 0, 600]),
            connect_props: random_connect_props(rng),
            subscribe,
            connection: None,
            unsent_acks: Vec::new(),
        }
    }

    /// Prepares the response to a packet from the broker, if it needs one.
    fn receive(&mut self, bytes: &[u8]) {
        let frame = codec::cut(bytes, u32::MAX).expect("well-formed").expect("whole");
        let body = frame.body;
        let is_qos_1_publish = frame.first & 0xF6 == 0x32;
        let is_successful_pubrec = frame.first == 0x50 && body.get(2).is_none_or(|reason| *reason < 0x80);
        if is_qos_1_publish {
            let at = 2 + usize::from(u16::from_be_bytes([body[0], body[1]]));
            self.unsent_acks.extend(packet(0x40, &[&body[at..at + 2]]));
        } else if is_successful_pubrec {
            self.unsent_acks.extend(packet(0x62, &[&body[..2]]));
        }
    }
}

/// An authorization service that denies publishes to one topic, from a QoS upwards.
struct Service {
    revision: u64,
    cache_ttl_ms: u64,
    denied_topic: &'static str,
    denied_from: QoS,
}

impl Service {
    fn random(rng: &mut Rng) -> Service {
        let cache_ttl_ms = pick(rng, &[0, 300, 300, 300, 30_000, 30_000]);
        Service { revision: 1, cache_ttl_ms, denied_topic: "u", denied_from: QoS::AtMostOnce }
    }

    fn decide(&self, operation: &Operation) -> Decision {
        let is_denied = !operation.is_subscribe
            && &*operation.topic == self.denied_topic
            && operation.qos >= self.denied_from;
        if is_denied { Decision::Denied } else { Decision::Allowed }
    }
}

/// What a connection has received in one step.
#[derive(Debug, PartialEq)]
struct Output {
    packets: Vec<Vec<u8>>,
    buffered_bytes: usize,
    is_open: bool,
}

/// Everything that is visible after a step.
#[derive(Debug, PartialEq)]
struct Observation {
    outputs: Vec<Output>,
    service_requests: Vec<Operation>,
    counters: Vec<Counters>,
    tenant_counters: Vec<TenantCounters>,
    usage: Vec<TenantUsage>,
    drops: Vec<Dropped>,
    denials: String,
    samples: Vec<String>,
    appends: usize,
    logged: Vec<LogEvent>,
}

struct Scenario {
    rng: Rng,
    node: Node,
    policy: TenantPolicy,
    service: Option<Service>,
    actors: Vec<Actor>,
    last_packet_id: u16,
}

impl Scenario {
    fn new(seed: u64, has_service: bool) -> Scenario {
        let mut rng = Rng::new(seed);
        let shards = pick(&mut rng, &[1, 1, 2]);
        let mut node = Node::new(shards, random_settings(&mut rng));
        node.tenancy.limits = random_limits(&mut rng);
        node.set_rules(random_rules(&mut rng));
        for shard in &mut node.shards {
            shard.activity().enable();
        }
        let policy = random_policy(&mut rng);
        let mut restrictions = Restrictions::default();
        restrictions.qos0.bytes = pick(&mut rng, &[0, 2000]);
        node.restrict(&restrictions);
        let service = has_service.then(|| Service::random(&mut rng));
        let actor_count: usize = pick(&mut rng, &[1, 2, 2, 2, 3, 4]);
        let actors = (0..actor_count).map(|index| Actor::random(&mut rng, index)).collect();
        let mut scenario = Scenario { rng, node, policy, service, actors, last_packet_id: 0 };
        scenario.apply_policy();
        scenario
    }

    fn apply_policy(&mut self) {
        self.policy.service = (self.service.as_ref())
            .map(|service| ServicePolicy { revision: service.revision, cache_ttl_ms: service.cache_ttl_ms });
        self.node.set_policy(self.policy.clone());
        self.node.step();
    }

    /// Connects all clients, takes random steps and disconnects them. Returns an observation for each of these.
    fn run(&mut self) -> Vec<Observation> {
        let mut observations = Vec::new();
        for index in 0..self.actors.len() {
            self.connect(index);
            observations.push(self.observe());
        }
        for _ in 0..STEPS {
            self.random_step();
            observations.push(self.observe());
        }
        // A connection's packet and byte counts reach its tenant when it closes.
        for index in 0..self.actors.len() {
            if let Some(client) = self.actors[index].connection {
                self.node.drop_socket(client);
            }
            observations.push(self.observe());
        }
        observations
    }

    fn random_step(&mut self) {
        if self.actors[PUBLISHER].connection.is_none() {
            return self.connect(PUBLISHER);
        }
        let index = self.rng.below(self.actors.len() as u64) as usize;
        match (self.rng.below(20), self.actors[index].connection) {
            (0..=9, _) => self.publish(),
            (10..=12, _) => self.node.advance_ms(pick(&mut self.rng, &[100, 200, 300, 1100])),
            (13, _) => self.node.set_rules(random_rules(&mut self.rng)),
            (14, _) => self.change_service(),
            (_, None) => self.connect(index),
            (15, Some(client)) => self.node.drop_socket(client),
            (16 | 17, Some(client)) => self.toggle_stall(client),
            (_, Some(client)) => {
                let acks = std::mem::take(&mut self.actors[index].unsent_acks);
                self.node.send(client, &acks);
            }
        }
    }

    fn connect(&mut self, index: usize) {
        let actor = &mut self.actors[index];
        self.node.connect_props.clone_from(&actor.connect_props);
        let client = self.node.try_connect(actor.version, &actor.client_id, actor.session_expiry);
        actor.connection = Some(client);
        self.node.send(client, &actor.subscribe);
    }

    fn toggle_stall(&mut self, client: Client) {
        if !self.node.stalled.insert(client) {
            self.node.unstall(client);
        }
    }

    /// The service changes its decisions. Cached ones stay until they expire, unless its settings change too.
    fn change_service(&mut self) {
        let Some(service) = &mut self.service else { return };
        service.denied_topic = pick(&mut self.rng, &TOPICS);
        service.denied_from = pick(&mut self.rng, &[QoS::AtMostOnce, QoS::AtLeastOnce]);
        service.revision += self.rng.below(2);
        self.apply_policy();
    }

    /// Sends up to three runs of publishes, in one read or cut anywhere into two.
    fn publish(&mut self) {
        let Some(client) = self.actors[PUBLISHER].connection else { return };
        let mut input = std::mem::take(&mut self.actors[PUBLISHER].unsent_acks);
        for _ in 0..=self.rng.below(3) {
            self.append_run(&mut input);
        }
        let cut = if one_in(&mut self.rng, 3) { self.rng.below(input.len() as u64) as usize } else { 0 };
        for read in [&input[..cut], &input[cut..]] {
            if self.node.is_open(client) {
                self.node.send(client, read);
            }
        }
    }

    /// Appends publishes with the same topic and flags. A few of them have other properties, or are invalid.
    fn append_run(&mut self, input: &mut Vec<u8>) {
        let rng = &mut self.rng;
        let is_v5 = self.actors[PUBLISHER].version == Version::V5;
        let topic = pick(rng, &TOPICS);
        let qos: u8 = pick(rng, &[0, 0, 0, 0, 1, 1, 1, 1, 2]);
        let first_byte = 0x30 | (qos << 1) | u8::from(one_in(rng, 10));
        let uses_alias = is_v5 && one_in(rng, 10);
        for position in 0..=rng.below(12) {
            self.last_packet_id += 1;
            let packet_id = if one_in(rng, 200) { 0 } else { self.last_packet_id };
            let mut header = text(if uses_alias && position > 0 { "" } else { topic });
            if qos > 0 {
                header.extend(packet_id.to_be_bytes());
            }
            if uses_alias {
                header.extend([3, 0x23, 0, 1]);
            } else if is_v5 && one_in(rng, 16) {
                // A Message Expiry Interval and a User Property.
                header.extend([12, 0x02, 0, 0, 0, 1, 0x26, 0, 1, b'k', 0, 1, b'v']);
            } else if is_v5 {
                header.push(0);
            }
            input.extend(packet(first_byte, &[&header, &random_payload(rng)]));
        }
    }

    /// Responds to requests until the shards have no more, and returns them.
    fn serve_requests(&mut self) -> Vec<Operation> {
        let mut operations = Vec::new();
        loop {
            self.node.step();
            let served = operations.len();
            let now = self.node.now;
            for (shard, op, request) in std::mem::take(&mut self.node.service_requests) {
                let decision = self.service.as_ref().expect("a service").decide(&request.operation);
                self.node.shards[usize::from(shard)].handle(now, Input::Decided { op, decision });
                operations.push(request.operation);
            }
            if operations.len() == served {
                return operations;
            }
        }
    }

    /// Passes each client its packets, and forgets closed connections, whose slots can be reused.
    fn take_outputs(&mut self) -> Vec<Output> {
        let mut outputs = Vec::new();
        for actor in &mut self.actors {
            let Some(client) = actor.connection else { continue };
            let packets = self.node.take(client);
            for bytes in &packets {
                actor.receive(bytes);
            }
            let is_open = self.node.is_open(client);
            if !is_open {
                actor.connection = None;
                actor.unsent_acks.clear();
                self.node.stalled.remove(&client);
            }
            outputs.push(Output { packets, buffered_bytes: self.node.buffered_bytes(client), is_open });
        }
        outputs
    }

    fn observe(&mut self) -> Observation {
        let service_requests = self.serve_requests();
        let outputs = self.take_outputs();
        let node = &mut self.node;
        let samples = node
            .shards
            .iter_mut()
            .map(|shard| format!("{:?}", shard.activity().take_publications()))
            .collect();
        let logged = std::mem::take(&mut node.logged);
        let tenants = node.shards.iter().flat_map(|shard| shard.tenant_counters());
        let drops = node.shards.iter().flat_map(|shard| shard.dropped());
        Observation {
            outputs,
            service_requests,
            counters: node.counters().into_iter().cloned().collect(),
            tenant_counters: tenants.map(|(_, counters)| counters.clone()).collect(),
            usage: node.usage(),
            drops: drops.flat_map(|(_, of_tenant)| of_tenant.iter()).cloned().collect(),
            denials: format!("{:?}", node.denials()),
            samples,
            appends: node.appends,
            logged,
        }
    }
}

fn repeats_handled(node: &Node) -> u64 {
    node.shards.iter().map(Shard::repeats_handled).sum()
}

/// Compares the two paths for every seed. Returns the number of seeds that exercised the fast path.
fn compare_paths(has_service: bool) -> u64 {
    let mut exercised = 0;
    for seed in 0..SEEDS {
        let mut general = Scenario::new(seed, has_service);
        for shard in &mut general.node.shards {
            shard.disable_repeats();
        }
        let mut fast = Scenario::new(seed, has_service);
        for (step, (actual, expected)) in fast.run().into_iter().zip(general.run()).enumerate() {
            assert_eq!(actual, expected, "seed {seed}, step {step}");
        }
        assert_eq!(repeats_handled(&general.node), 0);
        exercised += u64::from(repeats_handled(&fast.node) >= MIN_REPEATS);
    }
    exercised
}

#[test]
fn both_publish_paths_agree_under_local_rules() {
    let exercised = compare_paths(false);
    assert!(exercised >= SEEDS / 2, "only {exercised} seeds exercised the fast path");
}

#[test]
fn both_publish_paths_agree_under_an_authorization_service() {
    let exercised = compare_paths(true);
    assert!(exercised >= SEEDS / 3, "only {exercised} seeds exercised the fast path");
}

/// What happened to the publishes of one read.
#[derive(Debug, PartialEq)]
struct Burst {
    requests: usize,
    denied: usize,
    repeats: u64,
}

/// Sends five QoS 1 publishes to `t` in one read.
fn send_burst(scenario: &mut Scenario, client: Client) -> Burst {
    let repeats_before = repeats_handled(&scenario.node);
    let packets = [1, 2, 3, 4, 5].map(|id: u8| packet(0x32, &[&text("t"), &[0, id, 0], b"x"]));
    scenario.node.send(client, &packets.concat());
    let requests = scenario.serve_requests().len();
    let acks = scenario.node.take(client);
    assert_eq!(acks.len(), packets.len());
    Burst {
        requests,
        denied: acks.iter().filter(|ack| ack.last() == Some(&0x87)).count(),
        repeats: repeats_handled(&scenario.node) - repeats_before,
    }
}

#[test]
fn repeats_share_a_cached_decision_until_it_expires_or_the_service_settings_change() {
    let service = |revision, denied_topic| {
        Some(Service { revision, cache_ttl_ms: 300, denied_topic, denied_from: QoS::AtMostOnce })
    };
    let mut scenario = Scenario {
        rng: Rng::new(0),
        node: Node::new(1, Settings::default()),
        policy: TenantPolicy::default(),
        service: service(1, "u"),
        actors: Vec::new(),
        last_packet_id: 0,
    };
    scenario.apply_policy();
    let client = scenario.node.connect(Version::V5, "p", 0);
    assert_eq!(send_burst(&mut scenario, client), Burst { requests: 1, denied: 0, repeats: 3 });

    scenario.service = service(1, "t");
    scenario.node.stall(299);
    assert_eq!(send_burst(&mut scenario, client), Burst { requests: 0, denied: 0, repeats: 4 });
    scenario.node.stall(1);
    assert_eq!(send_burst(&mut scenario, client), Burst { requests: 1, denied: 5, repeats: 0 });

    scenario.service = service(2, "u");
    scenario.apply_policy();
    assert_eq!(send_burst(&mut scenario, client), Burst { requests: 1, denied: 0, repeats: 3 });
    scenario.service = service(3, "t");
    scenario.apply_policy();
    assert_eq!(send_burst(&mut scenario, client), Burst { requests: 1, denied: 5, repeats: 0 });
}

#[test]
fn a_large_repeat_that_also_goes_to_another_shard_does_not_make_its_subscriber_slow() {
    let mut node = Node::new(2, Settings { out_high_water: 500, ..Settings::default() });
    let client = node.connect(Version::V5, "p", 0);
    node.subscribe(client, "t", 1);
    let (remote, _) = node.connect_on_other_shard(client.shard, 0);
    node.subscribe(remote, "t", 1);
    node.stalled.insert(client);
    let large = "x".repeat(5000);
    let input = [
        packet(0x32, &[&text("t"), &[0, 1, 0], b"first"]),
        packet(0x32, &[&text("t"), &[0, 2, 0], large.as_bytes()]),
        packet(0x30, &[&text("t"), &[0], b"last"]),
    ];
    node.send(client, &input.concat());
    node.unstall(client);
    assert_eq!(repeats_handled(&node), 1);
    assert_eq!(node.messages(client), ["first", large.as_str(), "last"]);
}
