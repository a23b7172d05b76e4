//! Chooses the edge that does a job for the whole cluster.

use mast_core::ids::NodeId;

/// The responsible edge has the lowest ID among those with a lease. If it dies, the next one takes over when that lease ends.
///
/// An edge that is cut off or stalled has an outdated list, so two edges can be responsible at once. Every job must be safe then.
pub fn is_responsible(own: NodeId, leased: &[NodeId]) -> bool {
    leased.iter().min() == Some(&own)
}
