//! `mast stream`: the filters whose messages are kept.

use super::args::{Access, TenantArg};
use super::http::{escape, parse};
use super::plans::{Plan, PlanArg};
use super::report::counted_or_its;
use super::{Job, declared_settings};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_api::streams::StreamDetails;
use serde::Serialize;

#[derive(Debug, Args)]
pub struct StreamArgs {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    scope: TenantArg,
    #[command(flatten)]
    plan: PlanArg,
    #[command(subcommand)]
    command: StreamCommand,
}

#[derive(Debug, Args, Serialize)]
struct StreamFlags {
    /// How long messages are kept. Default: 7d.
    #[arg(long, value_name = "DURATION")]
    keep: Option<String>,
    /// The size above which the oldest messages are deleted. Default: 1GiB.
    #[arg(long, value_name = "SIZE")]
    max_size: Option<String>,
    /// Store QoS 0 messages too. Default: true.
    #[arg(long, value_name = "BOOL")]
    keep_qos0: Option<bool>,
}

#[derive(Debug, Subcommand)]
enum StreamCommand {
    /// List a tenant's streams with their size.
    List,
    /// Show a stream.
    Show {
        /// Stream name.
        name: String,
    },
    /// Create a stream, such as: create meters 'meters/#' --keep 30d --max-size 20GiB
    Create {
        /// Stream name.
        name: String,
        /// Topic filter. It must not overlap another stream's.
        filter: String,
        #[command(flatten)]
        flags: StreamFlags,
    },
    /// Change some of a stream's settings.
    Set {
        /// Stream name.
        name: String,
        #[command(flatten)]
        flags: StreamFlags,
    },
    /// Delete a stream with its history.
    Delete {
        /// Stream name.
        name: String,
    },
}

fn run_on_plan(job: &Job, plan: &Plan<'_>, command: StreamCommand) -> Result<(), Failure> {
    match command {
        StreamCommand::List => plan.list("stream", &["name", "filter", "keep", "max_size"]),
        StreamCommand::Show { name } => job.show(plan.entry("stream", &name)?),
        StreamCommand::Create { name, filter, flags } => {
            plan.declare("stream", &name, &declared_settings(&flags, Some(filter)))
        }
        StreamCommand::Set { name, flags } => plan.update("stream", &name, &declared_settings(&flags, None)),
        StreamCommand::Delete { name } => plan.withdraw("stream", &name),
    }
}

pub fn run(args: StreamArgs) -> Result<(), Failure> {
    let mut job = args.access.job()?;
    if let Some(plan) = args.plan.select(&job, args.scope.tenant.as_deref())? {
        return run_on_plan(&job, &plan, args.command);
    }
    let base = format!("{}/streams", args.scope.base(&job)?);
    let at = |name: &str| format!("{base}/{}", escape(name));
    match args.command {
        StreamCommand::List => {
            let columns = [
                "name",
                "settings.filter",
                "settings.keep",
                "settings.max_size",
                "messages",
                "bytes",
                "since",
            ];
            job.list(&base, &columns, u64::MAX)
        }
        StreamCommand::Show { name } => job.get(&at(&name)),
        StreamCommand::Create { name, filter, flags } => {
            let stream = job.declare("stream", &at(&name), &declared_settings(&flags, Some(filter)))?;
            job.report(format!("created the stream {name} for messages from now on"));
            job.show_change(&stream)
        }
        StreamCommand::Set { name, flags } => job.change(
            "PATCH",
            &at(&name),
            &declared_settings(&flags, None),
            format!("updated the stream {name}"),
        ),
        StreamCommand::Delete { name } => job.delete(&at(&name), |last| {
            let count = parse::<StreamDetails>(last).ok().and_then(|stream| stream.messages);
            format!("deleted the stream {name} with {}", counted_or_its(count, "message"))
        }),
    }
}
