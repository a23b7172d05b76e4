//! Runs model clients over faulty connections against a broker that is killed, stalled and starved of disk space. The
//! simulator's oracles check each run.
//!
//! Usage: `cargo run --release -p mast-lab -- chaos --minutes 10 --seed 1`
//!
//! Exits with 1 at the first violation and keeps that run's history. `--judge FILE` checks a saved history again.

use mast_tests::chaos::{Options, histories, judge, run};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

#[derive(clap::Args)]
pub struct Args {
    /// Start no further seed after this time
    #[arg(long, default_value_t = 1.0)]
    minutes: f64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Length of each seed's fault phase
    #[arg(long, default_value_t = 15)]
    seconds: u64,
    /// Run three cores and two edges; needs root
    #[arg(long)]
    cluster: bool,
    /// Check a saved history instead
    #[arg(long, value_name = "FILE")]
    judge: Option<String>,
}

pub fn execute(args: Args) -> ExitCode {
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
                    "seed {seed}: {violation}\nto check it again: mast-lab chaos --judge {}",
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
