//! Follows the admin changes of other nodes in a cluster. The store announces every record to all nodes in the same
//! order, so all have the same objects. Each node applies them itself.
//!
//! A node validates a change against the state that it knows. The change's audit record takes the next number, and is
//! written only if that number is unused. If another node used it first, none of the change is stored.

use super::Admin;
use super::ending::{self, cluster::end_late};
use super::problem::Problem;
use super::reconcile::Cause;
use super::records::{TenantObject, tenant_of};
use mast_core::ids::TenantId;
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{Committed, CommittedRecord};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The pause before a change that could not be applied is retried.
const PAUSE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Admin records that the store has announced, and that this node has yet to process.
#[derive(Debug, Default)]
pub struct Told {
    /// Records that are not in the in-memory state yet.
    records: Mutex<Vec<CommittedRecord>>,
    some: Notify,
    /// The highest sequence that was added to `records`.
    received: AtomicU64,
    /// Records up to this sequence are in the in-memory state, and their new tenants are served.
    taken: watch::Sender<u64>,
    /// Keys that other nodes changed and this node has yet to apply, each with the sequence of its last change.
    changed: Mutex<BTreeMap<Key, u64>>,
    to_apply: Notify,
    /// Deleted tenants whose names are already free, but of which the shards may still hold data.
    late: Mutex<Vec<TenantId>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Told {
    /// Queues the admin records of a commit.
    pub fn tell(&self, committed: &Committed) {
        let mut new = committed.records.iter().filter(|r| r.key.space() == Some(Space::Admin)).peekable();
        if new.peek().is_some() {
            let mut records = lock(&self.records);
            records.extend(new.cloned());
            self.received.fetch_max(records.last().map_or(0, |record| record.seq.0), Ordering::Relaxed);
            self.some.notify_one();
        }
    }
}

impl Told {
    /// Requeues keys that could not be applied, unless they have changed again.
    fn put_back(&self, changed: BTreeMap<Key, u64>) {
        let mut all = lock(&self.changed);
        for (key, seq) in changed {
            all.entry(key).or_insert(seq);
        }
    }
}

impl Admin {
    /// Waits until every change up to `seq` is active on this node.
    pub(super) async fn applied(&self, seq: u64) -> Result<(), Problem> {
        self.told.taken.subscribe().wait_for(|taken| *taken >= seq).await.map_err(|_| Problem::slow())?;
        loop {
            // `apply_changes` holds the lock from taking the keys until they are applied or requeued.
            let changing = self.changing.lock().await;
            let is_applied = lock(&self.told.changed).is_empty();
            drop(changing);
            if is_applied {
                return self.settle().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Updates the in-memory state with the announced records. `own` holds the sequences of a change by this node; its
    /// caller applies that change, so it is not queued for `apply_changes`.
    pub(super) fn take_in(&self, own: Option<RangeInclusive<u64>>) {
        // The lock is held to the end, so that records are processed in order.
        let mut records = lock(&self.told.records);
        let mut state = self.state_mut();
        let mut changed = lock(&self.told.changed);
        for record in records.drain(..) {
            if let Err(error) = state.follow(&record) {
                tracing::error!(error, "failed to apply a change from another node");
            } else {
                if let (None, Some(tenant)) = (&record.value, tenant_of(&record.key)) {
                    let late = self.control.free_name(&tenant);
                    if !self.endings.over(&tenant) {
                        lock(&self.told.late).extend(late);
                    }
                }
                changed.insert(record.key, record.seq.0);
            }
        }
        // Some of this node's own records may have been processed, and queued, before its commit completed.
        changed.retain(|_, seq| own.as_ref().is_none_or(|own| !own.contains(seq)));
        if !changed.is_empty() {
            self.told.to_apply.notify_one();
        }
    }
}

/// Processes announced records as they arrive. Never returns.
///
/// New tenants are registered here, without the change lock: the store's feed waits for a tenant before it delivers
/// that tenant's messages, and the holder of the lock may be waiting for the store.
pub async fn take_all(admin: Arc<Admin>) {
    loop {
        admin.told.some.notified().await;
        let received = admin.told.received.load(Ordering::Relaxed);
        admin.take_in(None);
        for id in std::mem::take(&mut *lock(&admin.told.late)) {
            tokio::spawn(end_late(Arc::clone(&admin), id));
        }
        let known: BTreeSet<String> = admin.control.tenant_names().into_iter().collect();
        let (ending, new): (Vec<TenantObject>, Vec<TenantObject>) = {
            let state = admin.state();
            let tenants = state.tenants.values().map(|kept| &kept.value);
            let tenants = tenants.filter(|tenant| tenant.ending || !known.contains(&tenant.name));
            tenants.cloned().partition(|tenant| tenant.ending)
        };
        ending.into_iter().for_each(|tenant| ending::start(&admin, tenant.name));
        if !new.is_empty() {
            let names: Vec<&str> = new.iter().map(|tenant| tenant.name.as_str()).collect();
            admin.control.open_tenants(&names);
        }
        admin.told.taken.send_replace(received);
    }
}

/// Applies other nodes' changes under the change lock, and retries after a failure. Never returns.
pub async fn apply_all(admin: Arc<Admin>) {
    loop {
        admin.told.to_apply.notified().await;
        let _alone = admin.changing.lock().await;
        let changed = std::mem::take(&mut *lock(&admin.told.changed));
        if changed.is_empty() {
            continue;
        }
        let keys: Vec<Key> = changed.keys().cloned().collect();
        if let Err(problem) = admin.reconcile(Cause::Remote(&keys)).await {
            tracing::warn!(problem = problem.what, "failed to apply a change from another node; will retry");
            admin.told.put_back(changed);
            tokio::time::sleep(PAUSE).await;
            admin.told.to_apply.notify_one();
        }
    }
}
