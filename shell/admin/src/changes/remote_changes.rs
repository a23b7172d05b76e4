//! Follows the admin changes of other nodes in a cluster. The store announces every record to all nodes in the same
//! order, so all have the same objects. Each node applies them itself.
//!
//! A node validates a change against the state that it knows. The change's audit record takes the next number, and is
//! written only if that number is unused. If another node used it first, none of the change is stored.

use super::reconcile::Cause;
use crate::Admin;
use crate::objects::restores::RestoreObject;
use mast_base::model::problem::Problem;
use mast_base::model::records::{Object, kind_of, parts_of, tenant_of};
use mast_base::sync::lock;
use mast_core::ids::TenantId;
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{Committed, CommittedRecord};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The pause before a change that could not be applied is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A node that cannot catch up within this time tries its change anyway.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Admin records that the store has announced, and that this node has yet to process.
#[derive(Debug, Default)]
pub struct PendingChanges {
    /// Records that are not in the in-memory state yet.
    records: Mutex<Vec<CommittedRecord>>,
    pub(crate) has_records: Notify,
    /// The highest sequence that was added to `records`.
    pub(crate) received: AtomicU64,
    /// Records up to this sequence are in the in-memory state, and their new tenants are served.
    pub(crate) processed: watch::Sender<u64>,
    /// Keys that other nodes changed and this node has yet to apply, each with the sequence of its last change.
    changed: Mutex<BTreeMap<Key, u64>>,
    has_changes: Notify,
    /// Tenants whose records have changed, or that are being deleted.
    pub(crate) tenants: Mutex<BTreeSet<String>>,
    /// Deleted tenants whose names are already free, but of which the shards may still hold data.
    pub(crate) unfinished_deletions: Mutex<Vec<TenantId>>,
    /// The names of deleted tenants whose statistics and traces this node may still have.
    pub(crate) freed_names: Mutex<BTreeSet<String>>,
}

impl PendingChanges {
    /// Queues the admin records of a commit.
    pub fn notify(&self, committed: &Committed) {
        let mut new = committed.records.iter().filter(|r| r.key.space() == Some(Space::Admin)).peekable();
        if new.peek().is_some() {
            let mut records = lock(&self.records);
            records.extend(new.cloned());
            let highest = records.iter().map(|record| record.seq.0).max().unwrap_or(0);
            self.received.fetch_max(highest, Ordering::Relaxed);
            self.has_records.notify_one();
        }
    }
}

impl PendingChanges {
    /// Requeues keys that could not be applied, unless they have changed again.
    fn requeue(&self, changed: BTreeMap<Key, u64>) {
        let mut all = lock(&self.changed);
        for (key, seq) in changed {
            all.entry(key).or_insert(seq);
        }
    }
}

impl Admin {
    /// Reads what other nodes have stored so far. An action such as a disconnect takes an audit number without waiting for
    /// this node, so the operator's next change would otherwise conflict with it.
    pub(crate) async fn catch_up(&self) {
        let Some(store) = self.control.shared_store() else { return };
        if store.log().other_edges().is_empty() {
            return;
        }
        if tokio::time::timeout(CATCH_UP_TIMEOUT, store.barrier()).await.is_ok() {
            self.process_announced(None);
        }
    }

    /// The sequence of the latest admin record that this node has received.
    pub(crate) fn latest_announced(&self) -> u64 {
        self.pending.received.load(Ordering::Relaxed)
    }

    /// Waits until every change up to `seq` is active on this node.
    pub(crate) async fn applied(&self, seq: u64) -> Result<(), Problem> {
        self.pending
            .processed
            .subscribe()
            .wait_for(|processed| *processed >= seq)
            .await
            .map_err(|_| Problem::slow())?;
        loop {
            // `apply_changes` holds the lock from taking the keys until they are applied or requeued.
            let change_lock = self.lock_changes().await;
            let is_applied = lock(&self.pending.changed).is_empty();
            drop(change_lock);
            if is_applied {
                return self.settle().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Has a tenant's objects applied again, now that it has its ID. The store keeps only the last write of a key, so a
    /// lagging edge can receive them before the tenant's record.
    pub(crate) fn requeue_objects_of(&self, tenant: &str) {
        let owned = self.state().owned_by(&self.catalog(), tenant);
        if !owned.is_empty() {
            self.pending.requeue(owned);
            self.pending.has_changes.notify_one();
        }
    }

    /// Updates the in-memory state with the announced records. `own` holds the sequences of a change by this node; its
    /// caller applies that change, so it is not queued for `apply_changes`.
    pub(crate) fn process_announced(&self, own: Option<RangeInclusive<u64>>) {
        // The lock is held to the end, so that records are processed in order.
        let mut records = lock(&self.pending.records);
        let mut state = self.state_mut();
        let (mut catalog, mut changed) = (self.catalog(), lock(&self.pending.changed));
        for record in records.drain(..) {
            if let Err(error) = catalog.track(&mut state, &record.key, |state| state.follow(&record)) {
                mast_base::error!(error, "failed to apply a change from another node");
            } else {
                // At once, because the next records may free the name and give it to the restored tenant.
                if record.value.is_some()
                    && kind_of(&record.key) == Some(RestoreObject::KIND)
                    && let Some((_, name)) = parts_of(&record.key)
                {
                    self.control.close_for_restore(&name.concat());
                }
                if let (None, Some(tenant)) = (&record.value, tenant_of(&record.key)) {
                    // An edge that was cut off misses the tombstones that have expired or were overwritten.
                    let mut leftovers = state.owned_by(&catalog, &tenant);
                    leftovers.retain(|_, revision| *revision < record.seq.0);
                    for key in leftovers.keys() {
                        catalog.track(&mut state, key, |state| state.remove(key));
                    }
                    changed.extend(leftovers);
                    let unfinished_deletions = self.control.free_name(&tenant);
                    if !self.deletions.over(&tenant) {
                        lock(&self.pending.unfinished_deletions).extend(unfinished_deletions);
                    }
                    lock(&self.pending.freed_names).insert(tenant);
                }
                lock(&self.pending.tenants).extend(tenant_of(&record.key));
                changed.insert(record.key, record.seq.0);
            }
        }
        self.stored_size.follow(&mut catalog);
        // Some of this node's own records may have been processed, and queued, before its commit completed.
        changed.retain(|_, seq| own.as_ref().is_none_or(|own| !own.contains(seq)));
        if !changed.is_empty() {
            self.pending.has_changes.notify_one();
        }
    }
}

/// Applies other nodes' changes under the change lock, and retries after a failure. Never returns.
pub async fn apply_changes(admin: Arc<Admin>) {
    loop {
        admin.pending.has_changes.notified().await;
        let _change_lock = admin.lock_changes().await;
        let changed = std::mem::take(&mut *lock(&admin.pending.changed));
        if changed.is_empty() {
            continue;
        }
        let keys: Vec<Key> = changed.keys().cloned().collect();
        if let Err(problem) = admin.reconcile(Cause::Remote(&keys)).await {
            mast_base::warn!(
                problem = problem.message,
                "failed to apply a change from another node; will retry"
            );
            admin.pending.requeue(changed);
            tokio::time::sleep(RETRY_PAUSE).await;
            admin.pending.has_changes.notify_one();
        }
    }
}
