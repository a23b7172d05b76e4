//! `mast backups`: the scheduled backups.

use super::args::Access;
use crate::cli::Failure;
use clap::Args;
use mast_api::wire::Page;

#[derive(Debug, Args)]
pub struct BackupsArgs {
    #[command(flatten)]
    access: Access,
}

pub fn backups(args: BackupsArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let page: Page<serde_json::Value> = job.client.read("/api/v1/backups")?;
    if page.items.is_empty() && !job.json {
        let alarms: Page<serde_json::Value> = job.client.read("/api/v1/alarms")?;
        let alarm = alarms.items.iter().find(|alarm| alarm["kind"] == "backup");
        if let Some(cause) = alarm.and_then(|alarm| alarm["message"].as_str()) {
            return Err(Failure::new(format!("no backup can be listed: {cause}")));
        }
        eprintln!("mast: there is no scheduled backup");
        return Ok(());
    }
    job.table(page.items, &["created", "bytes", "node", "file"])
}
