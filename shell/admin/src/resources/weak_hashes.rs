//! Replaces the weak hashes of stored users after their logins, if `auth.replace_weak_hashes` is set.
//!
//! A login never waits for this. If the queue is full or a step fails, the user's next login tries again.

use crate::{Admin, SELF};
use mast_base::model::problem::Problem;
use mast_base::model::records::UserObject;
use mast_base::sync::lock;
use mast_base::task;
use mast_net::auth::hash::{HashCost, StoredHash};
use mast_net::auth::verifier::WeakLogin;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use zeroize::Zeroizing;

/// Divided among the waiting tenants. Earlier ones keep what they have queued, so the total stays below ten times this.
const QUEUE_PLACES: usize = 4096;
/// The longest password that the API accepts.
const MAX_PASSWORD_BYTES: usize = 1024;
/// The users of one tenant's turn. They share a commit and an audit record.
const BATCH_USERS: usize = 64;
/// Lets logins accumulate before each round of turns.
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// A password that has matched a weak hash.
struct Verified {
    password: Zeroizing<Vec<u8>>,
    weak_hash: String,
}

struct Replacement {
    user: String,
    weak_hash: String,
    strong_hash: String,
}

#[derive(Default)]
struct Queue {
    /// By tenant and user.
    waiting: Mutex<BTreeMap<String, BTreeMap<String, Verified>>>,
    has_work: Notify,
}

impl Queue {
    fn push(&self, login: &WeakLogin<'_>) {
        if login.password.len() > MAX_PASSWORD_BYTES {
            return;
        }
        let mut waiting = lock(&self.waiting);
        let share = QUEUE_PLACES / waiting.len().max(1);
        let users = waiting.entry(login.tenant.to_owned()).or_default();
        if users.len() < share {
            let password = Zeroizing::new(login.password.to_vec());
            users.insert(login.user.to_owned(), Verified { password, weak_hash: login.hash.to_string() });
            self.has_work.notify_one();
        }
    }

    /// Takes one batch of each tenant.
    fn take_round(&self) -> BTreeMap<String, BTreeMap<String, Verified>> {
        let mut waiting = lock(&self.waiting);
        let mut round = BTreeMap::new();
        waiting.retain(|tenant, users| {
            round
                .insert(tenant.clone(), std::iter::from_fn(|| users.pop_first()).take(BATCH_USERS).collect());
            !users.is_empty()
        });
        if !waiting.is_empty() {
            self.has_work.notify_one();
        }
        round
    }
}

fn is_enabled(admin: &Admin) -> bool {
    admin.control.config().auth.replace_weak_hashes
}

pub(crate) fn start(admin: &Arc<Admin>) {
    let queue = Arc::new(Queue::default());
    task::spawn(run(Arc::downgrade(admin), Arc::clone(&queue)));
    let handle = Arc::downgrade(admin);
    admin.control.auth.verifier().observe_weak_logins(move |login| {
        if handle.upgrade().is_some_and(|admin| is_enabled(&admin)) {
            queue.push(login);
        }
    });
}

async fn run(handle: Weak<Admin>, queue: Arc<Queue>) {
    loop {
        queue.has_work.notified().await;
        tokio::time::sleep(ROUND_PAUSE).await;
        let Some(admin) = handle.upgrade() else { return };
        for (tenant, users) in queue.take_round() {
            if let Err(problem) = replace(&admin, &tenant, users).await {
                mast_base::warn!(
                    tenant,
                    problem = problem.message,
                    "failed to replace weak password hashes; will retry at the next login"
                );
            }
        }
    }
}

/// The user, if it still has this hash. A user with a rotation is left alone, because a new hash would end the rotation.
fn replaceable(admin: &Admin, tenant: &str, name: &str, weak_hash: &str) -> Option<UserObject> {
    let user = admin.state().get::<UserObject>(&[tenant, name])?.value.clone();
    (user.hash == weak_hash && admin.rotation_of(tenant, name).is_none()).then_some(user)
}

async fn replace(admin: &Arc<Admin>, tenant: &str, users: BTreeMap<String, Verified>) -> Result<(), Problem> {
    let mut replacements = Vec::new();
    for (user, Verified { password, weak_hash }) in users {
        if is_enabled(admin) && replaceable(admin, tenant, &user, &weak_hash).is_some() {
            let created =
                admin.hash(Some(tenant), HashCost::NEW, move || StoredHash::create(&password)).await?;
            let strong_hash = created.map_err(|_| Problem::no_random())?.to_string();
            replacements.push(Replacement { user, weak_hash, strong_hash });
        }
    }
    if replacements.is_empty() {
        return Ok(());
    }
    admin.on_behalf_of(Some(tenant)).change(|admin| store(admin, tenant.to_owned(), replacements)).await
}

async fn store(admin: Arc<Admin>, tenant: String, replacements: Vec<Replacement>) -> Result<(), Problem> {
    let mut batch = admin.batch(SELF);
    let mut count = 0_usize;
    for Replacement { user, weak_hash, strong_hash } in replacements {
        if let Some(user) = replaceable(&admin, &tenant, &user, &weak_hash) {
            batch.put_unaudited(UserObject { hash: strong_hash, ..user })?;
            count += 1;
        }
    }
    if count > 0 {
        // In a cluster, the audit record is also what detects a concurrent change.
        batch.note("rehash", format!("user/{tenant}/({count} users)"), Some(&tenant))?;
        admin.commit(batch).await?;
    }
    Ok(())
}
