//! `retained`: stores retained messages, then replays them to new subscribers.

use super::restart;
use crate::engine::{Checks, Engine, Order, Role, Session};
use crate::options::Options;
use crate::report::{Failure, Report};
use crate::sys::{SECOND, Usage, now_ns, seconds};

pub fn run(engine: &mut Engine, options: &Options, report: &mut Report) -> Result<(), Failure> {
    let (count, subscribers): (u64, usize) = (options.get("count", 10_000), options.get("subs", 5));
    let subscription_qos = options.get("sub-qos", 0);
    engine.workload.qos = options.get("qos", 1);
    report.value("count", count);
    report.value("qos", engine.workload.qos);
    report.value("sub_qos", subscription_qos);
    report.value("size", options.get("size", 64));

    engine.connect_publishers(1, 10 * SECOND)?;
    for number in 0..count {
        engine.add_stream(0, &format!("r/{:02}/{number:06}", number % 100), true);
    }
    engine.limit_messages_per_stream(1);
    let (empty, start_ns) = (Usage::of(&options.pids()), now_ns());
    engine.run_closed_loop(start_ns + 120 * SECOND);
    engine.finish_publishing(30 * SECOND);
    report.decimal("store_per_s", count as f64 / seconds(now_ns() - start_ns));
    engine.idle(SECOND);
    let stored = Usage::of(&options.pids());
    report.decimal("store_cpu_s_per_m", stored.cpu_per_million(&empty, count));
    report.decimal("bytes_per_retained", stored.bytes_per(&empty, count));

    let pids = restart::if_requested(engine, options, report)?;
    let connections = engine.connect(subscribers, Role::Subscriber, Session::CLEAN, 20 * SECOND)?;
    engine.verify(Checks { order: Order::PerSubscriber(subscribers), duplicates: false });
    let before = Usage::of(&pids);
    let mut replay_ns = Vec::new();
    // One subscriber at a time, so that each replay is timed alone.
    for connection in connections {
        let (wanted, start_ns) = (engine.tally.delivered + count, now_ns());
        engine.subscribe([(connection, vec!["r/#".into()])], subscription_qos, 30 * SECOND)?;
        engine.drain(wanted, 2 * SECOND, 30 * SECOND);
        replay_ns.push(engine.last_delivery_ns().saturating_sub(start_ns));
    }
    let (after, delivered) = (Usage::of(&pids), engine.tally.delivered);
    report.decimal("replay_per_s", delivered as f64 / seconds(replay_ns.iter().sum()));
    report.decimal("replay_first_ms", replay_ns[0] as f64 / 1e6);
    report.decimal("replay_cpu_s_per_m", after.cpu_per_million(&before, delivered));
    report.value("replay_expected", count * subscribers as u64);
    report.value("replay_got", delivered);
    report.value("retain_flag", engine.tally.retain_flags);
    report.decimal("rss_peak_mb", after.peak_resident_mib());
    engine.tally.report(report);
    Ok(())
}
