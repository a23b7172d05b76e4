//! `mast session find`: searches the sessions of one tenant, or of all.

use super::bans::Revocations;
use super::http::escape;
use super::progress::{LONG_TIMEOUT, Wait};
use super::{Failure, Job, devices};
use mast_api::tenants::TenantState;
use serde_json::{Value, json};

/// With more tenants, only those in which the text is found are searched.
const MAX_TENANTS: usize = 100;

fn tenants_to_search(job: &Job, text: &str) -> Result<Vec<String>, Failure> {
    let all = job.tenants(MAX_TENANTS as u64 + 1)?;
    let serving = all.iter().filter(|tenant| {
        !matches!(
            tenant.state,
            TenantState::Deleting | TenantState::Restoring | TenantState::Unloaded | TenantState::Removed
        )
    });
    match all.len() {
        0..=MAX_TENANTS => Ok(serving.map(|tenant| tenant.name.clone()).collect()),
        _ if text.is_empty() => {
            Err(Failure::usage("there are too many tenants to list all sessions; give a text, or -t"))
        }
        _ => devices::tenants_with(job, text, |_| true),
    }
}

pub(super) fn run(
    job: &Job,
    tenant: Option<String>,
    text: &str,
    sort: &str,
    limit: u64,
) -> Result<(), Failure> {
    let tenant = job.tenant(tenant)?;
    let skipped_columns = usize::from(tenant.is_some());
    let mut found = Vec::new();
    let mut waiting = Wait::start(LONG_TIMEOUT, "try again, or choose another --sort");
    for tenant in tenant.map_or_else(|| tenants_to_search(job, text), |tenant| Ok(vec![tenant]))? {
        let path = format!("/api/v1/tenants/{}/clients?search={}&sort={sort}", escape(&tenant), escape(text));
        while sort == "backlog" && job.client.get(&format!("{path}&limit=1"))?["counting"] == true {
            waiting.pause(format_args!("counting the backlogs of {tenant}"))?;
        }
        let mut sessions: Vec<Value> = job.all(&path, limit)?;
        sessions.iter_mut().for_each(|session| session["tenant"] = json!(tenant));
        if !sessions.is_empty() {
            Revocations::read(job, Some(&tenant)).mark_sessions(&mut sessions);
        }
        found.extend(sessions);
    }
    let ranks: &[&str] = match sort {
        "backlog" => &["/backlog"],
        "drops" => &["/dropped"],
        "subscriptions" => &["/subscriptions"],
        "since" => &["/connection/since", "/away_since"],
        _ => &[],
    };
    if skipped_columns == 0 {
        found.sort_by_key(|session: &Value| {
            std::cmp::Reverse(ranks.iter().find_map(|rank| session.pointer(rank)?.as_u64()))
        });
    }
    found.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
    drop(waiting);
    let columns = [
        "tenant",
        "client",
        "user",
        "connected",
        "backlog",
        "dropped",
        "connection.address",
        "last_disconnect",
    ];
    job.table(found, &columns[skipped_columns..])
}
