//! Steady traffic: `fanin`, `fanout`, `p2p`, `shared` and `manysubs`.

use crate::engine::{Checks, Engine, Order, Pacing, Role, Session, numbered_topic};
use crate::histogram::Histogram;
use crate::options::Options;
use crate::report::{Failure, Report};
use crate::sys::{self, MILLISECOND, SECOND, Usage, now_ns, seconds};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    FanIn,
    FanOut,
    Pairs,
    Shared,
    ManyFilters,
}

impl Shape {
    /// The shape with its numbers of publishers and subscribers.
    fn select(options: &Options) -> (Self, usize, usize) {
        let (shape, publishers, subscribers) = match options.scenario() {
            "p2p" => return (Self::Pairs, options.get("pairs", 50), options.get("pairs", 50)),
            "fanin" => (Self::FanIn, 50, 1),
            "fanout" => (Self::FanOut, 1, 100),
            "shared" => (Self::Shared, 10, 10),
            _ => (Self::ManyFilters, 4, 50),
        };
        (shape, options.get("pubs", publishers), options.get("subs", subscribers))
    }

    fn topic(self, publisher: usize) -> String {
        match self {
            Self::FanIn => format!("f/{publisher}/x"),
            Self::FanOut => format!("o/{publisher}/x"),
            Self::Pairs => format!("p/{publisher}/x"),
            Self::Shared => format!("s/{publisher}/x"),
            Self::ManyFilters => numbered_topic(0),
        }
    }

    fn filters(self, subscriber: usize, publishers: usize, wildcard: bool) -> Vec<String> {
        match self {
            Self::FanIn => vec!["f/#".into()],
            Self::FanOut if wildcard => vec!["o/+/x".into()],
            Self::FanOut => (0..publishers).map(|publisher| self.topic(publisher)).collect(),
            Self::Pairs if wildcard => vec![format!("p/{subscriber}/+")],
            Self::Pairs => vec![self.topic(subscriber)],
            Self::Shared => vec!["$share/g/s/#".into()],
            Self::ManyFilters => unreachable!("manysubs subscribes in batches"),
        }
    }
}

/// The counters at one end of the measured interval.
struct Sample {
    broker: Usage,
    own_cpu_s: f64,
    machine_cpu_s: f64,
    delivered: u64,
    sent: u64,
    time_ns: u64,
}

impl Sample {
    fn take(engine: &Engine, pids: &[i32]) -> Self {
        Self {
            broker: Usage::of(pids),
            own_cpu_s: sys::own_cpu_s(),
            machine_cpu_s: sys::machine_cpu_s(),
            delivered: engine.tally.delivered,
            sent: engine.tally.sent,
            time_ns: now_ns(),
        }
    }

    fn report_since(&self, start: &Self, report: &mut Report) {
        let elapsed_s = seconds(self.time_ns - start.time_ns);
        let (delivered, sent) = (self.delivered - start.delivered, self.sent - start.sent);
        let broker_cpu_s = self.broker.cpu_s - start.broker.cpu_s;
        let own_cpu_s = self.own_cpu_s - start.own_cpu_s;
        let other_cpu_s = self.machine_cpu_s - start.machine_cpu_s - broker_cpu_s - own_cpu_s;
        report.decimal("secs", elapsed_s);
        report.decimal("delivered_per_s", delivered as f64 / elapsed_s);
        report.decimal("published_per_s", sent as f64 / elapsed_s);
        report.decimal("cpu_s_per_m_delivered", self.broker.cpu_per_million(&start.broker, delivered));
        report.decimal("cpu_s_per_m_published", self.broker.cpu_per_million(&start.broker, sent));
        report.decimal("broker_cores", broker_cpu_s / elapsed_s);
        report.decimal("loadgen_cores", own_cpu_s / elapsed_s);
        report.decimal("loadgen_cpu_s_per_m", own_cpu_s / delivered as f64 * 1e6);
        report.decimal("others_cores", other_cpu_s.max(0.0) / elapsed_s);
    }
}

pub fn run(engine: &mut Engine, options: &Options, report: &mut Report) -> Result<(), Failure> {
    let (shape, publishers, subscribers) = Shape::select(options);
    let (qos, window, rate) = (options.get("qos", 0), options.get("window", 500), options.get("rate", 0.0));
    report.value("qos", qos);
    report.value("size", options.get("size", 64));
    report.value("pubs", publishers);
    report.value("subs", subscribers);
    report.value("window", window);
    report.value("inflight", options.get("inflight", 64));
    report.decimal("rate", rate);
    engine.workload.qos = qos;
    engine.workload.pacing = if rate > 0.0 { Pacing::Schedule } else { Pacing::Window(window) };
    if matches!(shape, Shape::FanIn | Shape::FanOut) {
        engine.workload.fan_out = subscribers as u64;
    }

    let session = Session { clean_start: true, expiry_s: options.get("sub-expiry", 0) };
    let connections = engine.connect(subscribers, Role::Subscriber, session, 60 * SECOND)?;
    let idle = Usage::of(&options.pids());
    let subscription_qos = options.get("sub-qos", qos);
    if shape == Shape::ManyFilters {
        subscribe_many(engine, options, report, subscribers, subscription_qos)?;
    } else {
        let wildcard = options.text("filter") == Some("wild");
        let requests = connections.map(|index| (index, shape.filters(index, publishers, wildcard)));
        engine.subscribe(requests, subscription_qos, 30 * SECOND)?;
    }
    if engine.tally.subscriptions_refused > 0 {
        report.value("sub_refused", engine.tally.subscriptions_refused);
        return Err(Failure::SubscriptionRefused);
    }
    engine.connect_publishers(publishers, 60 * SECOND)?;
    for publisher in 0..publishers {
        engine.add_stream(publisher, &shape.topic(publisher), false);
    }
    let order = match shape {
        Shape::Pairs => Order::PerStream,
        Shape::ManyFilters => Order::Unchecked,
        Shape::FanIn | Shape::FanOut | Shape::Shared => Order::PerSubscriber(subscribers),
    };
    engine.verify(Checks { order, duplicates: engine.workload.fan_out == 1 });
    engine.idle(200 * MILLISECOND);
    measure(engine, options, report, &idle);
    Ok(())
}

fn measure(engine: &mut Engine, options: &Options, report: &mut Report, idle: &Usage) {
    let (pids, rate) = (options.pids(), options.get("rate", 0.0));
    let publish_until = |engine: &mut Engine, end_ns| match engine.workload.pacing {
        Pacing::Schedule => engine.run_open_loop(rate, now_ns(), end_ns),
        Pacing::Window(_) => engine.run_closed_loop(end_ns),
    };
    let warm_ns = now_ns() + options.duration_ns("warmup", 1.0);
    publish_until(engine, warm_ns);
    engine.latency = Some(Histogram::new());
    let start = Sample::take(engine, &pids);
    publish_until(engine, warm_ns + options.duration_ns("secs", 5.0));
    let end = Sample::take(engine, &pids);

    let backlog = engine.backlog();
    engine.send_backlog(5 * SECOND);
    let expected = engine.tally.sent * engine.workload.fan_out;
    engine.drain(expected, 2 * SECOND, 15 * SECOND);
    engine.finish_publishing(2 * SECOND);

    end.report_since(&start, report);
    if let Some(latency) = &engine.latency {
        report.latencies(latency);
    }
    report.value("backlog_at_end", backlog);
    report.decimal("rss_idle_mb", idle.resident_mib());
    report.decimal("rss_peak_mb", end.broker.peak_resident_mib());
    report.value("threads", end.broker.threads);
    report.value("expected", expected);
    report.value("missing", expected as i64 - (engine.tally.delivered - engine.tally.duplicates) as i64);
    engine.tally.report(report);
}

/// A filter that matches exactly one numbered topic: the one with the same number.
fn numbered_filter(number: u64, wildcard_percent: u64) -> String {
    match number / 100 % 3 {
        _ if number % 100 >= wildcard_percent => numbered_topic(number),
        0 => format!("m/+/{:03}/{number:07}", number / 100 % 1000),
        1 => format!("m/{:02}/+/{number:07}", number % 100),
        _ => format!("{}/#", numbered_topic(number)),
    }
}

fn subscribe_many(
    engine: &mut Engine,
    options: &Options,
    report: &mut Report,
    subscribers: usize,
    qos: u8,
) -> Result<(), Failure> {
    let (pids, total) = (options.pids(), options.get("filters", 100_000));
    let (wildcard_percent, batch) = (options.get("wild-pct", 20), options.get("batch", 100));
    let (before, start_ns) = (Usage::of(&pids), now_ns());
    let mut done: u64 = 0;
    while done < total {
        let requests = (0..subscribers).map_while(|connection| {
            let numbers = done..total.min(done + batch);
            done = numbers.end;
            let filters: Vec<_> = numbers.map(|number| numbered_filter(number, wildcard_percent)).collect();
            (!filters.is_empty()).then_some((connection, filters))
        });
        engine.subscribe(requests, qos, 60 * SECOND)?;
        if now_ns() - start_ns > options.duration_ns("sub-limit", 120.0) {
            report.value("filters_done", done);
            return Err(Failure::SubscribeLimit);
        }
    }
    let (elapsed_s, after) = (seconds(now_ns() - start_ns), Usage::of(&pids));
    report.value("filters", total);
    report.value("wild_pct", wildcard_percent);
    report.decimal("subs_per_s", total as f64 / elapsed_s);
    report.decimal("sub_cpu_s_per_m", after.cpu_per_million(&before, total));
    report.decimal("bytes_per_sub", after.bytes_per(&before, total));
    engine.workload.random_topics = Some(total);
    Ok(())
}
