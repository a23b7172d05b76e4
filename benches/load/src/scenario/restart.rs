//! Stops and restarts the broker in the middle of a scenario.

use std::process::Command;

use super::sleep_ns;
use crate::engine::{Engine, Role, Session};
use crate::options::Options;
use crate::report::{Failure, Report};
use crate::sys::{self, MILLISECOND, SECOND, now_ns, seconds};

/// Applies `--restart` and returns the broker's process ids afterwards.
///
/// Reports the time from starting `--restart-cmd` to the first CONNACK.
pub fn if_requested(
    engine: &mut Engine,
    options: &Options,
    report: &mut Report,
) -> Result<Vec<i32>, Failure> {
    let old_pids = options.pids();
    let signal = match options.restart() {
        "kill" => libc::SIGKILL,
        "term" => libc::SIGTERM,
        _ => return Ok(old_pids),
    };
    engine.disconnect_all();
    if engine.killed_at_ns().is_none() {
        if signal == libc::SIGKILL {
            sleep_ns(options.duration_ns("kill-delay", 0.0));
        }
        sys::kill(old_pids[0], signal);
    }
    let exit_deadline = now_ns() + 20 * SECOND;
    while old_pids.iter().any(|pid| sys::is_running(*pid)) && now_ns() < exit_deadline {
        sleep_ns(5 * MILLISECOND);
    }

    let start_ns = now_ns();
    let command = options.text("restart-cmd").unwrap_or_default();
    let output = Command::new("sh").args(["-c", command]).output().map_err(Failure::RestartCommand)?;
    let deadline = now_ns() + 60 * SECOND;
    let counts = (engine.tally.connections_lost, engine.tally.connections_refused);
    while engine.connect(1, |_| Role::Idle, Session::CLEAN, SECOND).is_err() {
        if now_ns() > deadline {
            return Err(Failure::RestartTimeout);
        }
        sleep_ns(10 * MILLISECOND);
    }
    report.decimal("restart_s", seconds(now_ns() - start_ns));
    engine.disconnect_all();
    // Failed attempts during the restart are expected.
    (engine.tally.connections_lost, engine.tally.connections_refused) = counts;
    Ok(String::from_utf8_lossy(&output.stdout)
        .split_whitespace()
        .filter_map(|pid| pid.parse().ok())
        .collect())
}
