//! `mast status` and `mast reload`.

use super::consequences;
use super::{Access, named_tenant, of_tenant, parse, print, show};
use crate::cli::Failure;
use clap::Args;
use mast_admin::objects::alarms::Alarm;
use mast_api::nodes::Gathered;
use mast_api::reload::Reloaded;
use mast_api::wire::Page;
use mast_base::model::consequences::Consequences;
use serde_json::json;

#[derive(Debug, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    access: Access,
    /// Show only this tenant.
    #[arg(short, long)]
    tenant: Option<String>,
}

pub fn health(access: &Access) -> Result<(), Failure> {
    print(&access.with_token(String::new())?.client.readiness()?)
}

pub fn status(args: StatusArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let tenant = named_tenant(args.tenant);
    let mut overview = job.client.get(&of_tenant("/api/v1/overview", tenant.clone()))?;
    let mut page = job.client.get(&of_tenant("/api/v1/alarms", tenant))?;
    let alarms = parse::<Page<Alarm>>(&page)?.items;
    let mut status = overview["now"].take();
    (status["version"], status["missing"]) = (overview["version"].take(), overview["missing"].take());
    status["unrouted"] = overview["unrouted"].take();
    status["alarms"] = if job.json { page["items"].take() } else { json!(alarms.len()) };
    if !job.json {
        status["queued_in_memory"] = status["queued"].take();
    }
    job.show(&status)?;
    if !job.json && !alarms.is_empty() {
        print(format!("\n{}", show::table(&alarms, &["kind", "critical", "subject", "message"])).as_bytes())?;
    }
    if alarms.iter().any(|alarm| alarm.critical) {
        return Err(Failure::new("there is a critical alarm"));
    }
    Ok(())
}

pub fn reload(access: &Access) -> Result<(), Failure> {
    let job = access.job()?;
    let mut outcome = job.client.send("POST", "/api/v1/reload", &())?;
    let unconfirmed: Option<Vec<Consequences>> = parse(&outcome["unconfirmed"])?;
    // Without consent, the reload has kept the data, and its warnings say how to confirm.
    if let Some(unconfirmed) = &unconfirmed
        && (access.yes || consequences::can_ask())
    {
        eprint!("{}", consequences::text(unconfirmed));
        if consequences::get_consent(access.yes).is_ok() {
            outcome = job.client.confirming(unconfirmed).send("POST", "/api/v1/reload", &())?;
        }
    }
    let Gathered::<Page<Reloaded>> { body, missing } = parse(&outcome)?;
    let mut text = String::new();
    let unresponsive = missing.iter().flatten();
    let mut failed =
        Vec::from_iter(unresponsive.map(|node| format!("{} did not respond", show::text_cell(node))));
    for item in body.items {
        let node = show::text_cell(&item.node);
        match item.error {
            Some(error) => failed.push(format!("{node} keeps its previous configuration: {error}")),
            None => text += &format!("{node}: reloaded\n"),
        }
        for warning in item.warnings {
            text += &format!("{node}: warning: {}\n", show::text_cell(&warning));
        }
    }
    if job.json {
        job.show(&outcome)?
    } else {
        print(text.as_bytes())?
    }
    if failed.is_empty() { Ok(()) } else { Err(Failure::new(failed.join("\n"))) }
}
