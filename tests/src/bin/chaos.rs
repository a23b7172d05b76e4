//! Runs model clients over faulty connections against a broker that is killed, stalled and starved of disk space. The
//! simulator's oracles check each run.
//!
//! Usage: `cargo run --release -p mast-tests --bin chaos -- --minutes 10 --seed 1`
//!
//! Exits with 1 at the first violation and keeps that run's history. `--judge FILE` checks a saved history again.

use mast_tests::chaos::{Options, histories, judge, run};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const USAGE: &str = "usage: chaos [--minutes M] [--seed S] [--seconds EACH] [--cluster] | --judge FILE";

struct Args {
    minutes: f64,
    seed: u64,
    seconds: u64,
    cluster: bool,
    judge: Option<String>,
}

fn args() -> Option<Args> {
    let mut args = Args { minutes: 1.0, seed: 0, seconds: 15, cluster: false, judge: None };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        match word.as_str() {
            "--minutes" => args.minutes = words.next()?.parse().ok()?,
            "--seed" => args.seed = words.next()?.parse().ok()?,
            "--seconds" => args.seconds = words.next()?.parse().ok()?,
            "--cluster" => args.cluster = true,
            "--judge" => args.judge = Some(words.next()?),
            _ => return None,
        }
    }
    Some(args)
}

fn main() -> ExitCode {
    let Some(args) = args() else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if let Some(file) = args.judge {
        return judge_again(Path::new(&file));
    }
    let end = Instant::now() + Duration::from_secs_f64(args.minutes * 60.0);
    for seed in args.seed.. {
        let time = Duration::from_secs(args.seconds);
        let pause = Duration::from_millis(200);
        let options = Options { seed, time, pause, cluster: args.cluster, histories: histories() };
        let outcome = run(&options);
        match outcome.verdict {
            Ok(tally) => println!("seed {seed}: {tally:?}"),
            Err(violation) => {
                println!(
                    "seed {seed}: {violation}\nto check it again: chaos --judge {}",
                    outcome.history.display()
                );
                return ExitCode::FAILURE;
            }
        }
        if Instant::now() > end {
            break;
        }
    }
    ExitCode::SUCCESS
}

fn judge_again(file: &Path) -> ExitCode {
    match judge(file) {
        Ok((lines, Ok(tally))) => {
            println!("no violations in {} lines: {tally:?}", lines.len());
            ExitCode::SUCCESS
        }
        Ok((lines, Err(breach))) => {
            println!("{}", breach.story(&lines));
            ExitCode::FAILURE
        }
        Err(e) => {
            eprintln!("{e}");
            ExitCode::from(2)
        }
    }
}
