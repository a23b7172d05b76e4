//! Measures memory, start time and CPU per message with many tenants. Exits with 1 if a message costs more than 1.2
//! times as much as with one tenant.
//!
//! Usage: `cargo run --profile dist -p mast-lab -- many-tenants TENANTS SESSIONS_PER_TENANT`
//!
//! The open file limit must allow one socket per session.

use std::process::ExitCode;

use crate::many_tenants::{Plan, run};

const MIB: f64 = (1 << 20) as f64;

pub fn execute(tenants: usize, sessions: usize) -> ExitCode {
    let result = run(&Plan { tenants, sessions, messages: 10_000, passes: 5 });
    println!("{tenants} tenants with {sessions} persistent sessions each");
    println!("start without sessions: {:.2} s", result.first_start.as_secs_f64());
    println!("start after kill -9 with all sessions: {:.2} s", result.restart.as_secs_f64());
    println!("resident memory without sessions: {:.1} MiB", result.rss_empty as f64 / MIB);
    println!("with all sessions offline: {:.1} MiB", result.rss_offline as f64 / MIB);
    println!("with all sessions connected: {:.1} MiB", result.rss_connected as f64 / MIB);
    println!("CPU s per million messages (QoS 1, 50 pairs), one tenant:  {:.2?}", result.one);
    println!("                                             many tenants: {:.2?}", result.many);
    println!("many / one, median: {:.2}", result.ratio());
    if result.ratio() <= 1.2 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
