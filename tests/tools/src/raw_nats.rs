//! A raw NATS baseline for mast's traffic between two edges.
//!
//! It runs publisher and subscriber pairs, each with its own connection, on the cluster's core nodes. Stored messages
//! have the same durability as mast's: three synced replicas.

use mast_tests::cluster::Cluster;
use mast_tests::nats_client::NatsClient;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// How long to wait for the last messages.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The traffic to send.
pub struct Plan {
    /// The number of publisher and subscriber pairs.
    pub pairs: u32,
    /// The total messages per second.
    pub rate: u32,
    /// The payload size in bytes, at least 20.
    pub size: usize,
    /// How long to send.
    pub time: Duration,
    /// Whether to use JetStream, with an acknowledgement per message and a consumer per subscriber.
    pub stored: bool,
}

/// The measured latencies.
pub struct Measurement {
    /// Each message's latency in microseconds from the time it was due, in ascending order.
    pub latencies: Vec<u64>,
}

impl Measurement {
    /// Returns the `n`th percentile in microseconds.
    #[must_use]
    pub fn percentile(&self, n: usize) -> u64 {
        self.latencies.get(self.latencies.len() * n / 100).copied().unwrap_or(0)
    }
}

/// Sends the traffic from the first core node to the second.
///
/// # Panics
///
/// If a server does not respond.
#[must_use]
pub fn run(cluster: &Cluster, plan: &Plan) -> Measurement {
    if plan.stored {
        create_stream(cluster, plan);
    }
    let (start, finished) = (Instant::now(), &AtomicBool::new(false));
    let mut latencies: Vec<u64> = std::thread::scope(|scope| {
        let subscribers: Vec<_> = (0..plan.pairs)
            .map(|n| {
                let mut client = NatsClient::to(&cluster.cores[1]).expect("the second core node");
                client.subscribe(&if plan.stored { format!("to.{n}") } else { format!("raw.{n}") });
                client.set_timeout(RECEIVE_TIMEOUT);
                scope.spawn(move || {
                    let mut received = Vec::new();
                    loop {
                        let Some(message) = client.receive() else {
                            if finished.load(SeqCst) {
                                return received;
                            }
                            continue;
                        };
                        let due: u64 = String::from_utf8_lossy(&message.body[..20]).parse().expect("a time");
                        received.push((start.elapsed().as_micros() as u64).saturating_sub(due));
                    }
                })
            })
            .collect();
        // Give the subscriptions time to reach the other node.
        std::thread::sleep(Duration::from_millis(500));
        let publishers: Vec<_> =
            (0..plan.pairs).map(|n| scope.spawn(move || publish(cluster, plan, n, start))).collect();
        publishers.into_iter().for_each(|publisher| publisher.join().expect("a publisher"));
        finished.store(true, SeqCst);
        subscribers.into_iter().flat_map(|subscriber| subscriber.join().expect("a subscriber")).collect()
    });
    latencies.sort_unstable();
    Measurement { latencies }
}

fn publish(cluster: &Cluster, plan: &Plan, n: u32, start: Instant) {
    let mut client = NatsClient::to(&cluster.cores[0]).expect("the first core node");
    let mut writer = client.writer();
    let reply = if plan.stored { format!("acks.{n} ") } else { String::new() };
    client.subscribe(&format!("acks.{n}"));
    let first = start.elapsed();
    let every = Duration::from_secs(1) * plan.pairs / plan.rate;
    let count = plan.time.as_micros() / every.as_micros();
    let sent = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        // Reads the acknowledgements, and answers the server's pings.
        let acknowledged = scope.spawn(move || {
            client.set_timeout(RECEIVE_TIMEOUT);
            let mut acknowledged = 0;
            while acknowledged < count {
                match client.receive() {
                    Some(_) => acknowledged += 1,
                    None if sent.load(SeqCst) => break,
                    None => {}
                }
            }
            acknowledged
        });
        for k in 0..count as u32 {
            let due = first + every * k + every * n / plan.pairs;
            std::thread::sleep(due.saturating_sub(start.elapsed()));
            let body = format!("{:020}{}", due.as_micros(), ".".repeat(plan.size - 20));
            let message = format!("PUB raw.{n} {reply}{}\r\n{body}\r\n", body.len());
            writer.write_all(message.as_bytes()).expect("the server reads");
        }
        sent.store(true, SeqCst);
        let acknowledged = acknowledged.join().expect("the acknowledgement reader");
        assert!(!plan.stored || acknowledged == count, "{acknowledged} of {count} acknowledged");
    });
}

fn create_stream(cluster: &Cluster, plan: &Plan) {
    let mut core = NatsClient::to(&cluster.cores[0]).expect("a core");
    core.request("$JS.API.STREAM.DELETE.RAW", "");
    let mut call_api = |verb: String, body: &str| {
        let response = core.request(&format!("$JS.API.{verb}"), body).unwrap_or_default();
        assert!(!response.contains("\"error\"") && !response.is_empty(), "{verb}: {response}");
    };
    let stream = r#"{"name":"RAW","subjects":["raw.*"],"num_replicas":3,"storage":"file"}"#;
    call_api("STREAM.CREATE.RAW".to_owned(), stream);
    for n in 0..plan.pairs {
        let consumer = format!(
            r#"{{"stream_name":"RAW","config":{{"deliver_subject":"to.{n}","filter_subject":"raw.{n}","ack_policy":"none","deliver_policy":"new","mem_storage":true,"num_replicas":1}}}}"#
        );
        call_api("CONSUMER.CREATE.RAW".to_owned(), &consumer);
    }
}
