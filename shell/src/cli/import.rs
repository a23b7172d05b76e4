//! `mast import`: converts another broker's configuration and stored data.

use super::{Failure, print};
use clap::Subcommand;
use mast_import::mosquitto::{Import, Progress};
use std::path::PathBuf;
use std::time::Duration;

/// The exit code if the report lists decisions.
const EXIT_DECISIONS: u8 = 3;
/// Shorter imports print no progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Convert a Mosquitto configuration with its users, rules, bridges, sessions and retained messages.
    ///
    /// Stop Mosquitto first, and run this in its working directory if the configuration has relative paths. Exits with 1
    /// after errors, which write nothing, and with 3 if the report lists decisions.
    Mosquitto {
        /// The main configuration file, such as /etc/mosquitto/mosquitto.conf.
        conf: PathBuf,
        /// The directory to create, for mast.toml and the data. It must not exist, or be empty.
        #[arg(long, value_name = "DIR", required_unless_present = "dry_run")]
        out: Option<PathBuf>,
        /// Print the report and write nothing.
        #[arg(long)]
        dry_run: bool,
    },
}

pub fn run(command: ImportCommand) -> Result<(), Failure> {
    let ImportCommand::Mosquitto { conf, out, dry_run } = command;
    let clock = mast_base::clock::Clock::new();
    let mut due = clock.mono().after(PROGRESS_INTERVAL);
    let mut progress = |Progress { what, done, total }| {
        if clock.mono() >= due {
            due = clock.mono().after(PROGRESS_INTERVAL);
            eprintln!("mast: {what}: {}%", 100 * done / total.max(1));
        }
    };
    let out = std::path::absolute(out.unwrap_or_else(|| "mast".into()))
        .map_err(|error| Failure::new(format!("--out: {error}")))?;
    // A path with `..` would stop working when the old broker's directory is removed.
    let resolved =
        out.ancestors().find_map(|dir| Some(dir.canonicalize().ok()?.join(out.strip_prefix(dir).ok()?)));
    let out: PathBuf = resolved.as_ref().unwrap_or(&out).components().collect();
    let import = Import::read(&mast_import::Disk, &conf, &out, &mut progress);
    let report = import.report();
    if report.errors() == 0 && !dry_run {
        let partial = out.clone();
        super::interrupt::on_interrupt(move || mast_import::staging::abandon(&partial))
            .map_err(|error| Failure::new(format!("cannot handle signals: {error}")))?;
        import
            .write(&out, &mut progress)
            .map_err(|error| Failure::new(format!("{}: {error}; nothing was written", out.display())))?;
    }
    print(report.to_string().as_bytes())?;
    if report.errors() > 0 {
        return Err(Failure::new(
            "the import failed, and nothing was written; correct the errors in the report",
        ));
    }
    if !dry_run {
        print(format!("\nStart the broker with: mast -c {}\n", out.join("mast.toml").display()).as_bytes())?;
    }
    match report.decisions() {
        0 => Ok(()),
        count => Err(Failure {
            code: EXIT_DECISIONS,
            message: format!("the import is incomplete; open decisions: {count}"),
        }),
    }
}
