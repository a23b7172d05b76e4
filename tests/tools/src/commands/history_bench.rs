//! Measures declared groups and reads of a stream's history.
//!
//! Usage: `cargo run --profile ci -p mast-lab -- history-bench [NAME]`
//!
//! Set `MAST_BIN` to a release build.

use mast_core::codec;
use mast_tests::cluster::{Cluster, servers};
use mast_tests::usage::{cpu_of, rss_of};
use mast_tests::{Api, Broker, Client, Connect, Property, raw};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant, UNIX_EPOCH};

const PASSES: usize = 5;
const DEVICES: usize = 10_000;
const WINDOW: usize = 1000;
/// The messages of each device in one period, which stands for an hour.
const PER_PERIOD: usize = 6;

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn fill(writer: &mut Client, count: usize) {
    for first in (0..count).step_by(WINDOW) {
        let packet = |id: usize| {
            raw::publish3(
                0x32,
                format!("m/{}/v", (first + id) % DEVICES).as_bytes(),
                Some(id as u16),
                &[b'x'; 64],
            )
        };
        writer.send_bytes(&Vec::from_iter((1..=WINDOW).flat_map(packet)));
        (1..=WINDOW as u16).for_each(|id| _ = writer.finish_publish(id, 1));
    }
}

/// Acknowledges messages until `received` reaches `total`. Each takes `work`.
fn consume(mut socket: TcpStream, work: Duration, received: &AtomicUsize, total: usize) {
    socket.set_read_timeout(Some(Duration::from_millis(20))).expect("a socket");
    let (mut input, mut block) = (Vec::new(), vec![0; 1 << 16]);
    while received.load(Relaxed) < total {
        let read = socket.read(&mut block).unwrap_or(0);
        input.extend_from_slice(&block[..read]);
        let (mut output, mut at) = (Vec::new(), 0);
        while let Some(frame) = codec::cut(&input[at..], u32::MAX).expect("a packet") {
            if input[at] >> 4 == 3 {
                // The packet ID follows the topic, which is shorter than 256 bytes.
                let id = &frame.body[2 + usize::from(frame.body[1])..];
                output.extend([0x40, 2, id[0], id[1]]);
                if !work.is_zero() {
                    std::thread::sleep(work);
                    socket.write_all(&std::mem::take(&mut output)).expect("a socket");
                }
                received.fetch_add(1, Relaxed);
            }
            at += frame.total;
        }
        input.drain(..at);
        socket.write_all(&output).expect("a socket");
    }
}

/// Returns the seconds that `count` subscribers of `filter` need for `total` messages.
fn drain(broker: &Broker, filter: &str, (count, work): (usize, Duration), total: usize) -> f64 {
    let (received, start) = (AtomicUsize::new(0), Instant::now());
    std::thread::scope(|scope| {
        for _ in 0..count {
            let (mut socket, window) = (broker.tcp(), if work.is_zero() { 1000 } else { 20 });
            let connect = Connect::v5("").prop(Property::ReceiveMaximum(window)).bytes();
            socket
                .write_all(&[connect, raw::subscribe(0x82, 1, Some(&[]), &[(filter.as_bytes(), 1)])].concat())
                .expect("a socket");
            scope.spawn(|| consume(socket, work, &received, total));
        }
    });
    start.elapsed().as_secs_f64()
}

/// Messages per second, and the broker's CPU seconds per million, while members drain a backlog.
fn group(order: &str, members: (usize, Duration), total: usize) -> (f64, f64) {
    let broker = Broker::start();
    Api::bootstrap(&broker).run(&["group", "create", "g", "m/#", "--order", order]);
    fill(&mut Connect::v311("").open(&broker), total);
    let cpu = cpu_of(broker.id());
    let seconds = drain(&broker, "$share/g/m/#", members, total);
    (total as f64 / seconds, (cpu_of(broker.id()) - cpu) / total as f64 * 1e6)
}

fn members() {
    let rate = |count| {
        median((0..3).map(|_| group("topic", (count, Duration::from_millis(1)), 2000 * count).0).collect())
    };
    let (one, eight) = (rate(1), rate(8));
    println!("members that take 1 ms: one {one:.0}/s, eight {eight:.0}/s, {:.1} x", eight / one);
}

fn order() {
    let pairs = Vec::from_iter(
        (0..PASSES).map(|_| ["none", "topic"].map(|order| group(order, (8, Duration::ZERO), 500_000))),
    );
    let [unordered, ordered] = [0, 1].map(|side| median(pairs.iter().map(|pair| pair[side].1).collect()));
    let ratio = median(pairs.iter().map(|[unordered, ordered]| ordered.1 / unordered.1).collect());
    println!(
        "CPU s per million deliveries: unordered {unordered:.2}, ordered {ordered:.2}, paired {ratio:.2} x"
    );
}

fn failover() {
    let pauses =
        Vec::from_iter((0..PASSES).map(|_| mast_tests::ordered_group::kill_leader().pause.as_secs_f64()));
    println!("delivery resumes after {:.1} s {pauses:.1?}", median(pauses.clone()));
}

/// Reads single devices' last period from a stream of one period and of ten. `pids` are all processes of the broker.
fn last_period(broker: &Broker, api: &Api, pids: &[u32]) {
    const READS: usize = 200;
    api.run(&["stream", "create", "m", "m/#", "--max-size", "4GiB"]);
    let (mut writer, mut total, mut costs) = (Connect::v311("").open(broker), 0, Vec::new());
    for earlier in [0, 8] {
        fill(&mut writer, earlier * PER_PERIOD * DEVICES);
        std::thread::sleep(Duration::from_secs(2));
        let since = UNIX_EPOCH.elapsed().expect("a clock").as_millis();
        fill(&mut writer, PER_PERIOD * DEVICES);
        total += (earlier + 1) * PER_PERIOD * DEVICES;
        while api.get("/api/v1/tenants/default/streams/m").ok()["messages"] != total {
            std::thread::sleep(Duration::from_millis(500));
        }
        let cpu = || pids.iter().map(|pid| cpu_of(*pid)).sum::<f64>();
        let (before, start) = (cpu(), Instant::now());
        let mut reads = 0;
        while reads < READS || start.elapsed() < Duration::from_secs(2) {
            let (mut path, mut count) = (format!("since={since}"), 0);
            loop {
                let page = api
                    .get(&format!(
                        "/api/v1/tenants/default/history?filter=m/{}/v&{path}",
                        reads * 37 % DEVICES
                    ))
                    .ok();
                count += page["items"].as_array().map_or(0, Vec::len);
                let Some(next) = page["next"].as_str() else { break };
                path = format!("after={next}");
            }
            assert_eq!(count, PER_PERIOD);
            reads += 1;
        }
        let [cost, time] =
            [cpu() - before, start.elapsed().as_secs_f64()].map(|seconds| seconds / reads as f64 * 1e3);
        println!(
            "  {total} messages: {cost:.2} ms of CPU and {time:.2} ms per read, {} MiB resident",
            rss_of(broker.id()) >> 20
        );
        costs.push(cost);
    }
    let seconds = drain(broker, "$since/earliest/m/#", (1, Duration::ZERO), total);
    println!(
        "  {:.2} x; full replay {:.0}/s, {} MiB resident",
        costs[1] / costs[0],
        total as f64 / seconds,
        rss_of(broker.id()) >> 20
    );
}

fn node() {
    let broker = Broker::with("[limits]\nmemory_budget = '64MiB'");
    println!("one device's last period, on a node:");
    last_period(&broker, &Api::bootstrap(&broker), &[broker.id()]);
}

fn cluster() {
    // Trims move messages from the log into the history.
    let cluster = Cluster::with("trim_interval = '2s'");
    let members = cluster.cores.iter().chain(&cluster.edges);
    let pids = Vec::from_iter(members.flat_map(|member| servers(member).into_iter().chain([member.id()])));
    println!("one device's last period, in a cluster:");
    last_period(&cluster.edges[0], &cluster.apis()[0], &pids);
}

pub fn execute(chosen: &str) {
    let scenarios: [(&str, fn()); 5] = [
        ("members", members),
        ("order", order),
        ("failover", failover),
        ("node", node),
        ("cluster", cluster),
    ];
    scenarios.iter().filter(|(name, _)| name.contains(chosen)).for_each(|(_, run)| run());
}
