//! Starts nats-server so that it cannot outlive mast. mast runs a hidden subcommand of itself, which sets the
//! parent-death signal and then executes nats-server. The signal setting survives the `exec`.

use clap::Args;
use rustix::process::getppid;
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

/// The command that starts nats-server. Spawn it from a long-lived thread: the kernel sends the parent-death signal
/// when that thread exits.
#[must_use]
pub fn command(program: &Path, config: &Path) -> Command {
    // Do not use the executable's path, because an upgrade may have replaced the file.
    let mut command = Command::new("/proc/self/exe");
    command.arg(NAME).arg(std::process::id().to_string()).arg(program).arg(config);
    // A separate process group keeps Ctrl-C from reaching the server, so that mast can stop it gracefully.
    command.process_group(0);
    command
}

/// Name of the hidden command.
const NAME: &str = "nats-server";

#[cfg(target_os = "linux")]
fn end_with_parent() -> std::io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?)
}

#[cfg(not(target_os = "linux"))]
fn end_with_parent() -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}

/// Replaces this process with nats-server. Returns only on failure, with the reason.
#[must_use]
pub fn become_server(args: &ChildArgs) -> String {
    if let Err(error) = end_with_parent() {
        return format!("failed to tie nats-server's lifetime to mast: {error}");
    }
    // The parent may have exited before the signal was set.
    if getppid().map(|pid| pid.as_raw_nonzero().get().unsigned_abs()) != Some(args.parent) {
        return "the mast process that started nats-server has exited".to_owned();
    }
    let error = Command::new(&args.program).arg0(NAME).arg("-c").arg(&args.config).exec();
    format!("{}: {error}", args.program.display())
}
