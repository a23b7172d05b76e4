//! `mast revoke` and `mast erase`: lock a device out, and remove its data.

use super::args::{Access, TenantArg};
use super::http::escape;
use super::{Failure, confirm, print};
use clap::{ArgGroup, Args};
use serde_json::{Value, json};

#[derive(Debug, Args)]
pub struct RevokeArgs {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    scope: TenantArg,
    /// The client ID.
    client: String,
    /// Ban its user even if other clients share it.
    #[arg(long)]
    ban_user: bool,
    /// Ban only the client ID.
    #[arg(long, conflicts_with = "ban_user")]
    keep_user: bool,
    /// A note for the list of bans.
    #[arg(long)]
    reason: Option<String>,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("selection").args(["client", "filter", "list"]).required(true).multiple(true))]
pub struct EraseArgs {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    scope: TenantArg,
    /// Erase this client's session with its queue, and the messages that it has published.
    #[arg(long, value_name = "CLIENT_ID")]
    client: Option<String>,
    /// Erase the messages that match this topic filter, whoever has published them.
    #[arg(long)]
    filter: Option<String>,
    /// Allow a filter that consists only of wildcards.
    #[arg(long)]
    everything: bool,
    /// Count what would be erased, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask in a terminal.
    #[arg(short, long)]
    yes: bool,
    /// List the erasures, and when their data left the disk.
    #[arg(long, conflicts_with_all = ["client", "filter", "everything", "dry_run"])]
    list: bool,
}

pub fn revoke(args: RevokeArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let path = format!("{}/devices/{}/revoke", args.scope.base(&job)?, escape(&args.client));
    let ban_user = (args.ban_user || args.keep_user).then_some(args.ban_user);
    job.send("POST", &path, Some(&json!({ "ban_user": ban_user, "reason": args.reason.unwrap_or_default() })))
}

pub fn erase(args: EraseArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let path = format!("{}/erasures", args.scope.base(&job)?);
    if args.list {
        return job.list(&path, &["id", "client", "filter", "requested", "finished"], u64::MAX);
    }
    if !args.dry_run && !args.yes {
        confirm("Erase this data? It cannot be undone.")?;
    }
    let body = json!({ "client": args.client, "filter": args.filter, "everything": args.everything, "dry_run": args.dry_run });
    let result = job.client.send("POST", &path, Some(&body))?;
    if job.json {
        return job.show(&result);
    }
    let session = if result["session"] == true { "one session" } else { "no session" };
    let mut text = if args.dry_run {
        let found = &result["found"];
        let at_least = if found["incomplete"] == true { "at least " } else { "" };
        format!(
            "This would erase {session}, {at_least}{} retained and {at_least}{} history messages, and any copies in queues and dead \
             letters.\n",
            found["retained"], found["history"]
        )
    } else {
        let minutes = result["leaves_disk_in_seconds"].as_u64().unwrap_or_default().div_ceil(60);
        format!(
            "Except as listed below, the data is unreadable now and leaves the disk within {minutes} minutes; \
             see `mast erase --list`.\n"
        )
    };
    text += "An erasure does not reach:\n";
    text.extend(
        result["not_reached"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .map(|item| format!("- {item}\n")),
    );
    print(text.as_bytes())
}
