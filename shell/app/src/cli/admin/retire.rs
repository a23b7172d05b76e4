//! `mast revoke` and `mast erase`: lock a device out, and remove its data.

use super::args::{Access, TenantArg};
use super::http::escape;
use super::{Failure, Job, confirm, devices, parse, print};
use clap::{ArgGroup, Args};
use mast_api::devices::DeviceView;
use mast_api::erasures::{ErasureCounts, ErasureResult, NewErasure};
use mast_api::lockout::{Revocation, Revoked};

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
    /// The user to ban, if mast does not know the device's.
    #[arg(long, value_name = "NAME", conflicts_with = "keep_user")]
    user: Option<String>,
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
    /// List the erasures, and when their data left the disk.
    #[arg(long, conflicts_with_all = ["client", "filter", "everything", "dry_run"])]
    list: bool,
}

fn is_unknown(job: &Job, path: &str) -> bool {
    job.client
        .read::<DeviceView>(path)
        .is_ok_and(|device| device.session.is_none() && device.events.is_empty())
}

/// Advice for a client ID that matched nothing.
fn where_else(job: &Job, client: &str) -> String {
    let mut tenants = devices::tenants_with(job, client, |item| item.client == client).unwrap_or_default();
    tenants.retain(|tenant| Some(tenant) != job.scope.get());
    if tenants.is_empty() {
        "check its spelling and its tenant".to_owned()
    } else {
        format!("this client ID is known in {}; choose its tenant with -t", tenants.join(", "))
    }
}

pub fn revoke(args: RevokeArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let client = &args.client;
    let path = format!("{}/devices/{}", args.scope.base(&job)?, escape(client));
    let ban_user = (args.ban_user || args.keep_user).then_some(args.ban_user);
    let body = Revocation { ban_user, user: args.user, reason: args.reason.unwrap_or_default() };
    // The lookup follows the ban, so that it cannot delay it.
    job.change_with("POST", &format!("{path}/revoke"), &body, |revoked: Revoked| match &revoked.user {
        _ if revoked.is_repeated => format!("nothing changed, because {client} is already revoked"),
        Some(user) => {
            format!("revoked {client} and its user {user}; it is disconnected, and its data stays")
        }
        None if is_unknown(&job, &path) => {
            format!(
                "no known device matched {client}, but that client ID is banned until `mast ban remove`; {}",
                where_else(&job, client)
            )
        }
        None => format!("revoked the client ID {client}; it is disconnected, and its data stays"),
    })
}

/// What a dry run has found.
fn describe_matches(result: &ErasureResult) -> Option<String> {
    let ErasureCounts { retained, history, incomplete } = result.found.as_ref()?;
    let session = if result.session { "one session" } else { "no session" };
    let at_least = if *incomplete { "at least " } else { "" };
    Some(format!("{session}, {at_least}{retained} retained and {at_least}{history} history messages"))
}

fn matches_nothing(result: &ErasureResult) -> bool {
    !result.session
        && matches!(result.found, Some(ErasureCounts { retained: 0, history: 0, incomplete: false }))
}

pub fn erase(args: EraseArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let base = args.scope.base(&job)?;
    let path = format!("{base}/erasures");
    if args.list {
        return job.list(&path, &["id", "client", "filter", "requested", "finished"], u64::MAX);
    }
    let request = |dry_run: bool| {
        let client = args.client.clone();
        let body = NewErasure { client, filter: args.filter.clone(), everything: args.everything, dry_run };
        job.client.send("POST", &path, &body)
    };
    let parts = [("client", &args.client), ("filter", &args.filter)];
    let parts = parts.iter().filter_map(|(name, value)| Some(format!("the {name} {:?}", value.as_ref()?)));
    let selection = format!(
        "{} in the tenant {}",
        Vec::from_iter(parts).join(" and "),
        job.scope.get().map_or("", String::as_str)
    );
    // An erasure must not depend on the count.
    let counts = if args.dry_run { Some(request(true)?) } else { request(true).ok() };
    let found = counts.as_ref().and_then(|counts| parse::<ErasureResult>(counts).ok());
    let matches = found.as_ref().and_then(describe_matches);
    let matches = matches.as_deref().unwrap_or("data that could not be counted");
    if !args.dry_run && !args.access.yes {
        confirm(&format!("Erase {selection}, with {matches}? It cannot be undone."))?;
    }
    // A device that has left may still have messages in queues.
    let is_empty = found.as_ref().is_some_and(matches_nothing)
        && args
            .client
            .as_ref()
            .is_none_or(|client| is_unknown(&job, &format!("{base}/devices/{}", escape(client))));
    let result = match counts {
        Some(counts) if args.dry_run => counts,
        Some(_) | None => request(false)?,
    };
    if job.json {
        return job.show(&result);
    }
    let result: ErasureResult = parse(&result)?;
    let minutes = result.leaves_disk_in_seconds.div_ceil(60);
    let mut text = if args.dry_run {
        format!("This would erase {matches}, and any copies in queues, dead letters and delayed publishes.\n")
    } else if is_empty {
        format!(
            "Nothing matched {selection}: {matches}. Any copies in queues, dead letters and delayed publishes are erased, but not counted.\n"
        )
    } else {
        format!(
            "Erased {selection}: {matches}.\nExcept as listed below, the data is unreadable now and leaves the disk within {minutes} minutes; \
             see `mast erase --list`.\n"
        )
    };
    if is_empty && let Some(client) = &args.client {
        job.report(format!("found no data of {client}; {}", where_else(&job, client)));
    }
    text += "An erasure does not reach:\n";
    text.extend(result.not_reached.iter().map(|item| format!("- {item}\n")));
    print(text.as_bytes())
}
