//! Measures another tenant's latency with and without a tenant that floods at its rate limit. Latency is measured from
//! the time at which each message was due to be sent.

use std::{
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use mast_tests::{
    broker::{Broker, binary},
    usage,
};

/// The parameters of a measurement.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// The noisy tenant's limit in publishes per second.
    pub allowed: u32,
    /// The number of the noisy tenant's publishers. Each sends as fast as it is allowed to.
    pub loud: u32,
    /// The quiet tenant's messages per second.
    pub quiet_rate: u32,
    /// The duration of one measurement.
    pub time: Duration,
}

/// The result of one measurement.
#[derive(Debug, Clone, Copy, Default)]
pub struct Measurement {
    /// The quiet tenant's p99 latency in microseconds.
    pub p99: u64,
    /// The number of its messages that were missing, duplicated or reordered.
    pub faults: u64,
    /// The broker's CPU usage as a fraction of all CPU cores.
    pub cpu: f64,
    /// The noisy tenant's accepted messages per second.
    pub loud: f64,
    /// How often the limit throttled the noisy tenant.
    pub waits: f64,
}

/// Starts a broker with two tenants, each with its own listener.
fn start(plan: &Plan) -> Broker {
    let mut broker = Broker::prepared();
    broker.configure(&format!(
        "[tenant.loud.limits]\npublishes_per_second = {}\n[tenant.quiet]\n\
         [listener.loud]\nport = 1884\ntenant = \"loud\"\nbind = [\"{{ip}}\"]\nallow_anonymous = true\n\
         [listener.quiet]\nport = 1885\ntenant = \"quiet\"\nbind = [\"{{ip}}\"]\nallow_anonymous = true\n",
        plan.allowed
    ));
    broker.launch();
    broker
}

fn bench(broker: &Broker, port: u16, time: Duration, options: &[&str]) -> Child {
    let address = broker.at(port);
    Command::new(binary())
        .args(["bench", "--json", "-q", "1"])
        .args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()])
        .args(["--duration", &time.as_secs_f64().to_string()])
        .args(options)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("mast bench runs")
}

/// The metrics for the noisy tenant's accepted messages and limit hits.
const NOISY_METRICS: [&str; 2] = [
    "mast_tenant_publish_total{tenant=\"loud\"}",
    "mast_tenant_limit_hits_total{tenant=\"loud\",limit=\"publishes_per_second\",mode=\"enforced\"}",
];
/// How long the flood runs before and after the measurement.
const MARGIN: Duration = Duration::from_secs(2);

/// Starts a broker and takes one measurement, with or without the flood.
pub fn run(plan: &Plan, flood: bool) -> Measurement {
    let broker = start(plan);
    let loud = flood.then(|| {
        let pairs = plan.loud.to_string();
        let all = plan.time + 2 * MARGIN;
        bench(&broker, 1884, all, &["-t", "loud", "--publishers", &pairs, "--subscribers", &pairs])
    });
    std::thread::sleep(MARGIN);
    let (cpu, begin) = (usage::cpu(&broker), Instant::now());
    let read = || NOISY_METRICS.map(|name| broker.metric(name));
    let before = read();
    let rate = plan.quiet_rate.to_string();
    let quiet = bench(&broker, 1885, plan.time, &["-t", "quiet", "--rate", &rate]);
    let json = quiet.wait_with_output().expect("mast bench ends").stdout;
    let json = String::from_utf8(json).expect("text");
    let seconds = begin.elapsed().as_secs_f64();
    let cores = std::thread::available_parallelism().map_or(1, usize::from) as f64;
    let result = Measurement {
        p99: usage::field(&json, "\"delivery_micros\"", "p99"),
        faults: ["missing", "duplicates", "out_of_order"]
            .iter()
            .map(|key| usage::field(&json, "{", key))
            .sum(),
        cpu: (usage::cpu(&broker) - cpu) / seconds / cores,
        loud: (read()[0] - before[0]) / seconds,
        waits: read()[1] - before[1],
    };
    if let Some(mut loud) = loud {
        loud.wait().expect("the flood ends");
    }
    result
}
