//! Bans created through the API. They are stored until they expire.

use crate::Admin;
use crate::SELF;
use crate::changes::reconcile::{Cause, Resource};
use crate::node::eviction::evict;
use crate::objects::bans::{BanObject, SUSPENSION_PREFIX};
use mast_base::model::problem::Problem;
use mast_base::ticks::until_tick;
use mast_config::bans::Ban;
use mast_core::time::Wall;
use mast_net::auth::{BanSource, Bans};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How often expired bans are removed. They stop applying as soon as they expire.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failure to remove expired bans.
const RETRY_PAUSE: Duration = Duration::from_secs(60);
/// The most bans that one change removes.
const MAX_REMOVALS_PER_CHANGE: usize = 1000;

impl Resource for BanObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        if cause == Cause::Startup {
            admin.apply_bans();
        }
        pause_retention(admin, cause);
        let mut new = BTreeMap::<Option<String>, Vec<Ban>>::new();
        for id in cause.changed::<BanObject>().concat() {
            let ban = admin.state().get::<BanObject>(&[&id]).and_then(|stored| stored.value.applicable());
            // A local request disconnects the clients itself, because its response reports how many.
            if let (Some(ban), Cause::Remote(_)) = (&ban, cause) {
                new.entry(ban.tenant.clone()).or_default().push(ban.clone());
            }
            admin.control.auth.bans.set_stored(&id, ban);
        }
        let mut count = 0;
        for (tenant, list) in new {
            let bans = Bans::default();
            bans.replace(BanSource::Administration, list.clone());
            count += evict(admin, &bans, tenant.as_deref()).await.map_err(|_| Problem::slow())?;
            crate::node::lockout::follow_bans(admin, &list).await.map_err(|_| Problem::slow())?;
        }
        if cause == Cause::Reload {
            count += evict(admin, &admin.control.auth.bans, None).await.map_err(|_| Problem::slow())?;
        }
        if matches!(cause, Cause::Ready | Cause::Reload) {
            follow_configured_bans(admin).await;
        }
        if count > 0 {
            mast_base::info!(count, "banned clients were disconnected");
        }
        Ok(())
    }
}

/// A failure must not stop the node or the reload, because the bans already apply.
pub(crate) async fn follow_configured_bans(admin: &Admin) {
    let all = admin.control.auth.bans.list_of(None, Wall(admin.now()));
    let mut bans = Vec::new();
    for (source, ban) in all {
        if source == BanSource::Configuration {
            bans.push(Arc::unwrap_or_clone(ban));
        }
    }
    if crate::node::lockout::follow_bans(admin, &bans).await.is_err() {
        mast_base::warn!("failed to drop the delayed wills of banned clients; reload to try again");
    }
}

/// Gives the store the suspended tenants, if those may have changed.
fn pause_retention(admin: &Admin, cause: Cause<'_>) {
    let store = admin.control.store();
    let may_have_changed = match cause {
        Cause::Startup => true,
        Cause::TenantDeleted(tenant) => {
            store.forget_suspensions(tenant);
            admin.suspension_of(tenant).is_some()
        }
        Cause::Local(_) | Cause::Remote(_) => {
            cause.changed::<BanObject>().concat().iter().any(|id| id.starts_with(SUSPENSION_PREFIX))
        }
        Cause::Ready | Cause::Reload => false,
    };
    if may_have_changed {
        store.set_suspended(&suspended_tenants(admin));
    }
}

fn suspended_tenants(admin: &Admin) -> BTreeSet<String> {
    let state = admin.state();
    let names = state.bans.values().filter_map(|stored| stored.value.id.strip_prefix(SUSPENSION_PREFIX));
    names.map(str::to_owned).collect()
}

impl Admin {
    /// The ban that suspends a tenant.
    pub fn suspension_of(&self, tenant: &str) -> Option<BanObject> {
        self.state()
            .get::<BanObject>(&[&format!("{SUSPENSION_PREFIX}{tenant}")])
            .map(|stored| stored.value.clone())
    }

    /// Applies all stored bans.
    pub fn apply_bans(&self) {
        self.control
            .auth
            .bans
            .replace_stored(self.state().bans.values().filter_map(|stored| stored.value.applicable()));
    }
}

/// Periodically removes expired bans from the store. Never returns.
pub async fn remove_expired(admin: Arc<Admin>) {
    loop {
        tokio::time::sleep(until_tick(SWEEP_INTERVAL)).await;
        if expired(&admin).is_empty() {
            continue;
        }
        let removed = admin.change(|admin| async move {
            let mut batch = admin.batch(SELF);
            expired(&admin).iter().for_each(|ban| batch.delete(ban));
            admin.commit(batch).await
        });
        if let Err(problem) = removed.await {
            mast_base::warn!(problem = problem.message, "failed to remove expired bans from the store");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

fn expired(admin: &Admin) -> Vec<BanObject> {
    let ids = admin.control.auth.bans.expired(Wall(admin.now()), MAX_REMOVALS_PER_CHANGE);
    let state = admin.state();
    ids.iter().filter_map(|id| Some(state.get::<BanObject>(&[id])?.value.clone())).collect()
}
