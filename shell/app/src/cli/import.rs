//! `mast import`: converts another broker's configuration and stored data.

use super::{Failure, print};
use clap::{Args, Subcommand};
use mast_import::mosquitto::{self, Progress};
use mast_import::{Disk, Report, emqx};
use std::io;
use std::path::{Path, PathBuf};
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
        #[command(flatten)]
        output: Output,
    },
    /// Convert an EMQX 5 or 6 installation with its listeners, authenticators, users, ACLs, bans, retained messages and simple rules.
    ///
    /// An export lacks the settings of emqx.conf, base.hocon and EMQX_ variables, so pass those too. Exits with 1 after
    /// errors, which write nothing, and with 3 if the report lists decisions.
    Emqx {
        /// The archive from `emqx ctl data export`, configuration files, and files with EMQX_ variables.
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// The acl.conf to use if the export does not contain its rules.
        #[arg(long, value_name = "FILE")]
        acl: Option<PathBuf>,
        /// A CSV or JSON file with users of the built-in database. It can be repeated.
        #[arg(long, value_name = "FILE")]
        users: Vec<PathBuf>,
        /// EMQX's etc directory, for its emqx.conf, base.hocon, certificates, acl.conf and bootstrap file of users.
        #[arg(long, value_name = "DIR")]
        etc: Option<PathBuf>,
        /// EMQX's version, such as 5.8.9, if there is no export. Without either, the strictest defaults apply.
        #[arg(long, value_name = "VERSION")]
        emqx_version: Option<emqx::Version>,
        /// The settings to use if the export and the files disagree: `export` or `files`. Without it, access is denied.
        #[arg(long, value_name = "SOURCE")]
        prefer: Option<emqx::Preference>,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(Debug, Args)]
pub struct Output {
    /// The directory to create, for mast.toml and the data. It must not exist, or be empty.
    #[arg(long, value_name = "DIR", required_unless_present = "dry_run")]
    out: Option<PathBuf>,
    /// Print the report and write nothing.
    #[arg(long)]
    dry_run: bool,
}

pub fn run(command: ImportCommand) -> Result<(), Failure> {
    let clock = mast_base::clock::Clock::new();
    let mut due = clock.mono().after(PROGRESS_INTERVAL);
    let mut progress = |Progress { what, done, total }| {
        if clock.mono() >= due {
            due = clock.mono().after(PROGRESS_INTERVAL);
            eprintln!("mast: {what}: {}%", 100 * done / total.max(1));
        }
    };
    match command {
        ImportCommand::Mosquitto { conf, output } => {
            let out = resolve(output.out)?;
            let import = mosquitto::Import::read(&Disk, &conf, &out, &mut progress);
            finish(import.report(), &out, output.dry_run, || import.write(&out, &mut progress))
        }
        ImportCommand::Emqx { files, acl, users, etc, emqx_version, prefer, output } => {
            let out = resolve(output.out)?;
            let inputs = emqx::Inputs { files, acl, users, etc, version: emqx_version, prefer };
            let import = emqx::Import::read(&Disk, &inputs, &out);
            finish(import.report(), &out, output.dry_run, || import.write(&out, &mut progress))
        }
    }
}

fn resolve(out: Option<PathBuf>) -> Result<PathBuf, Failure> {
    let out = std::path::absolute(out.unwrap_or_else(|| "mast".into()))
        .map_err(|error| Failure::new(format!("--out: {error}")))?;
    // A path with `..` would stop working when the old broker's directory is removed.
    let resolved =
        out.ancestors().find_map(|dir| Some(dir.canonicalize().ok()?.join(out.strip_prefix(dir).ok()?)));
    Ok(resolved.as_ref().unwrap_or(&out).components().collect())
}

/// Writes the output if the report has no errors, and prints the report.
fn finish(
    report: &Report,
    out: &Path,
    dry_run: bool,
    write: impl FnOnce() -> io::Result<()>,
) -> Result<(), Failure> {
    if report.errors() == 0 && !dry_run {
        let partial = out.to_owned();
        super::interrupt::on_interrupt(move || mast_import::staging::abandon(&partial))
            .map_err(|error| Failure::new(format!("cannot handle signals: {error}")))?;
        write().map_err(|error| Failure::new(format!("{}: {error}; nothing was written", out.display())))?;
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
