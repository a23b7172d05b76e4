//! `mast limit` and `mast logins`: a tenant's limits and usage, and refused logins.

use super::args::{Access, TenantArg};
use super::http::{escape, parse};
use super::plans::{Plan, PlanArg};
use super::{Job, given, show, warn_missing};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_api::limits::{LimitChange, LimitView};
use mast_api::logins::RefusedLogin;
use mast_api::nodes::Gathered;
use mast_api::wire::Page;
use mast_config::tenant_limits::value_of;
use serde_json::{Value, json};

#[derive(Debug, Args)]
pub struct LimitArgs {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    scope: TenantArg,
    #[command(flatten)]
    plan: PlanArg,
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
    /// Remove a limit, so that the plan's value or the default for all tenants applies again.
    #[command(visible_alias = "delete")]
    Remove {
        /// Limit name.
        name: String,
    },
}

fn run_on_plan(job: &Job, plan: &Plan<'_>, command: LimitCommand) -> Result<(), Failure> {
    match command {
        LimitCommand::List { .. } => plan.list("limit", &["name", "value", "observe"]),
        LimitCommand::Show { name } => job.show(plan.entry("limit", &name)?),
        LimitCommand::Set { name, value, observe, enforce } => {
            let value = value.map(|value| value_of(&name, &value)).transpose().map_err(Failure::usage)?;
            let current = &plan.field("limits")[&name];
            let is_repeated = current["value"].as_u64() == value;
            let observe = observe || !enforce && !is_repeated && current["observe"] == true;
            let mode = if observe { "only observed" } else { "enforced from now on" };
            let shown = show::cell(&json!(value.or(current["value"].as_u64())));
            let change = given(&json!({ "value": value, "observe": observe }));
            plan.change_entry("limit", &name, change, &format!("the limit {name} is {shown}, and is {mode}"))
        }
        LimitCommand::Remove { name } => {
            plan.entry("limit", &name)?;
            plan.change_entry("limit", &name, Value::Null, &format!("removed the limit {name}"))
        }
    }
}

pub fn limit(args: LimitArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    if let Some(plan) = args.plan.select(&job, args.scope.tenant.as_deref())? {
        return run_on_plan(&job, &plan, args.command);
    }
    let limits = format!("{}/limits", args.scope.base(&job)?);
    let at = |name: &str| format!("{limits}/{}", escape(name));
    match args.command {
        LimitCommand::List { .. } if job.json => job.items(&limits, &[]),
        LimitCommand::List { all } => {
            let mut shown = Vec::new();
            for mut row in job.client.read::<Page<Value>>(&limits)?.items {
                let LimitView { value, used, hits, .. } = parse(&row)?;
                if let Some(source) = row["plan"].as_str().map(|plan| format!("plan {plan}")) {
                    row["source"] = json!(source);
                }
                if all || value.is_some() || used > Some(0) || hits.enforced > 0 || hits.observed > 0 {
                    shown.push(row);
                }
            }
            let columns =
                ["name", "used", "value", "unit", "observe", "source", "hits.enforced", "hits.observed"];
            job.table(shown, &columns)
        }
        LimitCommand::Set { name, value, observe, enforce } => {
            let value = value.map(|value| value_of(&name, &value)).transpose().map_err(Failure::usage)?;
            let mut change = LimitChange { value: value.map(Some), observe: Some(observe), source: None };
            if !observe && !enforce {
                let current: LimitView = job.client.read(&at(&name))?;
                // Repeating the value ends the observation.
                if current.observe && current.value != value {
                    change.observe = None;
                    eprintln!("mast: {name} is still only observed; add --enforce to enforce it");
                }
            }
            job.change_with("PATCH", &at(&name), &given(&change), |limit: LimitView| {
                let mode = if limit.observe { "only observed" } else { "enforced from now on" };
                format!("the limit {name} is {}, and is {mode}", show::cell(&json!(limit.value)))
            })
        }
        LimitCommand::Show { name } => job.get(&at(&name)),
        LimitCommand::Remove { name } => job
            .remove(&at(&name), format!("removed the limit {name}; the configured or default value applies")),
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
    let path = format!("/api/v1{of}/logins/refused");
    if job.json {
        return job.items(&path, &[]);
    }
    let Gathered::<Page<RefusedLogin>> { body: Page { mut items, .. }, missing } = job.client.read(&path)?;
    if of.is_empty() {
        if let [only] = &job.tenants(2)?[..] {
            let path = format!("/api/v1/tenants/{}/logins/refused", only.name);
            items.extend(job.client.read::<Page<RefusedLogin>>(&path)?.items);
        } else {
            eprintln!(
                "Showing logins with no known tenant. For a tenant's logins, add --tenant (such as `default`)."
            );
        }
    }
    warn_missing(missing.unwrap_or_default());
    items.sort_by_key(|item| std::cmp::Reverse(item.last));
    let rows = items.iter().map(|item| {
        let reasons = item.reasons.iter().map(|reason| format!("{}: {}", reason.by, reason.why));
        let mut row = json!(item);
        row["reasons"] = json!(Vec::from_iter(reasons).join("; "));
        row
    });
    job.table(Vec::from_iter(rows), &["last", "client_id", "user", "address", "count", "reasons"])
}
