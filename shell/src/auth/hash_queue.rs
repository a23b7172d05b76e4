//! The queue of password checks. Tenants take turns, so a burst in one neither delays nor displaces the others.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A check first takes a permit from its tenant's semaphore, then a global one. One tenant can therefore have at most
/// `parallel` checks ahead of another tenant's first.
pub(super) struct HashQueue {
    parallel: usize,
    capacity: usize,
    running: Arc<Semaphore>,
    occupancy: Mutex<Occupancy>,
}

#[derive(Default)]
struct Occupancy {
    total: usize,
    /// Each tenant's number of entries, and its semaphore.
    tenants: HashMap<String, (usize, Arc<Semaphore>)>,
}

/// The queue entry of a waiting or running check. Dropping it leaves the queue.
pub(super) struct QueueEntry {
    queue: Arc<HashQueue>,
    tenant: String,
    tenant_permits: Arc<Semaphore>,
}

impl HashQueue {
    pub fn new(parallel: usize, waiting: usize) -> Arc<HashQueue> {
        let (capacity, running) = (parallel.saturating_add(waiting), Arc::new(Semaphore::new(parallel)));
        Arc::new(HashQueue { parallel, capacity, running, occupancy: Mutex::default() })
    }

    /// Returns `None` if the queue is full and `tenant` already has an equal share of it.
    pub fn join(self: &Arc<Self>, tenant: &str) -> Option<QueueEntry> {
        let mut occupancy = self.occupancy();
        let share = self.capacity / occupancy.tenants.len().max(1);
        if occupancy.total >= self.capacity
            && occupancy.tenants.get(tenant).is_some_and(|(own, _)| *own >= share)
        {
            return None;
        }
        occupancy.total += 1;
        let (own, tenant_permits) = occupancy
            .tenants
            .entry(tenant.to_owned())
            .or_insert_with(|| (0, Arc::new(Semaphore::new(self.parallel))));
        *own += 1;
        Some(QueueEntry {
            queue: Arc::clone(self),
            tenant: tenant.to_owned(),
            tenant_permits: Arc::clone(tenant_permits),
        })
    }

    fn occupancy(&self) -> MutexGuard<'_, Occupancy> {
        self.occupancy.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Occupies a hashing slot without joining the queue.
    #[cfg(test)]
    pub async fn block(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.running).acquire_owned().await.expect("never closed")
    }
}

impl QueueEntry {
    /// Waits until the check may run. The turn ends when the result is dropped.
    pub async fn turn(&self) -> Option<[OwnedSemaphorePermit; 2]> {
        let own = Arc::clone(&self.tenant_permits).acquire_owned().await.ok()?;
        Some([own, Arc::clone(&self.queue.running).acquire_owned().await.ok()?])
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        let mut occupancy = self.queue.occupancy();
        occupancy.total -= 1;
        match occupancy.tenants.get_mut(&self.tenant) {
            Some((own @ 2.., _)) => *own -= 1,
            _ => drop(occupancy.tenants.remove(&self.tenant)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_tenant_that_fills_the_password_hash_queue_delays_another_by_only_one_hash() {
        let (queue, order) = (HashQueue::new(1, 3), Mutex::new(String::new()));
        let entries: Vec<QueueEntry> =
            ["a", "a", "a", "a", "a", "b"].iter().filter_map(|t| queue.join(t)).collect();
        let check = async |entry: QueueEntry| {
            let _turn = entry.turn().await;
            tokio::task::yield_now().await;
            order.lock().expect("not poisoned").push_str(&entry.tenant);
        };
        futures_util::future::join_all(entries.into_iter().map(check)).await;
        assert_eq!(*order.lock().expect("not poisoned"), "abaaa");
        assert!(queue.occupancy().tenants.is_empty());
    }
}
