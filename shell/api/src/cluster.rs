//! Routes that report the cluster's status, upgrade and verify it, and drain edges.

mod causes;
mod scaling;
mod survey;

pub use self::scaling::{PartitionCount, Rebalancing};

use self::survey::Survey;
use super::Routes;
use super::nodes::forward_to_edge;
use super::wire::{Body, Caller, Names, done, json_response};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::node::edge::Edge;
use mast_admin::objects::alarms::Alarm;
use mast_base::model::problem::Problem;
use mast_cluster::members::{Part, Question, Recipients};
use mast_cluster::monitor::peer_id_of;
use mast_cluster::status::{NodeHealth, NodeState, NodeStatus, Report};
use mast_nats::NatsClient;
use mast_nats::api::ApiError;
use mast_nats::log::{Log, UpgradeError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long members may take to respond.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a change may wait for the core nodes. It leaves time to name the cause before the command gives up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(24);
/// Under load, a replica counts as current if it lags by at most this many entries and was active within this time.
const MAX_ENTRIES_IN_TRANSIT: u64 = 1_000;
const MAX_INACTIVE_NANOS: u64 = 2_000_000_000;

/// The cluster's status.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct ClusterView {
    pub nodes: Vec<NodeStatus>,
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
    /// Parses JetStream's stream info. `known_cores` are the possible names of a replica whose name JetStream has forgotten.
    fn read(info: &Value, known_cores: &[String]) -> StreamView {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        let replica = |peer: &Value| {
            let (offline, lag) = (peer["offline"] == true, number(&peer["lag"]));
            // `active` is the time since the leader last heard from the replica, or 0 if it never has.
            let follows =
                (1..MAX_INACTIVE_NANOS).contains(&number(&peer["active"])) && lag <= MAX_ENTRIES_IN_TRANSIT;
            let mut name = text(&peer["name"]);
            // JetStream then gives a sentence instead.
            if name.contains(' ') {
                let id = text(&peer["peer"]);
                name = known_cores.iter().find(|core| peer_id_of(core) == id).cloned().unwrap_or(id);
            }
            ReplicaView { name, current: !offline && (peer["current"] == true || follows), offline, lag }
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
}

/// This node's `Edge`. Fails on a single node.
pub fn edge_of(caller: &Caller) -> Result<&Arc<Edge>, Problem> {
    caller.admin.edge.get().ok_or_else(|| {
        let hint = "send the request to an edge of a cluster; docs/cluster.md shows how to start one";
        Problem::new(409, "no_cluster", "this broker is not a member of a cluster", hint)
    })
}

pub(super) async fn own_status(admin: Option<&Admin>, edge: &Edge) -> Report {
    let link_paced =
        admin.and_then(|admin| admin.control.shared_store()).map(|store| store.link_figures().paced);
    let health =
        NodeHealth { link_paced, clock_skew_ms: mast_base::clock::skew_ms(), ..NodeHealth::default() };
    let replicas = admin.map_or(0, |admin| admin.control.config().cluster.replicas);
    Report::new(NodeStatus { view: edge.view().await, health }, replicas)
}

/// The status of every known member, including those that do not respond.
async fn reports(admin: &Admin, edge: &Edge) -> Vec<Report> {
    // Taken before the request: a member that appears while it runs was not asked, and must not be shown as cut off.
    let remembered = edge.members.remembered();
    let responses = edge.members.ask(Recipients::All, &Question::Status, MEMBER_TIMEOUT).await;
    let unresponsive = remembered.into_iter().map(|(member, unseen_for, stopped)| {
        let state = if stopped { NodeState::Stopped } else { NodeState::CutOff };
        let problem = (!stopped).then(|| format!("last seen {} s ago", unseen_for.as_secs()));
        let report = survey::offline_report(&member.name, member.part, state, problem);
        ((member.part, member.name), report)
    });
    let mut nodes: BTreeMap<(Part, String), Report> = unresponsive.collect();
    let reported = responses.replies.into_iter().filter_map(|(member, reply)| {
        serde_json::from_value(reply.body).ok().map(|report| ((member.part, member.name), report))
    });
    nodes.extend(reported);
    let own = own_status(Some(admin), edge).await;
    nodes.insert((Part::Edge, own.status.view.name.clone()), own);
    nodes.into_values().collect()
}

/// Asks all members and streams for their state.
async fn survey(caller: &Caller) -> Result<Survey, Problem> {
    caller.is_global()?;
    let edge = edge_of(caller)?;
    let log = log_of(caller)?;
    let (reports, infos) = tokio::join!(reports(&caller.admin, edge), log.stream_infos());
    let mut survey = Survey::new(reports, infos);
    survey.revival_risk = log.revival_risk();
    survey.is_full = caller.admin.control.store().health().full;
    Ok(survey)
}

/// One alarm for each cause of the cluster's problems.
pub(super) async fn alarms(caller: &Caller) -> Result<Vec<Alarm>, Problem> {
    Ok(causes::alarms(&survey(caller).await?))
}

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(status))
        .merge(scaling::routes())
        .routes(routes!(upgrade))
        .routes(routes!(verify))
        .routes(routes!(drain, undo_drain))
}

/// Returns the cluster status: members, the stream with its leader and replicas, and any problems.
#[utoipa::path(get, path = "/api/v1/cluster", tag = "cluster",
    responses((status = 200, body = ClusterView), (status = "4XX", body = Problem)))]
pub async fn status(caller: Caller) -> Result<Response, Problem> {
    let survey = survey(&caller).await?;
    let log = log_of(&caller)?;
    let format_level = log.level();
    let view = ClusterView {
        stream: survey.total(),
        problems: causes::findings(&survey).into_iter().map(|finding| finding.problem).collect(),
        nodes: survey.nodes.into_iter().map(|node| node.status).collect(),
        streams: survey.streams,
        partitions: log.partitions(),
        format_level,
        supported_format_level: log
            .edge_levels()
            .into_iter()
            .map(|(_, level)| level)
            .min()
            .unwrap_or(format_level),
    };
    Ok(json_response(200, &view))
}

fn log_of(caller: &Caller) -> Result<&Log, Problem> {
    edge_of(caller)?;
    caller.admin.control.shared_store().map(NatsClient::log).ok_or_else(Problem::slow)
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
    let format_level = match tokio::time::timeout(CHANGE_TIMEOUT, log_of(&caller)?.upgrade()).await {
        Ok(Ok(level)) => level,
        Ok(Err(error @ UpgradeError::Unsupported { .. })) => {
            return Err(Problem::new(
                409,
                "old_edges",
                error.to_string(),
                "upgrade or stop them, and try again",
            ));
        }
        Ok(Err(UpgradeError::Store(error))) => return Err(cores_failed(&caller, error).await),
        Err(_) => return Err(cores_failed(&caller, ApiError::Silence).await),
    };
    caller.note("upgrade", format!("format/{format_level}")).await?;
    Ok(json_response(200, &Upgraded { format_level, previous_format_level }))
}

/// Explains a request that the core nodes did not complete, with the names of those that are down.
async fn cores_failed(caller: &Caller, error: ApiError) -> Problem {
    let mut message = format!("the cores did not complete the request: {error}");
    if let Ok(edge) = edge_of(caller) {
        let offline = Survey::new(reports(&caller.admin, edge).await, Vec::new()).offline_cores();
        if !offline.is_empty() {
            message += &format!("; no response from {}", offline.join(", "));
        }
    }
    Problem::new(503, "no_answer", message, "check `mast cluster status` and try again")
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
        let hint = "check `mast cluster status`; external NATS cannot be verified";
        return Err(Problem::new(409, "no_cores", "no core node has started a verification", hint));
    }
    caller.note("verify", "cluster".to_owned()).await?;
    Ok(json_response(200, &Verification { cores }))
}

/// Writes the audit record of an action on a node, before that is taken.
async fn audit(caller: &Caller, action: &'static str, node: &str) -> Result<(), Problem> {
    match caller.note(action, format!("node/{node}")).await {
        Err(problem) if problem.code == Problem::slow().code => {
            let Problem { message, hint, .. } = cores_failed(caller, ApiError::Silence).await;
            Err(Problem::new(
                problem.status,
                problem.code,
                format!("nothing changed, because {message}"),
                hint,
            ))
        }
        outcome => outcome,
    }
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

/// Drains an edge. It turns unready, and five seconds later moves its clients to other edges and refuses new ones. MQTT 5 clients receive 0x9C and a
/// server reference; others are disconnected. Their wills are delayed to let them reconnect, for as long as
/// after an edge failure. The drain lasts until the edge restarts or the drain is cancelled. The request
/// returns after the five seconds.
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
    audit(&caller, "drain", &node).await?;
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
    audit(&caller, "undo drain", &node).await?;
    edge.undo_drain();
    Ok(done())
}
