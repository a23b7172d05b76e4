//! Drives [`mast_jobs::tenant_deletion`], which explains the steps and what happens after a crash.

use super::{alarms, erasures, unloaded_tenants};
use crate::changes::reconcile::Cause;
use crate::objects::listeners::ListenerObject;
use crate::statistics::usage;
use crate::{Admin, SELF};
use mast_base::model::problem::Problem;
use mast_base::model::records::TenantObject;
use mast_base::sync::lock;
use mast_base::task;
use mast_cluster::members::{DeletionStep, Question, Recipients, Reply, token_of};
use mast_core::admin_request::AdminResponse;
use mast_core::ids::{NodeId, TenantId};
use mast_core::store::port::CommitResult;
use mast_core::store::portions::key_deletions;
use mast_core::store::position::Seq;
use mast_jobs::tenant_deletion::{Action, Deletion, Milestone, Outcome, Store};
use mast_nats::NatsClient;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long other edges may take to report their progress.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// An edge that has not reached a milestone within this time responds with 202, and is asked again.
const HOLD_TIMEOUT: Duration = Duration::from_millis(500);
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The most admin records that one commit removes.
const RECORDS_PER_COMMIT: usize = 400;
const _: () = assert!(RECORDS_PER_COMMIT < crate::Batch::MAX_WRITES);

/// The deletions on this node whose tenants still hold their names.
#[derive(Debug, Default)]
pub struct Deletions(Mutex<BTreeMap<String, Arc<Mutex<Deletion>>>>);

impl Deletions {
    /// Reports that the name is free. Returns whether a running deletion removes the tenant from the shards.
    pub fn over(&self, name: &str) -> bool {
        lock(&self.0).remove(name).is_some_and(|deletion| lock(&deletion).release().is_some())
    }

    /// `None` if the tenant is not being deleted.
    pub(super) fn awaits_erasures(&self, name: &str) -> Option<bool> {
        lock(&self.0).get(name).map(|deletion| lock(deletion).awaits_erasures())
    }

    fn confirm(&self, name: &str, milestone: Milestone) -> bool {
        lock(&self.0).get(name).is_some_and(|deletion| lock(deletion).confirm(milestone))
    }
}

/// Starts this node's part in deleting a tenant whose record is marked, unless it is already running. Failures are retried
/// until the deletion is complete or the process ends.
pub fn start(admin: &Arc<Admin>, name: String) {
    // The lock keeps the name from being freed before the deletion is registered.
    let state = admin.state();
    if !state.get::<TenantObject>(&[&name]).is_some_and(|stored| stored.value.ending) {
        return;
    }
    let mut deletions = lock(&admin.deletions.0);
    if deletions.contains_key(&name) {
        return;
    }
    let store = if admin.is_shared() {
        Store::Cluster
    } else if admin.control.is_unloaded(&name) {
        Store::Unloaded
    } else {
        Store::Node
    };
    let tenant = admin.control.close_tenant(&name);
    let deletion = Arc::new(Mutex::new(Deletion::new(tenant, admin.shard_rpc().shards(), store)));
    deletions.insert(name.clone(), Arc::clone(&deletion));
    let admin = Arc::clone(admin);
    task::spawn(async move {
        drive(&admin, &name, &deletion).await;
        mast_base::info!(tenant = name, "tenant deleted");
    });
}

/// Removes a tenant from the shards of an edge that learned of the deletion only after the name was free.
pub async fn finish_late(admin: Arc<Admin>, id: TenantId) {
    let mut deletion = Deletion::new(Some(id), admin.shard_rpc().shards(), Store::Cluster);
    deletion.release();
    drive(&admin, "", &Mutex::new(deletion)).await;
}

async fn drive(admin: &Arc<Admin>, name: &str, deletion: &Mutex<Deletion>) {
    let mut has_led = false;
    loop {
        let Some(action) = lock(deletion).next_action() else { return };
        if matches!(action, Action::QueryEdges(_)) && !std::mem::replace(&mut has_led, true) {
            mast_base::info!(tenant = name, "this edge leads the deletion of a tenant");
        }
        let outcome = perform(admin, name, action).await.unwrap_or_else(|problem| {
            mast_base::warn!(tenant = name, problem = problem.message, "tenant deletion delayed");
            Outcome::Failed
        });
        let pause = lock(deletion).handle(outcome);
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
}

async fn perform(admin: &Arc<Admin>, name: &str, action: Action) -> Result<Outcome, Problem> {
    match action {
        Action::QueryShard(shard, ask) => {
            return match admin.shard_rpc().request(shard, ask).await.map_err(|_| Problem::slow())?.0 {
                AdminResponse::Failed(result) => Err(Problem::not_stored(&result)),
                response => Ok(Outcome::Shard(response)),
            };
        }
        Action::DeleteUnloadedRetained(tenant) => unloaded_tenants::delete_retained(admin, tenant).await?,
        Action::SaveUsage => usage::sample(admin).await?,
        Action::ClearAlarms => alarms::clear_tenant(admin, name).await,
        Action::TrimLog(tenant) => {
            admin.control.end_log(name);
            return Ok(Outcome::Remaining(admin.control.log_of(tenant).1));
        }
        Action::RemoveKeys => return remove_keys(admin, name).await,
        Action::CountErasures => {
            return Ok(Outcome::Remaining(erasures::active_in(&admin.state(), name).len() as u64));
        }
        Action::QueryEdges(milestone) => {
            return Ok(Outcome::Confirmed(request_edges(admin, name, milestone).await));
        }
        Action::CatchUp => {
            let position = catch_up(admin).await?;
            drop(admin.lock_changes().await);
            let revision = revision_of(admin, name).ok_or_else(Problem::write_conflict)?;
            return Ok(Outcome::CaughtUp { position, revision });
        }
        Action::Fence { except } => store(admin)?.fence_lanes(&except).await.map_err(|error| Problem {
            message: format!("failed to fence the edges that did not respond: {error}"),
            ..Problem::slow()
        })?,
        Action::Purge { before } => {
            let purged = store(admin)?.purge(name, before).await;
            purged.map_err(|refusal| Problem::not_stored(&CommitResult::Refused(refusal)))?;
        }
        Action::CountKeys => return Ok(Outcome::Remaining(admin.control.keys_of(name).await?.len() as u64)),
        // Each batch is a change of its own, so that other tenants get their turn.
        Action::RemoveRecords { revision } => {
            let name = name.to_owned();
            admin.on_behalf_of(Some(&name)).change(|admin| remove_records(admin, name, revision)).await?;
        }
    }
    Ok(Outcome::Done)
}

fn store(admin: &Admin) -> Result<&NatsClient, Problem> {
    admin.control.shared_store().ok_or_else(Problem::slow)
}

/// Applies the admin records that were stored earlier, and returns a position after them.
async fn catch_up(admin: &Admin) -> Result<Seq, Problem> {
    let position = store(admin)?.barrier().await.ok_or_else(Problem::slow)?;
    admin.process_announced(None);
    Ok(position)
}

fn revision_of(admin: &Admin, name: &str) -> Option<Seq> {
    admin.state().get::<TenantObject>(&[name]).map(|stored| Seq(stored.revision))
}

async fn request_edges(admin: &Admin, name: &str, milestone: Milestone) -> BTreeMap<NodeId, String> {
    let Some(edge) = admin.edge.get() else { return BTreeMap::new() };
    let step = match milestone {
        Milestone::SessionsEnded => DeletionStep::End,
        Milestone::Forgotten => DeletionStep::Forget,
    };
    let request = Question::EndTenant { name: name.to_owned(), step };
    let replies = edge.members.ask(Recipients::Edges, &request, REQUEST_TIMEOUT).await.replies;
    let confirmed = replies.into_iter().filter(|(_, reply)| reply.status == 200);
    confirmed
        .filter_map(|(edge, reply)| Some((NodeId(reply.body["node"].as_u64()?), token_of(&edge.name))))
        .collect()
}

/// Responds to the responsible edge's request to complete a step.
pub async fn reply(admin: &Arc<Admin>, name: &str, step: DeletionStep) -> Reply {
    let milestone = match step {
        DeletionStep::End => Milestone::SessionsEnded,
        DeletionStep::Forget => Milestone::Forgotten,
    };
    let confirmation = async {
        // The other edge may have seen more records than this one.
        catch_up(admin).await?;
        let deadline = Instant::now() + HOLD_TIMEOUT;
        while revision_of(admin, name).is_some() && !admin.deletions.confirm(name, milestone) {
            if Instant::now() >= deadline {
                return Ok(None);
            }
            sleep(HOLD_POLL_INTERVAL).await;
        }
        let (own, _) = admin.shard_rpc().leases().await.map_err(|_| Problem::slow())?;
        Ok::<_, Problem>(Some(own))
    };
    match confirmation.await {
        Ok(Some(node)) => Reply { status: 200, body: json!({ "node": node.0 }) },
        Ok(None) => Reply { status: 202, body: json!({}) },
        Err(problem) => Reply { status: problem.status, body: json!(problem) },
    }
}

/// Removes the keys that remain after the sessions have ended: watermarks, groups and leftovers of failed deletes.
async fn remove_keys(admin: &Admin, name: &str) -> Result<Outcome, Problem> {
    let keys = admin.control.keys_of(name).await?;
    let count = keys.len() as u64;
    for writes in key_deletions(keys) {
        admin.commit_raw(writes).await?;
    }
    Ok(Outcome::Remaining(count))
}

/// Removes some of the tenant's admin objects; its own record goes last.
async fn remove_records(admin: Arc<Admin>, name: String, revision: Option<Seq>) -> Result<(), Problem> {
    // Another edge may already have finished the deletion, and the name may have been reused.
    let tenant = admin.state().get::<TenantObject>(&[&name]).cloned();
    let tenant = tenant
        .filter(|stored| stored.value.ending && revision.is_none_or(|revision| revision.0 == stored.revision))
        .ok_or_else(Problem::write_conflict)?;
    let listeners = {
        let state = admin.state();
        admin.catalog().names::<ListenerObject>(&state, &name, usize::MAX).concat()
    };
    for listener in listeners {
        admin.listeners().close(&listener).await;
    }
    let mut batch = admin.batch(SELF);
    batch.require_unchanged(&tenant);
    {
        let state = admin.state();
        if let Some(successor) = erasures::successor(&state, &name) {
            batch.put_unaudited(successor)?;
        }
        batch.delete_owned(&state, &admin.catalog(), &name, RECORDS_PER_COMMIT + 1);
    }
    let is_last = batch.entries.len() <= RECORDS_PER_COMMIT;
    if is_last {
        batch.delete_unaudited::<TenantObject>(vec![name.clone()]);
        batch.note("finish_deletion", format!("tenant/{name}"), Some(&name))?;
    }
    let keys: Vec<_> = batch.entries.iter().map(|entry| entry.key.clone()).collect();
    admin.store(batch).await?;
    if !is_last {
        return admin.reconcile(Cause::Local(&keys)).await;
    }
    // In a cluster, each edge frees the name when it reads the deletion.
    if !admin.is_shared() {
        admin.deletions.over(&name);
        if let Some(id) = admin.control.id_of(&name) {
            admin.control.drop_tenant(id);
        }
    }
    let applied = admin.reconcile(Cause::Local(&keys)).await;
    applied.and(admin.reconcile(Cause::TenantDeleted(&name)).await)
}

impl Admin {
    /// Clears this node's in-memory data about a deleted tenant, so that a new tenant with its name starts empty. Call
    /// it after removing the tenant's users, or a failed login could be recorded for the tenant again.
    pub(crate) fn forget_tenant(&self, tenant: &str) {
        self.backlogs.forget(tenant);
        self.history.forget(tenant);
        self.traces.forget(tenant);
        self.drops.forget(tenant);
        self.past_alarms.forget(tenant);
        self.control.auth.bans.lift(|ban| ban.tenant.as_deref() == Some(tenant));
        self.control.auth.refused.forget(tenant);
    }
}
