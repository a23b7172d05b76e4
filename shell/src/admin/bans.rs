//! Bans created through the API. They are stored until they expire.

use super::Admin;
use super::SELF;
use super::eviction::evict;
use super::problem::Problem;
use super::reconcile::{Cause, Resource};
use super::records::Object;
use crate::auth::BanSource;
use crate::config::bans::{Ban, Banned};
use mast_core::time::Wall;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

// Released path.
pub use remove_expired as let_ended_go;

/// How often expired bans are removed. They stop applying as soon as they expire.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failure to remove expired bans.
const RETRY_PAUSE: Duration = Duration::from_secs(60);
/// The most bans that one change removes.
const MAX_REMOVALS_PER_CHANGE: usize = 1000;

/// A stored ban. Exactly one of `client_id`, `user` and `address` is set.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BanObject {
    pub id: String,
    /// `None`: all tenants.
    pub tenant: Option<String>,
    /// A client ID pattern, in which `*` matches any text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// An address or a network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The expiry time, in milliseconds since the epoch. `None` for a permanent ban.
    pub until: Option<u64>,
    #[serde(default)]
    pub reason: String,
}

impl Object for BanObject {
    const KIND: &'static str = "ban";

    fn name(&self) -> Vec<String> {
        vec![self.id.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }
}

impl BanObject {
    /// Converts the record to the form that authentication checks.
    ///
    /// # Errors
    /// Not exactly one of `client_id`, `user` and `address` is set, or the address is invalid.
    pub fn ban(&self) -> Result<Ban, Problem> {
        let who = Banned::named(self.client_id.as_deref(), self.user.as_deref(), self.address.as_deref());
        Ok(Ban {
            id: self.id.clone(),
            tenant: self.tenant.clone(),
            who: who.map_err(|(field, what)| {
                Problem::invalid(format!("{field}: {what}"), "correct it").at(field)
            })?,
            until: self.until.map(Wall),
            reason: self.reason.clone(),
        })
    }
}

impl Resource for BanObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        if cause.changes_state() {
            admin.apply_bans();
        }
        // A local request disconnects the clients itself, because its response reports how many.
        if matches!(cause, Cause::Remote(_) | Cause::Reload) {
            let count = evict(admin, &admin.control.auth.bans, None).await.map_err(|_| Problem::slow())?;
            if count > 0 {
                tracing::info!(count, "banned clients were disconnected");
            }
        }
        Ok(())
    }
}

impl Admin {
    /// Applies the stored bans.
    pub fn apply_bans(&self) {
        let mut bans = Vec::new();
        for stored in self.state().bans.values() {
            match stored.value.ban() {
                Ok(ban) => bans.push(ban),
                // Not expected: the ban was validated before it was stored.
                Err(problem) => {
                    tracing::error!(ban = stored.value.id, "failed to apply ban: {}", problem.what)
                }
            }
        }
        self.control.auth.bans.replace(BanSource::Administration, bans);
    }
}

/// Periodically removes expired bans from the store. Never returns.
pub async fn remove_expired(admin: Arc<Admin>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        if expired(&admin).is_empty() {
            continue;
        }
        let removed = admin.change(|admin| async move {
            let mut batch = admin.batch(SELF);
            expired(&admin).iter().for_each(|ban| batch.delete(ban));
            admin.commit(batch).await
        });
        if let Err(problem) = removed.await {
            tracing::warn!(problem = problem.what, "failed to remove expired bans from the store");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

fn expired(admin: &Admin) -> Vec<BanObject> {
    let now = admin.now();
    let state = admin.state();
    let all = state.bans.values().map(|stored| &stored.value);
    all.filter(|ban| ban.until.is_some_and(|until| until <= now))
        .take(MAX_REMOVALS_PER_CHANGE)
        .cloned()
        .collect()
}
