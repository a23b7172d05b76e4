//! `mast soak`: checks QoS 1 delivery while brokers restart or fail.
//!
//! Each publisher has one subscriber with a persistent session. Unlike the clients of `mast bench`, both reconnect.

mod clients;
mod pair;
mod report;

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use clap::{Args, value_parser};
use mast_base::clock::Clock;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

pub use report::Report;

use crate::client::{
    ClientError,
    args::{ClientArgs, Target},
    properties::{self, PacketProps},
};
use clients::{Client, Role};
use pair::Pair;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Args)]
#[command(
    disable_help_flag = true,
    mut_arg("qos", |arg| arg.default_value("1").hide(true)),
    mut_arg("keep_session", |arg| arg.hide(true)),
    mut_arg("protocol", |arg| arg.default_value("mqttv5")),
    mut_arg("keepalive", |arg| arg.default_value("10")),
    mut_arg("session_expiry", |arg| arg.default_value("3600"))
)]
pub struct SoakArgs {
    #[command(flatten)]
    pub client: ClientArgs,
    /// Other edges of the same cluster, separated by commas. A client uses the next address each time it connects.
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
    also: Vec<String>,
    /// Number of publishers, each with its own subscriber.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=1000))]
    pairs: u32,
    /// Maximum messages per second across all publishers. Each has one message in flight.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// How long to publish. Ctrl-C stops earlier, with a report.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = value_parser!(u32).range(1..))]
    duration: u32,
    /// Make each subscriber reconnect at this interval.
    #[arg(long, value_name = "SECONDS", value_parser = value_parser!(u32).range(1..))]
    churn: Option<u32>,
    /// How long to wait for outstanding messages at the end, before they count as lost.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = value_parser!(u32).range(1..))]
    timeout: u32,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
    /// Print progress every ten seconds even if standard error is not a terminal.
    #[arg(long)]
    pub progress: bool,
}

/// The state that all clients share.
struct Soak {
    args: SoakArgs,
    targets: Vec<Target>,
    props: PacketProps,
    clock: Clock,
    /// Distinguishes this run's topics and client IDs from those of other runs.
    id: u64,
    stopping: AtomicBool,
    pairs: Vec<Mutex<Pair>>,
}

impl Soak {
    fn new(mut args: SoakArgs) -> Result<Soak, ClientError> {
        let first = args.client.normalise()?;
        if args.client.qos != 1 {
            return Err(ClientError::usage("-q: mast soak checks only QoS 1"));
        }
        if args.client.topics.len() > 1 || args.client.topics.iter().any(|topic| topic.contains(['+', '#'])) {
            return Err(ClientError::usage("-t expects one topic prefix, without wildcards"));
        }
        if args.client.unix.is_some() && !args.also.is_empty() {
            return Err(ClientError::usage("--also cannot be used with --unix"));
        }
        let mut targets = vec![first.clone()];
        for address in &args.also {
            let invalid = || ClientError::usage(format!("--also: {address} is not a valid HOST[:PORT]"));
            targets.push(first.other(address).ok_or_else(invalid)?);
        }
        Ok(Soak {
            targets,
            props: properties::parse(&args.client.properties)?,
            clock: Clock::new(),
            id: mast_base::entropy::entropy().map_err(|e| ClientError::new(e.to_string()))?,
            stopping: AtomicBool::new(false),
            pairs: (0..args.pairs).map(|_| Mutex::default()).collect(),
            args,
        })
    }

    fn pair(&self, number: usize) -> MutexGuard<'_, Pair> {
        self.pairs[number].lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin_overdue_messages(&self) {
        for number in 0..self.pairs.len() {
            self.pair(number).note_time(self.clock.mono());
        }
    }

    fn report(&self) -> Report {
        let mut report = Report::default();
        for number in 0..self.pairs.len() {
            report.add(&self.pair(number).report(self.clock.mono()));
        }
        report
    }

    async fn wait_until_settled(&self) {
        for number in 0..self.pairs.len() {
            while !self.pair(number).is_settled() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Publishes until the duration has passed or `stop` completes, and then waits for outstanding messages.
///
/// # Errors
/// An argument is invalid, or a client's first connection or subscription fails.
pub async fn run(
    args: SoakArgs,
    stop: impl Future<Output = ()>,
    on_progress: impl FnMut(&str),
) -> Result<Report, ClientError> {
    let soak = Arc::new(Soak::new(args)?);
    let mut tasks = JoinSet::new();
    tokio::select! {
        published = publish(&soak, &mut tasks, on_progress) => published?,
        () = stop => {}
    }
    soak.begin_overdue_messages();
    soak.stopping.store(true, Ordering::Relaxed);
    tokio::select! {
        () = soak.wait_until_settled() => {}
        () = sleep(Duration::from_secs(soak.args.timeout.into())) => {}
    }
    tasks.shutdown().await;
    let mut report = soak.report();
    let mut deletions = JoinSet::new();
    for number in 0..soak.pairs.len() {
        deletions.spawn(Client::new(&soak, Role::Subscriber, number).delete_session());
    }
    report.sessions_left = deletions.join_all().await.into_iter().filter(|deleted| !deleted).count();
    Ok(report)
}

/// Starts the clients, and reports progress for the duration of the run.
async fn publish(
    soak: &Arc<Soak>,
    tasks: &mut JoinSet<()>,
    mut on_progress: impl FnMut(&str),
) -> Result<(), ClientError> {
    for number in 0..soak.pairs.len() {
        let mut subscriber = Client::new(soak, Role::Subscriber, number);
        let link = subscriber.subscribe().await?;
        tasks.spawn(subscriber.run(link));
        let mut publisher = Client::new(soak, Role::Publisher, number);
        let link = publisher.connect().await?;
        tasks.spawn(publisher.run(link));
    }
    let end = sleep(Duration::from_secs(soak.args.duration.into()));
    tokio::pin!(end);
    loop {
        soak.begin_overdue_messages();
        on_progress(&soak.report().progress());
        if timeout(PROGRESS_INTERVAL, &mut end).await.is_ok() {
            return Ok(());
        }
    }
}
