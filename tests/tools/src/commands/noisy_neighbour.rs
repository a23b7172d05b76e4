//! Lets one tenant abuse each shared resource in turn, and prints a table row with what another tenant sees. Exits with
//! 1 if that tenant is refused, loses a message or is delayed, or if resident memory exceeds the budget.
//!
//! Usage: `cargo run --release -p mast-lab -- noisy-neighbour [node|cluster] [seconds=6] [NAME…]`
//!
//! A name selects the abuses that contain it, and no name selects all. `MAST_BIN` selects the broker.

use crate::noisy_neighbour::{ABUSES, Abuse, COLUMNS, Layout, run};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::process::ExitCode;
use std::time::Duration;

struct Options {
    layouts: Vec<Layout>,
    time: Duration,
    abuses: Vec<Abuse>,
}

fn options(words: Vec<String>) -> Option<Options> {
    let (mut layouts, mut seconds, mut names) = (vec![Layout::Node, Layout::Cluster], 6, Vec::new());
    for word in words {
        match (&*word, word.strip_prefix("seconds=")) {
            ("node", _) => layouts = vec![Layout::Node],
            ("cluster", _) => layouts = vec![Layout::Cluster],
            (_, Some(number)) => {
                seconds = number.parse().ok().filter(|seconds| (1..=60).contains(seconds))?
            }
            _ if ABUSES.iter().any(|abuse| abuse.name.contains(&word)) => names.push(word),
            _ => return None,
        }
    }
    let is_chosen = |abuse: &Abuse| names.is_empty() || names.iter().any(|name| abuse.name.contains(name));
    Some(Options {
        layouts,
        time: Duration::from_secs(seconds),
        abuses: ABUSES.into_iter().filter(is_chosen).collect(),
    })
}

pub fn execute(words: Vec<String>) -> ExitCode {
    let Some(Options { layouts, time, abuses }) = options(words) else {
        let names = ABUSES.map(|abuse| abuse.name).join("\n");
        eprintln!("usage: mast-lab noisy-neighbour [node|cluster] [seconds=6] [NAME]…\n{names}");
        return ExitCode::from(2);
    };
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files }).expect("the limit on open files");
    println!("| Abuse | On | Result | {} |\n|{}", COLUMNS.join(" | "), " --- |".repeat(3 + COLUMNS.len()));
    let mut clean = true;
    for abuse in &abuses {
        for &layout in &layouts {
            let (result, cells) = match std::panic::catch_unwind(|| run(abuse, layout, time)) {
                Ok(outcome) if outcome.meets_targets() => ("ok", outcome.cells()),
                Ok(outcome) => ("MISSED", outcome.cells()),
                Err(_) => ("FAILED", Default::default()),
            };
            let layout = format!("{layout:?}").to_lowercase();
            println!("| {} | {layout} | {result} | {} |", abuse.name, cells.join(" | "));
            clean &= result == "ok";
        }
    }
    if clean { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
