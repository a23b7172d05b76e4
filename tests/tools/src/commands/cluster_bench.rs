//! Benchmarks a cluster of three cores and two edges on this machine, and compares it with raw NATS on the same
//! servers.
//!
//! Usage: `cargo run --profile dist -p mast-lab -- cluster-bench [SCENARIO…]`
//!
//! Set `MAST_BIN` to a release build. The `connects` and `sessions` scenarios need the load generator from
//! benches/compare; set `MQLOAD` to its path.

use crate::raw_nats::{self, Plan};
use mast_core::codec::PacketType;
use mast_tests::broker::binary;
use mast_tests::client::Event;
use mast_tests::cluster::{Cluster, servers};
use mast_tests::nats_client::NatsClient;
use mast_tests::usage::{cpu_of, rss_of};
use mast_tests::{Broker, Client, Connect};
use serde_json::Value;
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

const MIB: f64 = (1 << 20) as f64;
/// The number of persistent sessions in the `sessions` scenario.
const SESSIONS: u32 = 100_000;
/// How many of those sessions are connected at once, to stay within the open file limit.
const CONNECTED_AT_ONCE: u32 = 12_500;
/// The size of the backlog in the `replay` scenario.
const REPLAY_BACKLOG: u64 = 1_000_000;
/// The size of a shared group's backlog in the `groups` scenario.
const GROUP_BACKLOG: u64 = 50_000;
/// The simulated processing time per message.
const WORK_PER_MESSAGE: Duration = Duration::from_micros(200);
/// If no message arrives for this long, the remaining ones count as lost.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How often an idle reader checks whether the others have received everything.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

type Scenario = (&'static str, fn(&mut Cluster));

const SCENARIOS: [Scenario; 5] = [
    ("traffic", traffic),
    ("replay", replay),
    ("groups", groups),
    ("connects", connects),
    ("sessions", sessions),
];

pub fn execute(words: &[String]) -> ExitCode {
    if let Some(word) = words.iter().find(|word| SCENARIOS.iter().all(|(name, _)| name != word)) {
        let names = SCENARIOS.map(|(name, _)| name).join(" | ");
        eprintln!("mast-lab cluster-bench: {word} is not one of {names}");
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

/// Returns the number of JetStream consumers on the first log partition.
fn consumers(cluster: &Cluster) -> u64 {
    let mut server = NatsClient::to(&cluster.cores[0]).expect("a core");
    let response = server.request("$JS.API.STREAM.INFO.MAST_LOG_1", "").expect("a response");
    let info: Value = serde_json::from_str(&response).expect("JSON");
    info["state"]["consumer_count"].as_u64().unwrap_or_else(|| panic!("{response}"))
}

/// Returns the total CPU seconds of the mast processes, and of the nats-server processes.
fn cpu(cluster: &Cluster) -> [f64; 2] {
    let members = || cluster.cores.iter().chain(&cluster.edges);
    let servers: f64 = members().flat_map(servers).map(cpu_of).sum();
    [members().map(|member| cpu_of(member.id())).sum(), servers]
}

/// Runs `mast bench` between two edges and returns its JSON report.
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
        println!("skipped: set MQLOAD to the load generator's path");
        return None;
    };
    let output = Command::new(program).args(args).output().expect("the load generator runs");
    Some(serde_json::from_slice(&output.stdout).expect("JSON"))
}

/// Measures 50 cross-edge pairs at a fixed rate below saturation, then raw NATS at the same rate.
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
            let report = bench(&cluster.edges[0], &cluster.edges[1], &args);
            let received = report["received"].as_u64().unwrap_or(0);
            let latency = &report["delivery_micros"];
            let name = format!("mast, QoS {qos}, {rate}/s, pass {pass}");
            row(&name, received, before, cpu(cluster), &latency["p50"], &latency["p99"]);

            let before = cpu(cluster);
            let plan = Plan { pairs: 50, rate, size: 64, time: Duration::from_secs(10), stored: qos == 1 };
            let report = raw_nats::run(cluster, &plan);
            let name = format!("raw NATS, {}, pass {pass}", if qos == 1 { "JetStream" } else { "core" });
            let [p50, p99] = [50, 99].map(|n| Value::from(report.percentile(n)));
            row(&name, report.latencies.len() as u64, before, cpu(cluster), &p50, &p99);
        }
    }
}

/// Queues at least `count` messages for offline sessions, and returns the actual number.
fn queue(edge: &Broker, topic: &str, count: u64) -> u64 {
    let mut queued = 0;
    while queued < count {
        let args = format!("-q 1 -t {topic} --publishers 20 --subscribers 0 --window 500 --duration 5");
        queued += bench(edge, edge, &args)["acknowledged"].as_u64().expect("a number");
    }
    queued
}

/// Reads until `clients` together have `count` messages, spending `work` on each. Returns the elapsed time.
fn drain(clients: Vec<Client>, count: u64, read: &AtomicU64, work: Duration) -> Duration {
    let began = Instant::now();
    let last_progress = &Mutex::new(began);
    std::thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || {
                while read.load(SeqCst) < count {
                    match client.read(POLL_INTERVAL) {
                        Event::Packet(got) if got.ty() == PacketType::Publish => {
                            if !work.is_zero() {
                                std::thread::sleep(work);
                            }
                            client.acknowledge(&got.publish());
                            read.fetch_add(1, SeqCst);
                            *last_progress.lock().expect("no thread panicked") = Instant::now();
                        }
                        Event::Nothing => {
                            let since = last_progress.lock().expect("no thread panicked").elapsed();
                            assert!(
                                since < STALL_TIMEOUT,
                                "{} of {count} messages arrived",
                                read.load(SeqCst)
                            );
                        }
                        event => panic!("{event:?}"),
                    }
                }
            });
        }
    });
    began.elapsed()
}

/// Measures how the replay of a large backlog affects a live publisher and subscriber.
fn replay(cluster: &mut Cluster) {
    let [one, two] = &cluster.edges[..] else { panic!("two edges") };
    let reader = Connect::v5("reader").persistent();
    let mut client = reader.open(one);
    client.subscribe("replay/#", 1);
    client.disconnect();
    let queued = queue(one, "replay", REPLAY_BACKLOG);
    let live = || {
        let report = bench(one, two, "-q 1 -t live --publishers 1 --subscribers 1 --duration 5");
        (report["acknowledged"].as_f64().expect("a number") / 5.0, report["delivery_micros"]["p99"].clone())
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

/// Measures how fast one, two and four members drain a shared group's backlog, with and without processing time.
fn groups(cluster: &mut Cluster) {
    for (work, members) in
        [Duration::ZERO, WORK_PER_MESSAGE].into_iter().flat_map(|work| [1, 2, 4].map(|n| (work, n)))
    {
        let name = format!("{members}.{}", work.as_micros());
        let connect = |n: usize| Connect::v5(&format!("member{name}.{n}")).persistent();
        for n in 0..members {
            let mut client = connect(n).open(&cluster.edges[n % 2]);
            client.subscribe(&format!("$share/g/group{name}/#"), 1);
            client.disconnect();
        }
        let queued = queue(&cluster.edges[0], &format!("group{name}"), GROUP_BACKLOG);
        let clients = (0..members).map(|n| connect(n).open(&cluster.edges[n % 2])).collect();
        let time = drain(clients, queued, &AtomicU64::new(0), work);
        let rate = queued as f64 / time.as_secs_f64();
        println!("{members} members drain {queued} messages at {rate:.0}/s, with {work:?} of work for each");
    }
}

/// Measures the connect rate of clean sessions.
fn connects(cluster: &mut Cluster) {
    let host = cluster.edges[0].address().ip().to_string();
    let args = ["conn", "--host", &host, "--conns", "20000", "--sources", "4", "--hold", "1"];
    if let Some(report) = load_generator(&args) {
        println!(
            "{} connected, {}/s, p99 {} us",
            report["connected"], report["conns_per_s"], report["p99_us"]
        );
    }
}

/// Creates persistent sessions with one subscription each, then resumes them on the other edge.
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
    for (edge, what) in cluster.edges.iter().zip(["created", "resumed at the other edge"]) {
        let (host, count) = (edge.address().ip().to_string(), CONNECTED_AT_ONCE.to_string());
        let (mut connected, mut time) = (0, 0.0);
        for batch in 0..SESSIONS / CONNECTED_AT_ONCE {
            let prefix = format!("s{batch}.");
            let args =
                ["conn", "--host", &host, "--conns", &count, "--sources", "8", "--clean", "0", "--sub", "1"];
            let more = ["--qos", "1", "--prefix", &prefix, "--limit", "240", "--hold", "1"];
            let Some(report) = load_generator(&[&args[..], &more].concat()) else { return };
            let count = report["connected"].as_u64().expect("a number");
            connected += count;
            time += count as f64 / report["conns_per_s"].as_f64().expect("a number");
            println!("{what}: {count} sessions, {}/s, p99 {} us", report["conns_per_s"], report["p99_us"]);
        }
        println!("{what}: {connected} sessions, {:.0}/s", connected as f64 / time);
        members(what);
    }
}
