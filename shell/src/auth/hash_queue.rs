//! The queue of password checks. Tenants take turns, so a burst in one neither delays nor displaces the others.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A check first takes a permit of its tenant, then a global one. A tenant therefore has at most `parallel` checks
/// ahead of another tenant's first.
pub(super) struct HashQueue {
    parallel: usize,
    capacity: usize,
    running: Arc<Semaphore>,
    places: Mutex<Places>,
}

#[derive(Default)]
struct Places {
    total: usize,
    tenants: HashMap<String, (usize, Arc<Semaphore>)>,
}

/// A check that waits or runs.
pub(super) struct Place {
    queue: Arc<HashQueue>,
    tenant: String,
    turns: Arc<Semaphore>,
}

impl HashQueue {
    pub fn new(parallel: usize, waiting: usize) -> Arc<HashQueue> {
        let (capacity, running) = (parallel.saturating_add(waiting), Arc::new(Semaphore::new(parallel)));
        Arc::new(HashQueue { parallel, capacity, running, places: Mutex::default() })
    }

    /// Returns `None` if the queue is full and `tenant` already has an equal share of it.
    pub fn join(self: &Arc<Self>, tenant: &str) -> Option<Place> {
        let mut places = self.places();
        let share = self.capacity / places.tenants.len().max(1);
        if places.total >= self.capacity && places.tenants.get(tenant).is_some_and(|(own, _)| *own >= share) {
            return None;
        }
        places.total += 1;
        let (own, turns) = places
            .tenants
            .entry(tenant.to_owned())
            .or_insert_with(|| (0, Arc::new(Semaphore::new(self.parallel))));
        *own += 1;
        Some(Place { queue: Arc::clone(self), tenant: tenant.to_owned(), turns: Arc::clone(turns) })
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Occupies a hashing slot without a place in the queue.
    #[cfg(test)]
    pub async fn block(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.running).acquire_owned().await.expect("never closed")
    }
}

impl Place {
    /// Waits until the check may run. The turn ends when the result is dropped.
    pub async fn turn(&self) -> Option<[OwnedSemaphorePermit; 2]> {
        let own = Arc::clone(&self.turns).acquire_owned().await.ok()?;
        Some([own, Arc::clone(&self.queue.running).acquire_owned().await.ok()?])
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut places = self.queue.places();
        places.total -= 1;
        match places.tenants.get_mut(&self.tenant) {
            Some((own @ 2.., _)) => *own -= 1,
            _ => drop(places.tenants.remove(&self.tenant)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_tenant_that_fills_the_queue_delays_another_by_one_check() {
        let (queue, order) = (HashQueue::new(1, 3), Mutex::new(String::new()));
        let places: Vec<Place> =
            ["a", "a", "a", "a", "a", "b"].iter().filter_map(|t| queue.join(t)).collect();
        let check = async |place: Place| {
            let _turn = place.turn().await;
            tokio::task::yield_now().await;
            order.lock().expect("not poisoned").push_str(&place.tenant);
        };
        futures_util::future::join_all(places.into_iter().map(check)).await;
        assert_eq!(*order.lock().expect("not poisoned"), "abaaa");
        assert!(queue.places().tenants.is_empty());
    }
}
