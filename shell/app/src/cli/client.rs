//! Runs `mast sub`, `mast pub`, `mast bench` and `mast soak`: sets up their runtime, signals and standard streams.

use std::io::{BufWriter, IsTerminal};

use super::{Failure, print, prints_to_terminal};
use mast_tools::bench::{BenchArgs, soak::SoakArgs};
use mast_tools::client::{ClientError, PubArgs, SubArgs, publish, subscribe};

pub fn sub(mut args: SubArgs) -> Result<(), Failure> {
    args.is_terminal = prints_to_terminal();
    let quiet = args.client.quiet;
    let mut out = BufWriter::with_capacity(64 << 10, std::io::stdout().lock());
    run(quiet, subscribe::run(args, &mut out, interrupted()))
}

/// Waits for Ctrl-C. If the handler cannot be installed, Ctrl-C keeps its default effect.
async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

pub fn publish(args: PubArgs) -> Result<(), Failure> {
    let quiet = args.client.quiet;
    run(quiet, async { publish::run(args, tokio::io::BufReader::new(tokio::io::stdin())).await })
}

pub fn bench(args: BenchArgs) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Failure::new(e.to_string()))?;
    let progress = args.progress || std::io::stderr().is_terminal();
    let json = args.json;
    mast_obs::process::limit_resources();
    let done = runtime.block_on(mast_tools::bench::run(args, |line| {
        if progress {
            eprintln!("{line}");
        }
    }));
    runtime.shutdown_background();
    let report = done.map_err(|e| Failure { message: e.message, code: e.code })?;
    print(if json { report.json() + "\n" } else { report.to_string() }.as_bytes())?;
    match report.fault() {
        None => Ok(()),
        Some(fault) => Err(Failure::new(fault)),
    }
}

pub fn soak(args: SoakArgs) -> Result<(), Failure> {
    let quiet = args.client.quiet;
    let progress = args.progress || std::io::stderr().is_terminal();
    let json = args.json;
    mast_obs::process::limit_resources();
    let work = mast_tools::bench::soak::run(args, interrupted(), |line| {
        if progress {
            eprintln!("{line}");
        }
    });
    let report = run(quiet, work)?;
    print(if json { report.json() + "\n" } else { report.to_string() }.as_bytes())?;
    match report.fault() {
        None => Ok(()),
        Some(fault) => Err(Failure::new(fault)),
    }
}

fn run<T>(quiet: bool, work: impl Future<Output = Result<T, ClientError>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Failure::new(e.to_string()))?;
    let done = runtime.block_on(work);
    // Do not wait for the runtime's threads: one may be blocked reading standard input.
    runtime.shutdown_background();
    done.map_err(|e| Failure { message: if quiet { String::new() } else { e.message }, code: e.code })
}
