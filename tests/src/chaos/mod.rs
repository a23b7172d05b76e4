//! Chaos tests with real processes.
//!
//! The simulator's model clients connect through [faulty proxies](crate::fault_proxy) while the brokers are killed, stalled
//! and starved of disk space. What the clients do and see is written to a [history](mast_sim::history), which the
//! simulator's oracles check.

mod client_driver;
pub mod disk;
mod log;
mod processes;
mod run;

pub use run::{Options, Outcome, histories, run, script};

use mast_sim::history::{self, GuaranteeViolation, Line, Tally};
use std::fs::File;
use std::io::BufReader;
use std::path::Path;

/// Reads a history and checks it. Returns its lines and the verdict.
///
/// # Errors
///
/// If the file cannot be read or parsed.
pub fn judge(path: &Path) -> Result<(Vec<Line>, Result<Tally, GuaranteeViolation>), String> {
    let file = File::open(path).map_err(|e| format!("{}: {e}", path.display()))?;
    let lines = history::read(BufReader::new(file)).map_err(|e| format!("{}: {e}", path.display()))?;
    let verdict = history::judge(&lines);
    Ok((lines, verdict))
}
