//! Measures the console's requests with 100,000 offline sessions, each with one retained and queued message, and the
//! CPU time that an open console adds.
//!
//! Usage: `cargo run --profile ci -p mast-lab -- console-bench`
//!
//! Set `MAST_BIN` to a release build.

use mast_tests::{Api, Broker, Connect, raw};
use std::time::{Duration, Instant};

const SESSIONS: usize = 100_000;
const THREADS: usize = 100;
const RATE: u32 = 20_000;
const SECS: u32 = 6;
/// A path without a leading `/` is relative to the tenant.
const PATHS: &str = "/overview /alarms /tenants /audit usage limits drops users clients clients?search=99 clients?sort=drops \
    sessions/dev7 sessions/dev7/queue subscribers subscribers?topic=dev/7/cmd groups topics topics?prefix=dev/ retained \
    /devices /devices?search=99 devices/dev7 /busiest live-topics live-topics?prefix=dev/ /alarm-history clients?sort=backlog";

fn fill(broker: &Broker, first: usize) {
    let mut writer = broker.client("");
    for numbers in Vec::from_iter((first..SESSIONS).step_by(THREADS)).chunks(20) {
        let mut packets = Vec::new();
        for (id, n) in (1..).zip(numbers) {
            let (mut device, topic) =
                (Connect::v5(&format!("dev{n}")).persistent().open(broker), format!("dev/{n}/cmd"));
            device.subscribe(&topic, 1);
            device.disconnect();
            packets.extend(raw::publish5(0x33, topic.as_bytes(), Some(id), &[], &[0; 64]));
        }
        writer.send_bytes(&packets);
        (1..=numbers.len() as u16).for_each(|id| assert_eq!(writer.finish_publish(id, 1), 0));
    }
}

/// The broker's CPU time, more precisely than in clock ticks.
fn cpu_nanos(broker: &Broker) -> f64 {
    let threads = std::fs::read_dir(format!("/proc/{}/task", broker.id())).expect("it runs").flatten();
    threads
        .filter_map(|thread| {
            std::fs::read_to_string(thread.path().join("schedstat"))
                .ok()?
                .split(' ')
                .next()?
                .parse::<f64>()
                .ok()
        })
        .sum()
}

/// The CPU time that `work` costs the broker, in milliseconds.
fn cost_ms(broker: &Broker, work: impl FnOnce()) -> f64 {
    let before = cpu_nanos(broker);
    work();
    (cpu_nanos(broker) - before) / 1e6
}

fn traffic(broker: &Broker) {
    let mut pairs: Vec<_> =
        (0..50).map(|n| (format!("pair/{n}"), broker.client(""), broker.client(""))).collect();
    pairs.iter_mut().for_each(|(topic, _, reader)| assert_eq!(reader.subscribe(topic, 0), 0));
    let (started, rounds) = (Instant::now(), RATE / 50);
    for round in 0..SECS * rounds {
        std::thread::sleep((Duration::from_secs(1) * round / rounds).saturating_sub(started.elapsed()));
        pairs.iter_mut().for_each(|(topic, writer, _)| assert_eq!(writer.publish(topic, [0; 64], 0), 0));
        pairs.iter_mut().for_each(|(.., reader)| drop(reader.message()));
    }
}

pub fn execute() {
    let broker = &Broker::with("[limits]\naccept_rate = 1000000");
    std::thread::scope(|scope| (0..THREADS).for_each(|first| drop(scope.spawn(move || fill(broker, first)))));
    let api = Api::bootstrap(broker);
    let get = |path: &str| {
        api.get(&format!("/api/v1{}{path}", if path.starts_with('/') { "" } else { "/tenants/default/" }))
            .ok()
    };

    // Measure the polls separately, because they cost less than the noise in the traffic measurement.
    let messages = cost_ms(broker, || traffic(broker)) / f64::from(SECS);
    let per_minute = [("/overview", 20), ("/alarms", 3), ("/scope", 4), ("/tenants", 1)];
    let polls = cost_ms(broker, || {
        per_minute.iter().for_each(|(path, count)| (0..*count).for_each(|_| drop(get(path))))
    }) / 60.0;
    println!(
        "CPU ms per second: {messages:.1} for {RATE} messages, {polls:.2} for an open overview ({:.1} %)",
        100.0 * polls / messages
    );

    for path in PATHS.split(' ') {
        let time = |_| {
            let started = Instant::now();
            get(path);
            started.elapsed()
        };
        println!("{path}: at most {:.0?}", (0..3).map(time).max().unwrap_or_default());
    }
    let started = Instant::now();
    while get("clients?sort=backlog")["counting"] == true {
        std::thread::sleep(Duration::from_secs(1));
    }
    println!("all backlogs are counted after another {:.0?}", started.elapsed());
}
