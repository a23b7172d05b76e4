//! `mast cluster verify`.

use super::{cores, health_table};
use crate::cli::admin::progress::Progress;
use crate::cli::admin::{Job, parse};
use crate::cli::{Failure, print};
use mast_api::cluster::Verification;
use mast_cluster::status::{NodeState, NodeStatus, ReplicaState};
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a verification waits for core nodes that have just started.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// It stops waiting for an unresponsive node, or for a quorum, after this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The core nodes, once all respond and have a quorum, or as they are after a short wait.
fn wait_for_cores(job: &Job, timeout: Duration) -> Result<Vec<NodeStatus>, Failure> {
    let began = Instant::now();
    loop {
        let status = job.client.get("/api/v1/cluster")?;
        let nodes = cores(&status);
        // An edge knows a core node only after its next heartbeat.
        let are_known =
            status["stream"]["wanted"].as_u64().is_some_and(|wanted| nodes.len() as u64 >= wanted);
        let all_respond = nodes.iter().all(|node| node.view.version.is_some());
        if are_known && all_respond || began.elapsed() > timeout {
            return Ok(nodes);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

pub(super) fn run(job: &Job, timeout: Duration) -> Result<(), Failure> {
    let began = Instant::now();
    let before = wait_for_cores(job, timeout.min(START_TIMEOUT))?;
    let started: Verification = parse(&job.client.send("POST", "/api/v1/cluster/verify", &())?)?;
    let is_unresponsive = |node: &NodeStatus| {
        let name = &node.view.name;
        let has_reported =
            before.iter().any(|earlier| earlier.view.name == *name && earlier.health.replicas.is_some());
        (node.view.state == NodeState::CutOff && started.cores.contains(name))
            || (has_reported && node.health.replicas.is_none())
    };
    let is_busy = |node: &NodeStatus| {
        matches!(node.health.replicas, Some(ReplicaState::Verifying | ReplicaState::CatchingUp))
    };
    let mut last_progress = Instant::now();
    let mut progress = Progress::start();
    let status = loop {
        std::thread::sleep(2 * POLL_INTERVAL);
        let status = job.client.get("/api/v1/cluster")?;
        // A node is silent for a moment while it restarts its server, and none makes progress without a quorum.
        let is_interrupted = cores(&status).iter().any(is_unresponsive) || status["stream"].is_null();
        if !is_interrupted {
            last_progress = Instant::now();
        }
        if last_progress.elapsed() > RESPONSE_TIMEOUT
            || began.elapsed() > timeout
            || !is_interrupted && !cores(&status).iter().any(is_busy)
        {
            break status;
        }
        let pending = cores(&status).into_iter().filter(|node| is_busy(node) || is_unresponsive(node));
        let names = Vec::from_iter(pending.map(|node| node.view.name)).join(", ");
        let awaited = if names.is_empty() { "a quorum" } else { &names };
        progress.update(format_args!("verifying: waiting for {awaited} ({} s)", began.elapsed().as_secs()));
    };
    drop(progress);
    if job.json {
        job.show(&status)?
    } else {
        print(health_table(&status).as_bytes())?
    }
    let problem = |node: NodeStatus| {
        let earlier = before
            .iter()
            .find(|earlier| earlier.view.name == node.view.name)
            .and_then(|earlier| earlier.health.verified_at);
        let cause = match node.health.replicas {
            Some(ReplicaState::Healthy) if node.health.unverified.is_some() => node.health.unverified?,
            Some(ReplicaState::Healthy) if node.health.verified_at != earlier => return None,
            Some(ReplicaState::Healthy) => {
                "no other core node has compared its replicas and agreed".to_owned()
            }
            Some(_) if node.view.problems.is_empty() => "it has not finished".to_owned(),
            Some(_) => node.view.problems.join("; "),
            None => "it does not respond".to_owned(),
        };
        Some(format!("{} is not verified: {cause}", node.view.name))
    };
    let problems = Vec::from_iter(cores(&status).into_iter().filter_map(problem));
    if problems.is_empty() { Ok(()) } else { Err(Failure::new(problems.join("\n"))) }
}
