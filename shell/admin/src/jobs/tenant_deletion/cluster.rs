//! Coordinates the deletion of a tenant between the edges of a cluster.
//!
//! Each edge that sees a tenant marked `ending` disconnects its clients and ends its sessions in memory. One edge
//! leads: it waits until all edges have done so, has them forget the tenant, purges its stored data and finally deletes
//! its record. That frees the name on every edge at the same point in the record order.
//!
//! The leader is the node with the lowest ID among those that hold a lease, so another edge continues if it dies. Every
//! step is safe even if two edges lead for a while.

use super::{POLL_INTERVAL, RETRY_PAUSE, end_sessions, is_being_deleted, remove_records};
use crate::Admin;
use crate::node::shard_rpc::TimedOut;
use mast_base::model::problem::Problem;
use mast_base::model::records::TenantObject;
use mast_base::sync::lock;
use mast_base::task;
use mast_cluster::members::{DeletionStep, Question, Recipients, Reply};
use mast_core::ask::{Answer, Ask};
use mast_core::ids::{NodeId, ShardIx, TenantId};
use mast_core::store::port::CommitResult;
use mast_nats::NatsClient;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How long other edges may take to report their progress.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// This edge's progress in deleting a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Begun,
    /// This edge has none of the tenant's sessions, and accepts no new ones.
    Ended,
    /// This edge's shards hold no data of the tenant.
    Forgotten,
}

/// The tenants that are being deleted, each with this edge's progress.
#[derive(Debug, Default)]
pub struct Deletions(Mutex<BTreeMap<String, Stage>>);

impl Deletions {
    /// Registers a deletion. Returns false if it had already begun on this edge.
    fn begin(&self, name: &str) -> bool {
        let mut stages = lock(&self.0);
        let begins = !stages.contains_key(name);
        stages.entry(name.to_owned()).or_insert(Stage::Begun);
        begins
    }

    fn has_reached(&self, name: &str, least: Stage) -> bool {
        lock(&self.0).get(name).is_some_and(|stage| *stage >= least)
    }

    /// Unregisters a deletion once the name is free. Returns whether the shards have already forgotten the tenant.
    pub fn over(&self, name: &str) -> bool {
        lock(&self.0).remove(name) == Some(Stage::Forgotten)
    }
}

/// Starts this edge's part of a tenant's deletion, unless it is already running.
pub fn start(admin: &Arc<Admin>, name: String) {
    if !admin.deletions.begin(&name) {
        return;
    }
    // Close the tenant first, so that disconnected clients cannot reconnect.
    let id = admin.control.close_tenant(&name);
    let admin = Arc::clone(admin);
    task::spawn(async move {
        if let Some(id) = id {
            end_local_sessions(&admin, id).await;
        }
        if let Some(stage) = lock(&admin.deletions.0).get_mut(&name) {
            *stage = Stage::Ended.max(*stage);
        }
        let mut is_leader = false;
        while is_being_deleted(&admin, &name) {
            match lead(&admin, &name, &mut is_leader).await {
                Ok(()) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(problem) => {
                    mast_base::warn!(tenant = name, problem = problem.what, "tenant deletion delayed");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
        mast_base::info!(tenant = name, "tenant deleted");
    });
}

async fn end_local_sessions(admin: &Arc<Admin>, id: TenantId) {
    while let Err(problem) = end_sessions(admin, id).await {
        mast_base::warn!(problem = problem.what, "removal of a deleted tenant's sessions delayed");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Removes a tenant from the shards if its name was freed before this edge finished, because the edge was cut off or
/// has just started.
pub async fn finish_late(admin: Arc<Admin>, id: TenantId) {
    end_local_sessions(&admin, id).await;
    while forget(&admin, id).await.is_err() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn forget(admin: &Admin, id: TenantId) -> Result<(), TimedOut> {
    admin.shard_rpc().ask_all(&Ask::ForgetTenant { tenant: id }).await.map(|_| ())
}

/// This node's ID, and the IDs of all nodes with a lease.
async fn nodes(admin: &Admin) -> Result<(NodeId, Vec<NodeId>), Problem> {
    match admin.shard_rpc().ask(ShardIx(0), Ask::Nodes).await {
        Ok((Answer::Nodes { own, there: leased }, _)) => Ok((own, leased)),
        Ok(_) | Err(TimedOut) => Err(Problem::slow()),
    }
}

fn store(admin: &Admin) -> Result<&NatsClient, Problem> {
    admin.control.shared_store().ok_or_else(Problem::slow)
}

/// If this edge is the leader, advances the deletion as far as the progress of all edges allows.
async fn lead(admin: &Arc<Admin>, name: &str, is_leader: &mut bool) -> Result<(), Problem> {
    let (own, leased) = nodes(admin).await?;
    if leased.iter().min() != Some(&own) {
        return Ok(());
    }
    if !std::mem::replace(is_leader, true) {
        mast_base::info!(tenant = name, "this edge leads the deletion of a tenant");
    }
    if complete_on_all_edges(admin, name, DeletionStep::End).await?.is_none() {
        return Ok(());
    }
    let Some(confirmed) = complete_on_all_edges(admin, name, DeletionStep::Forget).await? else {
        return Ok(());
    };
    let store = store(admin)?;
    store.fence_lanes(&confirmed).await.map_err(|error| {
        mast_base::debug!(%error, "cannot fence the edges that did not respond");
        Problem::slow()
    })?;
    loop {
        // Purge only up to this position. If another edge also led, later data may belong to a new tenant with the same
        // name.
        let before = store.barrier().await.ok_or_else(Problem::slow)?;
        admin.process_announced(None);
        if !is_being_deleted(admin, name) {
            return Ok(());
        }
        let purged = store.purge(name, before).await;
        purged.map_err(|refusal| Problem::not_stored(&CommitResult::Refused(refusal)))?;
        if admin.control.keys_of(name).await?.is_empty() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    remove_records(admin, name).await
}

/// Asks all edges to complete a step. Returns the other edges that confirmed it, or `None` unless every node with a
/// lease has.
async fn complete_on_all_edges(
    admin: &Arc<Admin>,
    name: &str,
    step: DeletionStep,
) -> Result<Option<BTreeSet<String>>, Problem> {
    let Some(edge) = admin.edge.get() else { return Ok(None) };
    let Some(own) = perform_step(admin, name, step).await? else { return Ok(None) };
    let question = Question::EndTenant { name: name.to_owned(), step };
    let responses = edge.members.ask(Recipients::Edges, &question, STEP_TIMEOUT).await;
    let confirmed = responses
        .replies
        .iter()
        .filter(|(_, reply)| reply.status == 200)
        .map(|(edge, _)| mast_cluster::members::token_of(&edge.name))
        .collect();
    let completed = responses.replies.into_values().filter(|reply| reply.status == 200);
    let mut completed: BTreeSet<u64> = completed.filter_map(|reply| reply.body["node"].as_u64()).collect();
    completed.insert(own.0);
    // The nodes are read after the request, so that an edge that joined meanwhile must confirm too.
    let (_, leased) = nodes(admin).await?;
    Ok(leased.iter().all(|node| completed.contains(&node.0)).then_some(confirmed))
}

/// Performs this edge's part of a step. Returns its node ID if the step is complete here, and otherwise `None`.
async fn perform_step(admin: &Arc<Admin>, name: &str, step: DeletionStep) -> Result<Option<NodeId>, Problem> {
    // Catch up with the store first: the leader may have seen more records than this edge, and no message of the tenant
    // may arrive after the last step.
    store(admin)?.barrier().await.ok_or_else(Problem::slow)?;
    admin.process_announced(None);
    let ending = admin.state().get::<TenantObject>(&[name]).map(|stored| stored.value.ending);
    let completed = match (ending, step) {
        (None, _) => true,
        (Some(false), _) => false,
        (Some(true), DeletionStep::End) => admin.deletions.has_reached(name, Stage::Ended),
        (Some(true), DeletionStep::Forget) => {
            // Wait for a running change, which may still write data of the tenant.
            let _change_lock = admin.lock_changes().await;
            let ended = admin.deletions.has_reached(name, Stage::Ended);
            if let Some(id) = admin.control.id_of(name).filter(|_| ended) {
                forget(admin, id).await.map_err(|_| Problem::slow())?;
            }
            if let Some(stage) = lock(&admin.deletions.0).get_mut(name).filter(|_| ended) {
                *stage = Stage::Forgotten;
            }
            ended
        }
    };
    let (own, _) = nodes(admin).await?;
    Ok(completed.then_some(own))
}

/// Responds to the leader's request to complete a step.
pub async fn reply(admin: &Arc<Admin>, name: &str, step: DeletionStep) -> Reply {
    match perform_step(admin, name, step).await {
        Ok(Some(node)) => Reply { status: 200, body: json!({ "node": node.0 }) },
        Ok(None) => Reply { status: 202, body: json!({}) },
        Err(problem) => Reply { status: problem.status, body: json!(problem) },
    }
}
