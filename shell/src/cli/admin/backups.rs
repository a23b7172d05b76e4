//! `mast backups`: the scheduled backups.

use super::args::Access;
use crate::cli::Failure;
use clap::Args;

#[derive(Debug, Args)]
pub struct BackupsArgs {
    #[command(flatten)]
    access: Access,
}

pub fn backups(args: BackupsArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let page = job.client.send("GET", "/api/v1/backups", None)?;
    if job.json {
        return job.show(&page["items"]);
    }
    let files = page["items"].as_array().map_or(&[][..], Vec::as_slice);
    if files.is_empty() {
        eprintln!("mast: there is no scheduled backup; if backup.dir is set, `mast status` shows the cause");
        return Ok(());
    }
    crate::cli::print(super::show::table(files, &["created", "bytes", "node", "file"]).as_bytes())
}
