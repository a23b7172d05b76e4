//! Stored listeners that this node failed to open, for example because a file is missing or the port is taken.

use crate::Admin;
use crate::objects::listeners::ListenerObject;
use mast_base::sync::lock;
use mast_base::ticks::until_tick;
use std::collections::BTreeMap;
use std::sync::{Mutex, Weak};
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The cause of the last failure, by listener name.
#[derive(Default)]
pub(crate) struct ClosedListeners(Mutex<BTreeMap<String, String>>);

impl ClosedListeners {
    /// Returns false if the listener had already failed for this cause.
    pub fn insert(&self, name: &str, cause: &str) -> bool {
        lock(&self.0).insert(name.to_owned(), cause.to_owned()).is_none_or(|former| former != cause)
    }

    pub fn remove(&self, name: &str) {
        lock(&self.0).remove(name);
    }

    pub fn clear(&self) {
        lock(&self.0).clear();
    }

    pub fn causes(&self) -> BTreeMap<String, String> {
        lock(&self.0).clone()
    }
}

/// Tries to open the closed listeners until the broker stops.
pub(crate) async fn retry(admin: Weak<Admin>) {
    loop {
        tokio::time::sleep(until_tick(RETRY_INTERVAL)).await;
        let Some(admin) = admin.upgrade() else { return };
        if admin.listeners().closed.causes().is_empty() {
            continue;
        }
        // This runs under the change lock, so that it cannot reopen a listener that a request is deleting.
        let attempt = admin.change(|admin| async move {
            for name in admin.listeners().closed.causes().into_keys() {
                let stored = admin.state().get::<ListenerObject>(&[&name]).map(|stored| stored.value.clone());
                match stored {
                    Some(listener) => admin.open_stored_listener(&listener),
                    None => admin.listeners().closed.remove(&name),
                }
            }
            Ok(())
        });
        if let Err(problem) = attempt.await {
            mast_base::debug!(problem = problem.message, "failed to retry the closed listeners");
        }
    }
}
