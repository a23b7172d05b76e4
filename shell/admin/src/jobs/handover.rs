//! Ends the leases of stopped edges early, so that their shared groups and offline sessions move at once.
//! Deleting a lease is always safe: a node that is still running writes it again.

use super::loading;
use crate::Admin;
use mast_cluster::members::Members;
use mast_core::cluster::node_key;
use mast_core::ids::NodeId;
use mast_core::store::port::{CommitResult, Expect, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// A new id for the edge `name`. The upper half depends only on the name, so an edge recognises its earlier runs.
pub fn node_id(name: &str, random: u64) -> NodeId {
    NodeId(u64::from(crc32fast::hash(name.as_bytes())) << 32 | random >> 32 | 1)
}

async fn release(admin: &Admin, node: NodeId) {
    let delete = Write::Delete { key: node_key(node), expect: Expect::Any };
    let result = timeout(RELEASE_TIMEOUT, admin.writer.commit(vec![delete])).await;
    if !matches!(result, Ok(CommitResult::Done { .. })) {
        mast_base::warn!(?result, "failed to release a lease; its sessions move when it expires");
    }
}

/// Releases this edge's lease. Its shards must have drained.
pub async fn leave(admin: &Admin) {
    if let Ok((own, _)) = admin.shard_rpc().leases().await {
        release(admin, own).await;
    }
}

/// Releases the leases of this edge's crashed runs, so that their offline sessions are loaded. Returns when the edge may listen.
pub async fn recover(admin: &Arc<Admin>, members: &Members) {
    admin.loading.begin();
    let Ok((own, mut others)) = admin.shard_rpc().leases().await else { return admin.loading.end() };
    others.retain(|node| *node != own);
    for node in others.iter().filter(|node| node.0 >> 32 == own.0 >> 32) {
        if !members.has_duplicate_name().await {
            release(admin, *node).await;
        }
    }
    loading::follow(admin, !others.is_empty()).await;
}
