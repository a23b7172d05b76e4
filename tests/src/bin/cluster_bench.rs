//! `cargo run --profile dist -p mast-tests --bin cluster_bench [SCENARIO…]`: what a cluster of three cores and two edges costs,
//! all on this machine, beside raw NATS between the same servers. `MAST_BIN` names a release build. The scenarios
//! `connects` and `sessions` need the load generator of benches/compare: `MQLOAD` names its program.

use mast_core::codec::PacketType;
use mast_tests::broker::binary;
use mast_tests::client::Event;
use mast_tests::cluster::{Cluster, servers};
use mast_tests::nats_client::NatsClient;
use mast_tests::raw_nats::{self, Plan};
use mast_tests::usage::{cpu_of, rss_of};
use mast_tests::{Broker, Client, Connect};
use serde_json::Value;
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

const MIB: f64 = (1 << 20) as f64;
/// Persistent sessions.
const SESSIONS: u32 = 100_000;
/// Of them so many are connected at the same time, for the limit on open files.
const CONNECTED: u32 = 12_500;
/// Messages that are queued and then read again at once.
const REPLAYED: u64 = 1_000_000;
/// Messages for a shared subscription whose members are away.
const GROUPED: u64 = 50_000;
/// What a member has to do for a message.
const WORK: Duration = Duration::from_micros(200);
/// Without a message for so long the rest is lost.
const LOST: Duration = Duration::from_secs(20);
/// How long a client waits before it looks whether others have all.
const BEAT: Duration = Duration::from_millis(100);

type Scenario = (&'static str, fn(&mut Cluster));

const SCENARIOS: [Scenario; 5] = [
    ("traffic", traffic),
    ("replay", replay),
    ("groups", groups),
    ("connects", connects),
    ("sessions", sessions),
];

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let Some(word) = words.iter().find(|word| SCENARIOS.iter().all(|(name, _)| name != word)) {
        let names = SCENARIOS.map(|(name, _)| name).join(" | ");
        eprintln!("cluster_bench: {word} is none of {names}");
        return ExitCode::from(2);
    }
    for (name, run) in SCENARIOS {
        if words.is_empty() || words.iter().any(|word| word == name) {
            println!("\n{name}");
            let mut cluster = Cluster::prepared("");
            for edge in &mut cluster.edges {
                edge.env("MAST__LIMITS__ACCEPT_RATE", "1000000");
                edge.env("MAST__OFFLINE__MAX_MESSAGES", "100000000");
                edge.env("MAST__OFFLINE__MAX_BYTES", "8GiB");
            }
            let mut cluster = cluster.launched();
            run(&mut cluster);
            println!("JetStream consumers: {}", consumers(&cluster));
        }
    }
    ExitCode::SUCCESS
}

/// Consumers of all kinds on the stream.
fn consumers(cluster: &Cluster) -> u64 {
    let mut server = NatsClient::to(&cluster.cores[0]).expect("a core");
    let answer = server.ask("$JS.API.STREAM.INFO.MAST_LOG_1", "").expect("an answer");
    let info: Value = serde_json::from_str(&answer).expect("JSON");
    info["state"]["consumer_count"].as_u64().unwrap_or_else(|| panic!("{answer}"))
}

/// CPU seconds so far of all processes of mast, and of all nats-servers.
fn cpu(cluster: &Cluster) -> [f64; 2] {
    let members = || cluster.cores.iter().chain(&cluster.edges);
    let servers: f64 = members().flat_map(servers).map(cpu_of).sum();
    [members().map(|member| cpu_of(member.id())).sum(), servers]
}

/// `mast bench` between two edges.
fn bench(publish: &Broker, subscribe: &Broker, args: &str) -> Value {
    let mut command = Command::new(binary());
    command.args(["bench", "-V", "mqttv5", "--json", "-h", &publish.address().ip().to_string()]);
    command.args(["--subscribe-at", &subscribe.address().ip().to_string()]).args(args.split_whitespace());
    let output = command.output().expect("mast runs");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_str(&text).expect("JSON")
}

fn load_generator(args: &[&str]) -> Option<Value> {
    let Some(program) = std::env::var_os("MQLOAD") else {
        println!("left out: MQLOAD is to name the load generator");
        return None;
    };
    let output = Command::new(program).args(args).output().expect("the load generator runs");
    Some(serde_json::from_slice(&output.stdout).expect("JSON"))
}

/// 50 pairs across edges at a fixed rate below what the machine can do, and raw NATS at the same.
fn traffic(cluster: &mut Cluster) {
    println!(
        "| 50 pairs, 64 bytes | CPU s per million: mast | nats-server | p50 us | p99 us |\n| --- | --- | --- | --- | --- |"
    );
    let row = |name: &str, delivered: u64, before: [f64; 2], after: [f64; 2], p50: &Value, p99: &Value| {
        let per_million = |n: usize| (after[n] - before[n]) * 1e6 / delivered.max(1) as f64;
        println!("| {name} | {:.1} | {:.1} | {p50} | {p99} |", per_million(0), per_million(1));
    };
    for pass in 1..=2 {
        for (qos, rate) in [(0, 20_000), (1, 4_000)] {
            let before = cpu(cluster);
            let args = format!("--publishers 50 --subscribers 50 -q {qos} --rate {rate}");
            let seen = bench(&cluster.edges[0], &cluster.edges[1], &args);
            let received = seen["received"].as_u64().unwrap_or(0);
            let latency = &seen["delivery_micros"];
            let name = format!("mast, QoS {qos}, {rate}/s, pass {pass}");
            row(&name, received, before, cpu(cluster), &latency["p50"], &latency["p99"]);

            let before = cpu(cluster);
            let plan = Plan { pairs: 50, rate, size: 64, time: Duration::from_secs(10), stored: qos == 1 };
            let seen = raw_nats::run(cluster, &plan);
            let name = format!("raw NATS, {}, pass {pass}", if qos == 1 { "JetStream" } else { "core" });
            let [p50, p99] = [50, 99].map(|n| Value::from(seen.percentile(n)));
            row(&name, seen.latencies.len() as u64, before, cpu(cluster), &p50, &p99);
        }
    }
}

/// Queues `count` messages for absent sessions; gives how many there are.
fn queue(edge: &Broker, topic: &str, count: u64) -> u64 {
    let mut queued = 0;
    while queued < count {
        let args = format!("-q 1 -t {topic} --publishers 20 --subscribers 0 --window 500 --duration 5");
        queued += bench(edge, edge, &args)["acknowledged"].as_u64().expect("a number");
    }
    queued
}

/// Clients that are back read until they have `count` messages together, and work on each for `work`; gives how long that
/// took.
fn drain(clients: Vec<Client>, count: u64, read: &AtomicU64, work: Duration) -> Duration {
    let began = Instant::now();
    let moved = &Mutex::new(began);
    std::thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || {
                while read.load(SeqCst) < count {
                    match client.read(BEAT) {
                        Event::Packet(got) if got.ty() == PacketType::Publish => {
                            if !work.is_zero() {
                                std::thread::sleep(work);
                            }
                            client.acknowledge(&got.publish());
                            read.fetch_add(1, SeqCst);
                            *moved.lock().expect("no thread fails") = Instant::now();
                        }
                        Event::Nothing => {
                            let since = moved.lock().expect("no thread fails").elapsed();
                            assert!(since < LOST, "{} of {count} messages came", read.load(SeqCst));
                        }
                        event => panic!("{event:?}"),
                    }
                }
            });
        }
    });
    began.elapsed()
}

/// A client comes back for a million messages while another publishes to a third.
fn replay(cluster: &mut Cluster) {
    let [one, two] = &cluster.edges[..] else { panic!("two edges") };
    let reader = Connect::v5("reader").lasting();
    let mut client = reader.open(one);
    client.subscribe("replay/#", 1);
    client.disconnect();
    let queued = queue(one, "replay", REPLAYED);
    let live = || {
        let seen = bench(one, two, "-q 1 -t live --publishers 1 --subscribers 1 --duration 5");
        (seen["acknowledged"].as_f64().expect("a number") / 5.0, seen["delivery_micros"]["p99"].clone())
    };
    let alone = live();
    let read = &AtomicU64::new(0);
    std::thread::scope(|scope| {
        let drained = scope.spawn(move || drain(vec![reader.open(two)], queued, read, Duration::ZERO));
        while !drained.is_finished() {
            let before = read.load(SeqCst);
            let (rate, p99) = live();
            let replayed = read.load(SeqCst) - before;
            println!(
                "live publisher: {:.0}/s alone (p99 {} us), {rate:.0}/s (p99 {p99} us) while {replayed} were replayed",
                alone.0, alone.1
            );
        }
        println!("{queued} replayed in {:?}", drained.join().expect("the reader"));
    });
}

/// What one, two and four members of a shared subscription drain when they come back: as fast as they can, and with work to
/// do for each message.
fn groups(cluster: &mut Cluster) {
    for (work, members) in [Duration::ZERO, WORK].into_iter().flat_map(|work| [1, 2, 4].map(|n| (work, n))) {
        let name = format!("{members}.{}", work.as_micros());
        let connect = |n: usize| Connect::v5(&format!("member{name}.{n}")).lasting();
        for n in 0..members {
            let mut client = connect(n).open(&cluster.edges[n % 2]);
            client.subscribe(&format!("$share/g/group{name}/#"), 1);
            client.disconnect();
        }
        let queued = queue(&cluster.edges[0], &format!("group{name}"), GROUPED);
        let clients = (0..members).map(|n| connect(n).open(&cluster.edges[n % 2])).collect();
        let time = drain(clients, queued, &AtomicU64::new(0), work);
        let rate = queued as f64 / time.as_secs_f64();
        println!("{members} members drain {queued} messages at {rate:.0}/s, with {work:?} of work for each");
    }
}

/// Clients with clean sessions.
fn connects(cluster: &mut Cluster) {
    let host = cluster.edges[0].address().ip().to_string();
    let args = ["conn", "--host", &host, "--conns", "20000", "--sources", "4", "--hold", "1"];
    if let Some(seen) = load_generator(&args) {
        println!("{} connected, {}/s, p99 {} us", seen["connected"], seen["conns_per_s"], seen["p99_us"]);
    }
}

/// Persistent sessions with a subscription each, which then come back at the other edge.
fn sessions(cluster: &mut Cluster) {
    let members = |what: &str| {
        for member in cluster.cores.iter().chain(&cluster.edges) {
            let server = servers(member).into_iter().map(rss_of).sum::<u64>() as f64 / MIB;
            println!(
                "{what}: {} mast {:.0} MiB, nats-server {server:.0} MiB",
                member.address(),
                member.rss() as f64 / MIB
            );
        }
    };
    members("before");
    for (edge, what) in cluster.edges.iter().zip(["made", "resumed at the other edge"]) {
        let (host, count) = (edge.address().ip().to_string(), CONNECTED.to_string());
        let (mut connected, mut time) = (0, 0.0);
        for batch in 0..SESSIONS / CONNECTED {
            let prefix = format!("s{batch}.");
            let args =
                ["conn", "--host", &host, "--conns", &count, "--sources", "8", "--clean", "0", "--sub", "1"];
            let more = ["--qos", "1", "--prefix", &prefix, "--limit", "240", "--hold", "1"];
            let Some(seen) = load_generator(&[&args[..], &more].concat()) else { return };
            let count = seen["connected"].as_u64().expect("a number");
            connected += count;
            time += count as f64 / seen["conns_per_s"].as_f64().expect("a number");
            println!("{what}: {count} sessions, {}/s, p99 {} us", seen["conns_per_s"], seen["p99_us"]);
        }
        println!("{what}: {connected} sessions, {:.0}/s", connected as f64 / time);
        members(what);
    }
}
