//! `conn`: a connection storm, then the memory of idle connections.

use super::sleep_ns;
use crate::engine::{Engine, Role, Session};
use crate::options::Options;
use crate::report::{Failure, Report};
use crate::sys::{self, SECOND, Usage, now_ns, seconds};

pub fn run(engine: &mut Engine, options: &Options, report: &mut Report) -> Result<(), Failure> {
    let (pids, count) = (options.pids(), options.get("conns", 10_000));
    report.value("conns", count);
    report.value("parallel", options.get("parallel", 128));
    let session = if options.get("clean", 1) == 1 { Session::CLEAN } else { Session::PERSISTENT };
    let role: fn(usize) -> Role = if options.flag("sub") { Role::Subscriber } else { |_| Role::Idle };

    let (idle, start_ns, own_start_s) = (Usage::of(&pids), now_ns(), sys::own_cpu_s());
    let outcome = engine.connect(count, role, session, options.duration_ns("limit", 60.0));
    let elapsed_s = seconds(now_ns() - start_ns);
    let (broker_cpu_s, own_cpu_s) = (Usage::of(&pids).cpu_s - idle.cpu_s, sys::own_cpu_s() - own_start_s);
    report.value("connected", engine.connected());
    report.value("complete", outcome.is_ok());
    report.decimal("conns_per_s", engine.connected() as f64 / elapsed_s);
    report.decimal("cpu_s_per_k_conns", broker_cpu_s / engine.connected() as f64 * 1e3);
    report.decimal("broker_cores", broker_cpu_s / elapsed_s);
    report.decimal("loadgen_cores", own_cpu_s / elapsed_s);
    report.latencies(engine.connect_latency());
    if let Err(failure) = outcome {
        report.text("warning", &failure.to_string());
    }

    if options.flag("sub") {
        let requests = (0..engine.connection_count()).map(|index| (index, vec![format!("c/{index}")]));
        engine.subscribe(requests, options.get("qos", 0), 30 * SECOND)?;
    }
    engine.idle(options.duration_ns("hold", 2.0));
    let held = Usage::of(&pids);
    report.decimal("rss_idle_mb", idle.resident_mib());
    report.decimal("rss_held_mb", held.resident_mib());
    report.decimal("bytes_per_conn", held.bytes_per(&idle, engine.connected() as u64));
    report.value("still_connected", engine.connected());
    report.value("threads", held.threads);
    report.value("conn_refused", engine.tally.connections_refused);
    report.value("conn_lost", engine.tally.connections_lost);
    engine.disconnect_all();
    sleep_ns(options.duration_ns("after", 2.0));
    report.decimal("rss_after_mb", Usage::of(&pids).resident_mib());
    Ok(())
}
