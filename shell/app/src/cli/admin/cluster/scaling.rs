//! The commands that change the size of a cluster. Their requests can be repeated, so they outlast an election.

use super::cores;
use crate::cli::admin::http::escape;
use crate::cli::admin::progress::Wait;
use crate::cli::admin::{Job, given, parse};
use crate::cli::{Failure, print};
use mast_api::cluster::{PartitionCount, Rebalancing};
use mast_cluster::members::token_of;
use std::time::Duration;

const ADVICE: &str = "check `mast cluster status`, and repeat the command to continue";
/// The refusals that an election or the restart of a core node can cause.
const OBSTACLES: [&str; 3] = ["no_answer", "too_few_cores", "core_offline"];

pub(super) fn set_partitions(job: &Job, wanted: &PartitionCount, timeout: Duration) -> Result<(), Failure> {
    let mut waiting = Wait::start(timeout, ADVICE);
    let response = loop {
        match job.client.attempt("PUT", "/api/v1/cluster/partitions", &given(wanted), &OBSTACLES)? {
            Ok(response) => break response,
            Err(obstacle) => waiting.pause_for(obstacle)?,
        }
    };
    drop(waiting);
    if job.json {
        return job.show(&response);
    }
    print(format!("the log has {} partitions\n", wanted.count).as_bytes())
}

pub(super) fn rebalance(job: &Job, timeout: Duration) -> Result<(), Failure> {
    let mut waiting = Wait::start(timeout, ADVICE);
    let mut shown = String::new();
    loop {
        let step = match job.client.attempt("POST", "/api/v1/cluster/rebalance", &(), &OBSTACLES)? {
            Ok(response) => parse::<Rebalancing>(&response)?.step,
            Err(obstacle) => {
                waiting.pause_for(obstacle)?;
                continue;
            }
        };
        let Some(step) = step else { break };
        if shown != step && !job.json {
            waiting.clear();
            print(format!("{step}\n").as_bytes())?;
        }
        waiting.pause(&step)?;
        shown = step;
    }
    drop(waiting);
    job.report("replicas and leaders are spread evenly");
    Ok(())
}

pub(super) fn remove(job: &Job, core: &str, force: bool, timeout: Duration) -> Result<(), Failure> {
    let query = if force { "?force=true" } else { "" };
    let path = format!("/api/v1/cluster/nodes/{}{query}", escape(core));
    let mut obstacles = vec!["no_leader", "changing"];
    // The other core nodes take some seconds to notice that a node was killed.
    let is_unresponsive = cores(&job.client.get("/api/v1/cluster")?)
        .iter()
        .any(|node| token_of(&node.view.name) == token_of(core) && node.view.version.is_none());
    if is_unresponsive {
        obstacles.push("not_away");
    }
    let mut waiting = Wait::start(timeout, ADVICE);
    let response = loop {
        match job.client.attempt("DELETE", &path, &(), &obstacles)? {
            Ok(response) => break response,
            Err(obstacle) => waiting.pause_for(obstacle)?,
        }
    };
    drop(waiting);
    job.show(&response)?;
    job.report(format!("removed the core node {core} from the cluster"));
    job.report(
        "run `mast cluster rebalance` before you stop another one; it waits until the replicas are complete",
    );
    Ok(())
}
