//! Ends console logins for good, so that putting back a role, a password or a token does not revive them.
//!
//! A login whose credential is gone is marked in memory at once, and deleted as soon as the store accepts that.

use super::identity::Principal;
use crate::changes::reconcile::{Cause, Resource};
use crate::{Admin, SELF};
use mast_base::model::operators::{LoginObject, LoginSource, OperatorObject};
use mast_base::model::problem::Problem;
use mast_base::model::records::TokenObject;
use mast_base::sync::lock;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

const MAX_DELETIONS_PER_CHANGE: usize = 200;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The logins that have ended but are still stored.
#[derive(Default)]
pub(crate) struct EndedLogins {
    digests: Mutex<BTreeSet<String>>,
    added: Notify,
}

impl EndedLogins {
    pub fn contains(&self, digest: &str) -> bool {
        lock(&self.digests).contains(digest)
    }
}

/// Marks those of the selected logins whose credential is no longer valid.
pub(crate) fn mark(admin: &Admin, is_selected: impl Fn(&LoginObject) -> bool) {
    let state = admin.state();
    for login in state.logins.values().map(|stored| &stored.value) {
        if is_selected(login) && Principal::of(admin, &state, &login.source, "").is_none() {
            lock(&admin.ended_logins.digests).insert(login.digest.clone());
            admin.ended_logins.added.notify_one();
        }
    }
}

/// Marks the logins that the configuration no longer grants. Call it before the configuration can change again.
pub fn apply_configuration(admin: &Admin) {
    mark(admin, |login| matches!(login.source, LoginSource::Oidc { .. }));
}

/// Deletes the marked logins. After a failure they stay marked.
async fn delete_marked(admin: &Arc<Admin>) -> Result<(), Problem> {
    let marked = Vec::from_iter(lock(&admin.ended_logins.digests).iter().cloned());
    for digests in marked.chunks(MAX_DELETIONS_PER_CHANGE).map(<[String]>::to_vec) {
        let deleted = admin.change(|admin| async move {
            let mut batch = admin.batch(SELF);
            for digest in &digests {
                if admin.state().get::<LoginObject>(&[digest]).is_some() {
                    batch.delete_unaudited::<LoginObject>(vec![digest.clone()]);
                }
            }
            admin.commit(batch).await?;
            for digest in &digests {
                lock(&admin.ended_logins.digests).remove(digest);
            }
            Ok(())
        });
        deleted.await?;
    }
    Ok(())
}

/// Never returns.
pub(crate) async fn keep_deleting(admin: Arc<Admin>) {
    loop {
        admin.ended_logins.added.notified().await;
        while let Err(problem) = delete_marked(&admin).await {
            mast_base::warn!(problem = problem.message, "failed to delete ended console logins; will retry");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

impl Resource for LoginObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        if cause == Cause::Startup {
            apply_configuration(admin);
        }
        if matches!(cause, Cause::Ready | Cause::Reload) {
            // A failure must not stop the node or the reload. `keep_deleting` reports it and retries.
            delete_marked(admin).await.unwrap_or_default();
        }
        Ok(())
    }
}

impl Resource for TokenObject {
    async fn reconcile(admin: &Arc<Admin>, _: Cause<'_>) -> Result<(), Problem> {
        mark(admin, |login| matches!(login.source, LoginSource::Token { .. }));
        Ok(())
    }
}

impl Resource for OperatorObject {
    async fn reconcile(admin: &Arc<Admin>, _: Cause<'_>) -> Result<(), Problem> {
        mark(admin, |login| matches!(login.source, LoginSource::Password { .. }));
        Ok(())
    }
}
