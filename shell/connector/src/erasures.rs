//! Passes a tenant's erasures to its running connectors.

use mast_base::sync::lock;
use mast_core::erasure::Erasure;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// The erasures that one session has yet to apply.
#[derive(Default)]
struct Inbox {
    erasures: Mutex<Vec<Erasure>>,
    arrived: Notify,
}

/// The inboxes of all sessions, by tenant.
#[derive(Default)]
pub(super) struct Inboxes(Mutex<BTreeMap<Arc<str>, Vec<Arc<Inbox>>>>);

impl Inboxes {
    pub fn send(&self, tenant: &str, erasure: &Erasure) {
        for inbox in lock(&self.0).get(tenant).into_iter().flatten() {
            lock(&inbox.erasures).push(erasure.clone());
            inbox.arrived.notify_one();
        }
    }
}

/// Receives a tenant's erasures until it is dropped.
pub(super) struct Receiver {
    inboxes: Arc<Inboxes>,
    tenant: Arc<str>,
    inbox: Arc<Inbox>,
}

impl Receiver {
    pub fn new(inboxes: &Arc<Inboxes>, tenant: &str) -> Receiver {
        let inbox = Arc::<Inbox>::default();
        lock(&inboxes.0).entry(tenant.into()).or_default().push(Arc::clone(&inbox));
        Receiver { inboxes: Arc::clone(inboxes), tenant: tenant.into(), inbox }
    }

    pub fn take(&self) -> Vec<Erasure> {
        std::mem::take(&mut *lock(&self.inbox.erasures))
    }

    /// Returns once an erasure has been sent since the last call.
    pub async fn arrived(&self) {
        self.inbox.arrived.notified().await;
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let mut all = lock(&self.inboxes.0);
        let Some(inboxes) = all.get_mut(&self.tenant) else { return };
        inboxes.retain(|inbox| !Arc::ptr_eq(inbox, &self.inbox));
        if inboxes.is_empty() {
            all.remove(&self.tenant);
        }
    }
}
