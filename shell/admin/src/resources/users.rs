//! Applies stored users to authentication.

use crate::Admin;
use crate::changes::reconcile::{Cause, Resource};
use crate::objects::users::login_of;
use mast_base::model::problem::Problem;
use mast_base::model::records::UserObject;
use mast_base::task;
use mast_core::identity::Enrolled;
use std::sync::Arc;

/// Up to this many users are applied without a blocking thread.
const MAX_INLINE_USERS: usize = 16;

impl Resource for UserObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        // First, so that no client is taken for anonymous once the last user is gone.
        admin.control.auth.add_user_history(admin.user_history());
        let names = match cause == Cause::Startup {
            true => admin.state().users.keys().cloned().collect(),
            false => cause.changed::<UserObject>(),
        };
        apply_users(admin, names).await?;
        let changed = cause.changed::<UserObject>();
        let followed = crate::node::lockout::follow_users(admin, changed.clone()).await;
        // Last, because the end of a clean session would publish a delayed will that has yet to be discarded.
        check_logins(admin, &changed);
        followed.map_err(|_| Problem::slow())
    }
}

/// Has the open connections of `users` checked again. Each is a tenant and a user name.
pub(super) fn check_logins(admin: &Admin, users: &[Vec<String>]) {
    for key in users {
        if let [tenant, name] = &key[..] {
            admin.control.auth.open_logins().check_user(tenant, name);
        }
    }
}

/// Each of `names` is a tenant and a user, which need not exist.
pub(super) async fn apply_users(admin: &Arc<Admin>, names: Vec<Vec<String>>) -> Result<(), Problem> {
    if names.len() <= MAX_INLINE_USERS {
        admin.apply_named_users(names);
        return Ok(());
    }
    let admin = Arc::clone(admin);
    task::spawn_blocking(move || admin.apply_named_users(names)).await.map_err(|_| Problem::slow())
}

impl Admin {
    fn apply_named_users(&self, names: Vec<Vec<String>>) {
        for key in names {
            let [tenant, name] = &key[..] else { continue };
            let (user, holder, enrolled) = {
                let state = self.state();
                // A disabled user keeps its name, or enabling it would lock out the next holder.
                let holder = self.catalog().holder(name).map(str::to_owned);
                let enrolled = state.enrolled_as(tenant, name);
                (state.users.get(&key).and_then(|stored| login_of(&stored.value, enrolled)), holder, enrolled)
            };
            let pattern = self.state().users.get(&key).and_then(|stored| stored.value.client_id.clone());
            // A name that a device has chosen must not take a client ID from another client.
            let is_self_named = enrolled == Some(Enrolled::SelfNamed);
            let pattern = pattern.filter(|pattern| !(is_self_named && pattern.contains("%u")));
            self.control.auth.bound_ids.set(tenant, name, pattern.as_deref());
            // First, so that the previous password works without a gap.
            self.apply_rotation(tenant, name);
            self.control.auth.set_stored_user(tenant, name, user, holder.as_deref());
        }
    }
}
