//! `mast limit` and `mast logins`: a tenant's limits and usage, and refused logins.

use super::args::{Access, TenantArg};
use super::http::escape;
use super::{print, show, warn_missing};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_config::tenant_limits::value_of;
use serde_json::{Value, json};

#[derive(Debug, Args)]
pub struct LimitArgs {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    scope: TenantArg,
    #[command(subcommand)]
    command: LimitCommand,
}

#[derive(Debug, Subcommand)]
enum LimitCommand {
    /// List a tenant's limits, its usage, and how often each limit was hit.
    List {
        /// Include limits that are neither set nor used.
        #[arg(long)]
        all: bool,
    },
    /// Show a limit.
    Show {
        /// Limit name.
        name: String,
    },
    /// Set a limit. An observed limit stays observed if its value changes; repeating its value enforces it.
    #[command(visible_alias = "create")]
    Set {
        /// Limit name, as shown by `mast limit list --all`.
        name: String,
        /// Value, such as 100, 64KiB or true; `none` exempts the tenant from the default limit.
        #[arg(required_unless_present_any = ["observe", "enforce"])]
        value: Option<String>,
        /// Count violations without enforcing the limit.
        #[arg(long)]
        observe: bool,
        /// Enforce a limit that was only observed.
        #[arg(long, conflicts_with = "observe")]
        enforce: bool,
    },
    /// Remove a limit, so that the default for all tenants applies again.
    #[command(visible_alias = "delete")]
    Remove {
        /// Limit name.
        name: String,
    },
}

pub fn limit(args: LimitArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let limits = format!("{}/limits", args.scope.base(&job)?);
    let at = |name: &str| format!("{limits}/{}", escape(name));
    match args.command {
        LimitCommand::List { all } => {
            let list = job.client.send("GET", &limits, None)?;
            let items = list["items"].as_array().map_or(&[][..], Vec::as_slice);
            if job.json {
                return job.show(&list["items"]);
            }
            let is_relevant = |item: &&Value| {
                let counts = [&item["used"], &item["hits"]["enforced"], &item["hits"]["observed"]];
                all || !item["value"].is_null() || counts.iter().any(|n| n.as_u64().is_some_and(|n| n > 0))
            };
            let shown: Vec<Value> = items.iter().filter(is_relevant).cloned().collect();
            let columns =
                ["name", "used", "value", "unit", "observe", "source", "hits.enforced", "hits.observed"];
            print(show::table(&shown, &columns).as_bytes())
        }
        LimitCommand::Set { name, value, observe, enforce } => {
            let mut change = json!({ "observe": observe });
            if let Some(value) = value {
                change["value"] = json!(value_of(&name, &value).map_err(Failure::usage)?);
            }
            if !observe && !enforce {
                let current = job.client.send("GET", &at(&name), None)?;
                // Scripts that predate --enforce end the observation by repeating the value.
                if current["observe"] == true && current["value"] != change["value"] {
                    change["observe"] = Value::Null;
                    eprintln!("mast: {name} is still only observed; add --enforce to enforce it");
                }
            }
            job.change_with("PATCH", &at(&name), Some(&change), |limit| {
                format!(
                    "the limit {name} is {}, and is {}",
                    show::cell(&limit["value"]),
                    if limit["observe"] == true { "only observed" } else { "enforced from now on" }
                )
            })
        }
        LimitCommand::Show { name } => job.get(&at(&name)),
        LimitCommand::Remove { name } => job.change(
            "DELETE",
            &at(&name),
            None,
            format!("removed the limit {name}; the configured or default value applies"),
        ),
    }
}

#[derive(Debug, Args)]
pub struct LoginsArgs {
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: LoginsCommand,
}

#[derive(Debug, Subcommand)]
enum LoginsCommand {
    /// List logins refused since startup, with each authenticator's result.
    #[command(visible_alias = "list")]
    Refused {
        /// Show this tenant's logins. Default: logins with no known tenant.
        #[arg(short, long)]
        tenant: Option<String>,
    },
}

pub fn logins(args: LoginsArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let LoginsCommand::Refused { tenant } = args.command;
    let of = job.tenant(tenant)?.map(|tenant| format!("/tenants/{}", escape(&tenant))).unwrap_or_default();
    let mut list = job.client.send("GET", &format!("/api/v1{of}/logins/refused"), None)?;
    if job.json {
        return job.show(&list["items"]);
    }
    let mut of_only_tenant = Vec::new();
    if of.is_empty() {
        if let [only] = &job.all("/api/v1/tenants", 2)?[..] {
            let path = format!("/api/v1/tenants/{}/logins/refused", show::cell(&only["name"]));
            of_only_tenant = super::devices::items(&job.client.send("GET", &path, None)?["items"]).to_vec();
        } else {
            eprintln!(
                "Showing logins with no known tenant. For a tenant's logins, add --tenant (such as `default`)."
            );
        }
    }
    let unresponsive = list["missing"].as_array().into_iter().flatten();
    warn_missing(&unresponsive.filter_map(Value::as_str).map(str::to_owned).collect());
    let Value::Array(mut items) = list["items"].take() else { return Ok(()) };
    items.append(&mut of_only_tenant);
    items.sort_by_key(|item| std::cmp::Reverse(item["last"].as_u64()));
    for item in &mut items {
        let reasons = item["reasons"].as_array().map_or(&[][..], Vec::as_slice).iter();
        let text = |reason: &Value| {
            let part = |key: &str| reason[key].as_str().unwrap_or_default().to_owned();
            format!("{}: {}", part("by"), part("why"))
        };
        item["reasons"] = json!(reasons.map(text).collect::<Vec<_>>().join("; "));
    }
    let columns = ["last", "client_id", "user", "address", "count", "reasons"];
    print(show::table(&items, &columns).as_bytes())
}
