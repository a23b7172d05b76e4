//! `mast ban`: lists, adds and removes client bans.

use super::Job;
use super::args::Access;
use super::http::escape;
use super::report::counted;
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_admin::objects::bans::REVOCATION_PREFIX;
use mast_api::bans::{BanView, CreatedBan, NewBan};
use serde_json::{Value, json};
use std::collections::BTreeSet;

#[derive(Debug, Args)]
pub struct BanArgs {
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: BanCommand,
}

#[derive(Debug, Subcommand)]
enum BanCommand {
    /// List active bans, including configured and automatic ones.
    List {
        /// Show only this tenant's.
        #[arg(short, long)]
        tenant: Option<String>,
    },
    /// Ban a client and disconnect it.
    #[command(visible_alias = "create")]
    Add(AddArgs),
    /// Show a ban.
    Show {
        /// Ban id.
        #[arg(allow_hyphen_values = true)]
        id: String,
        /// Look only in this tenant.
        #[arg(short, long)]
        tenant: Option<String>,
    },
    /// Lift a ban.
    #[command(visible_alias = "delete")]
    Remove {
        /// Ban id.
        #[arg(allow_hyphen_values = true)]
        id: String,
        /// Look only in this tenant.
        #[arg(short, long)]
        tenant: Option<String>,
    },
}

#[derive(Debug, Args)]
struct AddArgs {
    #[command(flatten)]
    who: TargetArgs,
    /// Ban in this tenant only. Default: the token's tenant, or all tenants with a global token.
    #[arg(short, long)]
    tenant: Option<String>,
    /// Human-readable reason for the ban.
    #[arg(long, default_value = "")]
    reason: String,
    /// Ban duration, in seconds or with units, such as 1d or 1h30m.
    #[arg(long, value_name = "DURATION", conflicts_with = "until", value_parser = super::args::seconds)]
    expires_in: Option<u64>,
    /// Expiry: a date, a time such as 2027-01-31T12:00Z, or a duration from now.
    #[arg(long, value_name = "TIME", value_parser = super::args::expiry)]
    until: Option<u64>,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct TargetArgs {
    /// Client id; `*` matches any text.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// User name.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// An address, or a network such as 192.0.2.0/24.
    #[arg(long = "source", value_name = "NETWORK")]
    source: Option<String>,
}

/// A tenant's revoked client IDs and users, which text tables mark.
#[derive(Default)]
pub(super) struct Revocations {
    clients: BTreeSet<String>,
    users: BTreeSet<String>,
}

impl Revocations {
    /// Empty with `--json`, which shows the API's values.
    pub(super) fn read(job: &Job, tenant: Option<&String>) -> Revocations {
        let mut revoked = Revocations::default();
        if job.json {
            return revoked;
        }
        let path = super::of_tenant("/api/v1/bans", tenant.cloned());
        let bans = job.all::<BanView>(&path, u64::MAX).unwrap_or_default();
        for ban in bans.into_iter().filter(|ban| ban.id.starts_with(REVOCATION_PREFIX)) {
            revoked.clients.extend(ban.client_id);
            revoked.users.extend(ban.user);
        }
        revoked
    }

    pub(super) fn mark_sessions(&self, sessions: &mut [Value]) {
        for session in sessions {
            let has_revoked_id = session["client"].as_str().is_some_and(|id| self.clients.contains(id));
            let has_revoked_user = session["user"].as_str().is_some_and(|name| self.users.contains(name));
            if has_revoked_id || has_revoked_user {
                session["connected"] = json!("revoked");
            }
        }
    }

    pub(super) fn mark_users(&self, users: &mut [Value]) {
        for user in users {
            if user["name"].as_str().is_some_and(|name| self.users.contains(name)) {
                user["enabled"] = json!("revoked");
            }
        }
    }
}

pub fn run(args: BanArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    match args.command {
        BanCommand::List { tenant } => {
            let columns = ["id", "tenant", "client_id", "user", "address", "until", "source", "reason"];
            job.list(&super::of_tenant("/api/v1/bans", tenant), &columns, u64::MAX)
        }
        BanCommand::Add(AddArgs { who, tenant, reason, expires_in, until }) => {
            let TargetArgs { client_id, user, source: address } = who;
            let tenant = super::named_tenant(tenant);
            let body = NewBan { tenant, client_id, user, address, reason, expires_in, until };
            job.change_with("POST", "/api/v1/bans", &body, |CreatedBan { disconnected, about }| {
                let scope = about
                    .tenant
                    .map_or_else(|| "all tenants".to_owned(), |name| format!("the tenant {name}"));
                let clients = counted(disconnected, "client");
                format!("created the ban {} in {scope}, and disconnected {clients} on this node", about.id)
            })
        }
        BanCommand::Show { id, tenant } => {
            job.show(&job.find(&super::of_tenant("/api/v1/bans", tenant), "id", &id)?)
        }
        BanCommand::Remove { id, tenant } => {
            if tenant.is_some() {
                job.find(&super::of_tenant("/api/v1/bans", tenant), "id", &id)?;
            }
            job.remove(&format!("/api/v1/bans/{}", escape(&id)), format!("removed the ban {id}"))
        }
    }
}
