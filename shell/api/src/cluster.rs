//! Routes that report the cluster's status, scale and upgrade it, drain edges and remove cores.

use super::Routes;
use super::nodes::{forward_to_edge, respond};
use super::wire::{Body, Caller, Names, answer, done};
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::node::edge::Edge;
use mast_base::model::problem::Problem;
use mast_cluster::members::{Members, Part, Question, Recipients};
use mast_cluster::status::{NodeHealth, NodeStatus};
use mast_cluster::status::{NodeState, NodeView};
use mast_nats::NatsClient;
use mast_nats::log::{GrowError, Log, UpgradeError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use utoipa_axum::routes;

/// How long members may take to respond.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// The stream usage from which a problem is reported. The largest tenants are refused from 80%.
const NEARLY_FULL_PERCENT: u64 = 75;
/// A replica that lags by more entries than this is reported as a problem.
const MAX_UNREPORTED_LAG: u64 = 10_000;
/// Under load, a replica counts as current if it lags by at most this many entries and was active within this time.
const MAX_ENTRIES_IN_TRANSIT: u64 = 1_000;
const MAX_INACTIVE_NANOS: u64 = 2_000_000_000;

/// The cluster's status.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct ClusterView {
    #[schema(value_type = Vec<NodeStatus>)]
    pub nodes: Vec<NodeView>,
    /// The state bucket, with the messages and bytes of all streams together. Absent if it does not respond.
    pub stream: Option<StreamView>,
    /// The buckets and log partitions that respond. They share the `max_bytes` of `stream`.
    pub streams: Vec<StreamView>,
    /// The number of open log partitions.
    pub partitions: u16,
    /// The format level of the stored data.
    pub format_level: u64,
    /// The highest format level that all edges support. `POST /api/v1/cluster/upgrade` switches to it.
    pub supported_format_level: u64,
    /// A description of each current problem.
    pub problems: Vec<String>,
}

/// A bucket or a log partition.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct StreamView {
    pub name: String,
    /// The core that leads it. If absent, it has no leader and nothing is acknowledged.
    pub leader: Option<String>,
    pub messages: u64,
    pub bytes: u64,
    /// The most bytes that it may use on each core.
    pub max_bytes: u64,
    /// The configured number of replicas, including the leader.
    pub wanted: u64,
    pub replicas: Vec<ReplicaView>,
}

/// A replica of a stream, other than the leader.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct ReplicaView {
    pub name: String,
    /// It is up to date, apart from entries in transit.
    pub current: bool,
    /// It cannot be reached.
    pub offline: bool,
    /// The number of entries by which it trails the leader.
    pub lag: u64,
}

impl StreamView {
    /// Parses JetStream's stream info.
    fn read(info: &Value) -> StreamView {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        let replica = |peer: &Value| {
            let (offline, lag) = (peer["offline"] == true, number(&peer["lag"]));
            // `active` is the time since the leader last heard from the replica, or 0 if it never has.
            let follows =
                (1..MAX_INACTIVE_NANOS).contains(&number(&peer["active"])) && lag <= MAX_ENTRIES_IN_TRANSIT;
            ReplicaView {
                name: text(&peer["name"]),
                current: !offline && (peer["current"] == true || follows),
                offline,
                lag,
            }
        };
        let cluster = &info["cluster"];
        StreamView {
            name: text(&info["config"]["name"]),
            leader: cluster["leader"].as_str().filter(|name| !name.is_empty()).map(str::to_owned),
            messages: number(&info["state"]["messages"]),
            bytes: number(&info["state"]["bytes"]),
            max_bytes: mast_nats::cluster_record::max_bytes(&info["config"]).unwrap_or(0),
            wanted: number(&info["config"]["num_replicas"]),
            replicas: cluster["replicas"].as_array().into_iter().flatten().map(replica).collect(),
        }
    }

    fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.max_bytes > 0 && self.bytes.saturating_mul(100) / self.max_bytes >= NEARLY_FULL_PERCENT {
            let percent = self.bytes.saturating_mul(100) / self.max_bytes;
            problems.push(format!(
                "the store uses {percent} % of cluster.max_bytes; the largest tenants are refused from about 80 %: \
                 raise it, or limit their log_bytes and retained_bytes"
            ));
        }
        let copies = self.replicas.len() as u64 + 1;
        if self.leader.is_some() && copies < self.wanted {
            problems.push(format!(
                "the stream has {copies} of {} replicas, so it tolerates fewer core failures: a \
                 removed core gets a replica a few minutes after it restarts",
                self.wanted
            ));
        }
        for replica in &self.replicas {
            let name = &replica.name;
            if replica.offline {
                problems.push(format!("the stream replica on {name} cannot be reached"));
            } else if !replica.current && replica.lag > MAX_UNREPORTED_LAG {
                problems.push(format!("the stream replica on {name} is {} entries behind", replica.lag));
            }
        }
        problems
    }
}

/// This node's `Edge`. Fails on a single node.
pub fn edge_of(caller: &Caller) -> Result<&Arc<Edge>, Problem> {
    caller.admin.edge.get().ok_or_else(|| {
        let hint = "send the request to an edge of a cluster; docs/cluster.md shows how to start one";
        Problem::new(409, "no_cluster", "this broker is not a member of a cluster", hint)
    })
}

pub(super) async fn own_status(admin: Option<&Admin>, edge: &Edge) -> NodeStatus {
    let link_paced =
        admin.and_then(|admin| admin.control.shared_store()).map(|store| store.link_figures().paced);
    NodeStatus {
        view: edge.view().await,
        health: NodeHealth {
            link_paced,
            clock_skew_ms: mast_base::clock::skew_ms(),
            ..NodeHealth::default()
        },
    }
}

/// The status of every known member, including those that do not respond.
async fn nodes(admin: &Admin, edge: &Edge) -> Vec<NodeStatus> {
    let members: &Members = &edge.members;
    // Taken before the request: a member that appears while it runs was not asked, and must not be shown as cut off.
    let remembered = members.remembered();
    let responses = members.ask(Recipients::All, &Question::Status, MEMBER_TIMEOUT).await;
    let silent = remembered.into_iter().map(|(member, silent_for, stopped)| {
        let state = if stopped { NodeState::Stopped } else { NodeState::CutOff };
        let silent = format!("last seen {} s ago", silent_for.as_secs());
        let problems = if stopped { Vec::new() } else { vec![silent] };
        let view = NodeView { version: None, problems, ..NodeView::new(&member.name, member.part, state) };
        ((member.part, member.name), NodeStatus { view, health: NodeHealth::default() })
    });
    let mut nodes: BTreeMap<(Part, String), NodeStatus> = silent.collect();
    let reported = responses.replies.into_iter().filter_map(|(member, reply)| {
        serde_json::from_value(reply.body).ok().map(|view| ((member.part, member.name), view))
    });
    nodes.extend(reported);
    let own = own_status(Some(admin), edge).await;
    nodes.insert((own.view.role, own.view.name.clone()), own);
    nodes.into_values().collect()
}

/// Adds the core nodes that have a replica, but that failed before this edge started or too long ago to be remembered.
fn add_unseen_cores(nodes: &mut Vec<NodeStatus>, streams: &[StreamView]) {
    let cores = nodes.iter().filter(|node| node.view.role == Part::Core);
    let mut known = BTreeSet::from_iter(cores.map(|node| mast_cluster::members::token_of(&node.view.name)));
    // The servers of an external NATS are not members.
    if known.is_empty() {
        return;
    }
    for replica in streams.iter().flat_map(|stream| &stream.replicas) {
        if !replica.current && known.insert(replica.name.clone()) {
            let view = NodeView {
                version: None,
                problems: vec!["it has a replica, but does not respond".to_owned()],
                ..NodeView::new(&replica.name, Part::Core, NodeState::CutOff)
            };
            nodes.push(NodeStatus { view, health: NodeHealth::default() });
        }
    }
}

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(status))
        .routes(routes!(remove))
        .routes(routes!(set_partitions))
        .routes(routes!(rebalance))
        .routes(routes!(upgrade))
        .routes(routes!(verify))
        .routes(routes!(drain, undo_drain))
}

/// Returns the cluster status: members, the stream with its leader and replicas, and any problems.
#[utoipa::path(get, path = "/api/v1/cluster", tag = "cluster",
    responses((status = 200, body = ClusterView), (status = "4XX", body = Problem)))]
pub async fn status(caller: Caller) -> Result<Response, Problem> {
    let (view, nodes) = view_with_nodes(&caller).await?;
    // The released type of a node cannot take more fields.
    let mut body = json!(view);
    body["nodes"] = json!(nodes);
    Ok(answer(200, &body))
}

pub(super) async fn cluster_view(caller: &Caller) -> Result<ClusterView, Problem> {
    Ok(view_with_nodes(caller).await?.0)
}

async fn view_with_nodes(caller: &Caller) -> Result<(ClusterView, Vec<NodeStatus>), Problem> {
    caller.is_global()?;
    let edge = edge_of(caller)?;
    let log = log_of(caller)?;
    let (mut statuses, infos) = tokio::join!(nodes(&caller.admin, edge), log.stream_infos());
    let (mut streams, mut problems) = (Vec::new(), Vec::new());
    for (name, info) in &infos {
        match info {
            Ok(info) => streams.push(StreamView::read(info)),
            Err(error) => problems.push(format!(
                "publishes are not acknowledged: the stream {name} is not responding ({error})"
            )),
        }
    }
    add_unseen_cores(&mut statuses, &streams);
    let nodes = Vec::from_iter(statuses.iter().map(|status| status.view.clone()));
    let (messages, bytes) =
        (streams.iter().map(|stream| stream.messages).sum(), streams.iter().map(|stream| stream.bytes).sum());
    let stream = streams.iter().find(|stream| stream.name == infos[0].0).map(|state| StreamView {
        messages,
        bytes,
        ..state.clone()
    });
    for problem in
        stream.iter().chain(streams.iter().skip(stream.iter().len())).flat_map(StreamView::problems)
    {
        if !problems.contains(&problem) {
            problems.push(problem);
        }
    }
    problems.extend(log.revival_risk().map(|risk| risk.to_string()));
    for node in &nodes {
        let of = if node.role == Part::Core { "core" } else { "edge" };
        problems.extend(node.problems.iter().map(|problem| format!("{of} {}: {problem}", node.name)));
    }
    let format_level = log.level();
    let supported_format_level =
        log.edge_levels().into_iter().map(|(_, level)| level).min().unwrap_or(format_level);
    let partitions = log.partitions();
    Ok((
        ClusterView { nodes, stream, streams, partitions, format_level, supported_format_level, problems },
        statuses,
    ))
}

fn log_of(caller: &Caller) -> Result<&Log, Problem> {
    edge_of(caller)?;
    caller.admin.control.shared_store().and_then(NatsClient::log).ok_or_else(Problem::slow)
}

/// The number of log partitions.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PartitionCount {
    #[schema(minimum = 1, maximum = 64)]
    pub count: u16,
    /// How many topic levels select a partition. A new cluster uses 2. If omitted, it stays as it is.
    #[schema(minimum = 2, maximum = 16)]
    pub levels: Option<u8>,
}

/// Raises the number of log partitions while clients continue. The request can be repeated.
#[utoipa::path(put, path = "/api/v1/cluster/partitions", tag = "cluster", request_body = PartitionCount,
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn set_partitions(
    caller: Caller,
    Body(PartitionCount { count, levels }): Body<PartitionCount>,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    if !(1..=64).contains(&count) {
        return Err(Problem::invalid("count must be 1 to 64", "send a number in that range"));
    }
    if levels.is_some_and(|levels| !(2..=16).contains(&levels)) {
        return Err(Problem::invalid("levels must be 2 to 16", "send a number in that range"));
    }
    log_of(&caller)?.set_partitions(count, levels).await.map_err(|error| match error {
        GrowError::FormatLevel => Problem::invalid(error.to_string(), "run `mast cluster upgrade`"),
        GrowError::Lower(_) | GrowError::Exhausted(_) => {
            Problem::invalid(error.to_string(), "choose another number")
        }
        GrowError::Store(_) => cores_failed(&error),
    })?;
    caller.note("set partitions", format!("partitions/{count}")).await?;
    Ok(done())
}

/// The cluster's format level.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Upgraded {
    pub format_level: u64,
    /// The level before this request.
    pub previous_format_level: u64,
}

/// Raises the format level to the highest that every edge supports. Older edges cannot join afterwards.
#[utoipa::path(post, path = "/api/v1/cluster/upgrade", tag = "cluster",
    responses((status = 200, body = Upgraded), (status = "4XX", body = Problem)))]
async fn upgrade(caller: Caller) -> Result<Response, Problem> {
    caller.is_global()?;
    let previous_format_level = log_of(&caller)?.level();
    let format_level = log_of(&caller)?.upgrade().await.map_err(|error| match error {
        UpgradeError::Unsupported { .. } => {
            Problem::new(409, "old_edges", error.to_string(), "upgrade or stop them, and try again")
        }
        UpgradeError::Store(_) => cores_failed(&error),
    })?;
    caller.note("upgrade", format!("format/{format_level}")).await?;
    Ok(answer(200, &Upgraded { format_level, previous_format_level }))
}

fn cores_failed(error: &impl std::fmt::Display) -> Problem {
    Problem::new(
        503,
        "no_answer",
        format!("the cores did not complete the request: {error}"),
        "check `mast cluster status` and try again",
    )
}

/// The progress of a rebalancing.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Rebalancing {
    /// What is in progress. Absent once replicas and leaders are spread.
    pub step: Option<String>,
}

/// Takes one step towards spreading replicas and leaders evenly over the running cores. Repeat it until `step` is absent.
#[utoipa::path(post, path = "/api/v1/cluster/rebalance", tag = "cluster",
    responses((status = 200, body = Rebalancing), (status = "4XX", body = Problem)))]
async fn rebalance(caller: Caller) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let running = nodes(&caller.admin, edge_of(&caller)?)
        .await
        .into_iter()
        .map(|status| status.view)
        .filter(|node| node.role == Part::Core && node.version.is_some());
    let cores: Vec<String> = running.map(|node| mast_cluster::members::token_of(&node.name)).collect();
    let step = log_of(&caller)?.rebalance(&cores).await.map_err(|error| cores_failed(&error))?;
    if step.is_none() {
        caller.note("rebalance", "cluster".to_owned()).await?;
    }
    Ok(answer(200, &Rebalancing { step }))
}

/// A verification that has started.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Verification {
    /// The core nodes that are verifying their replicas.
    pub cores: Vec<String>,
}

/// Makes each core node check its files and compare them with the other replicas. A damaged replica is set aside and
/// rebuilt. The cluster's status shows the progress.
#[utoipa::path(post, path = "/api/v1/cluster/verify", tag = "cluster", responses((status = 200, body = Verification), (status = "4XX", body = Problem)))]
async fn verify(caller: Caller) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let cores = Vec::from_iter(mast_cluster::members::start_verification(&edge_of(&caller)?.members).await);
    if cores.is_empty() {
        let hint = "check `mast cluster status`; external NATS and older core nodes cannot be verified";
        return Err(Problem::new(409, "no_cores", "no core node has started a verification", hint));
    }
    caller.note("verify", "cluster".to_owned()).await?;
    Ok(answer(200, &Verification { cores }))
}

/// How an edge is drained.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainOrder {
    /// Clients to redirect per second. Default: `cluster.drain_rate`.
    #[schema(minimum = 1)]
    pub rate: Option<u32>,
    /// Drain even if no other edge accepts clients. They then cannot connect until one does.
    #[serde(default)]
    pub force: bool,
}

/// Drains an edge: moves its clients to other edges and refuses new ones. MQTT 5 clients receive 0x9C and a
/// server reference; others are disconnected. Their wills are delayed to let them reconnect, for as long as
/// after an edge failure. The drain lasts until the edge restarts or the drain is cancelled. The request
/// returns once the drain has started.
#[utoipa::path(post, path = "/api/v1/cluster/nodes/{node}/drain", tag = "cluster", request_body = Option<DrainOrder>,
    params(("node" = String, Path, description = "Name of the edge")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn drain(
    caller: Caller,
    Names(node): Names<String>,
    Body(order): Body<Option<DrainOrder>>,
) -> Result<Response, Problem> {
    let order = order.unwrap_or_default();
    caller.is_global()?;
    caller.may_write()?;
    let edge = edge_of(&caller)?;
    if order.rate == Some(0) {
        return Err(Problem::invalid("rate must not be 0", "send 1 or more, or omit it"));
    }
    if node != edge.members.me.name {
        return forward_to_edge(&caller, &node, "POST", "drain", json!(order)).await;
    }
    if !order.force && edge.others().await.next().is_none() {
        let hint = "start another edge first, or send `force` (`mast drain --force`)";
        return Err(Problem::new(409, "last_edge", "no other edge is ready to take its clients", hint));
    }
    let rate = order.rate.unwrap_or(caller.admin.control.config().cluster.drain_rate);
    caller.note("drain", format!("node/{node}")).await?;
    edge.drain(rate, Duration::MAX).await;
    Ok(done())
}

/// Cancels a drain: the edge keeps its clients and accepts new ones.
#[utoipa::path(delete, path = "/api/v1/cluster/nodes/{node}/drain", tag = "cluster",
    params(("node" = String, Path, description = "Name of the edge")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn undo_drain(caller: Caller, Names(node): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let edge = edge_of(&caller)?;
    if node != edge.members.me.name {
        return forward_to_edge(&caller, &node, "DELETE", "drain", Value::Null).await;
    }
    caller.note("undo drain", format!("node/{node}")).await?;
    edge.undo_drain();
    Ok(done())
}

/// Removes a core that is permanently gone or renamed from the quorum. The other cores replicate its data. A
/// running core must be stopped first. It must not rejoin with its old data.
#[utoipa::path(delete, path = "/api/v1/cluster/nodes/{node}", tag = "cluster",
    params(("node" = String, Path, description = "Name of the core")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn remove(caller: Caller, Names(node): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let edge = edge_of(&caller)?;
    let question = Question::RemoveCore { name: node.clone() };
    let responses = edge.members.ask(Recipients::All, &question, MEMBER_TIMEOUT).await;
    let Some(reply) = responses.replies.into_values().find(|reply| reply.status != 404) else {
        let hint = "check `mast cluster status`, and try again when the cores have a leader";
        return Err(Problem::new(503, "no_leader", "no response from the leader of the cores", hint));
    };
    if reply.status == 204 {
        caller.note("remove", format!("node/{node}")).await?;
    }
    Ok(respond(&reply))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_reports_low_space_and_missing_or_offline_replicas() {
        let info = json!({
            "config": { "name": "MAST_0", "max_bytes": 100, "num_replicas": 5 }, "state": { "bytes": 80, "messages": 3 },
            "cluster": { "leader": "a", "replicas": [
                { "name": "b", "current": false, "active": 900, "lag": 1 }, { "name": "c", "offline": true, "lag": 9 },
                { "name": "d", "current": false, "active": 0, "lag": 3 } ] },
        });
        let view = StreamView::read(&info);
        assert!(view.replicas.iter().map(|copy| copy.current).eq([true, false, false]));
        assert_eq!((view.leader.as_deref(), view.messages, view.replicas.len()), (Some("a"), 3, 3));
        let problems = view.problems();
        assert!(problems[0].contains("80 %") && problems[2].contains("on c"), "{problems:?}");
        assert!(problems[1].contains("4 of 5 replicas"), "{problems:?}");
        assert_eq!(problems.len(), 3);
    }
}
