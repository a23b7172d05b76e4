//! How a process becomes nats-server so that it cannot outlive mast: it asks the kernel for a signal at its parent's
//! death, which stays asked for when the program is replaced.

use clap::Args;
use rustix::process::{Signal, getppid, set_parent_process_death_signal};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// What the hidden command takes.
#[derive(Debug, Args)]
pub struct ChildArgs {
    /// Process id of the mast that asks.
    parent: u32,
    /// The server's binary.
    program: PathBuf,
    /// Its configuration.
    config: PathBuf,
}

/// The command that becomes nats-server. It has to be started by a thread that stays: the kernel means that thread's death.
#[must_use]
pub fn command(program: &Path, config: &Path) -> Command {
    // Not by its path: that may have another version by now.
    let mut command = Command::new("/proc/self/exe");
    command.arg(NAME).arg(std::process::id().to_string()).arg(program).arg(config);
    // Ctrl-C is for mast, which then ends the server in order.
    command.process_group(0);
    command
}

/// Name of the hidden command.
const NAME: &str = "nats-server";

/// Replaces this process; returns only if that fails, with the reason.
#[must_use]
pub fn become_server(args: &ChildArgs) -> String {
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        return format!("failed to tie nats-server's lifetime to mast: {error}");
    }
    // Its parent may have ended before the line above.
    if getppid().map(|pid| pid.as_raw_nonzero().get().unsigned_abs()) != Some(args.parent) {
        return "the mast process that started nats-server has exited".to_owned();
    }
    let error = Command::new(&args.program).arg0(NAME).arg("-c").arg(&args.config).exec();
    format!("{}: {error}", args.program.display())
}
