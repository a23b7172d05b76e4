//! `mast group`: shared subscription groups.

use super::args::{Access, TenantArg};
use super::http::{escape, parse};
use super::plans::{Plan, PlanArg};
use super::report::counted_or_its;
use super::{Job, declared_settings, queue, show};
use crate::cli::{Failure, print};
use clap::{Args, Subcommand};
use mast_api::groups::GroupDetails;
use serde::Serialize;
use serde_json::Value;

#[derive(Debug, Args)]
pub struct GroupArgs {
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    scope: TenantArg,
    #[command(flatten)]
    plan: PlanArg,
    #[command(subcommand)]
    command: GroupCommand,
}

#[derive(Debug, Args, Serialize)]
struct GroupFlags {
    /// The messages that stay in order: topic, publisher, level:N (a topic level, from 1) or none. Default: none.
    #[arg(long, value_name = "KEY")]
    order: Option<String>,
    /// Send all messages to one member, in order. The others stand by.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    single_active: Option<bool>,
    /// The most messages that wait for a member. Default: 1000000.
    #[arg(long, value_name = "COUNT")]
    max_messages: Option<u64>,
    /// The same in bytes. Default: 1GiB.
    #[arg(long, value_name = "SIZE")]
    max_size: Option<String>,
    /// In an ordered group, disconnect a member that acknowledges nothing for this long. Default: 30s.
    #[arg(long, value_name = "DURATION")]
    ack_timeout: Option<String>,
}

#[derive(Clone, Debug, Args)]
struct Selected {
    /// Group name.
    name: String,
    /// The filter of a group that is not declared, without $share/NAME/.
    filter: Option<String>,
}

#[derive(Debug, Subcommand)]
enum GroupCommand {
    /// List a tenant's groups with their backlog. Only declared ones have an ORDER.
    List,
    /// Show a group, and the lag of each member.
    Show(Selected),
    /// Declare a group, such as: create billing 'meters/#' --order topic
    Create {
        /// Group name. Members subscribe to $share/NAME/FILTER.
        name: String,
        /// Topic filter.
        filter: String,
        #[command(flatten)]
        flags: GroupFlags,
    },
    /// Change some of a declared group's settings.
    Set {
        /// Group name.
        name: String,
        #[command(flatten)]
        flags: GroupFlags,
    },
    /// Show a group's oldest messages. --json includes the payloads.
    Peek(Selected),
    /// Drop the messages that no member has received.
    Purge(Selected),
    /// Deliver a declared group's messages since a time again. A stream must hold them.
    Rewind {
        /// Group name.
        name: String,
        /// An age such as 2h, a date, a time such as 2026-12-01T08:00Z, or earliest.
        #[arg(long, value_name = "TIME")]
        to: String,
    },
    /// Delete a declaration. Without members, the backlog is dropped.
    Delete {
        /// Group name.
        name: String,
    },
}

fn show_group(job: &Job, mut group: Value) -> Result<(), Failure> {
    if job.json {
        return job.show(&group);
    }
    let members = parse::<GroupDetails>(&group)?.load.members;
    group["members"] = Value::Null;
    job.show(&group)?;
    if members.is_empty() {
        return print(b"members: 0\n");
    }
    let table =
        show::table(&members, &["client", "connected", "inflight", "waiting", "lag_ms", "acknowledged"]);
    print(format!("\n{table}").as_bytes())
}

fn show_changed_group(job: &Job, group: Value) -> Result<(), Failure> {
    if job.is_brief() { job.show_change(&group) } else { show_group(job, group) }
}

fn run_on_plan(job: &Job, plan: &Plan<'_>, command: GroupCommand) -> Result<(), Failure> {
    match command {
        GroupCommand::List => plan.list("group", &["name", "filter", "order", "max_messages", "max_size"]),
        GroupCommand::Show(group) => job.show(plan.entry("group", &group.name)?),
        GroupCommand::Create { name, filter, flags } => {
            plan.declare("group", &name, &declared_settings(&flags, Some(filter)))
        }
        GroupCommand::Set { name, flags } => plan.update("group", &name, &declared_settings(&flags, None)),
        GroupCommand::Delete { name } => plan.withdraw("group", &name),
        GroupCommand::Peek(_) | GroupCommand::Purge(_) | GroupCommand::Rewind { .. } => {
            Err(Failure::usage("a plan holds no messages: name one of its tenants with --tenant"))
        }
    }
}

pub fn run(args: GroupArgs) -> Result<(), Failure> {
    let mut job = args.access.job()?;
    if let Some(plan) = args.plan.select(&job, args.scope.tenant.as_deref())? {
        return run_on_plan(&job, &plan, args.command);
    }
    let base = format!("{}/groups", args.scope.base(&job)?);
    let at = |name: &str| format!("{base}/{}", escape(name));
    let select = |Selected { name, filter }: Selected, rest: &str| {
        format!(
            "{}{rest}{}",
            at(&name),
            filter.map(|filter| format!("?filter={}", escape(&filter))).unwrap_or_default()
        )
    };
    match args.command {
        GroupCommand::List => {
            job.list(&base, &["name", "filter", "order", "members", "connected", "inflight", "lag"], u64::MAX)
        }
        GroupCommand::Show(group) => show_group(&job, job.client.get(&select(group, ""))?),
        GroupCommand::Create { name, filter, flags } => {
            let group = job.declare("group", &at(&name), &declared_settings(&flags, Some(filter)))?;
            job.report(format!("created the group {name}"));
            show_changed_group(&job, group)
        }
        GroupCommand::Set { name, flags } => {
            let group = job.client.send("PATCH", &at(&name), &declared_settings(&flags, None))?;
            job.report(format!("updated the group {name}"));
            show_changed_group(&job, group)
        }
        GroupCommand::Peek(group) => {
            let columns = ["origin.time", "topic", "origin.client_id", "qos", "inflight", "size"];
            queue::list(&job, &select(group.clone(), "/queue"), &columns, &select(group, ""), "backlog")
        }
        GroupCommand::Purge(group) => queue::purge(&job, &select(group, "/queue"), "the group"),
        GroupCommand::Rewind { name, to } => job.change(
            "POST",
            &format!("{}/rewind?to={}", at(&name), escape(&to)),
            &(),
            format!("rewound the group {name} to {to}; its members receive the messages since then again"),
        ),
        GroupCommand::Delete { name } => job.delete(&at(&name), |last| {
            let count = parse::<GroupDetails>(last).ok().and_then(|group| group.load.backlog);
            let backlog = counted_or_its(count, "waiting message");
            format!("deleted the declared group {name}; unless it still has members, that drops {backlog}")
        }),
    }
}
