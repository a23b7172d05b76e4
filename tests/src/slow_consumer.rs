//! Measures a consumer that stops reading while messages are published to it: whether it later receives everything in
//! order, how much memory the broker uses meanwhile, and how other clients are affected.

use std::{
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use mast_core::codec::{AckKind, PacketType};

use crate::{
    broker::{Broker, binary},
    client::{Client, Out},
    connect::Connect,
    usage::field,
};

/// The number of messages sent before the memory baseline is taken, so that one-time allocations are excluded.
const WARMUP_MESSAGES: u32 = 1000;
/// The publisher's maximum number of unacknowledged messages.
const WINDOW: u32 = 50;

/// The parameters of a round.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The number of QoS 1 messages for the consumer.
    pub count: u32,
    /// The payload size in bytes.
    pub size: usize,
    /// The time over which publishing is spread, which is also the minimum stall. Zero publishes as fast as possible.
    pub stop: Duration,
    /// Whether the consumer has a persistent session.
    pub persistent: bool,
    /// Whether the consumer stalls. Otherwise it reads continuously.
    pub stopped: bool,
    /// The messages per second of an unrelated pair whose latency is measured, or 0 for none.
    pub pair_rate: u32,
}

/// The result of a round.
#[derive(Debug, Clone, Default)]
pub struct Measurement {
    /// The peak growth of the broker's resident memory during the stall, in bytes.
    pub grown: u64,
    /// The number of messages that never arrived.
    pub lost: u32,
    /// The number of messages that arrived after a later one.
    pub reordered: u32,
    /// The unrelated pair's p99 latency in microseconds, from the time each message was due.
    pub pair_p99: u64,
    /// The number of the unrelated pair's messages that were missing, duplicated or reordered.
    pub pair_faults: u64,
    /// How long publishing took.
    pub publishing: Duration,
}

fn numbered_payload(n: u32, size: usize) -> Vec<u8> {
    let mut payload = n.to_string().into_bytes();
    payload.resize(size.max(payload.len()), b' ');
    payload
}

/// Publishes the numbers in `range` evenly over `time`, with at most `WINDOW` unacknowledged.
fn publish(p: &mut Client, range: std::ops::Range<u32>, size: usize, time: Duration) {
    let (begin, start, count) = (Instant::now(), range.start, range.end - range.start);
    let mut in_flight = 0;
    for n in range {
        if in_flight == WINDOW {
            for _ in 0..WINDOW / 2 {
                assert!(p.expect(PacketType::PubAck).reason() < 0x80);
                in_flight -= 1;
            }
        }
        let due = begin + time.mul_f64(f64::from(n - start) / f64::from(count));
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        p.send_publish(&Out { topic: "slow", payload: &numbered_payload(n, size), qos: 1, ..Out::default() });
        in_flight += 1;
    }
    for _ in 0..in_flight {
        assert!(p.expect(PacketType::PubAck).reason() < 0x80);
    }
}

/// Receives and acknowledges `count` messages, and counts gaps and reorderings.
fn receive(s: &mut Client, count: u32, result: &mut Measurement) {
    let (mut got, mut next) = (0, 0);
    while got < count {
        let message = s.expect_publish();
        s.ack(AckKind::PubAck, message.id);
        let n: u32 = message.text().trim_end().parse().expect("a number");
        if n < next {
            result.reordered += 1;
        }
        result.lost += n.saturating_sub(next);
        next = next.max(n + 1);
        got += 1;
    }
    s.assert_quiet();
}

fn start_pair(broker: &Broker, plan: &Plan) -> Option<Child> {
    (plan.pair_rate > 0).then(|| {
        let address = broker.address();
        Command::new(binary())
            .args(["bench", "--json", "-q", "1", "-t", "pair"])
            .args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()])
            .args(["--rate", &plan.pair_rate.to_string()])
            .args(["--duration", &plan.stop.as_secs_f64().to_string()])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("mast bench runs")
    })
}

/// Starts a broker and runs one round.
pub fn run(plan: &Plan) -> Measurement {
    let broker = Broker::with("[limits]\nstall_timeout = \"1h\"\n");
    let connect = Connect::v5("s").keep_alive(3600);
    let mut consumer = if plan.persistent { connect.persistent() } else { connect }.open(&broker);
    assert_eq!(consumer.subscribe("slow", 1), 1);
    let mut publisher = Connect::v5("p").keep_alive(3600).open(&broker);
    let mut result = Measurement::default();
    publish(&mut publisher, 0..WARMUP_MESSAGES, plan.size, Duration::ZERO);
    let pair = start_pair(&broker, plan);
    let before = broker.rss();
    let begin = Instant::now();
    let finished = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let peak = scope.spawn(|| {
            let mut peak = broker.rss();
            while !finished.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(50));
                peak = peak.max(broker.rss());
            }
            peak
        });
        let reader = (!plan.stopped).then(|| {
            let consumer = &mut consumer;
            scope.spawn(move || {
                let mut result = Measurement::default();
                receive(consumer, plan.count, &mut result);
                result
            })
        });
        publish(&mut publisher, WARMUP_MESSAGES..plan.count, plan.size, plan.stop);
        result.publishing = begin.elapsed();
        std::thread::sleep(plan.stop.saturating_sub(begin.elapsed()));
        finished.store(true, Ordering::Relaxed);
        result.grown = peak.join().expect("the memory sampler finishes").saturating_sub(before);
        if let Some(reader) = reader {
            let read = reader.join().expect("the consumer gets everything");
            (result.lost, result.reordered) = (read.lost, read.reordered);
        }
    });
    if plan.stopped {
        receive(&mut consumer, plan.count, &mut result);
    }
    if let Some(pair) = pair {
        let out = pair.wait_with_output().expect("mast bench ends").stdout;
        let json = String::from_utf8(out).expect("text");
        result.pair_p99 = field(&json, "\"delivery_micros\"", "p99");
        let faults = ["missing", "duplicates", "out_of_order"];
        result.pair_faults = faults.iter().map(|key| field(&json, "{", key)).sum();
    }
    result
}
