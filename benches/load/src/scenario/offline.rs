//! `offline`: fills the queues of offline sessions, optionally restarts the broker, then drains them.

use super::{restart, sleep_ns};
use crate::engine::{Checks, Engine, Order, Role, Session};
use crate::options::Options;
use crate::report::{Failure, Report};
use crate::sys::{MILLISECOND, SECOND, Usage, now_ns, seconds};

pub fn run(engine: &mut Engine, options: &Options, report: &mut Report) -> Result<(), Failure> {
    let (sessions, messages): (usize, u64) = (options.get("sessions", 100), options.get("msgs", 1000));
    let (publishers, qos) = (options.get("pubs", 4).min(sessions), options.get("qos", 1));
    report.value("qos", qos);
    report.value("size", options.get("size", 64));
    report.value("sessions", sessions);
    report.value("msgs", messages);
    report.value("pubs", publishers);
    report.text("restart", options.restart());

    let connections = engine.connect(sessions, Role::Subscriber, Session::PERSISTENT, 30 * SECOND)?;
    engine.subscribe(connections.map(|index| (index, vec![format!("q/{index}")])), qos, 30 * SECOND)?;
    engine.disconnect_all();
    sleep_ns(options.duration_ns("settle", 1.0));

    engine.workload.qos = qos;
    engine.workload.track_acks = true;
    engine.connect_publishers(publishers, 30 * SECOND)?;
    for session in 0..sessions {
        engine.add_stream(session % publishers, &format!("q/{session}"), false);
    }
    engine.limit_messages_per_stream(messages);
    engine.verify(Checks { order: Order::PerStream, duplicates: true });
    if options.restart() == "kill" && options.duration_ns("kill-delay", 0.0) == 0 {
        let acks = match options.get("kill-after", 0) {
            0 => sessions as u64 * messages,
            acks => acks,
        };
        engine.workload.kill_after_acks = Some((options.pids()[0], acks));
    }
    let filled = fill(engine, options, report);
    engine.disconnect_all();

    let pids = restart::if_requested(engine, options, report)?;
    engine.tally.sessions_present = 0;
    engine.tally.connections_lost = 0;
    let (before, start_ns) = (Usage::of(&pids), now_ns());
    if let Err(failure) = engine.connect(sessions, Role::Subscriber, Session::PERSISTENT, 30 * SECOND) {
        report.text("warning", &failure.to_string());
    }
    engine.drain(
        engine.tally.sent,
        options.duration_ns("quiet", 4.0),
        options.duration_ns("drain-limit", 60.0),
    );
    let elapsed_s = seconds(engine.last_delivery_ns().saturating_sub(start_ns).max(1));
    let (after, tally) = (Usage::of(&pids), &engine.tally);
    let (lost, unacked) = engine.compare_with_acks();
    report.decimal("drain_per_s", tally.delivered as f64 / elapsed_s);
    report.decimal("drain_cpu_s_per_m", after.cpu_per_million(&before, tally.delivered.max(1)));
    report.value("session_present", tally.sessions_present);
    report.value("acked_lost", lost);
    report.decimal("acked_lost_pct", lost as f64 / tally.acked.max(1) as f64 * 100.0);
    report.value("unacked_delivered", unacked);
    report.decimal("rss_peak_mb", after.peak_resident_mib().max(filled.peak_resident_mib()));
    tally.report(report);
    Ok(())
}

/// Publishes all messages and returns the broker's last known usage.
fn fill(engine: &mut Engine, options: &Options, report: &mut Report) -> Usage {
    let pids = options.pids();
    let (empty, start_ns) = (Usage::of(&pids), now_ns());
    engine.run_closed_loop(start_ns + options.duration_ns("fill-limit", 60.0));
    let mut filled = Usage::of(&pids);
    let deadline = now_ns() + 20 * SECOND;
    let (mut acked, mut progress_ns) = (engine.tally.acked, now_ns());
    while engine.tally.awaits_acks()
        && engine.has_publishers()
        && now_ns() < deadline.min(progress_ns + 3 * SECOND)
    {
        engine.turn(5 * MILLISECOND);
        // A broker that was killed reads as zero.
        let usage = Usage::of(&pids);
        if usage.cpu_s >= filled.cpu_s {
            filled = usage;
        }
        if acked != engine.tally.acked {
            (acked, progress_ns) = (engine.tally.acked, now_ns());
        }
    }
    let elapsed_s = seconds(engine.killed_at_ns().unwrap_or_else(now_ns) - start_ns);
    report.decimal("fill_acked_per_s", acked as f64 / elapsed_s);
    report.decimal("fill_cpu_s_per_m", filled.cpu_per_million(&empty, acked.max(1)));
    report.decimal("bytes_per_queued", filled.bytes_per(&empty, acked));
    report.value("fill_sent", engine.tally.sent);
    report.value("fill_acked", acked);
    report.value("fill_rejected", engine.tally.rejected);
    filled
}
