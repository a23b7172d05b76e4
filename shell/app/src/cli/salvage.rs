//! `mast salvage`: copies the intact data of a damaged store to a new data directory.

use super::{Failure, print};
use crate::ownership::KeepOwner;
use mast_store::files::Files;
use mast_store::files::os::OsFiles;
use mast_store::salvage::salvage_with_findings;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Exit codes: the copy lacks data; the copy lacks data, and client access was closed as a result.
const EXIT_LOST: u8 = 3;
const EXIT_CLOSED: u8 = 4;

#[derive(Debug, clap::Args)]
pub struct SalvageArgs {
    /// Data directory with the damaged store; it must not be in use, and is not modified.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// New data directory for the copy; its store must be empty or absent.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
}

fn store_in(data_dir: &Path) -> Result<Arc<dyn Files>, Failure> {
    let dir = data_dir.join("store");
    let files = OsFiles::new(&dir).map_err(|e| Failure::new(format!("{}: {e}", dir.display())))?;
    Ok(Arc::new(files))
}

pub fn run(args: SalvageArgs) -> Result<(), Failure> {
    if !args.data_dir.join("store").is_dir() {
        return Err(Failure::new(format!("{}: no store found", args.data_dir.display())));
    }
    let _owners = [KeepOwner::of(&args.data_dir), KeepOwner::like(&args.data_dir, &args.to)];
    let entropy = mast_base::entropy::entropy().map_err(|e| Failure::new(e.to_string()))?;
    let (from, to) = (store_in(&args.data_dir)?, store_in(&args.to)?);
    let findings = salvage_with_findings(&from, &to, entropy).map_err(|e| Failure::new(e.to_string()))?;
    print(format!("copied: {} commits to {}\n{findings}", findings.commits(), args.to.display()).as_bytes())?;
    let (code, message) = match (findings.has_closed_access(), findings.has_losses()) {
        (true, _) => {
            (EXIT_CLOSED, "the copy is usable, but data was lost and access is closed as listed above")
        }
        (false, true) => (EXIT_LOST, "the copy is usable, but the data listed above was lost"),
        (false, false) => return Ok(()),
    };
    Err(Failure { code, message: message.to_owned() })
}
