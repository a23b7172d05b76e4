//! `mast cluster` and `mast drain`: show and manage a cluster, and move an edge's clients to other edges.

mod recovery;

use super::args::Access;
use super::http::escape;
use super::{Job, given, parse, print, show};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_api::cluster::{DrainOrder, PartitionCount, Rebalancing, Upgraded, Verification};
use mast_cluster::members::Part;
use mast_cluster::status::{NodeState, NodeStatus, ReplicaState};
use recovery::LocalNode;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

/// How often to poll the progress of a drain or rebalancing.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a verification waits for core nodes that have just started.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// It stops waiting for an unresponsive node, or for a quorum, after this long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// It stops waiting for a busy node after this long. The node continues.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show the members, the streams with their leaders and replicas, and any problems.
    Status,
    /// Raise the number of log partitions. Clients stay connected.
    Partitions {
        /// The new number. It cannot be lowered again.
        #[arg(value_parser = clap::value_parser!(u16).range(1..=64))]
        count: u16,
        /// How many topic levels select a partition, such as 3 for `acme/dev/<id>/state`. A new cluster uses 2.
        #[arg(long, value_parser = clap::value_parser!(u8).range(2..=16))]
        levels: Option<u8>,
    },
    /// Spread replicas and leaders evenly over the cores, for example after adding one, and wait until they are current.
    Rebalance,
    /// Compare the replicas of all core nodes, rebuild those that are damaged, and wait for the result.
    Verify,
    /// Let the core node on this machine start with damage that no majority can repair. The missing data is lost.
    AcceptDamage(LocalNode),
    /// Delete the damaged replicas that the core node on this machine has set aside.
    DeleteDamaged {
        #[command(flatten)]
        node: LocalNode,
        /// Delete them even if their rebuild is unfinished.
        #[arg(long)]
        force: bool,
    },
    /// Make the stopped node on this machine a new one: set its data aside, and forget its role and cluster.
    Forget(LocalNode),
    /// Switch to the newest format level once all edges are upgraded. Older versions cannot join afterwards.
    Upgrade,
    /// Remove a permanently lost or renamed core, so that it no longer counts towards the quorum.
    Remove {
        /// Name of the core, as `mast cluster status` shows it.
        core: String,
    },
}

#[derive(Debug, Args)]
pub struct DrainArgs {
    #[command(flatten)]
    access: Access,
    /// Name of the edge, as `mast cluster status` shows it.
    node: String,
    /// Clients to disconnect per second. Default: the edge's cluster.drain_rate.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Wait until the edge has no clients.
    #[arg(long, conflicts_with = "undo")]
    wait: bool,
    /// Drain even if no other edge accepts clients.
    #[arg(long, conflicts_with = "undo")]
    force: bool,
    /// Cancel the drain and accept clients again.
    #[arg(long, conflicts_with = "rate")]
    undo: bool,
}

pub fn cluster(args: ClusterArgs) -> Result<(), Failure> {
    let job = || args.access.job();
    match &args.command {
        ClusterCommand::AcceptDamage(node) => node.accept_damage(&args.access),
        ClusterCommand::Forget(node) => node.forget(&args.access),
        ClusterCommand::DeleteDamaged { node, force } => node.delete_damaged(&args.access, *force),
        ClusterCommand::Remove { core } => job()?.remove(
            &format!("/api/v1/cluster/nodes/{}", escape(core)),
            format!("removed the core node {core} from the cluster"),
        ),
        ClusterCommand::Partitions { count, levels } => {
            let job = job()?;
            let body = given(&PartitionCount { count: *count, levels: *levels });
            job.show(&job.client.send("PUT", "/api/v1/cluster/partitions", &body)?)?;
            if job.json { Ok(()) } else { print(format!("the log has {count} partitions\n").as_bytes()) }
        }
        ClusterCommand::Verify => verify(&job()?),
        ClusterCommand::Rebalance => rebalance(&job()?),
        ClusterCommand::Upgrade => {
            let job = job()?;
            let done = job.client.send("POST", "/api/v1/cluster/upgrade", &())?;
            let Upgraded { previous_format_level: previous, format_level: level } = parse(&done)?;
            let text = if previous == level {
                format!("the cluster is already at format level {level}\n")
            } else {
                format!("raised the format level from {previous} to {level}\n")
            };
            if job.json { job.show(&done) } else { print(text.as_bytes()) }
        }
        ClusterCommand::Status => {
            let job = job()?;
            let status = job.client.get("/api/v1/cluster")?;
            if job.json { job.show(&status) } else { print(text(&status).as_bytes()) }
        }
    }
}

fn rebalance(job: &Job) -> Result<(), Failure> {
    let mut shown = String::new();
    while let Rebalancing { step: Some(step) } =
        parse(&job.client.send("POST", "/api/v1/cluster/rebalance", &())?)?
    {
        if shown != step && !job.json {
            print(format!("{step}\n").as_bytes())?;
        }
        shown = step;
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn cores(status: &Value) -> Vec<NodeStatus> {
    let mut nodes: Vec<NodeStatus> = parse(&status["nodes"]).unwrap_or_default();
    nodes.retain(|node| node.view.role == Part::Core);
    nodes
}

/// The core nodes, once all respond and have a quorum, or as they are after a short wait.
fn wait_for_cores(job: &Job) -> Result<Vec<NodeStatus>, Failure> {
    let began = Instant::now();
    loop {
        let status = job.client.get("/api/v1/cluster")?;
        let nodes = cores(&status);
        // An edge knows a core node only after its next heartbeat.
        let are_known =
            status["stream"]["wanted"].as_u64().is_some_and(|wanted| nodes.len() as u64 >= wanted);
        let all_respond = nodes.iter().all(|node| node.view.version.is_some());
        if are_known && all_respond || began.elapsed() > START_TIMEOUT {
            return Ok(nodes);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn verify(job: &Job) -> Result<(), Failure> {
    let before = wait_for_cores(job)?;
    let started: Verification = parse(&job.client.send("POST", "/api/v1/cluster/verify", &())?)?;
    let is_silent = |node: &NodeStatus| {
        let name = &node.view.name;
        let has_reported =
            before.iter().any(|earlier| earlier.view.name == *name && earlier.health.replicas.is_some());
        (node.view.state == NodeState::CutOff && started.cores.contains(name))
            || (has_reported && node.health.replicas.is_none())
    };
    let is_busy = |node: &NodeStatus| {
        matches!(node.health.replicas, Some(ReplicaState::Verifying | ReplicaState::CatchingUp))
    };
    let began = Instant::now();
    let mut last_progress = began;
    let status = loop {
        std::thread::sleep(2 * POLL_INTERVAL);
        let status = job.client.get("/api/v1/cluster")?;
        // A node is silent for a moment while it restarts its server, and none makes progress without a quorum.
        let is_interrupted = cores(&status).iter().any(is_silent) || status["stream"].is_null();
        if !is_interrupted {
            last_progress = Instant::now();
        }
        if last_progress.elapsed() > SILENCE_TIMEOUT
            || began.elapsed() > VERIFY_TIMEOUT
            || !is_interrupted && !cores(&status).iter().any(is_busy)
        {
            break status;
        }
    };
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
            None => "it does not respond, or has an older version".to_owned(),
        };
        Some(format!("{} is not verified: {cause}", node.view.name))
    };
    let problems = Vec::from_iter(cores(&status).into_iter().filter_map(problem));
    if problems.is_empty() { Ok(()) } else { Err(Failure::new(problems.join("\n"))) }
}

fn health_table(status: &Value) -> String {
    let mut nodes = status["nodes"].as_array().cloned().unwrap_or_default();
    for node in &mut nodes {
        node["verified"] = json!(node["verified_at"].as_u64().map(mast_base::timestamp::rfc3339));
    }
    let mut out =
        show::table(&nodes, &["name", "replicas", "verified", "disk_free", "clock_skew_ms", "link_paced"]);
    for node in cores(status) {
        if let Some(reason) = &node.health.unverified {
            out += &format!("{}: {reason}\n", node.view.name);
        }
        for directory in node.health.set_aside {
            out += &format!(
                "{} has set damaged replicas aside in {directory}; `mast cluster delete-damaged --config FILE` on that node deletes them\n",
                node.view.name
            );
        }
    }
    out
}

/// Formats the cluster status as text.
fn text(status: &Value) -> String {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let columns = ["name", "role", "state", "version", "clients", "disk_used", "disk_limit", "address"];
    let mut out = show::table(&list(&status["nodes"]), &columns);
    out += &format!("\n{}", health_table(status));
    let stream = &status["stream"];
    if !stream.is_null() {
        out += &format!(
            "\nlog partitions: {}; {} of {} bytes used\n",
            status["partitions"].as_u64().unwrap_or(1),
            stream["bytes"],
            stream["max_bytes"]
        );
    }
    if let Some(level) = status["format_level"].as_u64() {
        let raisable = status["supported_format_level"].as_u64() > Some(level);
        let hint = if raisable { "; `mast cluster upgrade` can raise it" } else { "" };
        out += &format!("format level: {level}{hint}\n");
    }
    let mut streams = list(&status["streams"]);
    // An edge of format 1 reports only its one stream.
    if streams.is_empty() && !stream.is_null() {
        streams.push(stream.clone());
    }
    for stream in &mut streams {
        let describe = |replica: &Value| {
            let state = if replica["offline"] == true {
                "offline".to_owned()
            } else if replica["current"] == true {
                "current".to_owned()
            } else {
                format!("{} behind", replica["lag"])
            };
            format!("{} ({state})", show::cell(&replica["name"]))
        };
        stream["replicas"] =
            json!(list(&stream["replicas"]).iter().map(describe).collect::<Vec<_>>().join(", "));
    }
    if !streams.is_empty() {
        out += &show::table(&streams, &["name", "leader", "messages", "bytes", "replicas"]);
    }
    for problem in list(&status["problems"]) {
        out += &format!("\n! {}", show::cell(&problem));
    }
    if !out.ends_with('\n') {
        out.push('\n');
    }
    out
}

pub fn drain(args: DrainArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let path = format!("/api/v1/cluster/nodes/{}/drain", escape(&args.node));
    if args.undo {
        return job.remove(&path, format!("the edge {} accepts clients again", args.node));
    }
    job.change(
        "POST",
        &path,
        &DrainOrder { rate: args.rate, force: args.force },
        format!(
            "the edge {} refuses new clients, and sends its clients to other edges in the background",
            args.node
        ),
    )?;
    while args.wait && clients(&job, &args.node)? > 0 {
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// The number of clients connected to an edge.
fn clients(job: &Job, node: &str) -> Result<u64, Failure> {
    let status = job.client.get("/api/v1/cluster")?;
    let nodes: Vec<NodeStatus> = parse(&status["nodes"])?;
    let found = nodes.iter().find(|n| n.view.name == node && n.view.role == Part::Edge);
    found.and_then(|n| n.view.clients).ok_or_else(|| {
        Failure::new(format!("{node} did not report its client count; check `mast cluster status`"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_text_shows_nodes_replica_lag_and_problems() {
        let status = json!({
            "nodes": [ { "name": "e1", "role": "edge", "state": "draining", "clients": 2 } ],
            "partitions": 1,
            "stream": { "bytes": 2, "max_bytes": 3 },
            "streams": [ { "name": "MAST_LOG_1", "replicas": [ { "name": "c2", "lag": 7 } ] } ],
            "problems": ["core c2: last seen 9 s ago"],
        });
        let text = text(&status);
        assert!(text.contains("e1    edge  draining"), "{text}");
        assert!(
            text.contains("log partitions: 1; 2 of 3 bytes used")
                && text.contains("c2 (7 behind)")
                && text.ends_with("9 s ago\n"),
            "{text}"
        );
    }
}
