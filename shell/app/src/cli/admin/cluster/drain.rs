//! `mast drain`: moves an edge's clients to other edges.

use crate::cli::Failure;
use crate::cli::admin::args::{Access, duration};
use crate::cli::admin::http::escape;
use crate::cli::admin::progress::{Wait, while_waiting};
use crate::cli::admin::{Job, parse};
use mast_api::cluster::DrainOrder;
use mast_cluster::members::Part;
use mast_cluster::status::{NodeState, NodeView};
use std::time::Duration;

#[derive(Debug, clap::Args)]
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
    /// How long to wait.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration, requires = "wait")]
    timeout: Duration,
    /// Drain even if no other edge accepts clients.
    #[arg(long, conflicts_with = "undo")]
    force: bool,
    /// Cancel the drain and accept clients again.
    #[arg(long, conflicts_with = "rate")]
    undo: bool,
}

pub fn drain(args: DrainArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let node = &args.node;
    let path = format!("/api/v1/cluster/nodes/{}/drain", escape(node));
    if args.undo {
        return job.remove(&path, format!("the edge {node} accepts clients again"));
    }
    let order = DrainOrder { rate: args.rate, force: args.force };
    let text = format!("giving load balancers time to notice that {node} is not ready");
    job.show(&while_waiting(&text, || job.client.send("POST", &path, &order))?)?;
    job.report(format!(
        "the edge {node} refuses new clients, and sends its clients to other edges in the background"
    ));
    if args.wait {
        wait_until_empty(&job, node, args.timeout)?;
        job.report(format!("the edge {node} has no clients"));
    }
    Ok(())
}

fn wait_until_empty(job: &Job, node: &str, timeout: Duration) -> Result<(), Failure> {
    let mut waiting =
        Wait::start(timeout, "the drain continues; repeat it with a higher --rate to speed it up");
    loop {
        let status = job.client.get("/api/v1/cluster")?;
        let nodes: Vec<NodeView> = parse(&status["nodes"])?;
        let edge = nodes.iter().find(|view| view.name == node && view.role == Part::Edge);
        match edge.map(|edge| (edge.state, edge.clients)) {
            Some((NodeState::Draining, Some(0)) | (NodeState::Stopped, _)) => return Ok(()),
            // Clients are redirected only once the edge has stored that it is leaving.
            Some((NodeState::Draining, Some(_))) if status["stream"].is_null() => {
                waiting.pause_for(Failure::new(format!(
                    "{node} cannot hand its clients over, because the core nodes have no quorum; check `mast cluster status`"
                )))?;
            }
            Some((NodeState::Draining, Some(clients))) => {
                waiting.pause(format_args!("clients left on {node}: {clients}"))?;
            }
            Some((NodeState::Ready | NodeState::NotReady, _)) => {
                return Err(Failure::new(format!("the drain of {node} was ended by a restart or by --undo")));
            }
            Some((NodeState::Draining, None) | (NodeState::CutOff, _)) | None => {
                waiting.pause_for(Failure::new(format!(
                    "{node} did not report its client count; check `mast cluster status`"
                )))?;
            }
        }
    }
}
