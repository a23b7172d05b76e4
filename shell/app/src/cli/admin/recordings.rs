//! `mast record`: recordings of a running broker.

use super::args::Access;
use super::{parse, report::counted};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_api::recordings::{NewRecording, RecordingView, RecordingsView};
use serde_json::json;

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
        RecordCommand::List => job.client.get(path)?,
        RecordCommand::Start(start) => {
            let body = NewRecording {
                tenant: super::named_tenant(start.tenant),
                client: start.client_id,
                payloads: start.payloads.then_some(true),
                seconds: start.seconds,
                max_bytes: start.max_bytes,
                ring: start.ring.then_some(true),
            };
            let started = job.client.send("POST", path, &body)?;
            job.report("started recording on this node");
            started
        }
        RecordCommand::Stop => {
            let list: RecordingsView = job.client.read(path)?;
            let running = list.items.iter().filter(|item| item.runs).count();
            return job.remove(path, format!("stopped {} on this node", counted(running, "recording")));
        }
    };
    if job.json {
        return job.show(&answer);
    }
    let RecordingsView { directory, items } = parse(&answer)?;
    let rows = items.iter().map(|RecordingView { name, bytes, runs }| {
        json!({ "file": format!("{directory}/{name}"), "bytes": bytes, "runs": runs })
    });
    job.table(Vec::from_iter(rows), &["file", "bytes", "runs"])
}
