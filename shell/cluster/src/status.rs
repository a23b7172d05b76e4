//! The status that a node reports to the other nodes and to the admin API.

use super::members::Part;
use mast_obs::Health;
use serde::{Deserialize, Serialize};

/// The health components that belong to one role. The others, such as the clock, concern both.
const CORE_COMPONENTS: [&str; 3] = ["cluster", "replicas", "growth"];
const EDGE_COMPONENTS: [&str; 5] = ["link", "store", "shards", "clients", "listeners"];

/// The part of a process's health that concerns one of its roles.
pub fn health_of(role: Part, health: &Health) -> Health {
    match role {
        Part::Core => health.without(&EDGE_COMPONENTS),
        Part::Edge => health.without(&CORE_COMPONENTS),
    }
}

/// The state of a cluster member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    Ready,
    /// The node is running but not ready; `problems` says why.
    NotReady,
    /// The edge is moving its clients to other edges.
    Draining,
    /// The node does not respond: it has crashed or is unreachable.
    CutOff,
    /// The node has announced its shutdown.
    Stopped,
}

/// A member of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeView {
    pub name: String,
    pub role: Part,
    pub state: NodeState,
    /// The mast version. This and the following details are absent if the node does not respond.
    pub version: Option<String>,
    /// Edges only: the number of connected clients.
    pub clients: Option<u64>,
    /// Edges only: the address for clients (`cluster.public_address`).
    pub address: Option<String>,
    /// Cores only: bytes stored on disk.
    pub disk_used: Option<u64>,
    /// Cores only: the limit on stored bytes.
    pub disk_limit: Option<u64>,
    pub problems: Vec<String>,
}

impl NodeView {
    /// A status with this binary's version and no role-specific details.
    pub fn new(name: &str, role: Part, state: NodeState) -> NodeView {
        NodeView {
            name: name.to_owned(),
            role,
            state,
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            clients: None,
            address: None,
            disk_used: None,
            disk_limit: None,
            problems: Vec::new(),
        }
    }
}

/// The state of a core node's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaState {
    Healthy,
    /// They are being compared with those of the other core nodes.
    Verifying,
    /// They are receiving what they have missed, or are being rebuilt.
    CatchingUp,
    /// One is damaged and cannot be rebuilt now, so the node stays out.
    Damaged,
    /// The node stays out until its disk takes writes.
    DiskFailed,
}

/// The condition of a member's machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeHealth {
    /// Cores only.
    pub replicas: Option<ReplicaState>,
    /// Cores only: when the replicas were last compared with another node's, in milliseconds since 1970.
    pub verified_at: Option<u64>,
    /// Cores only: which replicas have a file layout that mast cannot verify.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unverified: Option<String>,
    /// Cores only: the directories of damaged replicas. They stay until `mast cluster delete-damaged`.
    #[serde(default)]
    pub set_aside: Vec<String>,
    /// Cores only: the free bytes of the data directory's disk.
    pub disk_free: Option<u64>,
    /// How far the node's clock is ahead of the cluster's time.
    pub clock_skew_ms: Option<i64>,
    /// Edges only: whether the link to the cluster is slow, and therefore paced.
    pub link_paced: Option<bool>,
}

/// A member of the cluster, with the condition of its machine.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeStatus {
    #[serde(flatten)]
    pub view: NodeView,
    #[serde(flatten)]
    pub health: NodeHealth,
}

/// A member's response to a status request. Older releases send only the status.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    #[serde(flatten)]
    pub status: NodeStatus,
    /// Its `cluster.replicas`; 0 if that is not set.
    #[serde(default)]
    pub configured_replicas: u8,
    /// Cores only: the server names of the core nodes that it has been connected to.
    #[serde(default)]
    pub known_cores: Vec<String>,
    /// JetStream's leader only: the core nodes that count towards the quorum, but are offline.
    #[serde(default)]
    pub offline_cores: Vec<String>,
}

impl Report {
    pub const fn new(status: NodeStatus, configured_replicas: u8) -> Report {
        Report { status, configured_replicas, known_cores: Vec::new(), offline_cores: Vec::new() }
    }
}
