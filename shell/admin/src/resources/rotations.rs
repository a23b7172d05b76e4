//! Password rotations: a user's previous password works until a deadline.

use crate::changes::reconcile::{Cause, Resource};
use crate::objects::rotations::RotationObject;
use crate::state::{Kind, State};
use crate::{Admin, Batch, SELF};
use mast_base::model::problem::Problem;
use mast_base::model::records::{UserObject, key};
use mast_base::ticks::until_tick;
use mast_core::time::Wall;
use mast_net::auth::hash::StoredHash;
use std::sync::Arc;
use std::time::Duration;

/// How often the rotations that have ended are removed from the store.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
const MAX_REMOVALS_PER_CHANGE: usize = Batch::MAX_WRITES;

impl RotationObject {
    pub fn is_active(&self, state: &State, now: u64) -> bool {
        let user = state.get::<UserObject>(&[&self.tenant, &self.user]);
        now < self.until
            && user
                .is_some_and(|user| user.value.hash == self.hash && user.value.created == self.user_created)
    }
}

impl Batch {
    /// Accompanies each change of a user, because a return to the rotation's hash would make the old password work again.
    pub(crate) fn delete_ended_rotation(&mut self, state: &State, name: Vec<String>) {
        let Some(stored) = RotationObject::table(state).get(&name) else { return };
        let key = key(&stored.value);
        if !stored.value.is_active(state, self.at) && self.entries.iter().all(|entry| entry.key != key) {
            self.delete_unaudited::<RotationObject>(name);
        }
    }
}

impl Admin {
    /// A user's rotation, unless it has ended.
    pub fn rotation_of(&self, tenant: &str, user: &str) -> Option<RotationObject> {
        let state = self.state();
        let rotation = &state.get::<RotationObject>(&[tenant, user])?.value;
        rotation.is_active(&state, self.now()).then(|| rotation.clone())
    }

    pub(crate) fn apply_rotation(&self, tenant: &str, user: &str) {
        let rotation = self.rotation_of(tenant, user).and_then(|rotation| {
            Some((
                StoredHash::parse(&rotation.previous_hash).ok()?,
                Wall(rotation.started),
                Wall(rotation.until),
            ))
        });
        self.control.auth.rotations().set(tenant, user, rotation);
    }
}

/// Applying a user applies its rotation too, which covers the startup.
impl Resource for RotationObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        for name in cause.changed::<Self>() {
            if let [tenant, user] = &name[..] {
                admin.apply_rotation(tenant, user);
                admin.control.auth.open_logins().check_user(tenant, user);
            }
        }
        Ok(())
    }
}

fn ended(admin: &Admin) -> Vec<Vec<String>> {
    let state = admin.state();
    let now = admin.now();
    let ended =
        RotationObject::table(&state).iter().filter(|(_, stored)| !stored.value.is_active(&state, now));
    ended.take(MAX_REMOVALS_PER_CHANGE).map(|(name, _)| name.clone()).collect()
}

/// Never returns.
pub(crate) async fn remove_ended(admin: Arc<Admin>) {
    loop {
        tokio::time::sleep(until_tick(SWEEP_INTERVAL)).await;
        if ended(&admin).is_empty() {
            continue;
        }
        let removed = admin.change(|admin| async move {
            let mut batch = admin.batch(SELF);
            ended(&admin).into_iter().for_each(|name| batch.delete_unaudited::<RotationObject>(name));
            batch.note("delete", "rotation/ended".to_owned(), None)?;
            admin.commit(batch).await
        });
        if let Err(problem) = removed.await {
            mast_base::warn!(
                problem = problem.message,
                "failed to remove ended password rotations; will retry"
            );
        }
    }
}
