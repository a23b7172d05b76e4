//! Sets up nats-server's Go runtime for the server's role. The operator's environment variables take precedence.

use std::env::var_os;
use std::process::Command;

/// The server's soft memory limit, as a share of the memory that mast may use.
const CORE_MEMORY_PERCENT: u64 = 80;
const EDGE_MEMORY_PERCENT: u64 = 25;
/// With so few CPUs, a core node's server gains less from a second thread than waking it costs.
const MAX_CORE_CPUS_FOR_ONE_THREAD: usize = 2;

/// What a supervised server does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerRole {
    Core,
    /// A core node's server that leaves most of the memory to an edge in the same process.
    CoreBesideEdge,
}

/// Prepares a command that the calling thread is about to spawn.
pub(crate) fn configure(command: &mut Command, role: ServerRole) {
    // Go does not read the limit of its control group, and would collect garbage too late.
    if let (None, Some(memory)) = (var_os("GOMEMLIMIT"), mast_obs::process::memory_budget()) {
        let percent = if role == ServerRole::Core { CORE_MEMORY_PERCENT } else { EDGE_MEMORY_PERCENT };
        command.env("GOMEMLIMIT", (memory / 100 * percent).to_string());
    }
    // With several threads, each message wakes a second one to write what the first has read.
    let cpus = std::thread::available_parallelism().map_or(usize::MAX, usize::from);
    if cpus <= MAX_CORE_CPUS_FOR_ONE_THREAD && var_os("GOMAXPROCS").is_none() {
        command.env("GOMAXPROCS", "1");
        #[cfg(target_os = "linux")]
        widen_timer_slack();
    }
}

/// Go's monitor thread polls with sleeps of 20 µs after each message. A wider slack saves those wakeups, and the server inherits
/// it from the calling thread. It would delay messages in a server that has several threads.
#[cfg(target_os = "linux")]
fn widen_timer_slack() {
    use rustix::thread::{current_timer_slack, set_current_timer_slack};

    const KERNEL_DEFAULT_NS: u64 = 50_000;
    // The monitor thread also resumes the server while it waits for its disk, so it must not sleep for long.
    const WIDE_NS: u64 = 1_000_000;

    if current_timer_slack() == Ok(KERNEL_DEFAULT_NS) {
        // The server works with any slack.
        _ = set_current_timer_slack(std::num::NonZeroU64::new(WIDE_NS));
    }
}
