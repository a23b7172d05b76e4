//! Ends the leases of stopped edges early, so that their shared groups and offline sessions move at once.
//! Deleting a lease is always safe: a node that is still running writes it again.

use crate::Admin;
use mast_cluster::members::Members;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::cluster::node_key;
use mast_core::ids::NodeId;
use mast_core::store::port::{CommitResult, Expect, Write};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest that taking over offline sessions delays readiness. It continues afterwards.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Edges exchange their tenants' usage within this time.
const USAGE_EXCHANGE: Duration = Duration::from_millis(500);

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

/// Releases the leases of this edge's crashed runs, and waits until all offline sessions have an owner.
pub async fn recover(admin: &Admin, members: &Members) {
    let Ok((own, mut others)) = admin.shard_rpc().leases().await else { return };
    others.retain(|node| *node != own);
    for node in others.iter().filter(|node| node.0 >> 32 == own.0 >> 32) {
        if !members.has_duplicate_name().await {
            release(admin, *node).await;
        }
    }
    let has_orphans = async || {
        let counts = admin.shard_rpc().request_all(&AdminRequest::Orphans).await;
        counts.is_ok_and(|counts| {
            counts.iter().any(|response| matches!(response, AdminResponse::Left { count: 1.. }))
        })
    };
    if others.is_empty() && !has_orphans().await {
        return;
    }
    let taken_over = async {
        // A shard applies a release only after the turn in which it arrives.
        sleep(POLL_INTERVAL).await;
        while has_orphans().await {
            sleep(POLL_INTERVAL).await;
        }
        sleep(USAGE_EXCHANGE).await;
    };
    if timeout(TAKEOVER_TIMEOUT, taken_over).await.is_err() {
        mast_base::warn!(
            "still taking over offline sessions; session lists and limits are incomplete until then"
        );
    }
}
