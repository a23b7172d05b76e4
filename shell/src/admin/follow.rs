//! Changes by other nodes that share the store. All nodes are told of every record in one order, so all have the same
//! objects; each puts them in force for itself.
//!
//! A change was decided on what a node knew. Its record in the audit has the next number and must be the first with it:
//! if another node was faster, nothing of the change is stored.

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

/// Pause after something could not be put in force.
const PAUSE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// What the store told.
#[derive(Debug, Default)]
pub struct Told {
    /// Records that are not in the objects yet.
    records: Mutex<Vec<CommittedRecord>>,
    some: Notify,
    /// The highest sequence that was added to `records`.
    received: AtomicU64,
    /// Records up to this sequence are in the objects, and their new tenants are served.
    taken: watch::Sender<u64>,
    /// Keys of others' changes that are not in force here yet, with the sequence of the last one.
    changed: Mutex<BTreeMap<Key, u64>>,
    to_apply: Notify,
    /// Tenants whose name is free, and of whom the shards may still hold something.
    late: Mutex<Vec<TenantId>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Told {
    /// Takes the records of administration.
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
    /// What is not in force yet, unless it has changed again.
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
            // `apply_all` holds the lock from taking the keys until they are applied or put back.
            let changing = self.changing.lock().await;
            let is_applied = lock(&self.told.changed).is_empty();
            drop(changing);
            if is_applied {
                return self.settle().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Brings the objects up to what the store told. `own` are the sequences of a change by this node, which puts it in
    /// force itself.
    pub(super) fn take_in(&self, own: Option<RangeInclusive<u64>>) {
        // Held to the end, or a later record could overtake.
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
        // Some of them may have been taken in before the answer to this node's change was there.
        changed.retain(|_, seq| own.as_ref().is_none_or(|own| !own.contains(seq)));
        if !changed.is_empty() {
            self.told.to_apply.notify_one();
        }
    }
}

/// Takes in what comes. New tenants are there at once: the store waits for them with their messages, and whoever makes a
/// change waits for the store.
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

/// Puts in force what others changed.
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
