//! The parts of the cluster protocol that do not depend on a shard's flows: membership, links between shards, the topics
//! that a shard needs, and the formats of messages and records.

pub mod moving;
pub mod records;
pub mod wire;

pub mod cursor_page;
pub(crate) mod custody;
pub(crate) mod demand;
pub(crate) mod links;
pub(crate) mod membership;

use crate::ids::NodeId;
use crate::store::key::{Key, Space};
use crate::tenant::registry::OWN;

pub use demand::FilterReport;

/// A node's cluster settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// This node's ID.
    pub node: NodeId,
    /// A node that has not renewed its lease for this many ms is considered dead.
    pub lease_ms: u64,
    /// How long a dead node's sessions wait for it or their clients to return, in ms. Another node then takes
    /// them over and publishes their wills.
    pub grace_ms: u64,
}

/// The key of a node's lease. Deleting it makes the other nodes take over that node's groups and sessions.
#[must_use]
pub fn node_key(node: NodeId) -> Key {
    Key::new(Space::Node, OWN, &[&node.0.to_be_bytes()])
}
