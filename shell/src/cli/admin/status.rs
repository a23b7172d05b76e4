//! `mast status` and `mast reload`.

use super::{Access, escape, named_tenant, print, show};
use crate::cli::Failure;
use clap::Args;
use serde_json::{Value, json};

#[derive(Debug, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    access: Access,
    /// Show only this tenant.
    #[arg(short, long)]
    tenant: Option<String>,
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub fn health(access: &Access) -> Result<(), Failure> {
    print(&access.with_token(String::new())?.client.readiness()?)
}

pub fn status(args: StatusArgs) -> Result<(), Failure> {
    let (job, query) = (
        args.access.job()?,
        named_tenant(args.tenant).map(|name| format!("?tenant={}", escape(&name))).unwrap_or_default(),
    );
    let mut overview = job.client.send("GET", &format!("/api/v1/overview{query}"), None)?;
    let alarms = job.client.send("GET", &format!("/api/v1/alarms{query}"), None)?["items"].take();
    let mut status = overview["now"].take();
    (status["version"], status["missing"]) = (overview["version"].take(), overview["missing"].take());
    status["unrouted"] = overview["unrouted"].take();
    status["alarms"] = if job.json { alarms.clone() } else { json!(items(&alarms).len()) };
    if !job.json {
        status["queued_in_memory"] = status["queued"].take();
    }
    job.show(&status)?;
    if !job.json && !items(&alarms).is_empty() {
        print(
            format!("\n{}", show::table(items(&alarms), &["kind", "critical", "subject", "message"]))
                .as_bytes(),
        )?;
    }
    if items(&alarms).iter().any(|alarm| alarm["critical"] == true) {
        return Err(Failure::new("there is a critical alarm"));
    }
    Ok(())
}

pub fn reload(access: &Access) -> Result<(), Failure> {
    let job = access.job()?;
    let outcome = job.client.send("POST", "/api/v1/reload", None)?;
    let (mut text, mut failed) = (
        String::new(),
        Vec::from_iter(
            items(&outcome["missing"]).iter().map(|node| format!("{} did not respond", show::cell(node))),
        ),
    );
    for item in items(&outcome["items"]) {
        let node = show::cell(&item["node"]);
        match item["error"].as_str() {
            Some(error) => failed.push(format!("{node} keeps its previous configuration: {error}")),
            None => text += &format!("{node}: reloaded\n"),
        }
        text.extend(
            items(&item["warnings"])
                .iter()
                .map(|warning| format!("{node}: warning: {}\n", show::cell(warning))),
        );
    }
    if job.json {
        job.show(&outcome)?
    } else {
        print(text.as_bytes())?
    }
    if failed.is_empty() { Ok(()) } else { Err(Failure::new(failed.join("\n"))) }
}
