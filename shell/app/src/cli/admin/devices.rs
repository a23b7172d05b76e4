//! `mast device`, `mast busiest` and `mast alarms`: what has happened to a device, who is noisy, and what went wrong.

use super::args::{Access, TenantArg};
use super::http::escape;
use super::{Failure, Job, parse, print, show, warn_missing};
use clap::Args;
use mast_api::busiest::Busiest;
use mast_api::client_certificates::ExpiringCertificates;
use mast_api::devices::{DeviceView, FoundDevice, FoundDevices};
use mast_api::nodes::Gathered;
use serde_json::{Value, json};

#[derive(Debug, Args)]
pub struct DeviceArgs {
    #[command(flatten)]
    access: Access,
    /// Its tenant. Default: MAST_TENANT, then the token's tenant, then the tenant in which it is found.
    #[arg(short, long)]
    tenant: Option<String>,
    /// The client ID.
    client: String,
}

#[derive(Debug, Args)]
pub struct BusiestArgs {
    #[command(flatten)]
    access: Access,
    /// Show only this tenant.
    #[arg(short, long)]
    tenant: Option<String>,
    /// What to rank by.
    #[arg(long, default_value = "messages", value_parser = ["messages", "bytes"])]
    by: String,
    /// How many clients and topics to show.
    #[arg(short = 'n', long, default_value_t = 10)]
    limit: u64,
}

#[derive(Debug, Args)]
pub struct AlarmsArgs {
    #[command(flatten)]
    access: Access,
    /// Show only this tenant.
    #[arg(short, long)]
    tenant: Option<String>,
    /// How many to show, newest first.
    #[arg(short = 'n', long, default_value_t = 50)]
    limit: u64,
}

#[derive(Debug, Args)]
pub struct CertificatesArgs {
    #[command(flatten)]
    access: Access,
    /// Show only this tenant.
    #[arg(short, long)]
    tenant: Option<String>,
    /// Show those that have expired, or expire within this time.
    #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = super::args::seconds)]
    within: u64,
}

pub(super) fn get(job: &Job, path: &str) -> Result<Value, Failure> {
    let response = job.client.get(path)?;
    warn_missing(parse::<Gathered<Value>>(&response)?.missing.unwrap_or_default());
    Ok(response)
}

/// The tenants with a device whose client ID or user name contains the text, and that passes the filter.
pub(super) fn tenants_with(
    job: &Job,
    text: &str,
    filter: impl Fn(&FoundDevice) -> bool,
) -> Result<Vec<String>, Failure> {
    let found: FoundDevices =
        parse(&get(job, &format!("/api/v1/devices?limit=250&search={}", escape(text)))?)?;
    let tenants = found.items.into_iter().filter(filter).map(|item| item.tenant);
    Ok(std::collections::BTreeSet::from_iter(tenants).into_iter().collect())
}

pub fn device(args: DeviceArgs) -> Result<(), Failure> {
    let (job, client) = (args.access.job()?, args.client);
    let tenant = match job.tenant(args.tenant)? {
        Some(tenant) => tenant,
        None => match &tenants_with(&job, &client, |item| item.client == client)?[..] {
            [] => {
                return Err(Failure::new(
                    "no tenant has seen this client recently; see also `mast logins refused`",
                ));
            }
            [tenant] => tenant.clone(),
            several => {
                return Err(Failure::usage(format!("choose its tenant with -t: {}", several.join(", "))));
            }
        },
    };
    let base = TenantArg { tenant: Some(tenant.clone()) }.base(&job)?;
    let device = get(&job, &format!("{base}/devices/{}", escape(&client)))?;
    if job.json {
        return job.show(&device);
    }
    let DeviceView { session, traffic, findings, evidence, events, drops, .. } = parse(&device)?;
    let state = match session.map(|session| session.connected) {
        Some(true) => "connected",
        Some(false) => "offline, with a session",
        None => "offline, without a session",
    };
    let mut text = format!("tenant: {tenant}\nstate: {state}\n{}\n", show::object(&json!(traffic)));
    if let Some(certificate) = evidence.certificate {
        text += &format!("{}\n", show::object(&json!({ "certificate": certificate })));
    }
    if !findings.is_empty() {
        text += "Why messages may not arrive:\n";
        text.extend(findings.iter().map(|finding| format!("- {}\n", show::text_cell(&finding.text))));
        text += "\n";
    }
    if !evidence.topics.is_empty() {
        text += &format!("{}\n", show::table(&evidence.topics, &["topic", "messages", "last", "subscribed"]));
    }
    text += &show::table(&events, &["at", "event", "detail", "count", "user", "address"]);
    if !drops.is_empty() {
        text += &format!("\n{}", show::table(&drops, &["last", "reason", "role", "topic", "count"]));
    }
    print(text.as_bytes())
}

pub fn busiest(args: BusiestArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let tenant =
        job.tenant(args.tenant)?.map(|name| format!("&tenant={}", escape(&name))).unwrap_or_default();
    let busiest = get(&job, &format!("/api/v1/busiest?by={}&limit={}{tenant}", args.by, args.limit))?;
    if job.json {
        return job.show(&busiest);
    }
    let busiest: Busiest = parse(&busiest)?;
    let clients = ["tenant", "client", "recent_messages", "recent_bytes", "messages_in", "messages_out"];
    let topics = ["tenant", "topic", "recent_messages", "recent_bytes", "messages", "last"];
    let tables = [show::table(&busiest.clients, &clients), show::table(&busiest.topics, &topics)];
    print(tables.join("\n").as_bytes())
}

pub fn certificates(args: CertificatesArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let tenant =
        job.tenant(args.tenant)?.map(|name| format!("&tenant={}", escape(&name))).unwrap_or_default();
    let found = get(&job, &format!("/api/v1/client-certificates?limit=250&within={}{tenant}", args.within))?;
    let found: ExpiringCertificates = parse(&found)?;
    if found.more {
        eprintln!("mast: showing the first {} to expire", found.limit);
    }
    job.table(found.items, &["expires", "tenant", "client", "subject"])
}

pub fn alarms(args: AlarmsArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let tenant = job.tenant(args.tenant)?;
    // Without a quorum, the edge that records an alarm cannot store it for the others.
    let current = if tenant.is_none() { job.client.cluster_alarms() } else { Vec::new() };
    let mut alarms: Vec<Value> = job.all(&super::of_tenant("/api/v1/alarm-history", tenant), args.limit)?;
    for alarm in current {
        if !alarms.iter().any(|listed| listed["until"].is_null() && listed["subject"] == alarm.subject) {
            eprintln!("mast: active, but not in this list: {}", alarm.message);
        }
    }
    if !job.json {
        for alarm in alarms.iter_mut().filter(|alarm| alarm["until"].is_null()) {
            alarm["until"] = "active".into();
        }
    }
    job.table(alarms, &["since", "until", "kind", "subject", "node", "message"])
}
