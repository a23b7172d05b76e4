//! Keeps a login without a `tenant:` prefix from passing to another tenant when its user is removed.
//!
//! A user whose bare name is taken is marked with [`UserObject::needs_prefix`], and never gets that name. A new user is marked in
//! its own commit. This module marks those of earlier releases, and those whose names a password file has got since.

use crate::{Admin, SELF};
use mast_base::model::problem::Problem;
use mast_base::model::records::UserObject;
use mast_base::task;
use mast_config::Config;
use mast_net::auth::Logins;
use std::sync::Arc;
use std::time::Duration;

const USERS_PER_CHANGE: usize = 100;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// After that many, the next start or reload tries again.
const MAX_RETRIES: usize = 300;

/// The logins that take precedence over a stored user's bare name.
pub(super) struct OtherLogins {
    config: Arc<Config>,
    logins: Arc<Logins>,
}

impl OtherLogins {
    pub fn of(admin: &Admin) -> OtherLogins {
        OtherLogins { config: admin.control.config(), logins: admin.control.auth.verifier().logins() }
    }

    /// Whether `name` stands for a user outside `tenant`: one in a password file, or one with that tenant's prefix.
    pub fn include(&self, tenant: &str, name: &str) -> bool {
        let prefix = if name.contains(':') { self.logins.resolve(None, name).0 } else { None };
        prefix.is_some_and(|prefix| prefix != tenant)
            || self.logins.is_in_other_file(tenant, name, self.config.default_tenant.as_deref())
    }
}

/// The tenant and name of each unmarked user whose bare name is taken.
fn find_unmarked(admin: &Admin) -> Vec<[String; 2]> {
    let others = OtherLogins::of(admin);
    let catalog = admin.catalog();
    let mut found = Vec::new();
    let mut previous = None;
    for (name, tenant) in catalog.bare_names() {
        if previous.replace(name) == Some(name) || others.include(tenant, name) {
            found.push([tenant.to_owned(), name.to_owned()]);
        }
    }
    found
}

async fn mark(admin: Arc<Admin>, names: Vec<[String; 2]>) -> Result<(), Problem> {
    let mut batch = admin.batch(SELF);
    for [tenant, name] in &names {
        let state = admin.state();
        if let Some(stored) = state.get::<UserObject>(&[tenant, name])
            && !stored.value.needs_prefix
            && !state.is_being_deleted(tenant)
        {
            batch.put_assured(UserObject { needs_prefix: true, ..stored.value.clone() })?;
        }
    }
    let count = batch.entries.len();
    if count > 0 {
        batch.note("update", format!("user/({count} users that log in as tenant:user)"), None)?;
        admin.commit(batch).await?;
    }
    Ok(())
}

async fn mark_all(admin: &Arc<Admin>) -> Result<(), Problem> {
    let own = Arc::clone(admin);
    let found = task::spawn_blocking(move || find_unmarked(&own)).await.map_err(|_| Problem::slow())?;
    for names in found.chunks(USERS_PER_CHANGE) {
        let names = names.to_vec();
        admin.change(move |admin| mark(admin, names)).await?;
    }
    Ok(())
}

/// Marks the users whose bare names are taken. After a failure, it continues in the background.
pub(super) async fn mark_taken(admin: &Arc<Admin>) {
    let Err(problem) = mark_all(admin).await else { return };
    mast_base::warn!(
        problem = problem.message,
        "failed to record which users log in as tenant:user; will retry"
    );
    let admin = Arc::clone(admin);
    task::spawn(async move {
        for _ in 0..MAX_RETRIES {
            tokio::time::sleep(RETRY_INTERVAL).await;
            if mark_all(&admin).await.is_ok() {
                return;
            }
        }
    });
}
