//! `mast bench`: a load generator. Publishers send at a fixed rate regardless of the broker's speed, or as fast as a
//! window of unacknowledged messages allows. Subscribers measure latency, and check that each message arrives once and
//! in order.
//!
//! Latency is measured from when a message was *due*, not from when it was sent, so a broker that stalls its publishers
//! does not appear faster.

mod histogram;
mod publisher;
mod report;
pub mod soak;
mod subscriber;
mod tracker;

use mast_base::task;
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use clap::{Args, ValueEnum};
use mast_core::time::Mono;
use tokio::sync::Notify;

pub use report::Report;

use crate::client::{
    ClientError,
    args::{ClientArgs, Target},
    link::Link,
    properties,
};
use histogram::Histogram;
use mast_base::clock::Clock;
use tracker::DeliveryTracker;

/// How many connections are opened concurrently.
const CONCURRENT_CONNECTS: usize = 64;
/// Part of a subscriber's client id.
const SUBSCRIBER: &str = "s";
/// The size of the header in each payload: run ID, publisher, sequence number and due time.
const HEADER_BYTES: usize = 32;

/// How messages are routed from publishers to subscribers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Pattern {
    /// Each subscriber receives from one publisher.
    Pairs,
    /// Every subscriber receives from every publisher.
    Fan,
    /// The subscribers share all messages.
    Shared,
}

#[derive(Debug, Clone, Args)]
#[command(disable_help_flag = true)]
pub struct BenchArgs {
    #[command(flatten)]
    pub client: ClientArgs,
    /// Connect subscribers to a different address than publishers, such as another cluster node.
    #[arg(long, value_name = "HOST[:PORT]")]
    pub subscribe_at: Option<String>,
    /// Number of publishers.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub publishers: u32,
    /// Number of subscribers.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub subscribers: u32,
    /// How messages are routed from publishers to subscribers.
    #[arg(long, value_enum, default_value = "pairs")]
    pub pattern: Pattern,
    /// Payload size in bytes; at least 32.
    #[arg(long, default_value_t = 64)]
    pub size: usize,
    /// Total messages per second across all publishers, sent on a fixed schedule. Default: as many as --window
    /// allows.
    #[arg(long)]
    pub rate: Option<u32>,
    /// Maximum unacknowledged messages per publisher without --rate. At QoS 0 only the socket limits the rate.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    pub window: u16,
    /// How long to publish, in seconds.
    #[arg(long, default_value_t = 10.0)]
    pub duration: f64,
    /// Idle timeout in seconds, after which missing messages count as lost.
    #[arg(long = "patience", value_name = "PATIENCE", default_value_t = 3.0)]
    pub idle_timeout: f64,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
    /// Print progress every second even if standard error is not a terminal.
    #[arg(long)]
    pub progress: bool,
}

/// What all clients of a run share.
struct Run {
    args: BenchArgs,
    /// The broker to which publishers connect.
    target: Target,
    /// The broker to which subscribers connect.
    subscriber_target: Target,
    clock: Clock,
    /// Distinguishes this run's messages from those of other runs.
    id: u64,
    qos: u8,
    /// The start time in microseconds, or 0 until the run begins.
    start: AtomicU64,
    /// Set when the publishers must stop sending.
    stopping: AtomicBool,
    publishers: Vec<PublisherStats>,
    subscribers: Vec<Mutex<SubscriberStats>>,
    /// When the last message arrived, in microseconds.
    last_received: AtomicU64,
    /// Latencies from a message's due time to its acknowledgement.
    acknowledgements: Mutex<Histogram>,
}

/// A publisher's counters, shared with the pacer and the report.
#[derive(Default)]
struct PublisherStats {
    /// The number of messages that have become due.
    due: AtomicU64,
    /// Wakes the publisher when a message is due or the run ends.
    wake: Notify,
    sent: AtomicU64,
    acknowledged: AtomicU64,
    refused: AtomicU64,
}

/// One subscriber's results.
#[derive(Default)]
struct SubscriberStats {
    /// One per publisher, or just one with [`Pattern::Pairs`].
    trackers: Vec<DeliveryTracker>,
    latency: Histogram,
    /// The latencies since the last progress line.
    recent: Histogram,
    foreign: u64,
}

impl Run {
    fn new(mut args: BenchArgs) -> Result<Run, ClientError> {
        let target = args.client.normalise()?;
        let subscriber_target = match &args.subscribe_at {
            None => target.clone(),
            Some(at) => target.other(at).ok_or_else(|| {
                ClientError::usage(format!("--subscribe-at: {at} is not a valid HOST[:PORT]"))
            })?,
        };
        if args.size < HEADER_BYTES {
            return Err(ClientError::usage(format!(
                "--size: the payload must be at least {HEADER_BYTES} bytes"
            )));
        }
        if args.rate == Some(0) {
            return Err(ClientError::usage("--rate must be greater than 0; omit it for the maximum rate"));
        }
        let seconds = |name: &str, value: f64| {
            Duration::try_from_secs_f64(value)
                .map(|_| ())
                .map_err(|_| ClientError::usage(format!("{name} expects a number of seconds")))
        };
        seconds("--duration", args.duration)?;
        seconds("--patience", args.idle_timeout)?;
        if args.client.topics.len() > 1 {
            return Err(ClientError::usage(
                "-t may be given only once: each publisher uses its own subtopic",
            ));
        }
        let id = mast_base::entropy::entropy().map_err(|e| ClientError::new(e.to_string()))?;
        let trackers = if args.pattern == Pattern::Pairs { 1 } else { args.publishers as usize };
        let received = || {
            Mutex::new(SubscriberStats {
                trackers: vec![DeliveryTracker::default(); trackers],
                ..SubscriberStats::default()
            })
        };
        Ok(Run {
            target,
            subscriber_target,
            clock: Clock::new(),
            id,
            qos: args.client.qos,
            start: AtomicU64::new(0),
            stopping: AtomicBool::new(false),
            publishers: (0..args.publishers).map(|_| PublisherStats::default()).collect(),
            subscribers: (0..args.subscribers).map(|_| received()).collect(),
            last_received: AtomicU64::new(0),
            acknowledgements: Mutex::default(),
            args,
        })
    }

    /// The common prefix of all publishers' topics.
    fn root(&self) -> String {
        let below = self.args.client.topics.first().map_or("bench", |t| t.trim_end_matches('/'));
        format!("{below}/{:016x}", self.id)
    }

    async fn connect(&self, role: &str, number: usize) -> Result<Link, ClientError> {
        let base = match (&self.args.client.id, &self.args.client.id_prefix) {
            (Some(id), _) => id.clone(),
            (None, Some(prefix)) => prefix.clone(),
            (None, None) => format!("bench{:06x}", self.id & 0xff_ffff),
        };
        let props = properties::parse(&self.args.client.properties)?;
        let target = if role == SUBSCRIBER { &self.subscriber_target } else { &self.target };
        Link::open(&self.args.client, target, &format!("{base}-{role}{number}"), &props).await
    }

    /// When a publisher's message `seq` is due. The messages of all publishers are interleaved at even intervals.
    fn due(&self, publisher: usize, seq: u64, rate: u32) -> Mono {
        let number = seq * self.publishers.len() as u64 + publisher as u64;
        let micros = u128::from(number) * 1_000_000 / u128::from(rate);
        Mono(self.start.load(Ordering::Relaxed) + micros as u64)
    }

    /// Whether a subscriber's filter matches a publisher's topic.
    fn receives_from(&self, subscriber: usize, publisher: usize) -> bool {
        match self.args.pattern {
            Pattern::Pairs => subscriber % self.publishers.len() == publisher,
            Pattern::Fan | Pattern::Shared => true,
        }
    }
}

/// Runs a benchmark.
///
/// # Errors
/// A client cannot connect, or loses its connection.
pub async fn run(args: BenchArgs, on_progress: impl FnMut(&str)) -> Result<Report, ClientError> {
    let run = Arc::new(Run::new(args)?);
    let mut subscriber_tasks = tokio::task::JoinSet::new();
    for (number, link) in connect_all(&run, SUBSCRIBER, run.subscribers.len()).await?.into_iter().enumerate()
    {
        let link = subscriber::subscribe(&run, link, number).await?;
        subscriber_tasks.spawn(subscriber::run(Arc::clone(&run), link, number));
    }
    let links = connect_all(&run, "p", run.publishers.len()).await?;
    run.start.store(run.clock.mono().0, Ordering::Relaxed);
    let mut publisher_tasks = tokio::task::JoinSet::new();
    for (number, link) in links.into_iter().enumerate() {
        publisher_tasks.spawn(publisher::run(Arc::clone(&run), link, number));
    }
    let pacer = publisher::pace(&run)?;
    let watched = watch(&run, &mut subscriber_tasks, &mut publisher_tasks, on_progress).await;
    run.stopping.store(true, Ordering::Relaxed);
    run.publishers.iter().for_each(|p| p.wake.notify_one());
    subscriber_tasks.shutdown().await;
    publisher_tasks.shutdown().await;
    if let Some(pacer) = pacer
        && pacer.join().is_err()
    {
        return Err(ClientError::new("the timer thread failed"));
    }
    let sending = watched?;
    Ok(Report::of(&run, sending))
}

async fn connect_all(run: &Arc<Run>, role: &'static str, count: usize) -> Result<Vec<Link>, ClientError> {
    let mut links = Vec::with_capacity(count);
    let mut from = 0;
    while from < count {
        let mut opening = Vec::new();
        for number in from..count.min(from + CONCURRENT_CONNECTS) {
            let run = Arc::clone(run);
            opening.push(task::spawn(async move { run.connect(role, number).await }));
        }
        from += opening.len();
        for opened in opening {
            links.push(opened.await.map_err(|e| ClientError::new(e.to_string()))??);
        }
    }
    Ok(links)
}

type Tasks = tokio::task::JoinSet<Result<(), ClientError>>;

/// Reports progress until all messages have arrived or the idle timeout expires. Returns how long the publishers sent.
async fn watch(
    run: &Run,
    subscriber_tasks: &mut Tasks,
    publisher_tasks: &mut Tasks,
    mut on_progress: impl FnMut(&str),
) -> Result<Duration, ClientError> {
    let start = run.start.load(Ordering::Relaxed);
    let duration = Duration::from_secs_f64(run.args.duration);
    let idle_timeout = Duration::from_secs_f64(run.args.idle_timeout);
    let age = |of: u64| Duration::from_micros(run.clock.mono().0.saturating_sub(of));
    let mut progress = report::Progress::default();
    let mut ticker = tokio::time::interval(Duration::from_millis(50));
    let mut sent_in = None;
    loop {
        tokio::select! {
            Some(ended) = subscriber_tasks.join_next() => ended.map_err(|e| ClientError::new(e.to_string()))??,
            Some(ended) = publisher_tasks.join_next() => ended.map_err(|e| ClientError::new(e.to_string()))??,
            _ = ticker.tick() => {}
        }
        let elapsed = age(start);
        if let Some(line) = progress.line(run, elapsed) {
            on_progress(&line);
        }
        if elapsed >= duration && sent_in.is_none() {
            run.stopping.store(true, Ordering::Relaxed);
            run.publishers.iter().for_each(|p| p.wake.notify_one());
            sent_in = Some(elapsed);
        }
        let Some(sending) = sent_in else { continue };
        let last = run.last_received.load(Ordering::Relaxed).max(start + sending.as_micros() as u64);
        if publisher_tasks.is_empty() && (report::all_received(run) || age(last) >= idle_timeout) {
            return Ok(sending);
        }
        // Give up on publishers whose acknowledgements never arrive.
        if age(last) >= idle_timeout + Duration::from_secs(10) {
            return Ok(sending);
        }
    }
}
