//! Makes this edge a member of its cluster, which serves the API requests that other edges forward.

use super::nodes;
use super::wire::AdminHandle;
use mast_admin::Admin;
use mast_admin::node::edge::Edge;
use mast_cluster::members::{Member, Members, Part, RequestHandler};
use mast_nats::NatsClient;
use mast_obs::Health;
use std::sync::{Arc, Weak};

/// Joins the cluster: announces this edge, tracks the other members and starts responding to their requests.
///
/// # Errors
/// The NATS subscriptions could not be created.
pub async fn join(
    admin: &Arc<Admin>,
    handle: &AdminHandle,
    health: &Health,
    store: &NatsClient,
) -> Result<(), String> {
    let config = admin.control.config();
    let me = Member { name: config.node_name.clone(), part: Part::Edge };
    let gone_after = config.cluster.lease + config.cluster.grace;
    let router = super::router(Arc::clone(handle));
    let handler = |members: &Arc<Members>| -> RequestHandler {
        let edge =
            Arc::new(Edge::new(&config, Arc::clone(members), health.clone(), admin.shard_rpc().clone()));
        let edge = Arc::clone(admin.edge.get_or_init(|| edge));
        let admin = Arc::downgrade(admin);
        Box::new(move |request| {
            let (edge, router, admin) = (Arc::clone(&edge), router.clone(), Weak::clone(&admin));
            Box::pin(async move { nodes::reply(&edge, router, &admin, request).await })
        })
    };
    let joined = Members::join(store.connection(), store.root(), me, gone_after, handler).await;
    let (members, _) = joined.map_err(|e| format!("cannot subscribe to messages from other members: {e}"))?;
    mast_admin::jobs::handover::recover(admin, &members).await;
    Ok(())
}
