//! Measures the cost of many tenants on one broker: idle memory, start time, and CPU per message compared with a single
//! tenant.

use std::{
    sync::Barrier,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use mast_core::codec::{AckKind, PacketType};

use mast_tests::{
    broker::Broker,
    client::{Client, Out},
    connect::Connect,
    usage::cpu,
};

const SECRET: &str = "many tenants share this secret of tokens";
/// The number of threads that open connections in parallel.
const OPENERS: usize = 4;
/// The number of publisher and subscriber pairs in the CPU measurement.
const PAIRS: usize = 50;
/// The number of messages that each pair has in flight.
const WINDOW: usize = 20;

/// The parameters of a measurement.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// The number of tenants. The first is the default tenant.
    pub tenants: usize,
    /// The number of persistent sessions per tenant, each with one subscription.
    pub sessions: usize,
    /// The number of messages per pair and pass.
    pub messages: usize,
    /// The number of passes. Each measures one tenant, then many.
    pub passes: usize,
}

/// The results. Memory is resident bytes; CPU cost is the broker's CPU seconds per million QoS 1 messages.
#[derive(Debug, Clone, Default)]
pub struct Measurement {
    /// The time from start to readiness without sessions.
    pub first_start: Duration,
    /// The time from start to readiness after SIGKILL, with all sessions.
    pub restart: Duration,
    /// Memory with all tenants and no sessions.
    pub rss_empty: u64,
    /// Memory with all sessions offline.
    pub rss_offline: u64,
    /// Memory with all sessions connected and idle.
    pub rss_connected: u64,
    /// The CPU cost of each pass with all pairs in one tenant.
    pub one: Vec<f64>,
    /// The CPU cost of each pass with each pair in its own tenant.
    pub many: Vec<f64>,
}

impl Measurement {
    /// Returns the median ratio of the CPU cost with many tenants to that with one.
    pub fn ratio(&self) -> f64 {
        let mut ratios: Vec<f64> = self.many.iter().zip(&self.one).map(|(many, one)| many / one).collect();
        ratios.sort_by(f64::total_cmp);
        ratios.get(ratios.len() / 2).copied().unwrap_or(f64::NAN)
    }
}

#[derive(serde::Serialize)]
struct Claims {
    sub: String,
    tenant: String,
    exp: u64,
}

fn tenant(n: usize) -> String {
    format!("tenant-{n}")
}

fn login(connect: Connect, n: usize) -> Connect {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970").as_secs();
    let claims = Claims { sub: "device".to_owned(), tenant: tenant(n), exp: now + 86_400 };
    let key = EncodingKey::from_secret(SECRET.as_bytes()).expect("a secret");
    let token = encode(&Header::new(Algorithm::HS256), &claims, &key).expect("a token");
    connect.login("device", &token).keep_alive(0)
}

fn start(plan: &Plan) -> (Broker, Duration) {
    let names: Vec<String> = (0..plan.tenants).map(|n| format!("\"{}\"", tenant(n))).collect();
    let mut broker = Broker::prepared();
    broker.write("secret", SECRET);
    broker.configure(&format!(
        "[tenants]\nnames = [{}]\ndefault = \"{}\"\n\
         [jwt]\nalgorithms = [\"HS256\"]\naudience = ['*']\nsecret_file = \"{{dir}}/secret\"\n",
        names.join(", "),
        tenant(0)
    ));
    let begin = Instant::now();
    broker.launch();
    (broker, begin.elapsed())
}

/// Connects every session. With `subscribe`, the sessions must be new and each subscribes; otherwise they must exist.
fn open_all(broker: &Broker, plan: &Plan, subscribe: bool) -> Vec<Client> {
    let open = |opener: usize| {
        let mut clients = Vec::new();
        for at in (opener..plan.tenants * plan.sessions).step_by(OPENERS) {
            let id = format!("session-{}", at % plan.sessions);
            let mut client = login(Connect::v5(&id).persistent(), at / plan.sessions).open(broker);
            assert_eq!(client.connack().session_present(), !subscribe, "{id}");
            if subscribe {
                assert_eq!(client.subscribe(&format!("to/{id}/#"), 1), 1);
            }
            clients.push(client);
        }
        clients
    };
    std::thread::scope(|scope| {
        let openers: Vec<_> = (0..OPENERS).map(|n| scope.spawn(move || open(n))).collect();
        openers.into_iter().flat_map(|o| o.join().expect("all sessions open")).collect()
    })
}

fn exchange(publisher: &mut Client, subscriber: &mut Client, topic: &str, messages: usize) {
    for _ in 0..messages / WINDOW {
        for _ in 0..WINDOW {
            publisher.send_publish(&Out { topic, payload: &[b'x'; 64], qos: 1, ..Out::default() });
        }
        for _ in 0..WINDOW {
            let message = subscriber.expect_publish();
            subscriber.ack(AckKind::PubAck, message.id);
        }
        for _ in 0..WINDOW {
            assert!(publisher.expect(PacketType::PubAck).reason() < 0x80);
        }
    }
}

/// Returns the CPU seconds per million messages. With `spread`, pair `n` uses tenant `n`; otherwise all use the first
/// tenant.
fn cost(broker: &Broker, plan: &Plan, spread: bool) -> f64 {
    let (ready, done) = (Barrier::new(PAIRS + 1), Barrier::new(PAIRS + 1));
    std::thread::scope(|scope| {
        for pair in 0..PAIRS {
            let (ready, done) = (&ready, &done);
            scope.spawn(move || {
                let tenant_index = if spread { pair % plan.tenants } else { 0 };
                let open =
                    |what: &str| login(Connect::v5(&format!("{what}-{pair}")), tenant_index).open(broker);
                let (mut publisher, mut subscriber) = (open("publisher"), open("subscriber"));
                let topic = format!("pair/{pair}");
                assert_eq!(subscriber.subscribe(&topic, 1), 1);
                exchange(&mut publisher, &mut subscriber, &topic, WINDOW * 5);
                ready.wait();
                exchange(&mut publisher, &mut subscriber, &topic, plan.messages);
                done.wait();
            });
        }
        ready.wait();
        let before = cpu(broker);
        done.wait();
        (cpu(broker) - before) * 1e6 / (PAIRS * plan.messages) as f64
    })
}

/// Starts a broker and runs the measurement.
pub fn run(plan: &Plan) -> Measurement {
    let (mut broker, first_start) = start(plan);
    let mut result = Measurement { first_start, rss_empty: broker.rss(), ..Measurement::default() };
    for client in open_all(&broker, plan, true) {
        client.disconnect();
    }
    broker.kill();
    let begin = Instant::now();
    broker.launch();
    result.restart = begin.elapsed();
    result.rss_offline = broker.rss();
    let connected = open_all(&broker, plan, false);
    result.rss_connected = broker.rss();
    for _ in 0..plan.passes {
        result.one.push(cost(&broker, plan, false));
        result.many.push(cost(&broker, plan, true));
    }
    drop(connected);
    result
}
