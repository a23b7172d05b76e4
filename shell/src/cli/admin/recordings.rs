//! `mast record`: recordings of a running broker.

use super::args::Access;
use super::{print, show};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

#[derive(Debug, Args)]
pub struct RecordArgs {
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: RecordCommand,
}

#[derive(Debug, Subcommand)]
enum RecordCommand {
    /// List the node's recordings and show which are in progress.
    List,
    /// Start recording and print the file names for `mast replay`.
    Start(StartArgs),
    /// Stop recording.
    Stop,
}

#[derive(Debug, Args)]
struct StartArgs {
    /// Record only the shards that serve this tenant, and no other tenant's payloads.
    #[arg(short, long)]
    tenant: Option<String>,
    /// Record only the shard that serves this client of the tenant.
    #[arg(long, value_name = "ID", requires = "tenant")]
    client_id: Option<String>,
    /// Record payloads too.
    #[arg(long)]
    payloads: bool,
    /// Recording duration, in seconds or with units, such as 1d or 1h30m.
    #[arg(long, value_name = "DURATION", value_parser = super::args::seconds)]
    seconds: Option<u64>,
    /// Maximum total bytes of all recordings in the directory. Default: record.max_bytes.
    #[arg(long, value_name = "BYTES")]
    max_bytes: Option<u64>,
    /// At the size limit, discard the oldest data instead of stopping.
    #[arg(long)]
    ring: bool,
}

pub fn run(args: RecordArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let path = "/api/v1/recordings";
    let answer = match args.command {
        RecordCommand::List => job.client.send("GET", path, None)?,
        RecordCommand::Start(start) => {
            let mut body = json!({
                "tenant": super::named_tenant(start.tenant), "client": start.client_id, "seconds": start.seconds, "max_bytes": start.max_bytes,
            });
            for (name, given) in [("payloads", start.payloads), ("ring", start.ring)] {
                if given {
                    body[name] = json!(true);
                }
            }
            let started = job.client.send("POST", path, Some(&body))?;
            job.report("started recording on this node");
            started
        }
        RecordCommand::Stop => {
            let list = job.client.send("GET", path, None)?;
            let running =
                super::devices::items(&list["items"]).iter().filter(|item| item["runs"] == true).count();
            return job.change(
                "DELETE",
                path,
                None,
                format!("stopped {} on this node", super::report::counted(running, "recording")),
            );
        }
    };
    if job.json {
        return job.show(&answer);
    }
    let dir = answer["directory"].as_str().unwrap_or_default();
    let mut items = answer["items"].as_array().cloned().unwrap_or_default();
    for item in &mut items {
        let name = item["name"].as_str().unwrap_or_default();
        item["file"] = Value::from(format!("{dir}/{name}"));
    }
    print(show::table(&items, &["file", "bytes", "runs"]).as_bytes())
}
