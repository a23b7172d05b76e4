//! Flags that the admin commands share: they may stand before the command, and `--watch` repeats it.

use super::Failure;
use clap::ArgMatches;
use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::time::{Duration, SystemTime};

const WITH_VALUE: [&str; 4] = ["--tenant", "--context", "--address", "--token-file"];
const WITHOUT_VALUE: [&str; 3] = ["--json", "--watch", "--yes"];

/// The commands and subcommands that change nothing.
const WATCHABLE: [&str; 19] = [
    "list",
    "show",
    "status",
    "find",
    "usage",
    "drops",
    "audit",
    "busiest",
    "device",
    "alarms",
    "backups",
    "refused",
    "denied",
    "groups",
    "tenants",
    "subscribers",
    "subscriptions",
    "get",
    "health",
];

/// Moves shared flags from before the command to its own flags. A command that lacks one then refuses it.
pub(super) fn move_behind_command(arguments: &[OsString]) -> Vec<OsString> {
    let (mut rest, mut moved) = (arguments.get(1..).unwrap_or_default(), Vec::new());
    while let Some(first) = rest.first().and_then(|first| first.to_str()) {
        let flag = match first.strip_prefix("-t") {
            Some("") => "--tenant".to_owned(),
            Some(tenant) => format!("--tenant={}", tenant.trim_start_matches('=')),
            None => first.to_owned(),
        };
        let name = flag.split('=').next().unwrap_or_default();
        if !WITH_VALUE.contains(&name) && !WITHOUT_VALUE.contains(&name) {
            break;
        }
        let (taken, after) = rest.split_at(rest.len().min(1 + usize::from(WITH_VALUE.contains(&&*flag))));
        moved.extend(std::iter::once(flag.into()).chain(taken[1..].iter().cloned()));
        rest = after;
    }
    let (flags, values) = rest.split_at(rest.iter().position(|one| one == "--").unwrap_or(rest.len()));
    arguments.iter().take(1).chain(flags).chain(&moved).chain(values).cloned().collect()
}

/// The interval of `--watch`, if it is given.
pub(super) fn watch_interval(matches: &ArgMatches) -> Result<Option<Duration>, Failure> {
    let Some((name, own)) = std::iter::successors(matches.subcommand(), |(_, own)| own.subcommand()).last()
    else {
        return Ok(None);
    };
    match own.try_get_one::<u64>("watch") {
        Ok(Some(seconds)) if WATCHABLE.contains(&name) => Ok(Some(Duration::from_secs(*seconds))),
        Ok(Some(_)) => {
            Err(Failure::usage("--watch is for commands that only read, such as list, show and status"))
        }
        Ok(None) | Err(_) => Ok(None),
    }
}

/// Runs a command until it is interrupted, its output is closed, or its usage is wrong.
pub(super) fn watch(interval: Duration, run: impl Fn() -> Result<(), Failure>) -> Result<(), Failure> {
    let mut out = std::io::stdout();
    loop {
        if out.is_terminal() {
            let now = mast_base::timestamp::iso(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(), false);
            print!("\x1b[H\x1b[2JEvery {} s: {now}\n\n", interval.as_secs());
        }
        match run() {
            Err(failure) if failure.code != 1 => return Err(failure),
            Err(failure) if !failure.message.is_empty() => eprintln!("mast: {}", failure.message),
            Ok(()) | Err(_) => {}
        }
        if writeln!(out).and_then(|()| out.flush()).is_err() {
            return Ok(());
        }
        std::thread::sleep(interval);
    }
}
