//! Deletes a tenant: disconnects its clients and removes all its stored data. The tenant's record is marked `ending`
//! until nothing else is left, so the deletion resumes after a crash. [`cluster`] coordinates it between edges.

pub mod cluster;

use super::erasures;
use crate::changes::reconcile::Cause;
use crate::objects::listeners::ListenerObject;
use crate::{Admin, SELF};
use mast_base::model::problem::Problem;
use mast_base::model::records::TenantObject;
use mast_base::task;
use mast_core::ask::{Answer, Ask};
use mast_core::ids::{ShardIx, TenantId};
use mast_core::store::port::{Expect, Write};
use std::sync::Arc;
use std::time::Duration;

/// The pause after a step that made no progress, because a record was being written or the store was unavailable.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause before a failed step is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The most keys that one commit removes.
const KEYS_PER_COMMIT: usize = 1000;
/// The most admin records that one commit removes. A cluster's store accepts at most 1000 writes at once.
const RECORDS_PER_COMMIT: usize = 400;

/// Starts deleting a tenant in the background. Failures are retried until the deletion is complete or the process ends.
pub fn start(admin: &Arc<Admin>, name: String) {
    if admin.is_shared() {
        cluster::start(admin, name);
        return;
    }
    let admin = Arc::clone(admin);
    task::spawn(async move {
        while let Err(problem) = delete_tenant(&admin, &name).await {
            mast_base::warn!(tenant = name, problem = problem.what, "tenant deletion delayed");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        mast_base::info!(tenant = name, "tenant deleted");
    });
}

async fn delete_tenant(admin: &Arc<Admin>, name: &str) -> Result<(), Problem> {
    // Without an ID, the tenant has no sessions here, and only its stored records remain.
    if let Some(id) = admin.control.close_tenant(name) {
        if admin.control.is_unloaded(name) {
            super::unloaded_tenants::delete_retained(admin, id).await?;
        } else {
            end_sessions(admin, id).await?;
            admin
                .shard_rpc()
                .ask_all(&Ask::ForgetTenant { tenant: id })
                .await
                .map_err(|_| Problem::slow())?;
        }
        admin.control.end_log(name);
        while admin.control.log_of(id).1 > 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    remove_keys(admin, name).await?;
    erasures::finish_before_deletion(admin, name).await;
    remove_records(admin, name).await
}

/// Ends the tenant's sessions on every shard of this node.
async fn end_sessions(admin: &Arc<Admin>, id: TenantId) -> Result<(), Problem> {
    // Two passes, because a client on a later shard may have left a retained message on an earlier one.
    for shard in (0..admin.shard_rpc().shards()).chain(0..admin.shard_rpc().shards()) {
        end_sessions_on_shard(admin, ShardIx(shard), id).await?;
    }
    crate::statistics::usage::sample(admin).await
}

/// Whether the tenant's record is marked as being deleted.
fn is_being_deleted(admin: &Admin, name: &str) -> bool {
    admin.state().get::<TenantObject>(&[name]).is_some_and(|stored| stored.value.ending)
}

/// Removes the tenant's admin objects. Each batch is a change of its own, so that other tenants get their turn.
async fn remove_records(admin: &Arc<Admin>, name: &str) -> Result<(), Problem> {
    while !admin.on_behalf_of(Some(name)).change(|admin| remove_batch(admin, name.to_owned())).await? {}
    Ok(())
}

/// Removes some of the tenant's admin objects; its own record goes last. Returns true if none are left.
async fn remove_batch(admin: Arc<Admin>, name: String) -> Result<bool, Problem> {
    let mut batch = admin.batch(SELF);
    // Another node may already have finished the deletion, and the name may have been reused.
    if is_being_deleted(&admin, &name) {
        let listeners = {
            let state = admin.state();
            admin.catalog().names::<ListenerObject>(&state, &name, usize::MAX).concat()
        };
        for listener in listeners {
            admin.listeners().close(&listener).await;
        }
        let state = admin.state();
        if let Some(successor) = erasures::successor(&state, &name) {
            batch.put_unaudited(successor)?;
        }
        batch.delete_owned(&state, &admin.catalog(), &name, RECORDS_PER_COMMIT + 1);
        if batch.entries.len() <= RECORDS_PER_COMMIT
            && let Some(tenant) = state.get::<TenantObject>(&[&name])
        {
            batch.delete(&tenant.value);
        }
    }
    let keys: Vec<_> = batch.entries.iter().map(|entry| entry.key.clone()).collect();
    admin.store(batch).await?;
    if is_being_deleted(&admin, &name) {
        return admin.reconcile(Cause::Local(&keys)).await.map(|()| false);
    }
    if let Some(id) = admin.control.id_of(&name).filter(|_| !admin.is_shared()) {
        admin.control.drop_tenant(id);
    }
    let applied = admin.reconcile(Cause::Local(&keys)).await;
    applied.and(admin.reconcile(Cause::TenantDeleted(&name)).await).map(|()| true)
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

/// Repeats `Ask::EndTenant` on one shard until that shard holds nothing of the tenant.
async fn end_sessions_on_shard(admin: &Arc<Admin>, shard: ShardIx, tenant: TenantId) -> Result<(), Problem> {
    let mut before = u64::MAX;
    loop {
        let answer = admin.shard_rpc().ask(shard, Ask::EndTenant { tenant }).await;
        match answer.map_err(|_| Problem::slow())?.0 {
            Answer::Left { count: 0 } => return Ok(()),
            Answer::Left { count } => {
                if count >= before {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                before = count;
            }
            Answer::Failed(result) => return Err(Problem::not_stored(&result)),
            Answer::Done
            | Answer::Missing
            | Answer::Connections(_)
            | Answer::Nodes { .. }
            | Answer::Busy
            | Answer::Sessions { .. }
            | Answer::Session(_)
            | Answer::Subscriptions { .. }
            | Answer::Retained { .. }
            | Answer::Usage(_)
            | Answer::Limits(_)
            | Answer::Denials(_)
            | Answer::Inspected(_)
            | Answer::Drops(_)
            | Answer::DropSums(_) => return Err(Problem::slow()),
        }
    }
}

/// Removes the keys that remain after the sessions have ended: watermarks, groups and leftovers of failed deletes.
async fn remove_keys(admin: &Arc<Admin>, name: &str) -> Result<(), Problem> {
    loop {
        let keys = admin.control.keys_of(name).await?;
        if keys.is_empty() {
            return Ok(());
        }
        for keys in keys.chunks(KEYS_PER_COMMIT) {
            let writes = keys.iter().map(|key| Write::Delete { key: key.clone(), expect: Expect::Any });
            admin.commit_raw(writes.collect()).await?;
        }
    }
}
