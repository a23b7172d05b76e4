//! `mast cluster` and `mast drain`: show and manage a cluster, and move an edge's clients to other edges.

use super::args::Access;
use super::http::escape;
use super::{Job, print, show};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use std::time::Duration;

/// How often to poll the progress of a drain or rebalancing.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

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
    },
    /// Spread replicas and leaders evenly over the cores, for example after adding one, and wait until they are current.
    Rebalance,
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
    let job = args.access.job()?;
    match &args.command {
        ClusterCommand::Remove { core } => {
            job.send("DELETE", &format!("/api/v1/cluster/nodes/{}", escape(core)), None)
        }
        ClusterCommand::Partitions { count } => {
            job.send("PUT", "/api/v1/cluster/partitions", Some(&json!({ "count": count })))?;
            if job.json { Ok(()) } else { print(format!("the log has {count} partitions\n").as_bytes()) }
        }
        ClusterCommand::Rebalance => rebalance(&job),
        ClusterCommand::Upgrade => {
            let done = job.client.send("POST", "/api/v1/cluster/upgrade", None)?;
            let (previous, level) = (&done["previous_format_level"], &done["format_level"]);
            let text = if previous == level {
                format!("the cluster is already at format level {level}\n")
            } else {
                format!("raised the format level from {previous} to {level}\n")
            };
            if job.json { job.show(&done) } else { print(text.as_bytes()) }
        }
        ClusterCommand::Status => {
            let status = job.client.send("GET", "/api/v1/cluster", None)?;
            if job.json { job.show(&status) } else { print(text(&status).as_bytes()) }
        }
    }
}

fn rebalance(job: &Job) -> Result<(), Failure> {
    let mut shown = String::new();
    while let Some(step) = job.client.send("POST", "/api/v1/cluster/rebalance", None)?["step"].as_str() {
        if shown != step && !job.json {
            print(format!("{step}\n").as_bytes())?;
        }
        step.clone_into(&mut shown);
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Formats the cluster status as text.
fn text(status: &Value) -> String {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let columns = ["name", "role", "state", "version", "clients", "disk_used", "disk_limit", "address"];
    let mut out = show::table(&list(&status["nodes"]), &columns);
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
        return job.send("DELETE", &path, None);
    }
    job.send("POST", &path, Some(&json!({ "rate": args.rate, "force": args.force })))?;
    while args.wait && clients(&job, &args.node)? > 0 {
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// The number of clients connected to an edge.
fn clients(job: &Job, node: &str) -> Result<u64, Failure> {
    let status = job.client.send("GET", "/api/v1/cluster", None)?;
    let mut nodes = status["nodes"].as_array().into_iter().flatten();
    let found = nodes.find(|n| n["name"] == node && n["role"] == "edge");
    found.and_then(|n| n["clients"].as_u64()).ok_or_else(|| {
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
