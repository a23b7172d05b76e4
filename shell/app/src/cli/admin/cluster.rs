//! `mast cluster`: shows and manages a cluster.

mod drain;
mod local_config;
mod recovery;
mod scaling;
mod setup;
mod verify;

pub use drain::{DrainArgs, drain};

use super::args::{Access, duration};
use super::{parse, print, show};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_api::cluster::{PartitionCount, Upgraded};
use mast_cluster::members::Part;
use mast_cluster::status::NodeStatus;
use recovery::LocalNode;
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    #[command(flatten)]
    Setup(setup::SetupCommand),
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
        /// How long to wait.
        #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration)]
        timeout: Duration,
    },
    /// Spread replicas and leaders evenly over the cores, for example after adding one, and wait until they are current.
    ///
    /// It also lowers five replicas to three, once the nodes have cluster.replicas = 3.
    Rebalance {
        /// How long to wait.
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
        timeout: Duration,
    },
    /// Compare the replicas of all core nodes, rebuild those that are damaged, and wait for the result.
    Verify {
        /// How long to wait.
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
        timeout: Duration,
    },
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
        /// Remove it even if fewer core nodes than replicas remain.
        #[arg(long)]
        force: bool,
        /// How long to wait.
        #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration)]
        timeout: Duration,
    },
}

pub fn cluster(args: ClusterArgs) -> Result<(), Failure> {
    let job = || args.access.job();
    match &args.command {
        ClusterCommand::Setup(command) => setup::run(command, &args.access),
        ClusterCommand::AcceptDamage(node) => node.accept_damage(&args.access),
        ClusterCommand::Forget(node) => node.forget(&args.access),
        ClusterCommand::DeleteDamaged { node, force } => node.delete_damaged(&args.access, *force),
        ClusterCommand::Remove { core, force, timeout } => scaling::remove(&job()?, core, *force, *timeout),
        ClusterCommand::Partitions { count, levels, timeout } => {
            scaling::set_partitions(&job()?, &PartitionCount { count: *count, levels: *levels }, *timeout)
        }
        ClusterCommand::Verify { timeout } => verify::run(&job()?, *timeout),
        ClusterCommand::Rebalance { timeout } => scaling::rebalance(&job()?, *timeout),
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

fn cores(status: &Value) -> Vec<NodeStatus> {
    let mut nodes: Vec<NodeStatus> = parse(&status["nodes"]).unwrap_or_default();
    nodes.retain(|node| node.view.role == Part::Core);
    nodes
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
