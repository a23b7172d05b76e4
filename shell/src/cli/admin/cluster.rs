//! `mast cluster` and `mast drain`: how the cluster is, and sending an edge's clients to others.

use super::args::Access;
use super::http::escape;
use super::{Job, print, show};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use std::time::Duration;

/// How often it is looked whether clients are left.
const LOOK: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show the members, the stream's leader and replicas, and any problems.
    Status,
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
    if let ClusterCommand::Remove { core } = &args.command {
        return job.send("DELETE", &format!("/api/v1/cluster/nodes/{}", escape(core)), None);
    }
    let status = job.client.send("GET", "/api/v1/cluster", None)?;
    if job.json { job.show(&status) } else { print(text(&status).as_bytes()) }
}

/// The whole answer for people.
fn text(status: &Value) -> String {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let columns = ["name", "role", "state", "version", "clients", "disk_used", "disk_limit", "address"];
    let mut out = show::table(&list(&status["nodes"]), &columns);
    let stream = &status["stream"];
    if !stream.is_null() {
        out += &format!(
            "\nstream {}: led by {}, {} messages, {} of {} bytes\n",
            stream["name"].as_str().unwrap_or_default(),
            stream["leader"].as_str().unwrap_or("nobody"),
            stream["messages"],
            stream["bytes"],
            stream["max_bytes"],
        );
        let replicas = list(&stream["replicas"]);
        if !replicas.is_empty() {
            out += &show::table(&replicas, &["name", "current", "lag", "offline"]);
        }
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
        std::thread::sleep(LOOK);
    }
    Ok(())
}

/// Clients that are connected to an edge.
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
    fn a_status_is_told_with_what_is_wrong() {
        let status = json!({
            "nodes": [ { "name": "e1", "role": "edge", "state": "draining", "clients": 2 } ],
            "stream": { "name": "MAST_0", "leader": null, "messages": 1, "bytes": 2, "max_bytes": 3, "replicas": [] },
            "problems": ["core c2: last seen 9 s ago"],
        });
        let text = text(&status);
        assert!(text.contains("e1    edge  draining"), "{text}");
        assert!(
            text.contains("led by nobody, 1 messages, 2 of 3 bytes") && text.ends_with("9 s ago\n"),
            "{text}"
        );
    }
}
