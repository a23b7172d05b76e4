//! The status that a node reports to the other nodes and to the admin API.

use super::members::Part;
use serde::{Deserialize, Serialize};

/// How a member is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    Ready,
    /// It runs, and `problems` tell what it waits for or suffers from.
    NotReady,
    /// It sends its clients to other edges.
    Draining,
    /// It does not answer: it died, or cannot be reached.
    CutOff,
    /// It said that it stops.
    Stopped,
}

/// A member of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeView {
    pub name: String,
    pub role: Part,
    pub state: NodeState,
    /// Absent, as all that follows, where it does not answer.
    pub version: Option<String>,
    /// Of an edge: connected clients.
    pub clients: Option<u64>,
    /// Of an edge: where clients find it (`cluster.public_address`).
    pub address: Option<String>,
    /// Of a core: bytes kept on its disk, and how many may be.
    pub disk_used: Option<u64>,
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
