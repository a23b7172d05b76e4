//! The status that a node reports to the other nodes and to the admin API.

use super::members::Part;
use serde::{Deserialize, Serialize};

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
